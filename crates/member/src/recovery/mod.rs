//! Continues a cluster that has lost its quorum, with one survivor (`--kvorum-recover`).
//!
//! From the inside, a partition looks like death. So nothing here is automatic: the operator reads a [`RecoveryPlan`]
//! and confirms it with its [`RecoveryToken`]. The token is good for one attempt.
//!
//! [`Survivor`] applies the whole log and removes the other members, as [`crate::rescue`] does. It also raises the
//! revision and the term beyond any that the lost members can have used. The result is stored like a snapshot from a
//! leader, so one WAL record commits all of it. The log then starts there, with a new [history](crate::history), and new
//! members get a snapshot.

mod plan;
mod survivor;

pub use plan::{
    LogPosition, PeerAnswer, PeerPosition, RecoveryObstacle, RecoveryPlan, RecoveryToken,
};
pub use survivor::{Purpose, RecoveryError, Survivor, revision_after_recovery};
