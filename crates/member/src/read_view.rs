//! The replicated state as readers see it.

use std::sync::Arc;

use kvorum_mvcc::View;
use kvorum_proto::ids::{LogIndex, Term};

use crate::alarm::Alarms;
use crate::auth::AuthStore;
use crate::cluster::{Downgrade, Roster, Version};

/// The replicated state without leases, at one applied entry. Never changes and is cheap to clone.
#[derive(Clone, Debug)]
pub struct ReadView {
    /// The key-value store.
    pub keys: View,
    /// The last entry applied; 0 before the first.
    pub applied: LogIndex,
    /// The term of that entry.
    pub term: Term,
    /// Everything but keys and leases.
    pub cluster: Arc<ClusterState>,
}

/// The replicated state of the cluster itself: everything but keys and leases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterState {
    /// The members.
    pub roster: Roster,
    /// The active alarms.
    pub alarms: Alarms,
    /// The version that all members speak; `None` until the leader has set it.
    pub version: Option<Version>,
    /// The running downgrade, if any.
    pub downgrade: Downgrade,
    /// Users and roles.
    pub auth: Arc<AuthStore>,
}
