//! Converts data directories between etcd's format and ours.
//!
//! # Overview
//!
//! Both use the same WAL (`member/wal`) and differ only in how they store state. etcd has a database,
//! `member/snap/db`, that covers all entries up to its *consistent index* N, and `.snap` files with the
//! membership. We have a checkpoint in `member/state`. There are three conversions:
//!
//! - [`take_over()`] runs when we start on etcd's directory. It imports the database, applies the committed
//!   entries after N and writes a checkpoint. The WAL stays, and [`claim_directory`] moves etcd's files aside.
//! - [`restore_member`] creates a member of a new cluster from a database (`etcdutl snapshot restore`).
//! - [`migrate_to_etcd`] exports a database for a given release and records its index in the WAL (`etcdutl
//!   migrate --to-etcd`).
//!
//! # Crash safety
//!
//! Two rules hold after every step: etcd serves all the data or refuses to start (`snap_directory`), and we never
//! give up our state for one that does not follow from it (`lineage`).
//!
//! New files are written and synced under a staging name, then committed with one rename.
//! [`clean_up_interrupted_conversion`] removes leftovers. A takeover passes through these states:
//!
//! ```text
//! snap/db                 wal                  etcd's
//! snap/db                 wal  state.new       etcd's; state.new is discarded
//! snap/db                 wal  state           either can start
//! snap/db snap/GUARD      wal  state           ours; etcd may refuse
//! official-1/db snap/GUARD  wal  state         ours; etcd refuses
//! ```

mod database;
mod directory_history;
pub mod fuzzing;
mod inspect;
mod lineage;
mod marker;
mod membership;
mod plan;
mod restore;
mod snap;
mod snap_directory;
mod space;
mod take_over;
mod to_etcd;
mod v2_data;

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kvorum_proto::ids::{LogIndex, MemberId, RequestId};
use kvorum_storage::checkpoint::{CheckpointFileError, FORMAT_NAME, format_file_contents};
use kvorum_storage::vfs::{OpenMode, Vfs, VfsFile as _};
use kvorum_storage::wal::{self, WalError};

use crate::apply::LocalIdentity;
use crate::backend::import::BackendImportError;
use crate::checkpoint::ReplayError;
use crate::cluster::Version;
use crate::history::HistoryError;
use crate::small_file;

pub(crate) use database::{EtcdDatabase, term_at};
pub use directory_history::{
    committed_membership, founding_stamp, is_unused_and_empty, read_history,
};
pub(crate) use directory_history::{is_state_just_restored, is_used};
pub use inspect::{StoppedKeys, read_stopped_keys};
pub use lineage::has_own_state;
pub(crate) use lineage::is_swapped_in;
pub use marker::{MARKER_FIRST_LINE, has_etcd_database, has_marker, set_marker};
pub use membership::correct_membership_from_snapshot;
pub(crate) use plan::plan_takeover;
pub use restore::{
    RestoreClusterConfig, RestorePaths, UNFINISHED_RESTORE, is_empty_for_restore, restore_member,
    restore_member_if,
};
pub use snap::SnapFileError;
pub(crate) use snap_directory::BACKUP_PREFIX;
pub use snap_directory::write_guard;
pub use space::check_space_for_import;
pub use take_over::{
    TakeoverOutcome, TakeoverReport, claim_directory, clean_up_interrupted_conversion, take_over,
};
pub use to_etcd::{MigrationReport, migrate_to_etcd};
pub use v2_data::{V2DataPolicy, load_v2_store_from_snapshot, read_v2_store};

/// The directory below `member` in which etcd keeps its database and `.snap` files.
pub(crate) const SNAP: &str = "snap";
const DATABASE: &str = "db";
/// The directory below `member` that holds Kvorum's checkpoint.
pub(crate) const STATE: &str = "state";
/// The identity for a state that is only inspected.
pub(crate) const OFFLINE_IDENTITY: LocalIdentity = offline_identity(MemberId(0));

/// The identity for a state of `member` that answers no requests.
pub(crate) const fn offline_identity(member: MemberId) -> LocalIdentity {
    LocalIdentity {
        member,
        first_request: RequestId(u64::MAX),
    }
}

/// Reasons a data directory cannot be read or converted. Nothing is changed unless the disk itself failed.
#[derive(Debug, thiserror::Error)]
pub enum ConversionError {
    /// A later release has written the file of the history.
    #[error(transparent)]
    NewerHistory(HistoryError),
    /// The WAL and the state come from different histories.
    #[error(
        "the write-ahead log in {} has another history than the data in {}, or is another member's; nothing was \
         changed; mount the volumes that belong together; after a restore without --wal-dir, replace the files in \
         that directory with those in member/wal",
        wal.display(), member.display()
    )]
    ForeignWal {
        /// The WAL directory.
        wal: PathBuf,
        /// The `member` directory.
        member: PathBuf,
    },
    /// An I/O operation failed.
    #[error("cannot {operation} {}", file.display())]
    Disk {
        /// The file operation that failed.
        operation: &'static str,
        /// The file or directory.
        file: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The disk is too full for the conversion. Nothing was written.
    #[error(
        "not enough disk space in {}: {} MB needed, {} MB free; free another {} MB and try again",
        directory.display(), megabytes(*needed_bytes), free_bytes / MEGABYTE,
        megabytes(*needed_bytes).saturating_sub(free_bytes / MEGABYTE)
    )]
    Space {
        /// The target directory.
        directory: PathBuf,
        /// The size of the new files plus the minimum free space.
        needed_bytes: u64,
        /// Bytes currently free.
        free_bytes: u64,
    },
    /// A database is damaged, or not from an official server.
    #[error("cannot import etcd database {}: {error}", file.display())]
    Database {
        /// The path of the database.
        file: PathBuf,
        /// Why the database cannot be imported.
        error: BackendImportError,
    },
    /// The database's key history is inconsistent.
    #[error("inconsistent key history in etcd database {}: {error}", file.display())]
    History {
        /// The path of the database.
        file: PathBuf,
        /// The inconsistency in the key history.
        error: kvorum_mvcc::RecordImportError,
    },
    /// A `.snap` file is damaged.
    #[error("cannot load raft snapshot {}: {damage}", file.display())]
    Snap {
        /// The path of the `.snap` file.
        file: PathBuf,
        /// Why the file is invalid.
        damage: SnapFileError,
    },
    /// The data directory holds v2 data that the takeover would discard.
    #[error("the snapshot in {} or the WAL holds keys of the version 2 API, which would be lost; \
         start with --enable-v2 to import them from etcd 3.4 or 3.5", directory.display())]
    HasV2Data {
        /// The directory of the `.snap` files.
        directory: PathBuf,
    },
    /// The data was written by a newer release.
    #[error("etcd database {} has version {version}, which is newer than this release supports; downgrade the cluster to etcd 3.7 first", file.display())]
    Newer {
        /// The path of the database.
        file: PathBuf,
        /// The database's storage version or cluster version.
        version: Version,
    },
    /// The etcd database and the WAL do not belong together.
    #[error(
        "etcd database {} is at consistent index {}, but the WAL covers indexes {} to {}: files \
         are missing",
        file.display(), applied.0, start.0, end.0
    )]
    WalMismatch {
        /// The path of the database.
        file: PathBuf,
        /// The last entry applied to the database.
        applied: LogIndex,
        /// The index of the WAL's snapshot record.
        start: LogIndex,
        /// The last entry in the log.
        end: LogIndex,
    },
    /// The directory holds both formats, and the WAL continues only etcd's, which may lack our data.
    #[error(
        "etcd database {} does not follow from Kvorum's data in {}, or has been compacted too far to \
         tell; nothing was changed; replace the member or restore a snapshot, or move {1} out of the \
         data directory to continue with etcd's data",
        file.display(), state.display()
    )]
    Unrelated {
        /// The path of the database.
        file: PathBuf,
        /// The directory of our checkpoint.
        state: PathBuf,
    },
    /// A log entry cannot be applied on top of the database.
    #[error("cannot replay the WAL on top of etcd database {}: {reason}", file.display())]
    Entry {
        /// The path of the database.
        file: PathBuf,
        /// Which log entry failed to replay, and why.
        reason: String,
    },
    /// The state cannot be exported as a database.
    #[error("cannot export the member's data to etcd database {}: {error}", file.display())]
    Encode {
        /// The path of the database.
        file: PathBuf,
        /// Why the export failed.
        error: crate::backend::BackendError,
    },
    /// The member's data is known to be wrong.
    #[error(transparent)]
    Diverged(#[from] crate::known_divergence::KnownDivergence),
    /// The directory has this marker, which keeps Kvorum from starting on it. etcd would not know of that.
    #[error(
        "this member was removed from its cluster, or its data directory is a copy, so etcd could form a second \
         cluster or lose writes on it; replace the member; to convert it all the same, delete member/state/{0}, and that file in any --wal-dir"
    )]
    Retired(&'static str),
    /// Kvorum's checkpoint files cannot be read or written.
    #[error(transparent)]
    State(#[from] CheckpointFileError),
    /// Our checkpoint cannot be opened.
    #[error(transparent)]
    Open(#[from] crate::checkpoint::OpenError),
    /// The WAL cannot be read or written.
    #[error(transparent)]
    Log(#[from] WalError),
}

const MEGABYTE: u64 = 1_000_000;

/// Converts bytes to megabytes, rounding up.
fn megabytes(bytes: u64) -> u64 {
    bytes.div_ceil(MEGABYTE)
}

impl From<HistoryError> for ConversionError {
    fn from(error: HistoryError) -> Self {
        match error {
            HistoryError::Disk(operation, file, source) => {
                Self::wrap_io_error(&file, operation)(source)
            }
            HistoryError::Newer(..) => Self::NewerHistory(error),
        }
    }
}

impl ConversionError {
    /// Whether a file could not be created or written because the disk is full.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Disk { source, .. } if kvorum_storage::vfs::is_disk_full(source))
    }

    pub(crate) fn wrap_io_error(
        file: &Path,
        operation: &'static str,
    ) -> impl FnOnce(io::Error) -> Self + use<> {
        let file = file.to_owned();
        move |source| Self::Disk {
            operation,
            file,
            source,
        }
    }

    fn wrap_import_error(file: &Path) -> impl Fn(BackendImportError) -> Self {
        let file = file.to_owned();
        move |error| Self::Database {
            file: file.clone(),
            error,
        }
    }

    fn wrap_replay_error(file: &Path) -> impl Fn(ReplayError) -> Self {
        move |error| match error {
            ReplayError::State(error) => error.into(),
            ReplayError::Entry(reason) => Self::Entry {
                file: file.to_owned(),
                reason,
            },
        }
    }
}

/// Creates and syncs a small file, but not its directory entry.
pub(crate) fn write_file<V: Vfs>(
    vfs: &V,
    path: &Path,
    content: &[u8],
) -> Result<(), ConversionError> {
    let failed = || ConversionError::wrap_io_error(path, "write");
    let mode = OpenMode::CreateNew {
        mode: kvorum_storage::vfs::FILE_MODE,
    };
    let mut file = vfs.open(path, mode).map_err(failed())?;
    file.write_at(0, content).map_err(failed())?;
    file.sync().map_err(failed())
}

/// Reads a small file.
fn read_file<V: Vfs>(vfs: &V, path: &Path) -> Result<Bytes, ConversionError> {
    let read = small_file::read(vfs, path).and_then(|it| it.ok_or(io::ErrorKind::NotFound.into()));
    Ok(read
        .map_err(ConversionError::wrap_io_error(path, "read"))?
        .into())
}

pub(crate) fn create_directory<V: Vfs>(vfs: &V, path: &Path) -> Result<(), ConversionError> {
    small_file::create_directory(vfs, path).map_err(ConversionError::wrap_io_error(path, "create"))
}

/// Durably marks the directory `state` as having our format.
pub(crate) fn write_format_file<V: Vfs>(vfs: &V, state: &Path) -> Result<(), ConversionError> {
    let (names, text) = ((FORMAT_NAME, "format.tmp"), format_file_contents());
    let failed = ConversionError::wrap_io_error(&state.join(FORMAT_NAME), "write");
    small_file::replace(vfs, state, names, text.as_bytes()).map_err(failed)
}

pub(crate) fn exists<V: Vfs>(vfs: &V, path: &Path) -> Result<bool, ConversionError> {
    vfs.exists(path)
        .map_err(ConversionError::wrap_io_error(path, "look for"))
}

/// Returns no names if the directory does not exist.
pub(crate) fn list_if_present(vfs: &impl Vfs, path: &Path) -> Result<Vec<String>, ConversionError> {
    if !exists(vfs, path)? {
        return Ok(Vec::new());
    }
    vfs.list(path)
        .map_err(ConversionError::wrap_io_error(path, "list"))
}

pub(crate) fn remove_file<V: Vfs>(vfs: &V, path: &Path) -> Result<(), ConversionError> {
    vfs.remove(path)
        .map_err(ConversionError::wrap_io_error(path, "remove"))
}

pub(crate) fn rename<V: Vfs>(vfs: &V, from: &Path, to: &Path) -> Result<(), ConversionError> {
    vfs.rename(from, to)
        .map_err(ConversionError::wrap_io_error(from, "rename"))
}

pub(crate) fn sync_directory<V: Vfs>(vfs: &V, directory: &Path) -> Result<(), ConversionError> {
    let failed = ConversionError::wrap_io_error(directory, "sync");
    vfs.sync_directory(directory).map_err(failed)
}

pub(crate) fn recreate_directory<V: Vfs>(vfs: &V, directory: &Path) -> Result<(), ConversionError> {
    remove_directory(vfs, directory)?;
    vfs.create_directory(directory, kvorum_storage::vfs::DIRECTORY_MODE)
        .map_err(ConversionError::wrap_io_error(directory, "create"))
}

/// Removes a directory with everything in it, if it is there.
pub(crate) fn remove_directory<V: Vfs>(vfs: &V, directory: &Path) -> Result<(), ConversionError> {
    if !exists(vfs, directory)? {
        return Ok(());
    }
    let failed = || ConversionError::wrap_io_error(directory, "remove");
    for name in vfs.list(directory).map_err(failed())? {
        let path = directory.join(name);
        if let Err(error) = vfs.remove(&path) {
            // Removing the path as a file failed. If it can be listed, it is a subdirectory, so remove it
            // recursively.
            vfs.list(&path).map_err(|_| failed()(error))?;
            remove_directory(vfs, &path)?;
        }
    }
    vfs.remove_directory(directory).map_err(failed())
}

/// Returns the first unused name of `stem-1`, `stem-2`, and so on.
pub(crate) fn unused_numbered_name<V: Vfs>(
    vfs: &V,
    directory: &Path,
    stem: &str,
) -> Result<String, ConversionError> {
    let mut number = 1_u64;
    loop {
        let name = format!("{stem}-{number}");
        if !exists(vfs, &directory.join(&name))? {
            return Ok(name);
        }
        number += 1;
    }
}

/// Runs the jobs of a WAL until all its appends are durable.
///
/// # Errors
///
/// [`ConversionError::Log`].
pub fn sync_wal<V: Vfs>(opened: &mut wal::OpenWal<V>) -> Result<(), ConversionError> {
    while let Some(output) = opened.log.take_output() {
        if let wal::WalOutput::Job(job) = output {
            match job.lane() {
                wal::WalJobLane::Foreground => opened.executor.run(&job)?,
                wal::WalJobLane::Background => opened.background.run(&job)?,
            }
            opened.log.on_job_done(job.id);
        }
    }
    Ok(())
}
