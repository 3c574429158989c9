//! Stores a received snapshot next to the current checkpoint.

use std::ops::Range;

use kvorum_mvcc::{ImportError as StoreError, Store};
use kvorum_proto::ids::LogIndex;
use kvorum_storage::bolt::{Reader, Source};
use kvorum_storage::checkpoint::{Listed, Manifest, StateError};
use kvorum_storage::segment::{Damage, HISTORY_SEGMENT_BYTES, SegmentId};
use kvorum_storage::vfs::Vfs;

use super::executor::{Done, Executor, Job};
use super::seal::seal;
use super::stream::StreamError;
use crate::apply::{self, Apply, Local};
use crate::backend::import::{Changes, ImportError, Imported};
use crate::disk_space::{self, NoSpace};

/// A snapshot's segment IDs start at its index times this. Local IDs are lower, because there are fewer
/// segments than entries and the snapshot is ahead of the local log.
pub(super) const NUMBERS_PER_INDEX: u64 = 1 << 24;

const STEP_RECORDS: usize = 10_000;

/// Reasons a snapshot cannot be received. It is discarded in every case.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// A local disk error. The process must stop.
    #[error(transparent)]
    State(#[from] StateError),
    /// The file is corrupt or not an etcd database.
    #[error(transparent)]
    File(#[from] ImportError),
    /// The key history is inconsistent.
    #[error(transparent)]
    History(#[from] StoreError),
    /// The snapshot's index differs from the announced one.
    #[error("snapshot has index {found}, expected {named}")]
    OtherEntry {
        /// The index in the snapshot.
        found: LogIndex,
        /// The index in the Raft message.
        named: LogIndex,
    },
    /// The snapshot stream is invalid.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// There is not enough disk space.
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
}

impl ReceiveError {
    /// Whether the local disk is in an unknown state, so that the process must stop.
    #[must_use]
    pub fn is_of_own_disk(&self) -> bool {
        matches!(self, ReceiveError::State(_))
    }

    /// Whether the snapshot did not fit on the disk.
    #[must_use]
    pub fn is_no_room(&self) -> bool {
        match self {
            ReceiveError::NoSpace(_) => true,
            ReceiveError::Stream(StreamError::Write(error)) => error.is_full_disk(),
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
pub fn take_in<V: Vfs, S: Source>(
    executor: &Executor<V>,
    file: S,
    index: LogIndex,
    local: Local,
    segment_bytes: u64,
) -> Result<Option<Apply>, ReceiveError> {
    if !is_needed(executor, index)? {
        return Ok(None);
    }
    let mut written = Vec::new();
    let reader = Reader::open(file).map_err(ImportError::from)?;
    let mut check_space = |bytes| Ok(disk_space::room(executor.directory().space()?, bytes)?);
    let result = import_into(
        executor,
        &reader,
        local,
        segment_bytes,
        &mut written,
        &mut check_space,
    );
    let result = result.and_then(|state| match state.applied() {
        found if found == index => Ok(Some(state)),
        found => Err(ReceiveError::OtherEntry { found, named: index }),
    });
    if matches!(&result, Err(error) if !error.is_of_own_disk()) {
        remove(executor, &written)?;
    }
    result
}

/// Whether a snapshot at `index` is newer than the current checkpoint.
///
/// First removes an earlier snapshot that consensus discarded after seeing a newer term. Otherwise the same
/// snapshot from the new leader would count as already received and never be installed.
pub(super) fn is_needed<V: Vfs>(
    executor: &Executor<V>,
    index: LogIndex,
) -> Result<bool, StateError> {
    let directory = executor.directory();
    if let Some(unwanted) = directory.received()? {
        directory.remove_received()?;
        directory.remove_segments(numbers(unwanted.index))?;
    }
    Ok(own_entry(executor)? < Some(index))
}

fn own_entry<V: Vfs>(executor: &Executor<V>) -> Result<Option<LogIndex>, StateError> {
    let own = executor.directory().manifest()?;
    Ok(own.map(|manifest| manifest.index))
}

pub(super) fn numbers(index: LogIndex) -> Range<SegmentId> {
    first_number(index.0)..first_number(index.0.saturating_add(1))
}

fn remove<V: Vfs>(executor: &Executor<V>, files: &[Listed]) -> Result<(), StateError> {
    for file in files {
        executor.directory().remove_segment(file.id)?;
    }
    Ok(())
}

/// Imports an etcd database file. History is written to segments as it is read, so only the index and a few
/// runs stay in memory. The result is durable only after `persist_snapshot` or a checkpoint.
///
/// # Errors
///
/// [`ReceiveError`].
pub fn import<V: Vfs, S: Source>(
    executor: &Executor<V>,
    file: &Reader<S>,
    local: Local,
) -> Result<Apply, ReceiveError> {
    let check_space = &mut |_| Ok(());
    import_into(
        executor,
        file,
        local,
        HISTORY_SEGMENT_BYTES,
        &mut Vec::new(),
        check_space,
    )
}

/// `files` collects the written segments, even on failure. `check_space` runs before each segment.
fn import_into<V: Vfs, S: Source>(
    executor: &Executor<V>,
    file: &Reader<S>,
    local: Local,
    segment_bytes: u64,
    files: &mut Vec<Listed>,
    check_space: &mut dyn FnMut(u64) -> Result<(), ReceiveError>,
) -> Result<Apply, ReceiveError> {
    let imported = Imported::read(file)?;
    let mut store = Store::new();
    store.set_segment_bytes(segment_bytes);
    store.number_segments_from(first_number(imported.applied.0));
    let mut changes = Changes::new(file)?;
    let mut last = 0;
    while let Some(change) = changes.next()? {
        last = change.revision.main;
        store.import(change.revision, change.is_tombstone, &change.stored)?;
        while let Some(job) = store.take_job() {
            check_space(segment_bytes)?;
            if let Done::Written { id, segment } = executor.run(Job::Store(job), |_| ())? {
                files.extend(segment.as_ref().map(Listed::of));
                store.written(id, segment);
            }
        }
    }
    let current = imported.current_revision(last);
    let compacted = imported.compact_revision();
    let finished = store.finish_import(current, compacted);
    finished.map_err(|damage: Damage| executor.damaged(damage))?;
    Ok(Apply::restore(local, imported, store, files.clone()))
}

/// Makes a received snapshot durable next to the current checkpoint, as [`crate::core::Input::Snapshot`]
/// requires. Must not be called before the previous snapshot's [`crate::core::Output::SnapshotDone`]. Returns
/// false and removes the snapshot if the current checkpoint is at least as new.
///
/// # Errors
///
/// [`ReceiveError::State`]; the process must stop.
pub fn receive<V: Vfs>(executor: &Executor<V>, state: &mut Apply) -> Result<bool, ReceiveError> {
    if own_entry(executor)? >= Some(state.applied()) {
        remove(executor, state.files())?;
        return Ok(false);
    }
    let first = first_number(state.applied().0);
    state.store_mut().number_segments_from(first);
    finish_compaction(state);
    let sealed = seal(state);
    let mut files = state.files().to_vec();
    while let Some(job) = state.store_mut().take_job() {
        if let Done::Written { id, segment } = executor.run(Job::Store(job), |_| ())? {
            files.extend(segment.as_ref().map(Listed::of));
            state.store_written(id, segment);
        }
    }
    let listed = |id: &SegmentId| files.iter().find(|file| file.id == *id).copied();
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
        "all segments must be written"
    );
    executor.directory().write_received(&manifest)?;
    state.set_files(manifest.segments);
    Ok(true)
}

fn finish_compaction(state: &mut Apply) {
    while state.compaction_pending() {
        let records_max = STEP_RECORDS;
        state.input(apply::Input::CompactStep { records_max });
    }
}

pub(super) fn first_number(index: u64) -> SegmentId {
    SegmentId(index.saturating_mul(NUMBERS_PER_INDEX))
}
