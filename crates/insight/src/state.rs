//! The state that a member's threads share.

use std::sync::Arc;

use crate::audit::AuditLog;
use crate::authors::Authors;
use crate::traffic::Traffic;
use crate::worker::SerialWorker;

/// What one member records about its use.
#[derive(Default)]
pub struct Insight {
    /// The audit log, if `--kvorum-audit-log` is set.
    pub audit: Option<AuditLog>,
    /// Who made the recent revisions.
    pub authors: Authors,
    /// Counts requests for `top`.
    pub traffic: Arc<Traffic>,
    /// Runs the steps of all scans, those of the dashboard included.
    pub scans: SerialWorker,
}
