//! Stores a received snapshot next to the current checkpoint.

use std::ops::Range;

use kvorum_mvcc::RecordImportError;
use kvorum_proto::ids::LogIndex;
use kvorum_storage::bolt::{BoltReader, ReadAt};
use kvorum_storage::checkpoint::CheckpointFileError;
use kvorum_storage::segment::SegmentId;
use kvorum_storage::vfs::Vfs;

use super::executor::StateJobExecutor;
use super::import::{ImportError, ImportOptions, ImportedDatabase};
use super::offline::{ReplayError, write_all_segments};
use super::stream::SnapshotStreamError;
use crate::apply::{Apply, LocalIdentity};
use crate::backend::import::{BackendImportError, BackendMetadata};
use crate::disk_space::NoSpaceForSnapshot;

/// A snapshot's segment IDs start at its index times this. Local IDs are lower, because there are fewer
/// segments than entries and the snapshot is ahead of the local log.
pub(super) const SEGMENT_IDS_PER_INDEX: u64 = 1 << 24;

/// Reasons a snapshot cannot be received. It is discarded in every case.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// A local disk error, which may be [fatal](Self::is_fatal_disk_error).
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
    /// A pending compaction has found a damaged segment.
    #[error("cannot compact the received state: {0}")]
    Compaction(String),
}

impl From<ImportError> for ReceiveError {
    fn from(error: ImportError) -> Self {
        match error {
            ImportError::State(error) => error.into(),
            ImportError::File(error) => error.into(),
            ImportError::History(error) => error.into(),
            ImportError::NoSpace(error) => error.into(),
        }
    }
}

impl ReceiveError {
    /// Whether the local disk is in an unknown state, so that the process must stop.
    #[must_use]
    pub fn is_fatal_disk_error(&self) -> bool {
        matches!(self, ReceiveError::State(error) if !error.is_shortage())
    }

    /// Whether the snapshot did not fit on the disk, or its files lacked descriptors.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        match self {
            ReceiveError::NoSpace(_) => true,
            ReceiveError::State(error) => error.is_shortage(),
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
    let reader = BoltReader::open(file).map_err(BackendImportError::from)?;
    let imported = BackendMetadata::read(&reader)?;
    if imported.applied != index {
        let (found, named) = (imported.applied, index);
        return Err(ReceiveError::IndexMismatch { found, named });
    }
    let options = ImportOptions {
        first_segment: first_snapshot_segment_id(index.0),
        run_bytes: segment_bytes,
        bump_revision: 0,
        is_member_running: true,
    };
    let directory = executor.directory();
    let result = ImportedDatabase::import(directory.clone(), (&reader, imported), options);
    let result = result.and_then(|database| Ok(database.into_state(local)?));
    let result = result.map_err(ReceiveError::from);
    // After a fatal error the disk's contents are unknown, and the next start removes the leftovers.
    if matches!(&result, Err(error) if !error.is_fatal_disk_error()) {
        directory.remove_segments(snapshot_segment_ids(index))?;
    }
    Ok(Some(result?.into_state()))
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
    Ok(directory.load_manifest()?.is_none_or(|it| it.index < index))
}

pub(super) fn snapshot_segment_ids(index: LogIndex) -> Range<SegmentId> {
    first_snapshot_segment_id(index.0)..first_snapshot_segment_id(index.0.saturating_add(1))
}

/// Makes a received snapshot durable next to the current checkpoint, as [`crate::core::CoreInput::Snapshot`]
/// requires. Must not be called before the previous snapshot's [`crate::core::CoreOutput::SnapshotDone`]. Returns
/// false and removes the snapshot if the current checkpoint is at least as new.
///
/// # Errors
///
/// [`ReceiveError`]. Unless it is fatal, partial output is removed.
pub fn persist_snapshot<V: Vfs>(
    executor: &StateJobExecutor<V>,
    state: &mut Apply,
) -> Result<bool, ReceiveError> {
    let own = executor.directory().load_manifest()?;
    // The member may have caught up by the log, and written a checkpoint, while the snapshot was on its way.
    if own.is_some_and(|it| it.index >= state.applied_index()) {
        for file in state.segment_files() {
            executor.directory().remove_segment(file.id)?;
        }
        return Ok(false);
    }
    let written = write_snapshot_files(executor, state);
    let directory = executor.directory();
    // A manifest that is in place must keep its segments. The next attempt removes both.
    if matches!(&written, Err(error) if !error.is_fatal_disk_error())
        && directory.load_received_manifest()?.is_none()
    {
        directory.remove_segments(snapshot_segment_ids(state.applied_index()))?;
    }
    written.map(|()| true)
}

fn write_snapshot_files<V: Vfs>(
    executor: &StateJobExecutor<V>,
    state: &mut Apply,
) -> Result<(), ReceiveError> {
    let first = first_snapshot_segment_id(state.applied_index().0);
    state.store_mut().set_min_segment_id(first);
    let manifest = write_all_segments(executor, state).map_err(|error| match error {
        ReplayError::State(error) => ReceiveError::State(error),
        ReplayError::Entry(reason) => ReceiveError::Compaction(reason),
    })?;
    executor.directory().write_received_manifest(&manifest)?;
    state.set_segment_files(manifest.segments);
    Ok(())
}

pub(crate) fn first_snapshot_segment_id(index: u64) -> SegmentId {
    SegmentId(index.saturating_mul(SEGMENT_IDS_PER_INDEX))
}
