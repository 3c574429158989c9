//! Process resource limits: open files and file size.

use std::io;

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit, setrlimit};

/// Raises the soft open file limit to the hard limit if that is allowed, as Go programs do at startup.
pub(crate) fn raise_open_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        limit.current = limit.maximum;
        let _ = setrlimit(Resource::Nofile, limit);
    }
}

/// Mentions `RLIMIT_FSIZE` in an error message if that limit caused the error.
#[must_use]
pub(crate) fn add_file_size_limit_hint(error: String) -> String {
    let too_large = io::Error::from_raw_os_error(Errno::FBIG.raw_os_error());
    match getrlimit(Resource::Fsize).current {
        Some(bytes) if error.contains(&too_large.to_string()) => format!(
            "{error}; this process may only write files of up to {bytes} bytes (RLIMIT_FSIZE, \
             LimitFSIZE= of systemd, ulimit -f)"
        ),
        _ => error,
    }
}
