//! Writes a checkpoint synchronously, for offline conversions.

use std::collections::BTreeMap;

use kvorum_mvcc::Store;
use kvorum_storage::checkpoint::{Directory, Listed, Manifest, StateError};
use kvorum_storage::segment::{HISTORY_SEGMENT_BYTES, SegmentId};
use kvorum_storage::vfs::Vfs;

use crate::apply::{Apply, Input};
use crate::checkpoint::{Done, Executor, Job, seal};

/// Records per compaction step.
const COMPACT_RECORDS: usize = 10_000;

pub(super) struct Files<V> {
    executor: Executor<V>,
    listed: BTreeMap<SegmentId, Listed>,
}

impl<V: Vfs> Files<V> {
    /// `listed` are the segments already in `directory`.
    pub(super) fn new(directory: Directory<V>, listed: &[Listed]) -> Self {
        Self {
            executor: Executor::new(directory),
            listed: listed.iter().map(|file| (file.id, *file)).collect(),
        }
    }

    /// Creates a store that writes its history to segments.
    pub(super) fn new_store() -> Store {
        let mut store = Store::new();
        store.set_segment_bytes(HISTORY_SEGMENT_BYTES);
        store
    }

    pub(super) fn write(&mut self, store: &mut Store) -> Result<(), StateError> {
        while let Some(job) = store.take_job() {
            match self.executor.run(Job::Store(job), |_| {})? {
                Done::Written { id, segment } => {
                    if let Some(segment) = &segment {
                        self.listed.insert(id, Listed::of(segment));
                    }
                    store.written(id, segment);
                }
                Done::Removed | Done::Manifest(_) | Done::Adopted => {}
            }
        }
        Ok(())
    }

    pub(super) fn checkpoint(&mut self, apply: &mut Apply) -> Result<(), StateError> {
        while apply.compaction_pending() {
            apply.input(Input::CompactStep {
                records_max: COMPACT_RECORDS,
            });
        }
        let sealed = seal(apply);
        self.write(apply.store_mut())?;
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
            .run(Job::Manifest(Box::new(manifest)), |_| {})?;
        Ok(())
    }
}
