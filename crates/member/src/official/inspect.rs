//! Reads the keys in the data directory of a stopped etcd, without changing it.

use std::path::{Path, PathBuf};

use kvorum_mvcc::View;
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::vfs::{ScratchVfs, Vfs};
use kvorum_storage::wal::RecoveredRaftState;

use super::database::EtcdDatabase;
use super::plan::plan_takeover;
use super::{ConversionError, OFFLINE_IDENTITY, SNAP, V2DataPolicy, has_own_state};
use crate::apply::Apply;
use crate::checkpoint::OfflineState;

/// Where the newest keys of a stopped member are.
#[derive(Debug)]
pub enum StoppedKeys {
    /// In this database file, because the log has no later entries.
    Database(PathBuf),
    /// In this state, which has the rest of the log applied. Its values are in the scratch directory.
    Replayed(View),
    /// In Kvorum's own checkpoint and the log. A start would not use etcd's database either.
    OwnState,
}

/// Finds the keys that a takeover would arrive at if the whole log were committed. A member learns late that an entry is
/// committed, and saves that later still, so its last entries may have been acknowledged.
///
/// # Errors
///
/// [`ConversionError`].
pub fn read_stopped_keys<V: Vfs>(
    vfs: &V,
    member: &Path,
    mut log: RecoveredRaftState,
    scratch: CheckpointDir<ScratchVfs>,
) -> Result<StoppedKeys, ConversionError> {
    log.hard_state.commit = Some(log.snapshot.index() + log.entries.len() as u64);
    let database = EtcdDatabase::open(vfs, &member.join(SNAP));
    let planned = plan_takeover(vfs, member, database, &log, V2DataPolicy::Keep)?;
    let (mut state, entries, file) = match planned {
        Some(planned) => {
            // Nothing is written into the directory, and only the keys of the v3 API are read.
            let mut obstacles = planned.obstacles.into_iter().filter(|it| {
                !matches!(
                    it,
                    ConversionError::Space { .. } | ConversionError::HasV2Data { .. }
                )
            });
            if let Some(obstacle) = obstacles.next() {
                return Err(obstacle);
            }
            let file = planned.database.path.clone();
            if planned.entries.is_empty() {
                return Ok(StoppedKeys::Database(file));
            }
            let state = planned
                .database
                .import(scratch, 0)?
                .into_state(OFFLINE_IDENTITY)?;
            (state, planned.entries, file)
        }
        None if has_own_state(vfs, member)? => return Ok(StoppedKeys::OwnState),
        // etcd was killed before it had saved anything in its database.
        None => {
            let state = OfflineState::new(Apply::new(OFFLINE_IDENTITY), scratch);
            (state, (&log.entries).into(), member.join(SNAP))
        }
    };
    let replayed = state.apply_entries(&entries);
    replayed.map_err(ConversionError::wrap_replay_error(&file))?;
    Ok(StoppedKeys::Replayed(state.state().read_view().keys))
}
