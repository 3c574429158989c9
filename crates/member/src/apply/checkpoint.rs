//! Gives checkpoints and snapshots access to the replicated state, and restores it from them.

use std::sync::Arc;

use kvorum_mvcc::{Interval, ReplacedRuns, Store};
use kvorum_proto::ids::LeaseId;
use kvorum_proto::{raftpb, walpb};
use kvorum_storage::checkpoint::ListedSegment;
use kvorum_storage::segment::{Segment, SegmentId};
use kvorum_v2_store::LegacyStore;

use super::ApplyEffect;
use super::machine::{Apply, LocalIdentity};
use super::state::ReplicatedState;
use crate::backend::BackendExport;
use crate::backend::import::BackendMetadata;
use crate::cluster::Membership;
use crate::lease::LeaseTable;

impl Apply {
    /// Restores the state from a checkpoint or snapshot. `store` holds the keys, backed by `files`;
    /// `imported` holds everything else. As in etcd, lease attachments are rebuilt from the keys.
    pub fn restore(
        local: LocalIdentity,
        imported: BackendMetadata,
        store: Store,
        files: Vec<ListedSegment>,
    ) -> Self {
        let mut apply = Apply::new(local);
        apply.compactions.pending = store.is_compacting();
        let grants = rebuild_lease_table(&imported, &store);
        let cluster = Arc::new(imported.cluster);
        apply.state =
            ReplicatedState::restore(store, grants, cluster, imported.applied, imported.term);
        apply.files = files;
        apply
    }

    /// The segment files that the replicated state was restored from.
    pub fn segment_files(&self) -> &[ListedSegment] {
        &self.files
    }

    pub(crate) fn set_segment_files(&mut self, files: Vec<ListedSegment>) {
        self.files = files;
    }

    pub(crate) fn add_segment_files(&mut self, files: Vec<ListedSegment>) {
        self.files.extend(files);
    }

    /// The local member's ID and the first request ID of this process.
    pub fn local_identity(&self) -> LocalIdentity {
        self.local
    }

    /// Replaces the membership. Only valid before the member starts.
    pub fn set_membership(&mut self, members: Membership) {
        self.state.cluster_mut().membership = members;
    }

    /// Replaces the legacy v2 store of a state that is not running yet.
    pub(crate) fn set_legacy_v2(&mut self, store: Option<Arc<LegacyStore>>) {
        self.state.cluster_mut().legacy_v2 = store;
    }

    /// The voters and learners, as a Raft configuration.
    pub fn conf_state(&self) -> raftpb::ConfState {
        let metadata = BackendExport::new(self).snapshot_metadata();
        metadata.conf_state.unwrap_or_default()
    }

    /// The WAL record of a checkpoint or snapshot of this state.
    pub(crate) fn snapshot_record(&self) -> walpb::Snapshot {
        let metadata = BackendExport::new(self).snapshot_metadata();
        walpb::Snapshot {
            index: metadata.index,
            term: metadata.term,
            conf_state: metadata.conf_state,
        }
    }

    /// Whether applying log entries should pause until pending segment files are written.
    pub fn is_backlogged(&self) -> bool {
        // Written segments are not accepted in the middle of an entry, so it has to finish first.
        !self.is_mid_entry() && self.state.store.is_backlogged()
    }

    /// Mutable access to the key-value store, for segment maintenance only: keys change only through log
    /// entries.
    pub(crate) fn store_mut(&mut self) -> &mut Store {
        &mut self.state.store
    }

    /// Publishes a view backed by the new segment, so that the in-memory copy can be freed.
    pub(crate) fn on_segment_written(
        &mut self,
        id: SegmentId,
        segment: Option<Segment>,
    ) -> ReplacedRuns {
        let replaced = self.state.store.on_segment_written(id, segment);
        self.effects
            .push_back(ApplyEffect::Published(self.state.read_view().into()));
        replaced
    }

    pub(crate) fn push_effect(&mut self, effect: ApplyEffect) {
        self.effects.push_back(effect);
    }
}

impl From<&Apply> for BackendExport {
    fn from(apply: &Apply) -> Self {
        Self::new(apply)
    }
}

impl BackendExport {
    /// Captures the replicated state for export, as of the last applied entry.
    pub fn new(apply: &Apply) -> Self {
        let mut export = BackendExport::from_view(apply.read_view(), apply.grants());
        export.block_hashes = apply.state.store.block_hashes();
        export
    }
}

fn rebuild_lease_table(imported: &BackendMetadata, store: &Store) -> LeaseTable {
    let mut grants = LeaseTable::new();
    for lease in &imported.leases {
        let id = LeaseId(lease.id);
        grants.grant(id, lease.ttl);
        grants.set_remaining_ttl(id, lease.remaining_ttl);
    }
    // Without leases no key can be attached, which saves a scan of all keys.
    if !grants.is_empty() {
        for (key, pair) in store.view().live_keys(&Interval::all()) {
            if pair.lease() != LeaseId(0) {
                grants.move_key(&key.to_slice(), LeaseId(0), pair.lease());
            }
        }
    }
    grants
}
