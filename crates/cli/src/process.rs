//! SIGPIPE and SIGXFSZ handling.

use std::io;
use std::sync::Arc;

use signal_hook::consts::{SIGPIPE, SIGXFSZ};

use crate::failure::ERROR;

/// The PID of init, to which the kernel applies no default signal actions.
const INIT_PID: u32 = 1;

/// Makes writes beyond `ulimit -f` fail with "file too large". By default SIGXFSZ kills the process without
/// an explanation.
///
/// # Errors
/// The signal handler cannot be installed.
pub fn ignore_sigxfsz() -> io::Result<()> {
    // Use a no-op handler rather than `SIG_IGN`, which child processes would inherit.
    signal_hook::flag::register(SIGXFSZ, Arc::default()).map(drop)
}

/// Terminates the process with SIGPIPE, like other tools when their output pipe closes.
pub fn exit_with_sigpipe() -> ! {
    if std::process::id() != INIT_PID {
        // Emulating SIGPIPE's default action ends the process; the call returns only if the signal is
        // unknown.
        let _ = signal_hook::low_level::emulate_default_handler(SIGPIPE);
    }
    std::process::exit(ERROR.into());
}
