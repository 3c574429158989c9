//! The open file limit, which bounds client connections.

use rustix::process::{Resource, getrlimit};

/// File descriptors reserved for the WAL, checkpoints and peers.
///
/// Source: v3.7.1 `server/embed/etcd.go` (`reservedInternalFDNum`).
const FILES_RESERVED: u64 = 150;

/// The parts of [`FILES_RESERVED`] with which peers and probes still connect while clients have used up all others.
pub(crate) const PEER_CONNECTIONS_RESERVED: usize = 48;
pub(crate) const METRICS_CONNECTIONS_RESERVED: usize = 8;

/// The open file limit leaves no descriptors for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "file descriptor limit of etcd process is too low; please set higher (limit {limit}, \
     recommended above {FILES_RESERVED})"
)]
pub struct OpenFileLimitTooLow {
    /// The process's open file limit.
    pub limit: u64,
}

/// Derives the connection limit from the open file limit. `None` means unlimited.
///
/// # Errors
/// No descriptors are left for clients.
pub fn client_connections_max() -> Result<Option<u64>, OpenFileLimitTooLow> {
    connections_within(getrlimit(Resource::Nofile).current)
}

/// The bound for a running member. If its limit has been lowered too far for a reserve, only the kernel bounds it.
pub(crate) fn current_connections_max() -> usize {
    let max = client_connections_max().ok().flatten();
    max.map_or(usize::MAX, |count| count as usize)
}

fn connections_within(open_files: Option<u64>) -> Result<Option<u64>, OpenFileLimitTooLow> {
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
    use super::{FILES_RESERVED, OpenFileLimitTooLow, connections_within};

    #[test]
    fn connection_limit_excludes_reserved_file_descriptors() {
        assert_eq!(connections_within(None), Ok(None));
        assert_eq!(connections_within(Some(FILES_RESERVED + 1)), Ok(Some(1)));
        let limit = FILES_RESERVED;
        assert_eq!(
            connections_within(Some(limit)),
            Err(OpenFileLimitTooLow { limit })
        );
    }
}
