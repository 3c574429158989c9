//! Lets `--force-new-cluster` take effect once, although the flag tends to stay in the settings.
//!
//! Each launch with the flag leaves the empty file `member/forced`, and a start without the flag removes it. That includes
//! a launch that founds or joins a cluster: the flag is then a leftover, and the next restart must not act on it.

use kvorum_storage::vfs::Vfs;

use crate::history::{HistoryFiles, SavedHistory};
use crate::official::{self, ConversionError};
use crate::start_marker::StartMarker;

/// What earlier starts have done with `--force-new-cluster`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForceRecord {
    /// The last start did not have the flag.
    Armed,
    /// It had the flag, but was interrupted, or the data has been replaced with etcd's since.
    Unfinished,
    /// It had the flag, which therefore does nothing more.
    Used,
}

impl ForceRecord {
    pub(super) fn read<V: Vfs>(files: &HistoryFiles<V>) -> Result<Self, ConversionError> {
        let HistoryFiles { vfs, member, .. } = files;
        let is_marked = StartMarker::Forced.exists(files);
        if !is_marked.map_err(ConversionError::wrap_io_error(
            member,
            "read the markers of",
        ))? {
            return Ok(Self::Armed);
        }
        // The history says so until the removal of the other members is durable.
        let history = files.load().ok().and_then(SavedHistory::best);
        let is_interrupted = history.is_some_and(|it| it.is_forking);
        let has_other_data = !official::has_own_state(vfs, member)?
            && official::has_etcd_database(vfs, member).unwrap_or(false);
        Ok(match is_interrupted || has_other_data {
            true => Self::Unfinished,
            false => Self::Used,
        })
    }
}
