//! Opens the current checkpoint at startup and aligns the WAL with it.

use kvorum_mvcc::{RestoreError, Store};
use kvorum_proto::ids::LogIndex;
use kvorum_proto::raftpb;
use kvorum_storage::checkpoint::{Directory, Manifest, StateError};
use kvorum_storage::segment::Segment;
use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal::Recovered;

use super::body::{self, BodyError};
use crate::apply::{Apply, Local};
use crate::backend::import::Imported;

/// Reasons a checkpoint cannot be opened. No files are modified.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A corrupt file or an I/O error.
    #[error(transparent)]
    State(#[from] StateError),
    /// The manifest has a valid checksum but cannot be decoded.
    #[error(
        "{file}: {error}; restore this member from its peers or a backup (the file was not modified)"
    )]
    Body {
        /// The manifest.
        file: String,
        /// The cause.
        error: BodyError,
    },
    /// The segments are intact but inconsistent with each other.
    #[error(
        "{directory}: {error}; restore this member from its peers or a backup (no files were modified)"
    )]
    Store {
        /// The state directory.
        directory: String,
        /// The cause.
        error: RestoreError,
    },
    /// Entries are missing between the checkpoint (if any) and the start of the WAL.
    #[error(
        "the write-ahead log begins at index {first}, and the state in {directory} ends at {}; \
         put the missing files back, or restore this member from its peers or a backup", state.0
    )]
    Gap {
        /// The state directory.
        directory: String,
        /// The first index of the log.
        first: u64,
        /// The checkpoint's index; 0 if there is none.
        state: LogIndex,
    },
    /// The checkpoint belongs to a different WAL, or the WAL's tail is missing.
    #[error(
        "the state in {directory} ends at index {} of term {term}, which the write-ahead log does not have; \
         put the missing files back, or restore this member from its peers or a backup", index.0
    )]
    OtherLog {
        /// The state directory.
        directory: String,
        /// The checkpoint's index.
        index: LogIndex,
        /// Its term.
        term: u64,
    },
}

/// The result of opening a checkpoint.
#[derive(Debug)]
pub struct Opened {
    /// The state; the empty one when there is no checkpoint.
    pub apply: Apply,
    /// The part of the WAL after the checkpoint.
    pub recovered: Recovered,
    /// Whether a received snapshot replaced the previous checkpoint.
    pub adopted: bool,
    /// Leftover files that were removed.
    pub removed: Vec<String>,
}

/// A checkpoint loaded speculatively, in parallel with reading the WAL.
#[derive(Debug)]
pub struct Prepared {
    manifest: Manifest,
    loaded: Loaded,
}

type Loaded = (Imported, Store);

/// Loads the current manifest's checkpoint. Returns `None` if it is missing or unreadable; [`open_prepared`]
/// reports the error if it matters.
pub fn prepare<V: Vfs>(directory: &Directory<V>) -> Option<Prepared> {
    let manifest = directory.manifest().ok()??;
    let loaded = load(directory, &manifest).ok()?;
    Some(Prepared { manifest, loaded })
}

/// Opens the checkpoint in `directory` and drops the recovered entries that it covers.
///
/// # Errors
///
/// [`OpenError`], with nothing changed.
pub fn open<V: Vfs>(
    directory: &Directory<V>,
    recovered: Recovered,
    local: Local,
) -> Result<Opened, OpenError> {
    open_prepared(directory, None, recovered, local)
}

/// Like [`open()`], but reuses a preloaded checkpoint if it is still the current one.
///
/// # Errors
///
/// [`OpenError`], with nothing changed.
pub fn open_prepared<V: Vfs>(
    directory: &Directory<V>,
    preloaded: Option<Prepared>,
    mut recovered: Recovered,
    local: Local,
) -> Result<Opened, OpenError> {
    let directory_name = || directory.path().display().to_string();
    let (manifest, adopted) = choose(directory, &recovered)?;
    let Some(manifest) = manifest else {
        if recovered.snapshot.index() > 0 {
            return Err(OpenError::Gap {
                directory: directory_name(),
                first: recovered.snapshot.index() + 1,
                state: LogIndex(0),
            });
        }
        return Ok(Opened {
            apply: Apply::new(local),
            recovered,
            adopted,
            removed: directory.remove_unlisted(&[])?,
        });
    };
    let (imported, store) = match preloaded {
        Some(preloaded) if preloaded.manifest == manifest => preloaded.loaded,
        _ => load(directory, &manifest)?,
    };
    let apply = Apply::restore(local, imported, store, manifest.segments.clone());
    follow(directory, &manifest, &mut recovered)?;
    recovered.snapshot.conf_state = Some(apply.conf_state());
    Ok(Opened {
        removed: directory.remove_unlisted(apply.files())?,
        apply,
        recovered,
        adopted,
    })
}

/// Also returns whether the manifest is a received snapshot's, which takes effect once the WAL records it.
fn choose<V: Vfs>(
    directory: &Directory<V>,
    recovered: &Recovered,
) -> Result<(Option<Manifest>, bool), OpenError> {
    let start = LogIndex(recovered.snapshot.index());
    let own = directory.manifest()?;
    if own.as_ref().is_some_and(|manifest| manifest.index >= start) {
        return Ok((own, false));
    }
    let received = directory.received()?;
    match received.filter(|manifest| manifest.index == start && start.0 > 0) {
        Some(received) => {
            directory.adopt_received()?;
            Ok((Some(received), true))
        }
        None => Ok((own, false)),
    }
}

fn load<V: Vfs>(directory: &Directory<V>, manifest: &Manifest) -> Result<Loaded, OpenError> {
    let segments = manifest
        .segments
        .iter()
        .map(|listed| directory.open_segment(listed));
    let segments = segments.collect::<Result<Vec<_>, _>>()?;
    restore(manifest, segments).map_err(|error| match error {
        StateOfError::Body(error) => OpenError::Body {
            file: directory.manifest_path().display().to_string(),
            error,
        },
        StateOfError::Store(RestoreError::Damaged(damage)) => directory.damaged(damage).into(),
        StateOfError::Store(error) => OpenError::Store {
            directory: directory.path().display().to_string(),
            error,
        },
    })
}

#[derive(Debug)]
pub(crate) enum StateOfError {
    Body(BodyError),
    Store(RestoreError),
}

fn restore(manifest: &Manifest, segments: Vec<Segment>) -> Result<Loaded, StateOfError> {
    let (image, imported) = body::decode(manifest).map_err(StateOfError::Body)?;
    let store = Store::restore(&image, segments).map_err(StateOfError::Store)?;
    Ok((imported, store))
}

pub(crate) fn state_of(
    manifest: &Manifest,
    segments: Vec<Segment>,
    local: Local,
) -> Result<Apply, StateOfError> {
    let (imported, store) = restore(manifest, segments)?;
    let files = manifest.segments.clone();
    Ok(Apply::restore(local, imported, store, files))
}

/// Checks that the WAL continues the checkpoint, and drops the entries that the checkpoint covers.
fn follow<V: Vfs>(
    directory: &Directory<V>,
    manifest: &Manifest,
    recovered: &mut Recovered,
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
        return Err(OpenError::OtherLog {
            directory: directory_name(),
            index: manifest.index,
            term: manifest.term.0,
        });
    }
    recovered.entries.drain(..covered as usize);
    recovered.snapshot.index = Some(index);
    recovered.snapshot.term = Some(term);
    // Checkpointed entries are committed, even if the WAL's hard state lags behind.
    let commit = recovered.hard_state.commit();
    recovered.hard_state.commit = Some(commit.max(index));
    Ok(())
}
