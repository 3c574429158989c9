//! Converts a Kvorum data directory to etcd's format, in place.

use std::path::{Path, PathBuf};

use kvorum_proto::ids::{LogIndex, Term};
use kvorum_proto::progress::Progress;
use kvorum_proto::raftpb::HardState;
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::reserve::DiskReserve;
use kvorum_storage::vfs::{BufferedFileWriter, FILE_MODE, OpenMode, Vfs};
use kvorum_storage::wal::{self, AppendTicket};

use super::take_over::clean_up_interrupted_conversion;
use super::{
    ConversionError, DATABASE, SNAP, STATE, exists, offline_identity, rename, snap, snap_directory,
    space, sync_directory, sync_wal, unused_numbered_name,
};
use crate::backend::{BackendEncoder, BackendExport, BackendSizer};
use crate::checkpoint::{self, OfflineState, ReplayError};
use crate::cluster::Version;
use crate::history::HistoryFiles;
use crate::known_divergence::KnownDivergence;
use crate::start_marker::{COPY_MARKER, REMOVAL_MARKER, StartMarker};

/// After a migration to etcd, Kvorum's state directory is kept as a backup named `kvorum-N`.
const BACKUP_PREFIX: &str = "kvorum";
/// The step size for encoding the database.
const STEP_BYTES: usize = 1 << 20;

/// The result of converting a data directory to etcd's format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrationReport {
    /// The path of the exported database.
    pub database: PathBuf,
    /// The last entry applied to the database.
    pub applied: LogIndex,
    /// The newest store revision in the database.
    pub revision: i64,
    /// The directory where Kvorum's original state is kept as a backup.
    pub kept: PathBuf,
    /// The version that the other members require, if there are any.
    pub version_of_peers: Option<Version>,
}

/// Converts `member/state` into a database that etcd `version` can start on. The caller must hold the data
/// directory's lock; this function locks the WAL.
///
/// The order matters for crash safety:
///
/// 1. Take a checkpoint at the last committed entry C.
/// 2. Append the snapshot record {C} to the WAL.
/// 3. Add the `.snap` file and then the database to `snap`. From now on etcd can start.
/// 4. Move our state aside. From now on starting Kvorum is a takeover.
///
/// # Errors
///
/// [`ConversionError`].
pub fn migrate_to_etcd<V: Vfs>(
    files: &HistoryFiles<V>,
    version: Version,
) -> Result<MigrationReport, ConversionError> {
    let HistoryFiles { vfs, member, wal } = files;
    clean_up_interrupted_conversion(vfs, member)?;
    let mut opened = wal::open(vfs, wal, wal::WalOptions::default())?;
    let local = offline_identity(opened.recovered.metadata.node);
    let state = member.join(STATE);
    let divergence = KnownDivergence::find(files, local.member);
    if let Some(divergence) = divergence.map_err(ConversionError::wrap_io_error(&state, "list"))? {
        return Err(divergence.into());
    }
    if exists(vfs, &state.join(COPY_MARKER))? {
        return Err(ConversionError::Retired(COPY_MARKER));
    }
    let is_removed = StartMarker::Removed.exists(files);
    if is_removed.map_err(ConversionError::wrap_io_error(
        member,
        "read the markers of",
    ))? {
        return Err(ConversionError::Retired(REMOVAL_MARKER));
    }
    let directory = CheckpointDir::new(vfs.clone(), state.clone());
    let recovered = wal::RecoveredRaftState {
        entries: std::mem::take(&mut opened.recovered.entries),
        ..opened.recovered.clone()
    };
    let loaded = checkpoint::open(&directory, recovered, local)?;
    let mut replay = OfflineState::new(loaded.apply, directory);
    let hard_state = checkpoint_committed_entries(&mut replay, loaded.recovered)
        .map_err(ConversionError::wrap_replay_error(&state))?;
    let apply = replay.into_state();

    let backend = BackendExport::new(&apply).with_format_version(version);
    // etcd does not use the disk space reserve, and the new database may need its space.
    let failed = ConversionError::wrap_io_error(&state, "release the reserved disk space in");
    let released = DiskReserve::new(vfs.clone(), &state).release();
    released.map_err(failed)?;
    snap_directory::write_guard(vfs, member)?;
    // etcd creates a database even if it then refuses to start.
    snap_directory::move_etcd_files_aside(vfs, member)?;
    let view = apply.read_view();
    let record = apply.snapshot_record();
    opened
        .log
        .append_snapshot(AppendTicket(1), &record, Some(hard_state));
    sync_wal(&mut opened)?;
    write_etcd_files(vfs, member, &backend)?;
    let kept = member.join(unused_numbered_name(vfs, member, BACKUP_PREFIX)?);
    rename(vfs, &state, &kept)?;
    sync_directory(vfs, member)?;
    Ok(MigrationReport {
        database: member.join(SNAP).join(DATABASE),
        applied: view.applied,
        revision: view.keys.current_revision(),
        kept,
        version_of_peers: (view.cluster.version)
            .filter(|_| view.cluster.membership.members().count() > 1),
    })
}

/// Applies the committed WAL entries, takes a checkpoint, and returns the updated hard state. For a single voter, every
/// entry counts as committed.
fn checkpoint_committed_entries<V: Vfs>(
    replay: &mut OfflineState<V>,
    recovered: wal::RecoveredRaftState,
) -> Result<HardState, ReplayError> {
    let (mut hard_state, entries) = (recovered.hard_state, recovered.entries);
    let count = entries.partition_point(|it| it.index() <= hard_state.commit());
    let (committed, later) = entries.split_at(count);
    replay.apply_entries(committed)?;
    for entry in later {
        let state = replay.state();
        // An only voter is a quorum by itself. This is checked for each entry, because the previous one may have added
        // a voter.
        if state.conf_state().voters != [state.local_identity().member.0] {
            break;
        }
        replay.apply_entries(std::slice::from_ref(entry))?;
        hard_state.commit = entry.index;
    }
    replay.write_checkpoint()?;
    Ok(hard_state)
}

fn write_etcd_files<V: Vfs>(
    vfs: &V,
    member: &Path,
    backend: &BackendExport,
) -> Result<(), ConversionError> {
    let snapshot = backend.raft_snapshot();
    let metadata = snapshot.metadata.clone().unwrap_or_default();
    let name = snap::file_name(Term(metadata.term()), LogIndex(metadata.index()));
    // etcd refuses to start on a `.snap` file without a database.
    snap_directory::add_file(vfs, member, &name, &snap::encode_snap_file(&snapshot))?;
    let write = |path: &Path| write_database(vfs, path, backend);
    snap_directory::add_file_with(vfs, member, DATABASE, write).inspect_err(|_| {
        // Report the original error. The next start moves the file aside if it stays.
        let _ = vfs.remove(&member.join(SNAP).join(&name));
    })?;
    snap_directory::remove_guard(vfs, member)
}

fn write_database<V: Vfs>(
    vfs: &V,
    path: &Path,
    backend: &BackendExport,
) -> Result<(), ConversionError> {
    let failed = || ConversionError::wrap_io_error(path, "write");
    let unwritable = |error: crate::backend::BackendError| ConversionError::Encode {
        file: path.to_owned(),
        error,
    };
    let layout = BackendSizer::new(backend).finish().map_err(unwritable)?;
    space::check_free_space(vfs, path.parent().unwrap_or(path), layout.file_bytes())?;
    let mode = OpenMode::CreateNew { mode: FILE_MODE };
    let mut output = BufferedFileWriter::new(vfs.open(path, mode).map_err(failed())?);
    let mut progress = Progress::bytes("Writing the database", layout.file_bytes());
    let mut encoding = BackendEncoder::new(backend, layout).map_err(unwritable)?;
    while let Some(blob) = encoding.next_chunk(STEP_BYTES).map_err(unwritable)? {
        std::io::Write::write_all(&mut output, &blob).map_err(failed())?;
        progress.add(blob.len());
    }
    output.finish().map_err(failed())?;
    Ok(())
}
