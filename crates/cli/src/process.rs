//! Signal handling.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::{SIGHUP, SIGINT, SIGPIPE, SIGTERM, SIGXFSZ};
use signal_hook::iterator::Signals;

use crate::failure::ERROR;

/// The PID of init, to which the kernel applies no default signal actions.
const INIT_PID: u32 = 1;

static HAS_OWN_HANDLER: AtomicBool = AtomicBool::new(false);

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

/// Makes SIGINT, SIGTERM and SIGHUP remove `directory` before they end the process.
///
/// # Errors
/// The signal handler cannot be installed.
pub fn remove_when_interrupted(directory: &Path) -> io::Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    let directory = directory.to_owned();
    let remove_and_exit = move || {
        for signal in &mut signals {
            // The other threads may add a file meanwhile.
            while std::fs::remove_dir_all(&directory)
                .is_err_and(|it| it.kind() == io::ErrorKind::DirectoryNotEmpty)
            {}
            if signal == SIGHUP || !HAS_OWN_HANDLER.load(Ordering::Relaxed) {
                let _ = signal_hook::low_level::emulate_default_handler(signal);
            }
        }
    };
    std::thread::Builder::new()
        .name("signals".to_owned())
        .spawn(remove_and_exit)
        .map(drop)
}

/// Tells [`remove_when_interrupted`] that the caller reacts to SIGINT and SIGTERM itself.
pub fn note_own_handler() {
    HAS_OWN_HANDLER.store(true, Ordering::Relaxed);
}
