//! Applies log entries outside a running core, to a checkpoint, a backup's base or an imported database.
//!
//! Every replay goes through [`OfflineState`]. It owns the state, and writes each run as a segment as soon as it is
//! sealed. So it needs the key index and one run, however large the database and however long the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvorum_mvcc::Store;
use kvorum_proto::progress::Progress;
use kvorum_proto::raftpb::Entry;
use kvorum_storage::checkpoint::{CheckpointDir, CheckpointFileError, ListedSegment, Manifest};
use kvorum_storage::segment::HISTORY_SEGMENT_BYTES;
use kvorum_storage::vfs::Vfs;
use kvorum_v2_store::LegacyStore;

use super::executor::{StateJob, StateJobDone, StateJobExecutor};
use super::seal::capture_checkpoint;
use crate::apply::{AppliedEntry, Apply, ApplyEffect, ApplyInput};

/// A run of small records takes several times their size; see [`kvorum_mvcc::RUN_RECORD_BYTES`].
pub(super) const RUN_RECORDS_MAX: u64 = 50_000;
/// Entries per call to apply. Small batches stay in the CPU's cache.
const BATCH_ENTRIES: usize = 512;
const COMPACTION_STEP_RECORDS: usize = 10_000;

/// Reasons log entries cannot be replayed.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// A segment or the manifest cannot be written.
    #[error(transparent)]
    State(#[from] CheckpointFileError),
    /// An entry is invalid or out of sequence, or needs a damaged segment.
    #[error("{0}")]
    Entry(String),
}

/// A state that moves its values to segment files as it grows.
#[derive(Debug)]
pub struct OfflineState<V> {
    apply: Apply,
    executor: StateJobExecutor<V>,
}

impl<V: Vfs> OfflineState<V> {
    /// Continues from `apply`, and writes new segments into `directory`.
    pub fn new(mut apply: Apply, directory: CheckpointDir<V>) -> Self {
        apply
            .store_mut()
            .set_flush_threshold_bytes(HISTORY_SEGMENT_BYTES);
        apply
            .store_mut()
            .set_flush_threshold_records(RUN_RECORDS_MAX);
        apply.set_slices_end_at_sealed_runs(true);
        let mut executor = StateJobExecutor::new(directory);
        executor.is_offline = true;
        Self { apply, executor }
    }

    /// Applies the next entries, and finishes their compactions. Returns their results if the state records them; see
    /// [`Apply::record_applied_entries`].
    ///
    /// # Errors
    /// See [`ReplayError`]. The state is then unusable.
    pub fn apply_entries(&mut self, entries: &[Entry]) -> Result<Vec<AppliedEntry>, ReplayError> {
        let mut results = Vec::new();
        // A caller that passes single batches counts them itself.
        let start = || Progress::items("Applying the log", "entries", entries.len());
        let mut progress = (entries.len() > BATCH_ENTRIES).then(start);
        for batch in entries.chunks(BATCH_ENTRIES) {
            self.apply.input(ApplyInput::Committed(batch.to_vec()));
            results.extend(run_until_idle(&self.executor, &mut self.apply)?);
            if let Some(progress) = &mut progress {
                progress.add(batch.len());
            }
        }
        Ok(results)
    }

    /// The state after the last entry.
    pub fn state(&self) -> &Apply {
        &self.apply
    }

    /// Replaces the store of the v2 API.
    pub(crate) fn set_legacy_v2(&mut self, store: Option<Arc<LegacyStore>>) {
        self.apply.set_legacy_v2(store);
    }

    /// Makes the state the directory's checkpoint.
    pub(crate) fn write_checkpoint(&mut self) -> Result<(), ReplayError> {
        let manifest = write_all_segments(&self.executor, &mut self.apply)?;
        Ok(self.executor.directory().replace_manifest(&manifest)?)
    }

    /// Returns the state, whose last run may still be in memory.
    pub fn into_state(mut self) -> Apply {
        self.apply.set_slices_end_at_sealed_runs(false);
        self.apply
    }
}

/// Writes the rest of the history as segments, and returns the manifest of a checkpoint.
pub(super) fn write_all_segments<V: Vfs>(
    executor: &StateJobExecutor<V>,
    apply: &mut Apply,
) -> Result<Manifest, ReplayError> {
    run_until_idle(executor, apply)?;
    // Capturing seals the last run, so the pending work is done once more to write it.
    let sealed = capture_checkpoint(apply);
    run_until_idle(executor, apply)?;
    let files: BTreeMap<_, _> = apply.segment_files().iter().map(|it| (it.id, it)).collect();
    let listed = |id| {
        **files
            .get(id)
            .expect("all segments of a checkpoint must be written before its manifest")
    };
    Ok(Manifest {
        index: sealed.index,
        term: sealed.term,
        next_segment: sealed.next_segment,
        segments: sealed.segments.iter().map(listed).collect(),
        body: sealed.body,
    })
}

/// Does what the core would do with the pending work of `apply`. Returns the recorded entries.
fn run_until_idle<V: Vfs>(
    executor: &StateJobExecutor<V>,
    apply: &mut Apply,
) -> Result<Vec<AppliedEntry>, ReplayError> {
    let (mut results, mut compaction) = (Vec::new(), None);
    loop {
        // Views and events among the effects would keep the written runs in memory.
        while let Some(effect) = apply.take_effect() {
            match effect {
                ApplyEffect::Entries(entries) => results.extend(entries),
                ApplyEffect::Stop(error) => return Err(ReplayError::Entry(error.reason)),
                _ => {}
            }
        }
        let written = write_sealed_runs(executor, apply.store_mut())?;
        apply.add_segment_files(written);
        if apply.has_next_slice() {
            apply.input(ApplyInput::NextSlice);
        } else if apply.compaction_pending() {
            let records_max = COMPACTION_STEP_RECORDS;
            apply.input(ApplyInput::CompactStep { records_max });
            let start = || Progress::items("Compacting", "records", 0);
            compaction.get_or_insert_with(start).add(records_max);
        } else {
            return Ok(results);
        }
    }
}

/// Writes the sealed runs, frees them, and returns their files.
fn write_sealed_runs<V: Vfs>(
    executor: &StateJobExecutor<V>,
    store: &mut Store,
) -> Result<Vec<ListedSegment>, CheckpointFileError> {
    let mut files = Vec::new();
    while let Some(job) = store.take_job() {
        if let StateJobDone::Written { id, segment } = executor.run(StateJob::Store(job), |_| ())? {
            files.extend(segment.as_ref().map(ListedSegment::from_segment));
            store.on_segment_written(id, segment);
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
    use kvorum_proto::etcdserverpb::{CompactionRequest, InternalRaftRequest, PutRequest};
    use kvorum_proto::ids::{MemberId, RequestId};
    use kvorum_storage::vfs::OsVfs;
    use prost::Message as _;

    use super::{Apply, CheckpointDir, Entry, OfflineState};
    use crate::apply::LocalIdentity;

    /// Guards against a restore that is silent while one entry compacts a large store.
    #[test]
    fn replayed_compaction_reports_progress() {
        thread_local!(static ADVANCED: RefCell<Vec<&'static str>> = const { RefCell::new(Vec::new()) });
        kvorum_proto::progress::observe(|progress| {
            if progress.done > 0 && !progress.has_ended {
                ADVANCED.with_borrow_mut(|steps| steps.push(progress.step));
            }
        });
        let apply = Apply::new(LocalIdentity {
            member: MemberId(1),
            first_request: RequestId(1),
        });
        // So few records stay in memory.
        let unused = CheckpointDir::new(OsVfs::default(), "/nonexistent".into());
        let mut state = OfflineState::new(apply, unused);
        let mut steps_of = |index, payload| {
            let request = InternalRaftRequest {
                payload: Some(payload),
                ..InternalRaftRequest::default()
            };
            let entry = Entry {
                index: Some(index),
                term: Some(1),
                data: Some(request.encode_to_vec().into()),
                ..Entry::default()
            };
            state.apply_entries(&[entry]).unwrap();
            ADVANCED.take()
        };
        let put = PutRequest {
            key: "a".into(),
            ..PutRequest::default()
        };
        assert!(steps_of(1, Payload::Put(put)).is_empty());
        let compaction = CompactionRequest {
            revision: 2,
            physical: false,
        };
        assert_eq!(steps_of(2, Payload::Compaction(compaction)), ["Compacting"]);
    }
}
