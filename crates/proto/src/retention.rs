//! The setting that the configuration passes to automatic compaction.

use std::time::Duration;

/// How much key history automatic compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// Keeps the history of this nonzero period.
    Time(Duration),
    /// Keeps this nonzero number of revisions.
    Revisions(u64),
}
