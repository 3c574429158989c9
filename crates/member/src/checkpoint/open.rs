//! Opens the current checkpoint at startup and aligns the WAL with it.

use kvorum_mvcc::{Store, StoreRestoreError};
use kvorum_proto::ids::LogIndex;
use kvorum_proto::progress::Progress;
use kvorum_proto::{raftpb, walpb};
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

/// A checkpoint in memory. A start loads one speculatively, in parallel with reading the WAL.
#[derive(Debug)]
pub struct LoadedCheckpoint {
    manifest: Manifest,
    metadata: BackendMetadata,
    store: Store,
}

/// A checkpoint that is sound, and that the WAL continues. No file has been changed yet.
#[derive(Debug)]
pub(crate) struct VerifiedCheckpoint {
    /// `None` if the WAL has everything.
    current: Option<LoadedCheckpoint>,
    adopted: bool,
}

/// Loads the current manifest's checkpoint. Returns `None` if it is missing or unreadable; the start reports the error
/// if it matters.
pub fn preload_checkpoint<V: Vfs>(directory: &CheckpointDir<V>) -> Option<LoadedCheckpoint> {
    load_checkpoint(directory, directory.load_manifest().ok()??).ok()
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
    verify(directory, None, &recovered)?.open(directory, recovered, local)
}

/// Loads the checkpoint, unless `preloaded` is still the current one.
pub(crate) fn verify<V: Vfs>(
    directory: &CheckpointDir<V>,
    preloaded: Option<LoadedCheckpoint>,
    recovered: &RecoveredRaftState,
) -> Result<VerifiedCheckpoint, OpenError> {
    let (manifest, adopted) = select_manifest(directory, recovered)?;
    // First, because a damaged segment must not hide that the WAL has forgotten entries and votes.
    check_wal_continues(directory, manifest.as_ref(), recovered)?;
    let load = |manifest| match preloaded {
        Some(preloaded) if preloaded.manifest == manifest => Ok(preloaded),
        _ => load_checkpoint(directory, manifest),
    };
    let current = manifest.map(load).transpose()?;
    Ok(VerifiedCheckpoint { current, adopted })
}

impl LoadedCheckpoint {
    pub(crate) fn into_state(self, local: LocalIdentity) -> Apply {
        Apply::restore(local, self.metadata, self.store, self.manifest.segments)
    }
}

impl VerifiedCheckpoint {
    /// The last entry that it covers, and the membership there.
    pub(crate) fn membership(&self) -> (LogIndex, Membership) {
        let current = self.current.as_ref();
        let found = current.map(|it| (it.manifest.index, it.metadata.cluster.membership.clone()));
        found.unwrap_or_default()
    }

    /// Puts the checkpoint to use, and removes leftover files. `recovered` is the log that it was verified with.
    pub(crate) fn open<V: Vfs>(
        self,
        directory: &CheckpointDir<V>,
        mut recovered: RecoveredRaftState,
        local: LocalIdentity,
    ) -> Result<OpenedCheckpoint, OpenError> {
        let adopted = self.adopted;
        if adopted {
            // A crash came after the WAL recorded the snapshot, and before its manifest replaced the old one.
            directory.install_received_manifest()?;
        }
        let apply = self.into_state(&mut recovered, local);
        Ok(OpenedCheckpoint {
            removed: directory.remove_leftover_files(apply.segment_files())?,
            apply,
            recovered,
            adopted,
        })
    }

    /// Like [`Self::open`], without changing any file. Drops the entries that the checkpoint covers.
    pub(crate) fn into_state(
        self,
        recovered: &mut RecoveredRaftState,
        local: LocalIdentity,
    ) -> Apply {
        let Some(current) = self.current else {
            return Apply::new(local);
        };
        let (index, term) = (current.manifest.index.0, current.manifest.term.0);
        let apply = current.into_state(local);
        // `check_wal_continues` has shown that the checkpoint's entry is in the log, so this is within the entries.
        let covered = index - recovered.snapshot.index();
        recovered.entries.drain(..covered as usize);
        recovered.entries.shrink_to_fit();
        recovered.snapshot = walpb::Snapshot {
            index: Some(index),
            term: Some(term),
            conf_state: Some(apply.conf_state()),
        };
        // Checkpointed entries are committed, even if the WAL's hard state lags behind.
        let commit = recovered.hard_state.commit();
        recovered.hard_state.commit = Some(commit.max(index));
        apply
    }
}

/// Needs no segment. Returns `None` if the manifest's body cannot be decoded.
pub(crate) fn membership_in_manifest(manifest: &Manifest) -> Option<Membership> {
    Some(body::decode_body(manifest).ok()?.1.cluster.membership)
}

/// The store's revision, or `None` if the manifest's body cannot be decoded.
pub(crate) fn revision_in_manifest(manifest: &Manifest) -> Option<i64> {
    Some(body::decode_body(manifest).ok()?.0.current_revision)
}

/// Returns the manifest that [`open()`] would use.
pub(crate) fn current_manifest<V: Vfs>(
    directory: &CheckpointDir<V>,
    recovered: &RecoveredRaftState,
) -> Result<Option<Manifest>, OpenError> {
    Ok(select_manifest(directory, recovered)?.0)
}

/// Selects the manifest to open. Also returns whether it is a received snapshot's, which takes effect once
/// the WAL records it.
fn select_manifest<V: Vfs>(
    directory: &CheckpointDir<V>,
    recovered: &RecoveredRaftState,
) -> Result<(Option<Manifest>, bool), OpenError> {
    let start = LogIndex(recovered.snapshot.index());
    let own = directory.load_manifest()?;
    // A manifest at or beyond the WAL's snapshot record is current, and a received snapshot beside it was never
    // accepted.
    if own.as_ref().is_some_and(|manifest| manifest.index >= start) {
        return Ok((own, false));
    }
    let received = directory.load_received_manifest()?;
    // The WAL begins after the member's own checkpoint, which is right only if it has recorded this very snapshot.
    match received.filter(|manifest| manifest.index == start && start.0 > 0) {
        Some(received) => Ok((Some(received), true)),
        None => Ok((own, false)),
    }
}

/// Loads a checkpoint regardless of the WAL, without changing any file.
pub(crate) fn load_checkpoint<V: Vfs>(
    directory: &CheckpointDir<V>,
    manifest: Manifest,
) -> Result<LoadedCheckpoint, OpenError> {
    let mut segments = Vec::new();
    let mut progress = Progress::files("Opening the checkpoint", manifest.segments.len());
    for listed in &manifest.segments {
        segments.push(directory.open_segment(listed)?);
        progress.add(1);
    }
    let mut loaded = decode_checkpoint(manifest, segments).map_err(|error| match error {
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
    })?;
    loaded.store.load_hashes(&directory.load_hashes());
    Ok(loaded)
}

#[derive(Debug)]
pub(crate) enum CheckpointDecodeError {
    Body(ManifestBodyError),
    Store(StoreRestoreError),
}

pub(crate) fn decode_checkpoint(
    manifest: Manifest,
    segments: Vec<Segment>,
) -> Result<LoadedCheckpoint, CheckpointDecodeError> {
    let (image, metadata) = body::decode_body(&manifest).map_err(CheckpointDecodeError::Body)?;
    let store = Store::restore(&image, segments).map_err(CheckpointDecodeError::Store)?;
    Ok(LoadedCheckpoint {
        manifest,
        metadata,
        store,
    })
}

/// Checks that the WAL continues the checkpoint, or without one, that it begins with the first entry.
pub(crate) fn check_wal_continues<V: Vfs>(
    directory: &CheckpointDir<V>,
    manifest: Option<&Manifest>,
    recovered: &RecoveredRaftState,
) -> Result<(), OpenError> {
    let directory = directory.path().display().to_string();
    let (start, first) = (recovered.snapshot.index(), recovered.snapshot.index() + 1);
    let Some(&Manifest { index, term, .. }) = manifest else {
        return match start {
            0 => Ok(()),
            _ => Err(OpenError::NoCheckpoint { directory, first }),
        };
    };
    let logged = match index.0.checked_sub(first) {
        None if index.0 < start => {
            return Err(OpenError::Gap {
                directory,
                first,
                state: index,
            });
        }
        None => recovered.snapshot.term(),
        Some(at) => (recovered.entries.get(at as usize)).map_or(0, raftpb::Entry::term),
    };
    // Index and term together identify an entry, so the same index with another term belongs to another log.
    if logged != term.0 {
        return Err(OpenError::WalMismatch {
            directory,
            index,
            term: term.0,
        });
    }
    Ok(())
}
