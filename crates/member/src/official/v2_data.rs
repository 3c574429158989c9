//! The v2 data of an official member: that of its newest raft snapshot, and the requests in the log after it.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_proto::ids::{LogIndex, Term};
use kvorum_proto::raftpb::Snapshot;
use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal::RecoveredRaftState;
use kvorum_v2_store::{LegacyStore, snapshot};

use super::{ConversionError, SnapFileError, exists, membership, read_file, snap};
use crate::apply::Apply;
use crate::backend::V2StoreError;
use crate::backend::import::BackendMetadata;
use crate::cluster::Membership;
use crate::legacy_v2::{V2Effect, has_v2_store};

/// What a takeover does with data of the v2 API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum V2DataPolicy {
    /// Fails the takeover if there is v2 data.
    Refuse,
    /// Keeps v2 data for the import (`--enable-v2`).
    Keep,
}

/// Reads the v2 store and its members at the start of the WAL. The members are `None` if etcd has no record of them.
pub(super) fn read_snap_file<V: Vfs>(
    vfs: &V,
    directory: &Path,
    recovered: &RecoveredRaftState,
) -> Result<(Arc<LegacyStore>, Option<Membership>), ConversionError> {
    let start = &recovered.snapshot;
    if start.index() == 0 {
        return Ok((Arc::default(), Some(Membership::new())));
    }
    let file = directory.join(snap::file_name(Term(start.term()), LogIndex(start.index())));
    if !exists(vfs, &file)? {
        return Ok(Default::default());
    }
    let (store, membership) = decode_snap_file(read_file(vfs, &file)?)
        .map_err(|damage| ConversionError::Snap { file, damage })?;
    let has_members = membership.members().next().is_some();
    Ok((store, has_members.then_some(membership)))
}

/// Returns the v2 store as of the last committed entry, if it is to be kept. The first argument is the state at the
/// start of the WAL.
pub(super) fn rebuild_v2_store(
    (mut store, mut membership): (Arc<LegacyStore>, Membership),
    directory: &Path,
    recovered: &RecoveredRaftState,
    database: &BackendMetadata,
    policy: V2DataPolicy,
) -> Result<Option<Arc<LegacyStore>>, ConversionError> {
    let version = database.cluster.version;
    // Every applied entry is committed, even if the commit index in the WAL is still behind it.
    let committed = recovered.hard_state.commit().max(database.applied.0);
    let mut has_unapplied_writes = false;
    for entry in &recovered.entries {
        if let Some(effect) = V2Effect::from_entry(entry, &membership) {
            has_unapplied_writes |= effect.is_write() && entry.index() > database.applied.0;
            if entry.index() <= committed {
                effect.apply(&mut store, version);
            }
        }
        membership::apply_conf_change(&mut membership, entry);
    }
    if policy == V2DataPolicy::Keep && has_v2_store(version) {
        return Ok(Some(store));
    }
    if has_unapplied_writes || LegacyStore::has_data(&store) {
        return Err(ConversionError::HasV2Data {
            directory: directory.to_owned(),
        });
    }
    Ok(None)
}

pub(super) fn decode_snap_file(
    file: Bytes,
) -> Result<(Arc<LegacyStore>, Membership), SnapFileError> {
    let snapshot = snap::decode_snapshot(file)?;
    // Snapshots from Kvorum 0.1 and older have no v2 store.
    if snapshot.data().is_empty() {
        return Ok(Default::default());
    }
    let store = snapshot::decode(snapshot.data()).map_err(V2StoreError::from)?;
    Ok((Arc::new(store), membership::members_of_snapshot(&snapshot)?))
}

/// Adds the v2 store of a snapshot from an old leader to the received state. Without data in it, only a member that
/// `serves_v2` needs it.
///
/// # Errors
///
/// [`V2StoreError`] if the store is damaged.
pub fn load_v2_store_from_snapshot(
    state: &mut Apply,
    received: &Snapshot,
    serves_v2: bool,
) -> Result<(), V2StoreError> {
    if has_v2_store(state.cluster().version) && !received.data().is_empty() {
        let store = snapshot::decode(received.data())?;
        state.set_legacy_v2((serves_v2 || store.has_data()).then(|| Arc::new(store)));
    }
    Ok(())
}

/// Returns the v2 store of a stopped official member whose `member/snap` is `directory`.
///
/// # Errors
///
/// [`ConversionError`] if the Raft snapshot is damaged, or a member of 3.6 or later has v2 data.
pub fn read_v2_store<V: Vfs>(
    vfs: &V,
    directory: &Path,
    recovered: &RecoveredRaftState,
    database: &BackendMetadata,
) -> Result<Arc<LegacyStore>, ConversionError> {
    let (store, members) = read_snap_file(vfs, directory, recovered)?;
    let start = (store, members.unwrap_or_default());
    rebuild_v2_store(start, directory, recovered, database, V2DataPolicy::Keep)
        .map(Option::unwrap_or_default)
}
