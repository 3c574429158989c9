//! Converts a Kvorum data directory to etcd's format, in place.

use std::path::{Path, PathBuf};

use kvorum_proto::ids::{LogIndex, Term};
use kvorum_proto::raftpb::HardState;
use kvorum_proto::walpb;
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::reserve::DiskReserve;
use kvorum_storage::vfs::{BufferedFileWriter, FILE_MODE, OpenMode, Vfs};
use kvorum_storage::wal::{self, AppendTicket};

use super::checkpoint_writer::OfflineCheckpointWriter;
use super::take_over::{STATE, clean_up_interrupted_conversion};
use super::{
    ConversionError, exists, recreate_directory, remove_directory, rename, snap, space,
    sync_directory, unused_numbered_name, write_file,
};
use crate::apply::{Apply, ApplyEffect, ApplyInput, LocalIdentity};
use crate::backend::{BackendEncoder, BackendExport, BackendSizer};
use crate::checkpoint;
use crate::cluster::Version;

/// Staging name of etcd's `snap` directory.
pub(super) const NEW_SNAP: &str = "snap.new";
const SNAP: &str = "snap";
/// After a migration to etcd, Kvorum's state directory is kept as a backup named `kvorum-N`.
const BACKUP_PREFIX: &str = "kvorum";
/// Step sizes for encoding the database.
const STEP_ITEMS: usize = 10_000;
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
}

/// Converts `member/state` into a database that etcd `version` can start on. The caller must hold the data
/// directory's lock; this function locks the WAL.
///
/// The order matters for crash safety:
///
/// 1. Take a checkpoint at the last committed entry C.
/// 2. Append the snapshot record {C} to the WAL.
/// 3. Rename the new `snap` directory into place. From now on etcd can start.
/// 4. Move our state aside. From now on starting Kvorum is a takeover.
///
/// # Errors
///
/// [`ConversionError`].
pub fn migrate_to_etcd<V: Vfs>(
    vfs: &V,
    member: &Path,
    log: &Path,
    version: Version,
) -> Result<MigrationReport, ConversionError> {
    clean_up_interrupted_conversion(vfs, member)?;
    let mut opened = wal::open(vfs, log, wal::WalOptions::default())?;
    let local = LocalIdentity {
        member: opened.recovered.metadata.node,
        first_request: kvorum_proto::ids::RequestId(u64::MAX),
    };
    let state = member.join(STATE);
    let directory = CheckpointDir::new(vfs.clone(), state.clone());
    let loaded = checkpoint::open(&directory, opened.recovered.clone(), local)?;
    let (mut apply, recovered) = (loaded.apply, loaded.recovered);
    let mut writer = OfflineCheckpointWriter::new(directory, apply.segment_files());
    let hard_state = apply_committed_entries(&mut apply, &recovered, &mut writer, &state)?;
    writer.write_checkpoint(&mut apply)?;

    let backend = BackendExport::new(&apply).with_format_version(version);
    // etcd does not use the disk space reserve, and the new database may need its space.
    DiskReserve::new(vfs.clone(), &state)
        .release()
        .map_err(ConversionError::wrap_io_error(
            &state,
            "release the reserved disk space in",
        ))?;
    let new = member.join(NEW_SNAP);
    let view = apply.read_view();
    let record = walpb::Snapshot {
        index: Some(view.applied.0),
        term: Some(view.term.0),
        conf_state: Some(apply.conf_state()),
    };
    let written = write_snap_directory(vfs, &new, &backend).and_then(|()| {
        opened
            .log
            .append_snapshot(AppendTicket(1), &record, Some(hard_state));
        sync_wal(&mut opened)?;
        switch_to_etcd_files(vfs, member)
    });
    let kept = written.inspect_err(|_| {
        // Report the original error. If cleanup fails, the next start repeats it.
        let _ = remove_directory(vfs, &new);
    })?;
    Ok(MigrationReport {
        database: member.join(SNAP).join("db"),
        applied: view.applied,
        revision: view.keys.current_revision(),
        kept,
    })
}

/// Renames the new `snap` directory into place and moves our state aside. Returns the state's new path.
fn switch_to_etcd_files<V: Vfs>(vfs: &V, member: &Path) -> Result<PathBuf, ConversionError> {
    let target = member.join(SNAP);
    if exists(vfs, &target)? {
        // etcd creates this directory even if it then finds the WAL locked.
        let aside = member.join(unused_numbered_name(vfs, member, "official")?);
        rename(vfs, &target, &aside)?;
    }
    rename(vfs, &member.join(NEW_SNAP), &target)?;
    sync_directory(vfs, member)?;
    let kept = member.join(unused_numbered_name(vfs, member, BACKUP_PREFIX)?);
    rename(vfs, &member.join(STATE), &kept)?;
    sync_directory(vfs, member)?;
    Ok(kept)
}

/// Applies the committed WAL entries and returns the updated hard state. For a single voter, every entry
/// counts as committed.
fn apply_committed_entries<V: Vfs>(
    apply: &mut Apply,
    recovered: &wal::RecoveredRaftState,
    writer: &mut OfflineCheckpointWriter<V>,
    state: &Path,
) -> Result<HardState, ConversionError> {
    let mut hard_state = recovered.hard_state;
    for entry in &recovered.entries {
        let is_alone = apply.conf_state().voters == [apply.local_identity().member.0];
        if entry.index() > hard_state.commit() && !is_alone {
            break;
        }
        apply.input(ApplyInput::Committed(vec![entry.clone()]));
        while let Some(effect) = apply.take_effect() {
            if let ApplyEffect::Stop(reason) = effect {
                let file = state.to_owned();
                return Err(ConversionError::Entry { file, reason });
            }
        }
        hard_state.commit = Some(hard_state.commit().max(entry.index()));
        writer.write_pending_segments(apply.store_mut())?;
    }
    Ok(hard_state)
}

fn write_snap_directory<V: Vfs>(
    vfs: &V,
    new: &Path,
    backend: &BackendExport,
) -> Result<(), ConversionError> {
    recreate_directory(vfs, new)?;
    write_database(vfs, &new.join("db"), backend)?;
    let snapshot = backend.raft_snapshot();
    let metadata = snapshot.metadata.clone().unwrap_or_default();
    let name = snap::file_name(Term(metadata.term()), LogIndex(metadata.index()));
    write_file(vfs, &new.join(name), &snap::encode_snap_file(&snapshot))?;
    sync_directory(vfs, new)
}

fn write_database<V: Vfs>(
    vfs: &V,
    path: &Path,
    backend: &BackendExport,
) -> Result<(), ConversionError> {
    let failed = || ConversionError::wrap_io_error(path, "write");
    let mut sizing = BackendSizer::new(backend);
    let unwritable = |error: crate::backend::BackendError| ConversionError::Encode {
        file: path.to_owned(),
        error,
    };
    while sizing.step(STEP_ITEMS).map_err(unwritable)? {}
    let layout = sizing.finish().map_err(|error| unwritable(error.into()))?;
    space::check_free_space(vfs, path.parent().unwrap_or(path), layout.file_bytes())?;
    let mode = OpenMode::CreateNew { mode: FILE_MODE };
    let mut output = BufferedFileWriter::new(vfs.open(path, mode).map_err(failed())?);
    let mut encoding =
        BackendEncoder::new(backend, layout).map_err(|error| unwritable(error.into()))?;
    while let Some(blob) = encoding.next_chunk(STEP_BYTES).map_err(unwritable)? {
        std::io::Write::write_all(&mut output, &blob).map_err(failed())?;
    }
    output.finish().map_err(failed())?;
    Ok(())
}

pub(super) fn sync_wal<V: Vfs>(opened: &mut wal::OpenWal<V>) -> Result<(), ConversionError> {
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
