//! The v2 data of an official member: that of its newest raft snapshot, and the requests in the log after it.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_proto::ids::{LogIndex, Term};
use kvorum_proto::raftpb::Snapshot;
use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal::Recovered;
use kvorum_v2_store::{LegacyStore, snapshot};

use super::{OfficialError, SnapDamage, exists, membership, read_file, snap};
use crate::apply::Apply;
use crate::backend::import::Imported;
use crate::backend::{StoreError, v2_store};
use crate::cluster::Roster;
use crate::legacy_v2::{V2Effect, has_v2_store};

/// What a takeover does with data of the v2 API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum V2Data {
    /// Fails if there is any.
    Refuse,
    /// Keeps it for the import (`--enable-v2`).
    Keep,
}

/// Returns the v2 store as of the last committed entry, if it is to be kept.
pub(super) fn read<V: Vfs>(
    vfs: &V,
    directory: &Path,
    recovered: &Recovered,
    database: &Imported,
    policy: V2Data,
) -> Result<Option<Arc<LegacyStore>>, OfficialError> {
    let start = &recovered.snapshot;
    let file = directory.join(snap::file_name(Term(start.term()), LogIndex(start.index())));
    let (mut store, mut membership) = Default::default();
    if start.index() > 0 && exists(vfs, &file)? {
        (store, membership) = decode(read_file(vfs, &file)?)
            .map_err(|damage| OfficialError::Snap { file, damage })?;
    }
    let version = database.cluster.version;
    let committed = recovered.hard_state.commit().max(database.applied.0);
    let mut has_unapplied_writes = false;
    for entry in &recovered.entries {
        if let Some(effect) = V2Effect::of(entry, &membership) {
            has_unapplied_writes |= effect.is_write() && entry.index() > database.applied.0;
            if entry.index() <= committed {
                effect.apply(&mut store, version);
            }
        }
        membership = membership::after(membership, std::slice::from_ref(entry));
    }
    if policy == V2Data::Keep && has_v2_store(version) {
        return Ok(Some(store));
    }
    if has_unapplied_writes || LegacyStore::has_data(&store) {
        return Err(OfficialError::UserKeys {
            directory: directory.to_owned(),
        });
    }
    Ok(None)
}

fn decode(file: Bytes) -> Result<(Arc<LegacyStore>, Roster), SnapDamage> {
    let json = snap::v2_state(file)?;
    if json.is_empty() {
        return Ok(Default::default());
    }
    let store = snapshot::decode(&json).map_err(StoreError::from)?;
    Ok((Arc::new(store), v2_store::decode(&json)?))
}

/// Adds the v2 store of a snapshot from an old leader to the received state. Without data in it, only a member that
/// `serves_v2` needs it.
///
/// # Errors
///
/// [`StoreError`] if the store is damaged.
pub fn receive_v2_data(
    state: &mut Apply,
    received: &Snapshot,
    serves_v2: bool,
) -> Result<(), StoreError> {
    if has_v2_store(state.cluster().version) && !received.data().is_empty() {
        let store = snapshot::decode(received.data())?;
        state.set_legacy_v2((serves_v2 || store.has_data()).then(|| Arc::new(store)));
    }
    Ok(())
}
