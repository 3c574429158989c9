//! Cluster membership and versions.
//!
//! - [`Roster`]: the current members and the removed IDs. Changes only through the log.
//! - [`Member`]: one member, and its JSON encoding in log entries.
//! - [`identity`]: how IDs are computed.
//! - [`Version`]: the cluster version and the rules for downgrades.

mod change;
pub mod identity;
mod member;
mod reconfigure;
mod replacement;
mod roster;
mod version;

pub use change::{Change, ChangeError};
pub use member::Member;
pub use reconfigure::{move_leader, ready_to_add_voter, ready_to_promote, ready_to_remove_voter};
pub use replacement::Replacement;
pub use roster::Roster;
pub use version::{
    CLUSTER_VERSION, Downgrade, SERVER_VERSION, STORAGE_VERSION, Version, check_downgrade,
    downgrade_target,
};

#[cfg(test)]
mod tests;
