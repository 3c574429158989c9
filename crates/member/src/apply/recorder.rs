//! Collects applied entries for continuous backup. The WAL is no substitute, because it also has uncommitted entries.

use kvorum_proto::raftpb;

use super::state::ReplicatedState;
use crate::divergence::{EntryChecksums, EntrySpan};

/// A log entry, with enough of its result to verify a replay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedEntry {
    /// The committed entry.
    pub entry: raftpb::Entry,
    /// The store revision after the entry.
    pub revision: i64,
    /// The entry's digest.
    pub checksums: EntryChecksums,
}

#[derive(Debug, Default)]
pub(super) struct EntryRecorder {
    pub(super) is_enabled: bool,
    /// The entry being applied, which may take several slices.
    current: Option<raftpb::Entry>,
    finished: Vec<AppliedEntry>,
}

impl EntryRecorder {
    pub(super) fn begin_entry(&mut self, entry: &raftpb::Entry) {
        if self.is_enabled {
            self.current = Some(entry.clone());
        }
    }

    /// Records the current entry, unless it has failed or needs more slices.
    pub(super) fn finish_entry(&mut self, state: &ReplicatedState) {
        let Some(entry) = self.current.take_if(|it| it.index() == state.applied.0) else {
            return;
        };
        let span = EntrySpan::single(state.applied);
        let digest = state.digest_history.digest_of_retained_entries(span);
        self.finished.push(AppliedEntry {
            entry,
            revision: state.store.current_revision(),
            checksums: digest.expect("the last applied entry has a digest").sums,
        });
    }

    pub(super) fn take_entries(&mut self) -> Option<Vec<AppliedEntry>> {
        let count = self.finished.len();
        (count > 0).then(|| std::mem::replace(&mut self.finished, Vec::with_capacity(count)))
    }
}
