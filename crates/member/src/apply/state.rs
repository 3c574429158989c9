//! The replicated state.

use std::sync::Arc;

use kvorum_mvcc::{EventBatch, Interval, Store};
use kvorum_proto::ids::{LogIndex, Term};

use super::writer::KvWriter;
use crate::divergence::DigestHistory;
use crate::lease::LeaseTable;
use crate::read_view::{ClusterState, ReadView};

/// The state that results from applying the Raft log.
#[derive(Debug, Default)]
pub(super) struct ReplicatedState {
    pub(super) store: Store,
    pub(super) grants: LeaseTable,
    cluster: Arc<ClusterState>,
    pub(super) applied: LogIndex,
    pub(super) term: Term,
    /// Digests of recent entries. Not replicated, but replaced together with the state that they describe.
    pub(super) digest_history: DigestHistory,
    /// The index of the snapshot or checkpoint that this state began with. Not replicated either.
    pub(super) restored: LogIndex,
}

impl ReplicatedState {
    pub(super) fn restore(
        store: Store,
        grants: LeaseTable,
        cluster: Arc<ClusterState>,
        applied: LogIndex,
        term: Term,
    ) -> Self {
        ReplicatedState {
            store,
            grants,
            cluster,
            applied,
            term,
            digest_history: DigestHistory::new(applied),
            restored: applied,
        }
    }

    pub(super) fn read_view(&self) -> ReadView {
        ReadView {
            keys: self.store.view(),
            applied: self.applied,
            term: self.term,
            restored: self.restored,
            cluster: Arc::clone(&self.cluster),
            leases: self.grants.size(),
        }
    }

    /// The replicated state other than keys and leases.
    pub(super) fn cluster(&self) -> &ClusterState {
        &self.cluster
    }

    /// Mutable access to the cluster state, copy-on-write: published views keep the old value.
    pub(super) fn cluster_mut(&mut self) -> &mut ClusterState {
        Arc::make_mut(&mut self.cluster)
    }

    /// Runs `write` in one transaction and also returns the resulting events.
    pub(super) fn with_write_txn<R>(
        &mut self,
        write: impl FnOnce(&mut KvWriter<'_>) -> R,
    ) -> (R, Option<EventBatch>) {
        let before = self.store.current_revision();
        let mut writer = KvWriter::new(self.store.begin(), &mut self.grants);
        let result = write(&mut writer);
        let events = writer.finish();
        let added = self.store.current_revision().wrapping_sub(before);
        assert!(
            matches!(added, 0 | 1),
            "a write transaction must add at most one revision, not {added}"
        );
        (result, events)
    }

    /// Panics if an invariant is violated. Does a full scan.
    pub(super) fn check_invariants(&self) {
        self.store.check_invariants();
        let view = self.store.view();
        let all = Interval::all();
        let attached: Vec<_> = self
            .grants
            .iter()
            .flat_map(|(id, grant)| grant.keys().map(move |key| (key, id)))
            .collect();
        for (key, id) in &attached {
            let key_lease = view.key_metadata(key).map(|pair| pair.lease());
            assert_eq!(
                key_lease,
                Some(*id),
                "an attached key must refer to its lease"
            );
        }
        let leased_keys = view
            .live_keys(&all)
            .filter(|(_, pair)| self.grants.lease(pair.lease()).is_some());
        assert_eq!(
            leased_keys.count(),
            attached.len(),
            "a key that refers to a lease must be attached to it"
        );
    }
}
