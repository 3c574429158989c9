//! The state as checkpoints and snapshots read it, and how it is restored from one.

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
    /// Restores the state of a checkpoint or a snapshot. `store` has its keys, in these files, and
    /// `imported` everything else. As in etcd, the keys tell which lease they are attached to.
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

    /// What this member is.
    pub fn local(&self) -> Local {
        self.local
    }

    /// Replaces the members of a state that nobody runs yet.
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

    /// Whether nothing more should be applied until files are written.
    pub fn is_backlogged(&self) -> bool {
        self.state.store.is_backlogged()
    }

    /// The store, to let it write files. Its keys are changed by entries alone.
    pub(crate) fn store_mut(&mut self) -> &mut Store {
        &mut self.state.store
    }

    /// A segment is written: readers let go of what was in memory.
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
