//! Says what is wrong with a cluster, and what to do about it. `docs/design/checks.md` lists the checks.
//!
//! The dashboard, `etcdctl doctor` and `etcdctl status` each gather [`ClusterFacts`], as far as they can, and run the
//! same [`CHECKS`] on them. Nothing here reads a clock or a socket.

mod checks;
mod facts;
mod finding;
mod links;
mod member_health;
mod metrics_page;
mod overview;
pub mod report;
#[cfg(test)]
mod tests;
mod upkeep;

pub use checks::{CHECKS, Check, examine};
pub use facts::{
    ClusterFacts, ContactFailure, EndpointFacts, FailureReason, MemberFacts, Unreached,
};
pub use finding::{Finding, Health, Seconds, Severity, Text};
pub use metrics_page::MetricsPage;
pub use overview::{MemberOverview, Overview, Role};
pub use upkeep::{BackupState, Upkeep};
