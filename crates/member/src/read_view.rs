//! The replicated state as readers see it.

use std::sync::Arc;

use kvorum_mvcc::View;
use kvorum_proto::ids::{LogIndex, Term};
use kvorum_v2_store::LegacyStore;

use crate::alarm::Alarms;
use crate::auth::AuthStore;
use crate::cluster::{DowngradeStatus, Membership, Version};
use crate::consensus::StoreFootprint;
use crate::lease::LeaseTableSize;

/// The replicated state without leases, at one applied entry. Never changes and is cheap to clone.
#[derive(Clone, Debug)]
pub struct ReadView {
    /// The key-value store.
    pub keys: View,
    /// The last entry applied; 0 before the first.
    pub applied: LogIndex,
    /// The term of the last applied entry.
    pub term: Term,
    /// The index of the checkpoint or snapshot that this member's state began with; 0 for none. It is not replicated.
    pub restored: LogIndex,
    /// The replicated state other than keys and leases.
    pub cluster: Arc<ClusterState>,
    /// The size of the lease table, which only the core can read.
    pub leases: LeaseTableSize,
}

impl ReadView {
    /// How much disk space and memory this state takes.
    pub fn footprint(&self) -> StoreFootprint {
        StoreFootprint {
            disk_bytes: self.keys.sizes().in_use_bytes,
            memory_bytes: self.keys.index_copy_bytes() + self.leases.memory_bytes,
        }
    }

    /// The v2 data from etcd 3.4 or 3.5, unless it has been imported.
    pub fn unimported_v2(&self) -> Option<&Arc<LegacyStore>> {
        self.cluster
            .legacy_v2
            .as_ref()
            .filter(|store| !store.is_imported(&self.keys))
    }
}

/// The replicated state of the cluster itself: everything but keys and leases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterState {
    /// The cluster's members.
    pub membership: Membership,
    /// The active alarms.
    pub alarms: Alarms,
    /// The cluster version; `None` until the leader has set it.
    pub version: Option<Version>,
    /// The running downgrade, if any.
    pub downgrade: DowngradeStatus,
    /// Users and roles.
    pub auth: Arc<AuthStore>,
    /// The v2 data of etcd 3.4 or 3.5, from the takeover until it is imported.
    pub legacy_v2: Option<Arc<LegacyStore>>,
}
