//! Applies log entries to a state outside a member, to restore a backup.

use std::path::PathBuf;

use kvorum_proto::raftpb;
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::segment::HISTORY_SEGMENT_BYTES;
use kvorum_storage::vfs::Vfs;

use super::ConversionError;
use super::checkpoint_writer::OfflineCheckpointWriter;
use crate::apply::{AppliedEntry, Apply, ApplyEffect, ApplyInput};
use crate::stop::FatalError;

const COMPACTION_STEP_RECORDS: usize = 10_000;

/// Replays entries and moves their values to segment files, so that a long log need not fit into memory.
pub struct OfflineReplay<V> {
    apply: Apply,
    writer: OfflineCheckpointWriter<V>,
    directory: PathBuf,
}

impl<V: Vfs> OfflineReplay<V> {
    /// Continues from `apply`, whose segments are in `directory`.
    pub fn new(mut apply: Apply, directory: CheckpointDir<V>) -> Self {
        apply.record_applied_entries();
        let store = apply.store_mut();
        store.set_flush_threshold_bytes(HISTORY_SEGMENT_BYTES);
        Self {
            directory: directory.path().to_owned(),
            writer: OfflineCheckpointWriter::new(directory, apply.segment_files()),
            apply,
        }
    }

    /// Applies the next entries and returns them with their results.
    ///
    /// # Errors
    /// An entry is invalid or out of sequence, or a segment cannot be written.
    pub fn apply_entries(
        &mut self,
        entries: Vec<raftpb::Entry>,
    ) -> Result<Vec<AppliedEntry>, ConversionError> {
        let mut applied = Vec::new();
        self.apply.input(ApplyInput::Committed(entries));
        loop {
            match self.apply.take_effect() {
                Some(ApplyEffect::Entries(entries)) => applied.extend(entries),
                Some(ApplyEffect::Stop(FatalError { reason, .. })) => {
                    let file = self.directory.clone();
                    return Err(ConversionError::Entry { file, reason });
                }
                Some(_) => {}
                None if self.apply.compaction_pending() => {
                    let records_max = COMPACTION_STEP_RECORDS;
                    self.apply.input(ApplyInput::CompactStep { records_max });
                }
                None => break,
            }
        }
        self.writer.write_pending_segments(self.apply.store_mut())?;
        Ok(applied)
    }

    /// Returns the state after the last entry.
    pub fn into_state(self) -> Apply {
        self.apply
    }
}
