//! Writes to standard output and handles write errors.

use std::io::{self, ErrorKind, Write as _};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU8, Ordering};

use crate::failure::{CommandError, ERROR};
use crate::{go, input, process, progress};

const STDOUT_LINK: &str = "/proc/self/fd/1";

static FAILED_WRITE_CODE: AtomicU8 = AtomicU8::new(ERROR);

/// Sets the exit code after a failed write, for a command whose usual code for errors stands for a finding.
pub fn set_failed_write_code(code: u8) {
    FAILED_WRITE_CODE.store(code, Ordering::Relaxed);
}

/// Writes to stdout and flushes. Exits on failure: silently with SIGPIPE if the pipe is closed, as in
/// `etcdctl get k | head`, and otherwise with an error.
pub fn print_bytes(bytes: &[u8]) {
    let written = progress::around_result(bytes, || {
        let mut out = io::stdout().lock();
        out.write_all(bytes).and_then(|()| out.flush())
    });
    if let Err(error) = written {
        exit_after_failed_write(&error);
    }
}

/// Ends the process as [`print_bytes`] does, for a command that writes to stdout itself.
pub fn exit_after_failed_write(error: &io::Error) -> ! {
    if error.kind() == ErrorKind::BrokenPipe {
        process::exit_with_sigpipe();
    }
    let name = std::fs::read_link(STDOUT_LINK).unwrap_or_else(|_| PathBuf::from("/dev/stdout"));
    let (name, error) = (input::display_path(&name), go::format_os_error(error));
    let failure = CommandError::error(format!("write {name}: {error}"));
    failure.print_to_stderr();
    std::process::exit(FAILED_WRITE_CODE.load(Ordering::Relaxed).into());
}

/// Like [`print_bytes`], for a string.
pub fn print_text(text: &str) {
    print_bytes(text.as_bytes());
}
