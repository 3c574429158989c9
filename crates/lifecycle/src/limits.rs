//! Process resource limits: open files, which bound client connections, and file size.

use std::io;

use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// File descriptors reserved for the WAL, checkpoints and peers.
///
/// Source: v3.7.1 `server/embed/etcd.go` (`reservedInternalFDNum`).
pub(crate) const FILES_RESERVED: u64 = 150;

/// The open file limit leaves no descriptors for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "file descriptor limit of etcd process is too low; please set higher (limit {limit}, \
     recommended above {FILES_RESERVED})"
)]
pub(crate) struct OpenFileLimitTooLow {
    /// The process's open file limit.
    pub limit: u64,
}

/// Raises the soft open file limit to the hard limit, as Go programs do at startup. Returns `None` if
/// unlimited.
pub(crate) fn raise_open_file_limit() -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return limit.current;
    }
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => raised.current,
        Err(_) => limit.current,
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

/// Derives the connection limit from the open file limit. `None` means unlimited.
///
/// # Errors
/// No descriptors are left for clients.
pub(crate) fn client_connections_max(
    open_files: Option<u64>,
) -> Result<Option<u64>, OpenFileLimitTooLow> {
    let Some(limit) = open_files else {
        return Ok(None);
    };
    if limit <= FILES_RESERVED {
        return Err(OpenFileLimitTooLow { limit });
    }
    Ok(Some(limit - FILES_RESERVED))
}

#[cfg(test)]
mod tests {
    use super::{
        FILES_RESERVED, OpenFileLimitTooLow, client_connections_max, raise_open_file_limit,
    };

    #[test]
    fn connection_limit_excludes_reserved_file_descriptors() {
        assert_eq!(client_connections_max(None), Ok(None));
        assert_eq!(
            client_connections_max(Some(FILES_RESERVED + 1)),
            Ok(Some(1))
        );
        let limit = FILES_RESERVED;
        assert_eq!(
            client_connections_max(Some(limit)),
            Err(OpenFileLimitTooLow { limit })
        );
    }

    #[test]
    fn raising_open_file_limit_is_idempotent() {
        assert_eq!(raise_open_file_limit(), raise_open_file_limit());
    }
}
