//! Builds a state outside a running core: from etcd's database, from log entries, or both.
//!
//! Every conversion goes through [`OfflineState`]. It owns the state, and writes each run as a segment as soon as it is
//! sealed. So it needs the key index and one run, however large the database and however long the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvorum_mvcc::{PairRef, RecordImportError, Revision, Store, StoreImporter, StoreJob};
use kvorum_proto::progress::Progress;
use kvorum_proto::raftpb::Entry;
use kvorum_storage::bolt::{BoltReader, ReadAt};
use kvorum_storage::checkpoint::{CheckpointDir, CheckpointFileError, ListedSegment, Manifest};
use kvorum_storage::segment::{HISTORY_SEGMENT_BYTES, SegmentId};
use kvorum_storage::vfs::Vfs;
use kvorum_v2_store::LegacyStore;

use super::executor::{StateJob, StateJobDone, StateJobExecutor};
use super::seal::capture_checkpoint;
use crate::apply::{AppliedEntry, Apply, ApplyEffect, ApplyInput, LocalIdentity};
use crate::backend::import::{BackendImportError, BackendMetadata, KeyBucketReader};
use crate::disk_space::{self, NoSpaceForSnapshot};

/// A run of small records takes several times their size; see [`kvorum_mvcc::RUN_RECORD_BYTES`].
const RUN_RECORDS_MAX: u64 = 50_000;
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

/// Reasons a database cannot be imported.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ImportError {
    #[error(transparent)]
    State(#[from] CheckpointFileError),
    #[error(transparent)]
    File(#[from] BackendImportError),
    #[error(transparent)]
    History(#[from] RecordImportError),
    #[error(transparent)]
    NoSpace(#[from] NoSpaceForSnapshot),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ImportOptions {
    pub(crate) first_segment: SegmentId,
    pub(crate) run_bytes: u64,
    /// Raises the revision by this much and compacts everything below; 0 to disable.
    pub(crate) bump_revision: i64,
    /// Whether each segment has to leave disk space and disk time for a running member.
    pub(crate) is_member_running: bool,
}

impl Default for ImportOptions {
    fn default() -> Self {
        Self {
            first_segment: SegmentId(1),
            run_bytes: HISTORY_SEGMENT_BYTES,
            bump_revision: 0,
            is_member_running: false,
        }
    }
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
        limit_runs(apply.store_mut(), HISTORY_SEGMENT_BYTES);
        apply.set_slices_end_at_sealed_runs(true);
        let mut executor = StateJobExecutor::new(directory);
        executor.is_offline = true;
        Self { apply, executor }
    }

    /// Imports the key history of `file`, whose other buckets are in `imported`. Also returns the number of records.
    pub(crate) fn import<S: ReadAt>(
        directory: CheckpointDir<V>,
        (file, imported): (&BoltReader<S>, BackendMetadata),
        local: LocalIdentity,
        options: ImportOptions,
    ) -> Result<(Self, u64), ImportError> {
        // A bump compacts all records, and only the last one tells at which revision.
        let mut compacted = imported.compact_revision();
        let is_bumped = options.bump_revision > 0;
        let old_max = if is_bumped { i64::MAX } else { compacted };
        let mut store = Store::new();
        limit_runs(&mut store, options.run_bytes);
        store.set_min_segment_id(options.first_segment);
        let mut importer = StoreImporter::new(store, old_max);
        let mut segments = ImportedSegments::new(directory.clone(), options);
        let mut reader = KeyBucketReader::new(file, "Importing the database")?;
        let (mut count, mut last, mut next) = (0, 0, reader.next()?);
        while let Some(record) = next.filter(|it| it.revision.main <= old_max) {
            importer.push(record.revision, record.is_tombstone, &record.pair)?;
            segments.write_sealed_runs(importer.store_mut())?;
            (count, last) = (count + 1, record.revision.main);
            next = reader.next()?;
        }
        if is_bumped {
            last = last.saturating_add(options.bump_revision);
            importer.push(Revision::start_of(last), false, &PairRef::default())?;
            compacted = compacted.max(last);
        }
        importer.seal();
        segments.write_sealed_runs(importer.store_mut())?;
        let loaded = importer.store_mut().load_index(compacted);
        loaded.map_err(|damage| directory.damaged_segment_error(damage))?;
        while let Some(record) = next {
            importer.push(record.revision, record.is_tombstone, &record.pair)?;
            segments.write_sealed_runs(importer.store_mut())?;
            (count, next) = (count + 1, reader.next()?);
        }
        let mut store = importer.finish();
        segments.write_sealed_runs(&mut store)?;
        let apply = Apply::restore(local, imported, store, segments.finish()?);
        Ok((Self::new(apply, directory), count))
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

/// The segments of an import. The disk writes each of them while the next run is filled. A running member syncs them at
/// once instead, because it must learn of a full disk from the sync, and not from a file that reads back damaged.
struct ImportedSegments<V> {
    executor: StateJobExecutor<V>,
    options: ImportOptions,
    /// Only the last one may be unsynced.
    files: Vec<ListedSegment>,
}

impl<V: Vfs> ImportedSegments<V> {
    fn new(directory: CheckpointDir<V>, options: ImportOptions) -> Self {
        let mut executor = StateJobExecutor::new(directory);
        executor.is_offline = !options.is_member_running;
        Self {
            executor,
            options,
            files: Vec::new(),
        }
    }

    fn write_sealed_runs(&mut self, store: &mut Store) -> Result<(), ImportError> {
        if self.options.is_member_running && store.has_jobs() {
            let run_bytes = self.options.run_bytes;
            let stored_bytes = self.files.len() as u64 * run_bytes;
            let space = self.executor.directory().disk_space()?;
            disk_space::check_space_for_snapshot(space, stored_bytes, run_bytes)?;
            self.files.extend(write_sealed_runs(&self.executor, store)?);
        }
        while let Some(job) = store.take_job() {
            let StoreJob::Write(encoder) = job else {
                unreachable!("an import merges no segments, so it has none to remove");
            };
            self.sync_last()?;
            let id = encoder.id();
            let segment = self.executor.write_segment_unsynced(encoder)?;
            self.files
                .extend(segment.as_ref().map(ListedSegment::from_segment));
            store.on_segment_written(id, segment);
        }
        Ok(())
    }

    fn sync_last(&self) -> Result<(), CheckpointFileError> {
        (self.files.last()).map_or(Ok(()), |it| self.executor.directory().sync_segment(it.id))
    }

    /// Makes the files and their names durable.
    fn finish(self) -> Result<Vec<ListedSegment>, CheckpointFileError> {
        if !self.options.is_member_running && !self.files.is_empty() {
            self.sync_last()?;
            self.executor.directory().sync_directory()?;
        }
        Ok(self.files)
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

fn limit_runs(store: &mut Store, run_bytes: u64) {
    store.set_flush_threshold_bytes(run_bytes);
    store.set_flush_threshold_records(RUN_RECORDS_MAX);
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

    use super::{Apply, CheckpointDir, Entry, LocalIdentity, OfflineState};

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
