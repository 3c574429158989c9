//! What a restore needs from a snapshot file or a continuous backup.

use std::path::Path;

use kvorum_member::cluster::ClusterMember;
use kvorum_member::restore::RestoreId;

pub(super) trait Source {
    /// Whether it changes for as long as the old cluster runs.
    fn is_live(&self) -> bool;

    /// Names of the content, which outlast a rename. Fails if the source is unusable.
    fn list_contents(&self) -> anyhow::Result<Vec<String>>;

    /// Reads all that a restore would, and says which state that gives, the doubts about it, and how many bytes its keys
    /// count against the quota. Leaves the data directory alone.
    fn describe(&self, founders: &[ClusterMember]) -> anyhow::Result<(String, Vec<String>, u64)>;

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
