//! Writes a checkpoint synchronously, for offline conversions.

use std::collections::BTreeMap;

use kvorum_mvcc::Store;
use kvorum_storage::checkpoint::{CheckpointDir, CheckpointFileError, ListedSegment, Manifest};
use kvorum_storage::segment::{HISTORY_SEGMENT_BYTES, SegmentId};
use kvorum_storage::vfs::Vfs;

use crate::apply::{Apply, ApplyInput};
use crate::checkpoint::{StateJob, StateJobDone, StateJobExecutor, capture_checkpoint};

/// Records per compaction step.
const COMPACT_RECORDS: usize = 10_000;

pub(super) struct OfflineCheckpointWriter<V> {
    executor: StateJobExecutor<V>,
    listed: BTreeMap<SegmentId, ListedSegment>,
}

impl<V: Vfs> OfflineCheckpointWriter<V> {
    /// `listed` are the segments already in `directory`.
    pub(super) fn new(directory: CheckpointDir<V>, listed: &[ListedSegment]) -> Self {
        Self {
            executor: StateJobExecutor::new(directory),
            listed: listed.iter().map(|file| (file.id, *file)).collect(),
        }
    }

    /// Creates a store that writes its history to segments.
    pub(super) fn new_store() -> Store {
        let mut store = Store::new();
        store.set_flush_threshold_bytes(HISTORY_SEGMENT_BYTES);
        store
    }

    pub(super) fn write_pending_segments(
        &mut self,
        store: &mut Store,
    ) -> Result<(), CheckpointFileError> {
        while let Some(job) = store.take_job() {
            match self.executor.run(StateJob::Store(job), |_| {})? {
                StateJobDone::Written { id, segment } => {
                    if let Some(segment) = &segment {
                        self.listed.insert(id, ListedSegment::from_segment(segment));
                    }
                    store.on_segment_written(id, segment);
                }
                StateJobDone::Removed
                | StateJobDone::Manifest(_)
                | StateJobDone::Adopted
                | StateJobDone::History { .. } => {}
            }
        }
        Ok(())
    }

    pub(super) fn write_checkpoint(
        &mut self,
        apply: &mut Apply,
    ) -> Result<(), CheckpointFileError> {
        while apply.compaction_pending() {
            apply.input(ApplyInput::CompactStep {
                records_max: COMPACT_RECORDS,
            });
        }
        let sealed = capture_checkpoint(apply);
        self.write_pending_segments(apply.store_mut())?;
        while apply.take_effect().is_some() {}
        let listed = sealed.segments.iter().filter_map(|id| self.listed.get(id));
        let manifest = Manifest {
            index: sealed.index,
            term: sealed.term,
            next_segment: sealed.next_segment,
            segments: listed.copied().collect(),
            body: sealed.body,
        };
        self.executor
            .run(StateJob::Manifest(Box::new(manifest)), |_| {})?;
        Ok(())
    }
}
