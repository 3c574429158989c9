//! What a restore needs from a snapshot file or a continuous backup.

use std::path::Path;

pub(super) trait Source {
    /// Whether it changes for as long as the old cluster runs.
    fn is_live(&self) -> bool;

    /// Finds the faults that show without writing anything.
    fn check(&self) -> anyhow::Result<()>;

    /// Makes the snapshot available.
    fn fetch(&self) -> anyhow::Result<()>;

    /// The highest revision that the source knows beyond the snapshot, or 0.
    fn newest_revision(&self) -> anyhow::Result<i64>;

    fn snapshot_path(&self) -> &Path;

    /// Whether this member has restored from here with the same settings. Fails if the source is unusable.
    fn has_receipt(&self) -> anyhow::Result<bool>;

    fn check_receipt_access(&self) -> anyhow::Result<()>;

    fn leave_receipt(&self) -> anyhow::Result<()>;
}
