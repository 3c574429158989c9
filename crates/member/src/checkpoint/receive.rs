//! Stores a received snapshot next to the current checkpoint.

use std::collections::BTreeMap;
use std::ops::Range;

use kvorum_mvcc::{RecordImportError, Store};
use kvorum_proto::ids::LogIndex;
use kvorum_storage::bolt::{BoltReader, ReadAt};
use kvorum_storage::checkpoint::{CheckpointFileError, ListedSegment, Manifest};
use kvorum_storage::segment::{SegmentDamage, SegmentId};
use kvorum_storage::vfs::Vfs;

use super::executor::{StateJob, StateJobDone, StateJobExecutor};
use super::seal::capture_checkpoint;
use super::stream::SnapshotStreamError;
use crate::apply::{self, Apply, LocalIdentity};
use crate::backend::import::{BackendImportError, BackendMetadata, KeyBucketReader};
use crate::disk_space::{self, NoSpaceForSnapshot};

/// A snapshot's segment IDs start at its index times this. Local IDs are lower, because there are fewer
/// segments than entries and the snapshot is ahead of the local log.
pub(super) const SEGMENT_IDS_PER_INDEX: u64 = 1 << 24;

const COMPACTION_STEP_RECORDS: usize = 10_000;

/// Reasons a snapshot cannot be received. It is discarded in every case.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// A local disk error. The process must stop.
    #[error(transparent)]
    State(#[from] CheckpointFileError),
    /// The snapshot file is corrupt or not an etcd database.
    #[error(transparent)]
    File(#[from] BackendImportError),
    /// The key history is inconsistent.
    #[error(transparent)]
    History(#[from] RecordImportError),
    /// The snapshot's index differs from the announced one.
    #[error("received snapshot has index {found}, but its raft message announced {named}")]
    IndexMismatch {
        /// The log index found in the snapshot.
        found: LogIndex,
        /// The snapshot index announced in the Raft message.
        named: LogIndex,
    },
    /// The snapshot stream is invalid.
    #[error(transparent)]
    Stream(#[from] SnapshotStreamError),
    /// There is not enough disk space.
    #[error(transparent)]
    NoSpace(#[from] NoSpaceForSnapshot),
}

impl ReceiveError {
    /// Whether the local disk is in an unknown state, so that the process must stop.
    #[must_use]
    pub fn is_fatal_disk_error(&self) -> bool {
        matches!(self, ReceiveError::State(_))
    }

    /// Whether the snapshot did not fit on the disk.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        match self {
            ReceiveError::NoSpace(_) => true,
            ReceiveError::Stream(SnapshotStreamError::Write(error)) => error.is_disk_full(),
            _ => false,
        }
    }
}

/// Imports the database file of a snapshot announced at `index`. Returns `None` if the current checkpoint is
/// at least as new, as when a sender retries. Only one snapshot may be received at a time.
///
/// # Errors
///
/// [`ReceiveError`]. Partial output is removed.
pub fn import_snapshot<V: Vfs, S: ReadAt>(
    executor: &StateJobExecutor<V>,
    file: S,
    index: LogIndex,
    local: LocalIdentity,
    segment_bytes: u64,
) -> Result<Option<Apply>, ReceiveError> {
    if !is_snapshot_needed(executor, index)? {
        return Ok(None);
    }
    let mut written = Vec::new();
    let reader = BoltReader::open(file).map_err(BackendImportError::from)?;
    let mut check_space = |bytes| {
        Ok(disk_space::check_space_for_snapshot(
            executor.directory().disk_space()?,
            bytes,
        )?)
    };
    let result = import_database_into_segments(
        executor,
        &reader,
        local,
        segment_bytes,
        &mut written,
        &mut check_space,
    );
    let result = result.and_then(|state| match state.applied_index() {
        found if found == index => Ok(Some(state)),
        found => Err(ReceiveError::IndexMismatch {
            found,
            named: index,
        }),
    });
    if matches!(&result, Err(error) if !error.is_fatal_disk_error()) {
        remove_segments(executor, &written)?;
    }
    result
}

/// Whether a snapshot at `index` is newer than the current checkpoint.
///
/// First removes an earlier snapshot that consensus discarded after seeing a newer term. Otherwise the same
/// snapshot from the new leader would count as already received and never be installed.
pub(super) fn is_snapshot_needed<V: Vfs>(
    executor: &StateJobExecutor<V>,
    index: LogIndex,
) -> Result<bool, CheckpointFileError> {
    let directory = executor.directory();
    if let Some(unwanted) = directory.load_received_manifest()? {
        directory.remove_received_manifest()?;
        directory.remove_segments(snapshot_segment_ids(unwanted.index))?;
    }
    Ok(current_checkpoint_index(executor)? < Some(index))
}

fn current_checkpoint_index<V: Vfs>(
    executor: &StateJobExecutor<V>,
) -> Result<Option<LogIndex>, CheckpointFileError> {
    let own = executor.directory().load_manifest()?;
    Ok(own.map(|manifest| manifest.index))
}

pub(super) fn snapshot_segment_ids(index: LogIndex) -> Range<SegmentId> {
    first_snapshot_segment_id(index.0)..first_snapshot_segment_id(index.0.saturating_add(1))
}

fn remove_segments<V: Vfs>(
    executor: &StateJobExecutor<V>,
    files: &[ListedSegment],
) -> Result<(), CheckpointFileError> {
    for file in files {
        executor.directory().remove_segment(file.id)?;
    }
    Ok(())
}

/// Imports an etcd database file. History is written to segments as it is read, so only the index and a few
/// runs stay in memory.
///
/// `files` collects the written segments, even on failure. `check_space` runs before each segment.
fn import_database_into_segments<V: Vfs, S: ReadAt>(
    executor: &StateJobExecutor<V>,
    file: &BoltReader<S>,
    local: LocalIdentity,
    segment_bytes: u64,
    files: &mut Vec<ListedSegment>,
    check_space: &mut dyn FnMut(u64) -> Result<(), ReceiveError>,
) -> Result<Apply, ReceiveError> {
    let imported = BackendMetadata::read(file)?;
    let mut store = Store::new();
    store.set_flush_threshold_bytes(segment_bytes);
    store.set_min_segment_id(first_snapshot_segment_id(imported.applied.0));
    let mut changes = KeyBucketReader::new(file)?;
    let mut last = 0;
    while let Some(change) = changes.next()? {
        last = change.revision.main;
        store.import_record(change.revision, change.is_tombstone, &change.stored)?;
        while let Some(job) = store.take_job() {
            check_space(segment_bytes)?;
            if let StateJobDone::Written { id, segment } =
                executor.run(StateJob::Store(job), |_| ())?
            {
                files.extend(segment.as_ref().map(ListedSegment::from_segment));
                store.on_segment_written(id, segment);
            }
        }
    }
    let current = imported.current_revision(last);
    let compacted = imported.compact_revision();
    let finished = store.finish_import(current, compacted);
    finished.map_err(|damage: SegmentDamage| executor.corruption_error(damage))?;
    Ok(Apply::restore(local, imported, store, files.clone()))
}

/// Makes a received snapshot durable next to the current checkpoint, as [`crate::core::CoreInput::Snapshot`]
/// requires. Must not be called before the previous snapshot's [`crate::core::CoreOutput::SnapshotDone`]. Returns
/// false and removes the snapshot if the current checkpoint is at least as new.
///
/// # Errors
///
/// [`ReceiveError::State`]; the process must stop.
pub fn persist_snapshot<V: Vfs>(
    executor: &StateJobExecutor<V>,
    state: &mut Apply,
) -> Result<bool, ReceiveError> {
    if current_checkpoint_index(executor)? >= Some(state.applied_index()) {
        remove_segments(executor, state.segment_files())?;
        return Ok(false);
    }
    let first = first_snapshot_segment_id(state.applied_index().0);
    state.store_mut().set_min_segment_id(first);
    finish_compaction(state);
    let sealed = capture_checkpoint(state);
    let mut files = state.segment_files().to_vec();
    while let Some(job) = state.store_mut().take_job() {
        if let StateJobDone::Written { id, segment } = executor.run(StateJob::Store(job), |_| ())? {
            files.extend(segment.as_ref().map(ListedSegment::from_segment));
            state.on_segment_written(id, segment);
        }
    }
    let files: BTreeMap<_, _> = files.into_iter().map(|file| (file.id, file)).collect();
    let listed = |id: &SegmentId| files.get(id).copied();
    let manifest = Manifest {
        index: sealed.index,
        term: sealed.term,
        next_segment: sealed.next_segment,
        segments: sealed.segments.iter().filter_map(listed).collect(),
        body: sealed.body,
    };
    assert_eq!(
        manifest.segments.len(),
        sealed.segments.len(),
        "all segment files of a received snapshot must be written before its manifest"
    );
    executor.directory().write_received_manifest(&manifest)?;
    state.set_segment_files(manifest.segments);
    Ok(true)
}

fn finish_compaction(state: &mut Apply) {
    while state.compaction_pending() {
        let records_max = COMPACTION_STEP_RECORDS;
        state.input(apply::ApplyInput::CompactStep { records_max });
    }
}

pub(super) fn first_snapshot_segment_id(index: u64) -> SegmentId {
    SegmentId(index.saturating_mul(SEGMENT_IDS_PER_INDEX))
}
