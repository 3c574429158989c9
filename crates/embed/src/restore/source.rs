//! What a restore needs from a snapshot file or a continuous backup.

use std::path::Path;

use kvorum_member::cluster::ClusterMember;
use kvorum_member::restore::RestoreId;

/// The state that a restore would give.
pub(crate) struct RestoredState {
    /// Its last revision, or `None` for a member that only joins.
    pub(crate) revision: Option<i64>,
    pub(crate) description: String,
    /// Reasons why it may not be the state that the operator wants.
    pub(crate) doubts: Vec<String>,
    /// What its keys count against the quota.
    pub(crate) stored_bytes: u64,
}

pub(super) trait Source {
    /// Whether it changes for as long as the old cluster runs.
    fn is_live(&self) -> bool;

    /// Names of the content, which outlast a rename. Fails if the source is unusable.
    fn list_contents(&self) -> anyhow::Result<Vec<String>>;

    /// Reads all that a restore would, and says which state that gives. Leaves the data directory alone.
    fn describe(&self, founders: &[ClusterMember]) -> anyhow::Result<RestoredState>;

    /// Makes the snapshot available.
    fn fetch(&self, founders: &[ClusterMember]) -> anyhow::Result<()>;

    fn snapshot_path(&self) -> &Path;

    fn has_receipt(&self, receipt: RestoreId) -> anyhow::Result<bool>;

    fn check_receipt_access(&self) -> anyhow::Result<()>;

    /// The first receipt is that of the exact settings.
    fn leave_receipts(&self, receipts: &[RestoreId]) -> anyhow::Result<()>;

    /// The highest revision in a continuous backup, or 0.
    fn newest_revision(&self) -> anyhow::Result<i64>;
}
