//! Keeps data that is known to be wrong from leaving its directory.
//!
//! A snapshot, a recovered cluster and etcd's database have no place for the mark of a divergence. So everything that
//! turns a stopped member's data into one of them asks `KnownDivergence::find` first.

use std::io;

use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_storage::vfs::Vfs;

use crate::history::HistoryFiles;

/// The name of the file in the state directory that marks a divergence, without the log index.
pub(crate) const MARKER_PREFIX: &str = "diverged-";

/// How a member has found that its data is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KnownDivergence {
    /// The majority has outvoted it at this log entry.
    #[error(
        "this member's data diverged from the majority at log index {0}; start it with Kvorum so that it repairs \
         itself, replace it, or use another member's data; to accept its data, delete member/state/diverged-{0}"
    )]
    Outvoted(LogIndex),
    /// Its trial has found another hash than the voters' at this revision.
    #[error(
        "this learner's trial has found that its data diverged from the voters' by revision {0}; remove it, and use \
         a voter's data; to accept its data, delete member/trial"
    )]
    TrialMismatch(i64),
}

impl KnownDivergence {
    /// Reads what the directory of the member `local` has recorded.
    pub(crate) fn find<V: Vfs>(
        files: &HistoryFiles<V>,
        local: MemberId,
    ) -> io::Result<Option<Self>> {
        let names = match files.vfs.list(files.state_directory().path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names?,
        };
        let outvoted = names.iter().filter_map(|name| parse_marker(name)).max();
        // As at a start, a record that cannot be read proves nothing.
        let mismatch = || files.load_trial(local).ok()??.mismatch;
        Ok((outvoted.map(Self::Outvoted)).or_else(|| mismatch().map(Self::TrialMismatch)))
    }
}

/// The log index in the name of a divergence's marker.
pub(crate) fn parse_marker(name: &str) -> Option<LogIndex> {
    name.strip_prefix(MARKER_PREFIX)?.parse().ok().map(LogIndex)
}
