//! Cluster membership and versions.
//!
//! - [`Membership`]: the current members and the removed IDs. Changes only through the log.
//! - [`ClusterMember`]: one member, and its JSON encoding in log entries.
//! - [`PeerRoutes`]: the peers that a member sends to.
//! - [`SettingsConflict`]: settings that contradict the data directory.
//! - [`identity`]: how IDs are computed.
//! - [`Version`]: the cluster version and the rules for downgrades.

mod change;
pub mod identity;
mod member;
mod membership;
mod move_leader;
mod peer_list;
mod replacement;
mod routes;
mod settings_conflict;
mod version;

pub use change::{InvalidConfChange, MembershipChange};
pub use member::ClusterMember;
pub use membership::Membership;
pub use move_leader::check_move_leader;
pub use peer_list::PeerMemberList;
pub use replacement::ReplacementInstructions;
pub use routes::{PeerRoutes, Route, UNLISTED_PEERS_MAX};
pub use settings_conflict::{ConfiguredMember, SettingsConflict, SettingsRefusal};
pub use version::{
    CLUSTER_VERSION, DowngradeStatus, PEER_VERSION_MIN, SERVER_VERSION, STORAGE_VERSION, Version,
    check_downgrade, parse_downgrade_target,
};

#[cfg(test)]
mod tests;
