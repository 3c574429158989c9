//! Gives checkpoints and snapshots access to the replicated state, and restores it from them.

use std::sync::Arc;

use kvorum_mvcc::{Interval, Store};
use kvorum_proto::ids::LeaseId;
use kvorum_proto::raftpb;
use kvorum_storage::checkpoint::Listed;
use kvorum_storage::segment::{Segment, SegmentId};
use kvorum_v2_store::LegacyStore;

use super::Effect;
use super::machine::{Apply, Local};
use super::state::State;
use crate::backend::Backend;
use crate::backend::import::Imported;
use crate::cluster::Roster;
use crate::lease::Grants;

impl Apply {
    /// Restores the state from a checkpoint or snapshot. `store` holds the keys, backed by `files`;
    /// `imported` holds everything else. As in etcd, lease attachments are rebuilt from the keys.
    pub fn restore(local: Local, imported: Imported, store: Store, files: Vec<Listed>) -> Self {
        let mut apply = Apply::new(local);
        apply.removal.pending = store.is_compacting();
        let grants = grants(&imported, &store);
        let cluster = Arc::new(imported.cluster);
        apply.state = State::restore(store, grants, cluster, imported.applied, imported.term);
        apply.files = files;
        apply
    }

    /// The files that the state was restored from.
    pub fn files(&self) -> &[Listed] {
        &self.files
    }

    pub(crate) fn set_files(&mut self, files: Vec<Listed>) {
        self.files = files;
    }

    /// This member's identity.
    pub fn local(&self) -> Local {
        self.local
    }

    /// Replaces the membership. Only valid before the member starts.
    pub fn correct_members(&mut self, members: Roster) {
        self.state.cluster_mut().roster = members;
    }

    /// Replaces the legacy v2 store of a state that is not running yet.
    pub(crate) fn set_legacy_v2(&mut self, store: Option<Arc<LegacyStore>>) {
        self.state.cluster_mut().legacy_v2 = store;
    }

    /// The voters and learners.
    pub fn conf_state(&self) -> raftpb::ConfState {
        let metadata = Backend::new(self).metadata();
        metadata.conf_state.unwrap_or_default()
    }

    /// Whether applying should pause until pending segments are written.
    pub fn is_backlogged(&self) -> bool {
        self.state.store.is_backlogged()
    }

    /// For segment maintenance only: keys must change only through log entries.
    pub(crate) fn store_mut(&mut self) -> &mut Store {
        &mut self.state.store
    }

    /// Publishes a view backed by the new segment, so that the in-memory copy can be freed.
    pub(crate) fn store_written(&mut self, id: SegmentId, segment: Option<Segment>) {
        self.state.store.written(id, segment);
        self.effects
            .push_back(Effect::Published(self.state.read_view()));
    }

    pub(crate) fn push_effect(&mut self, effect: Effect) {
        self.effects.push_back(effect);
    }
}

impl Backend {
    /// The state as of the last entry applied.
    pub fn new(apply: &Apply) -> Self {
        Backend::from_view(apply.read_view(), apply.grants())
    }
}

fn grants(imported: &Imported, store: &Store) -> Grants {
    let mut grants = Grants::new();
    for lease in &imported.leases {
        let id = LeaseId(lease.id);
        grants.grant(id, lease.ttl);
        grants.checkpoint(id, lease.remaining_ttl);
    }
    if !grants.is_empty() {
        for (key, pair) in store.view().live_changes(&Interval::all()) {
            if pair.lease() != LeaseId(0) {
                grants.attach(&key.to_slice(), pair.lease());
            }
        }
    }
    grants
}
