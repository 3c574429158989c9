//! Signals that stand for errors.

use std::io;
use std::sync::Arc;

use signal_hook::consts::{SIGPIPE, SIGXFSZ};

use crate::failure::ERROR;

/// The kernel applies no default signal actions to this process id.
const INIT_PROCESS: u32 = 1;

/// Makes a write beyond the limit of file sizes (`ulimit -f`) fail with "file too large". Without this
/// the signal SIGXFSZ ends the process, and nobody is told why.
///
/// # Errors
/// The system refuses the handler.
pub fn report_file_size_limit() -> io::Result<()> {
    // The handler has nothing to do but to be there. Commands that the tools start do not inherit it.
    signal_hook::flag::register(SIGXFSZ, Arc::default()).map(drop)
}

/// Ends the process as SIGPIPE ends other tools whose reader is gone.
pub fn end_by_broken_pipe() -> ! {
    if std::process::id() != INIT_PROCESS {
        // It returns only when the system does not know the signal.
        let _ = signal_hook::low_level::emulate_default_handler(SIGPIPE);
    }
    std::process::exit(ERROR.into());
}
