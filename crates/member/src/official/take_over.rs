//! Converts etcd's data directory to our format, in place.

use std::path::{Path, PathBuf};

use kvorum_proto::ids::LogIndex;
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal::{AppendTicket, OpenWal, RecoveredRaftState};

use super::database::EtcdDatabase;
use super::plan::{PlannedImport, plan_takeover};
use super::v2_data::V2DataPolicy;
use super::{
    ConversionError, SNAP, STATE, exists, offline_identity, recreate_directory, remove_directory,
    rename, snap_directory, sync_directory, sync_wal, write_format_file,
};
use crate::apply::LocalIdentity;
use crate::cluster::Version;
use crate::legacy_v2::has_v2_store;

/// Staging name of the state directory.
const NEW_STATE: &str = "state.new";
/// Temporary name of the state directory that a takeover replaces.
const OLD_STATE: &str = "state.old";
/// Staging name of etcd's `snap` directory in conversions by earlier releases.
const NEW_SNAP: &str = "snap.new";

/// The outcome of converting etcd's data directory to Kvorum's format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TakeoverOutcome {
    /// etcd's database was imported.
    Imported(TakeoverReport),
    /// The database is not needed: our checkpoint and the WAL hold everything.
    NotNeeded,
}

/// Details of an imported database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TakeoverReport {
    /// The original path of the database.
    pub database: PathBuf,
    /// The database's storage or cluster version, if it had one.
    pub version: Option<Version>,
    /// The last log index applied to the imported database.
    pub applied: LogIndex,
    /// The number of WAL entries replayed on top of the database.
    pub replayed: u64,
    /// Number of key records imported.
    pub changes: u64,
    /// The store revision after the takeover.
    pub revision: i64,
}

/// Removes leftovers of an interrupted conversion. Must run before every start.
///
/// # Errors
///
/// [`ConversionError::Disk`].
pub fn clean_up_interrupted_conversion<V: Vfs>(
    vfs: &V,
    member: &Path,
) -> Result<(), ConversionError> {
    let (state, old) = (member.join(STATE), member.join(OLD_STATE));
    if exists(vfs, &old)? {
        // A takeover was interrupted after it had moved the old state aside. If the new state is not in place yet, the
        // old one has to come back.
        if exists(vfs, &state)? {
            remove_directory(vfs, &old)?;
        } else {
            rename(vfs, &old, &state)?;
            sync_directory(vfs, member)?;
        }
    }
    remove_directory(vfs, &member.join(NEW_STATE))?;
    remove_directory(vfs, &member.join(NEW_SNAP))?;
    snap_directory::remove_staged_file(vfs, member)
}

/// Imports the database in `member/snap` into `member/state`, unless it is not needed. The caller must hold the
/// lock on the WAL that `recovered` was read from. etcd's files stay in place until [`claim_directory`].
///
/// # Errors
///
/// [`ConversionError`]. Existing data is left unchanged.
pub fn take_over<V: Vfs>(
    vfs: &V,
    member: &Path,
    recovered: &RecoveredRaftState,
    v2: V2DataPolicy,
) -> Result<TakeoverOutcome, ConversionError> {
    let database = EtcdDatabase::open(vfs, &member.join(SNAP));
    let Some(mut planned) = plan_takeover(vfs, member, database, recovered, v2)? else {
        return Ok(TakeoverOutcome::NotNeeded);
    };
    if !planned.obstacles.is_empty() {
        return Err(planned.obstacles.remove(0));
    }
    planned.leave_limited_learners_to_the_member();
    let local = offline_identity(recovered.metadata.node);
    let report = write_staged_checkpoint(vfs, member, planned, local);
    // Report the original error. If cleanup fails, the next start repeats it.
    let report = report.inspect_err(|_| {
        let _ = remove_directory(vfs, &member.join(NEW_STATE));
    })?;
    switch_to_new_state(vfs, member).inspect_err(|_| {
        let _ = roll_back_takeover(vfs, member);
    })?;
    // On failure, the next start retries.
    let _ = clean_up_interrupted_conversion(vfs, member);
    Ok(TakeoverOutcome::Imported(report))
}

/// Keeps etcd from serving anything but the member's data, and moves etcd's files out of `member/snap`. Returns
/// their new directory if there were any. Runs at every start, once the checkpoint has been opened; `aligned` is
/// the Raft state that this returned.
///
/// # Errors
///
/// [`ConversionError`]. The next call completes the work.
pub fn claim_directory<V: Vfs>(
    vfs: &V,
    member: &Path,
    wal: &mut OpenWal<V>,
    aligned: &RecoveredRaftState,
) -> Result<Option<PathBuf>, ConversionError> {
    snap_directory::write_guard(vfs, member)?;
    // Without a snapshot record, etcd 3.7 would replay the WAL on an empty database, which need not give the
    // state that was imported.
    if wal.recovered.snapshot.index() == 0 && aligned.snapshot.index() > 0 {
        // The member's own appends are numbered from 1.
        let ticket = AppendTicket(0);
        wal.log
            .append_snapshot(ticket, &aligned.snapshot, Some(aligned.hard_state));
        sync_wal(wal)?;
    }
    snap_directory::move_etcd_files_aside(vfs, member)
}

/// Imports the database, replays the entries, and writes a checkpoint to the staging directory.
fn write_staged_checkpoint<V: Vfs>(
    vfs: &V,
    member: &Path,
    planned: PlannedImport<'_, V::File>,
    local: LocalIdentity,
) -> Result<TakeoverReport, ConversionError> {
    assert!(
        planned.obstacles.is_empty(),
        "a database must not be imported while its plan has an obstacle"
    );
    let (database, entries) = (planned.database, &*planned.entries);
    let new = member.join(NEW_STATE);
    recreate_directory(vfs, &new)?;
    let (file, version) = (database.path.clone(), database.version);
    let applied = database.imported.applied;
    let directory = CheckpointDir::new(vfs.clone(), new.clone());
    let imported = database.import(directory, 0)?;
    let (changes, mut state) = (imported.records, imported.into_state(local)?);
    // The v2 store already contains these log entries, so replay them against an empty placeholder.
    let legacy_v2 = state.state().cluster().legacy_v2.clone();
    state.set_legacy_v2(legacy_v2.as_ref().map(|_| Default::default()));
    let failed = || ConversionError::wrap_replay_error(&file);
    state.apply_entries(entries).map_err(failed())?;
    let serves_v2 = has_v2_store(state.state().cluster().version);
    state.set_legacy_v2(legacy_v2.filter(|store| store.has_data() || serves_v2));
    state.write_checkpoint().map_err(failed())?;
    write_format_file(vfs, &new)?;
    Ok(TakeoverReport {
        database: file,
        version,
        applied,
        replayed: entries.len() as u64,
        changes,
        revision: state.state().read_view().keys.current_revision(),
    })
}

fn switch_to_new_state<V: Vfs>(vfs: &V, member: &Path) -> Result<(), ConversionError> {
    let state = member.join(STATE);
    if exists(vfs, &state)? {
        rename(vfs, &state, &member.join(OLD_STATE))?;
    }
    rename(vfs, &member.join(NEW_STATE), &state)?;
    sync_directory(vfs, member)
}

/// Reverts a partial `switch_to_new_state` and frees its space, so that etcd can start again.
fn roll_back_takeover<V: Vfs>(vfs: &V, member: &Path) -> Result<(), ConversionError> {
    let [state, new, old] = [STATE, NEW_STATE, OLD_STATE].map(|name| member.join(name));
    // The staging directory is missing only if it has already been renamed to `state`.
    if !exists(vfs, &new)? {
        rename(vfs, &state, &new)?;
    }
    if exists(vfs, &old)? {
        rename(vfs, &old, &state)?;
    }
    sync_directory(vfs, member)?;
    remove_directory(vfs, &new)
}
