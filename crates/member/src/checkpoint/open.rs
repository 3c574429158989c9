//! Opens the current checkpoint at startup and aligns the WAL with it.

use kvorum_mvcc::{Store, StoreRestoreError};
use kvorum_proto::ids::LogIndex;
use kvorum_proto::raftpb;
use kvorum_storage::checkpoint::{CheckpointDir, CheckpointFileError, Manifest};
use kvorum_storage::segment::Segment;
use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal::RecoveredRaftState;

use super::body::{self, ManifestBodyError};
use crate::apply::{Apply, LocalIdentity};
use crate::backend::import::BackendMetadata;
use crate::cluster::Membership;

/// Reasons a checkpoint cannot be opened. No files are modified.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A corrupt file or an I/O error.
    #[error(transparent)]
    State(#[from] CheckpointFileError),
    /// The manifest has a valid checksum but cannot be decoded.
    #[error(
        "cannot decode checkpoint manifest {file}: {error}; restore this member from its peers or a backup (the file was not modified)"
    )]
    Body {
        /// The path of the manifest.
        file: String,
        /// Why the manifest cannot be decoded.
        error: ManifestBodyError,
    },
    /// The segments are intact but inconsistent with each other.
    #[error(
        "inconsistent segment files in {directory}: {error}; restore this member from its peers or a backup (no files were modified)"
    )]
    Store {
        /// The state directory.
        directory: String,
        /// The inconsistency between the segments.
        error: StoreRestoreError,
    },
    /// The WAL does not start at the first entry, and there is no checkpoint.
    #[error(
        "log entries are missing: the write-ahead log begins at index {first}, and there is no \
         checkpoint in {directory}; put the missing files back, or restore this member from its \
         peers or a backup"
    )]
    NoCheckpoint {
        /// The state directory.
        directory: String,
        /// The first index of the log.
        first: u64,
    },
    /// Entries are missing between the checkpoint and the start of the WAL.
    #[error(
        "log entries are missing: the write-ahead log begins at index {first}, but the \
         checkpoint in {directory} ends at {}; put the missing files back, or restore this \
         member from its peers or a backup", state.0
    )]
    Gap {
        /// The state directory.
        directory: String,
        /// The first index of the log.
        first: u64,
        /// The checkpoint's index.
        state: LogIndex,
    },
    /// The checkpoint belongs to a different WAL, or the WAL's tail is missing.
    #[error(
        "the checkpoint in {directory} ends at index {} of term {term}, an entry which the \
         write-ahead log does not have; put the missing files back, or restore this member from \
         its peers or a backup", index.0
    )]
    WalMismatch {
        /// The state directory.
        directory: String,
        /// The checkpoint's index.
        index: LogIndex,
        /// The term of the checkpoint's last entry.
        term: u64,
    },
}

/// The result of opening a checkpoint.
#[derive(Debug)]
pub struct OpenedCheckpoint {
    /// The restored replicated state; empty if there is no checkpoint.
    pub apply: Apply,
    /// The part of the WAL after the checkpoint.
    pub recovered: RecoveredRaftState,
    /// Whether a received snapshot replaced the previous checkpoint.
    pub adopted: bool,
    /// The leftover files that opening the checkpoint deleted from the state directory.
    pub removed: Vec<String>,
}

/// A checkpoint loaded speculatively, in parallel with reading the WAL.
#[derive(Debug)]
pub struct PreloadedCheckpoint {
    manifest: Manifest,
    loaded: CheckpointContents,
}

type CheckpointContents = (BackendMetadata, Store);

/// Loads the current manifest's checkpoint. Returns `None` if it is missing or unreadable; [`open_preloaded`]
/// reports the error if it matters.
pub fn preload_checkpoint<V: Vfs>(directory: &CheckpointDir<V>) -> Option<PreloadedCheckpoint> {
    let manifest = directory.load_manifest().ok()??;
    let loaded = load_checkpoint(directory, &manifest).ok()?;
    Some(PreloadedCheckpoint { manifest, loaded })
}

/// Opens the checkpoint in `directory` and drops the recovered entries that it covers.
///
/// # Errors
///
/// [`OpenError`], with nothing changed.
pub fn open<V: Vfs>(
    directory: &CheckpointDir<V>,
    recovered: RecoveredRaftState,
    local: LocalIdentity,
) -> Result<OpenedCheckpoint, OpenError> {
    open_preloaded(directory, None, recovered, local)
}

/// Like [`open()`], but reuses a preloaded checkpoint if it is still the current one.
///
/// # Errors
///
/// [`OpenError`], with nothing changed.
pub fn open_preloaded<V: Vfs>(
    directory: &CheckpointDir<V>,
    preloaded: Option<PreloadedCheckpoint>,
    mut recovered: RecoveredRaftState,
    local: LocalIdentity,
) -> Result<OpenedCheckpoint, OpenError> {
    let (manifest, adopted) = select_manifest(directory, &recovered)?;
    if adopted {
        directory.install_received_manifest()?;
    }
    let Some(manifest) = manifest else {
        check_wal_is_complete(directory, &recovered)?;
        return Ok(OpenedCheckpoint {
            apply: Apply::new(local),
            recovered,
            adopted,
            removed: directory.remove_leftover_files(&[])?,
        });
    };
    let (imported, store) = match preloaded {
        Some(preloaded) if preloaded.manifest == manifest => preloaded.loaded,
        _ => load_checkpoint(directory, &manifest)?,
    };
    let apply = Apply::restore(local, imported, store, manifest.segments.clone());
    align_wal_with_checkpoint(directory, &manifest, &mut recovered)?;
    recovered.snapshot.conf_state = Some(apply.conf_state());
    Ok(OpenedCheckpoint {
        removed: directory.remove_leftover_files(apply.segment_files())?,
        apply,
        recovered,
        adopted,
    })
}

/// Like [`open()`], without changing any file.
pub(crate) fn open_read_only<V: Vfs>(
    directory: &CheckpointDir<V>,
    recovered: &mut RecoveredRaftState,
    local: LocalIdentity,
) -> Result<Apply, OpenError> {
    let Some(manifest) = current_manifest(directory, recovered)? else {
        check_wal_is_complete(directory, recovered)?;
        return Ok(Apply::new(local));
    };
    let apply = load_state(directory, &manifest, local)?;
    align_wal_with_checkpoint(directory, &manifest, recovered)?;
    Ok(apply)
}

/// Makes the changes that a successful [`open_read_only`] has left out. `state` is the one that it has returned.
pub(crate) fn clean_up<V: Vfs>(
    directory: &CheckpointDir<V>,
    recovered: &RecoveredRaftState,
    state: &Apply,
) -> Result<(), OpenError> {
    let (_, adopted) = select_manifest(directory, recovered)?;
    if adopted {
        directory.install_received_manifest()?;
    }
    // A killed process may have renamed the manifest without a sync.
    directory.sync_directory()?;
    directory.remove_leftover_files(state.segment_files())?;
    Ok(())
}

/// Needs no segment. Returns `None` if the manifest's body cannot be decoded.
pub(crate) fn membership_in_manifest(manifest: &Manifest) -> Option<Membership> {
    Some(body::decode_body(manifest).ok()?.1.cluster.membership)
}

/// Returns the manifest that [`open()`] would use.
pub(crate) fn current_manifest<V: Vfs>(
    directory: &CheckpointDir<V>,
    recovered: &RecoveredRaftState,
) -> Result<Option<Manifest>, OpenError> {
    Ok(select_manifest(directory, recovered)?.0)
}

/// Loads a checkpoint regardless of the WAL, without changing any file.
pub(crate) fn load_state<V: Vfs>(
    directory: &CheckpointDir<V>,
    manifest: &Manifest,
    local: LocalIdentity,
) -> Result<Apply, OpenError> {
    let (imported, store) = load_checkpoint(directory, manifest)?;
    Ok(Apply::restore(
        local,
        imported,
        store,
        manifest.segments.clone(),
    ))
}

/// Without a checkpoint, the WAL must begin with the first entry.
fn check_wal_is_complete<V: Vfs>(
    directory: &CheckpointDir<V>,
    recovered: &RecoveredRaftState,
) -> Result<(), OpenError> {
    match recovered.snapshot.index() {
        0 => Ok(()),
        start => Err(OpenError::NoCheckpoint {
            directory: directory.path().display().to_string(),
            first: start + 1,
        }),
    }
}

/// Selects the manifest to open. Also returns whether it is a received snapshot's, which takes effect once
/// the WAL records it.
fn select_manifest<V: Vfs>(
    directory: &CheckpointDir<V>,
    recovered: &RecoveredRaftState,
) -> Result<(Option<Manifest>, bool), OpenError> {
    let start = LogIndex(recovered.snapshot.index());
    let own = directory.load_manifest()?;
    if own.as_ref().is_some_and(|manifest| manifest.index >= start) {
        return Ok((own, false));
    }
    let received = directory.load_received_manifest()?;
    match received.filter(|manifest| manifest.index == start && start.0 > 0) {
        Some(received) => Ok((Some(received), true)),
        None => Ok((own, false)),
    }
}

fn load_checkpoint<V: Vfs>(
    directory: &CheckpointDir<V>,
    manifest: &Manifest,
) -> Result<CheckpointContents, OpenError> {
    let segments = manifest
        .segments
        .iter()
        .map(|listed| directory.open_segment(listed));
    let segments = segments.collect::<Result<Vec<_>, _>>()?;
    decode_checkpoint(manifest, segments).map_err(|error| match error {
        CheckpointDecodeError::Body(error) => OpenError::Body {
            file: directory.manifest_path().display().to_string(),
            error,
        },
        CheckpointDecodeError::Store(StoreRestoreError::Damaged(damage)) => {
            directory.damaged_segment_error(damage).into()
        }
        CheckpointDecodeError::Store(error) => OpenError::Store {
            directory: directory.path().display().to_string(),
            error,
        },
    })
}

#[derive(Debug)]
pub(crate) enum CheckpointDecodeError {
    Body(ManifestBodyError),
    Store(StoreRestoreError),
}

fn decode_checkpoint(
    manifest: &Manifest,
    segments: Vec<Segment>,
) -> Result<CheckpointContents, CheckpointDecodeError> {
    let (image, imported) = body::decode_body(manifest).map_err(CheckpointDecodeError::Body)?;
    let store = Store::restore(&image, segments).map_err(CheckpointDecodeError::Store)?;
    Ok((imported, store))
}

pub(crate) fn state_from_checkpoint(
    manifest: &Manifest,
    segments: Vec<Segment>,
    local: LocalIdentity,
) -> Result<Apply, CheckpointDecodeError> {
    let (imported, store) = decode_checkpoint(manifest, segments)?;
    let files = manifest.segments.clone();
    Ok(Apply::restore(local, imported, store, files))
}

/// Checks that the WAL continues the checkpoint, and drops the entries that the checkpoint covers.
pub(crate) fn align_wal_with_checkpoint<V: Vfs>(
    directory: &CheckpointDir<V>,
    manifest: &Manifest,
    recovered: &mut RecoveredRaftState,
) -> Result<(), OpenError> {
    let (start, index) = (recovered.snapshot.index(), manifest.index.0);
    let directory_name = || directory.path().display().to_string();
    if index < start {
        return Err(OpenError::Gap {
            directory: directory_name(),
            first: start + 1,
            state: manifest.index,
        });
    }
    let covered = index - start;
    let term = match covered.checked_sub(1) {
        None => recovered.snapshot.term.unwrap_or_default(),
        Some(last) => {
            let last = usize::try_from(last)
                .ok()
                .and_then(|at| recovered.entries.get(at));
            last.map_or(0, raftpb::Entry::term)
        }
    };
    if term != manifest.term.0 {
        return Err(OpenError::WalMismatch {
            directory: directory_name(),
            index: manifest.index,
            term: manifest.term.0,
        });
    }
    recovered.entries.drain(..covered as usize);
    recovered.entries.shrink_to_fit();
    recovered.snapshot.index = Some(index);
    recovered.snapshot.term = Some(term);
    // Checkpointed entries are committed, even if the WAL's hard state lags behind.
    let commit = recovered.hard_state.commit();
    recovered.hard_state.commit = Some(commit.max(index));
    Ok(())
}
