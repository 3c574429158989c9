//! Progress of a pending compaction.
//!
//! The store queues one [`CompactionPass`] per compaction, and the `compaction` module runs it.

use kvorum_storage::segment::SegmentId;

use crate::change_scan::ChangeScan;
use crate::hash::HashKvBuilder;
use crate::{HashKv, Revision};

/// The remaining work of one compaction.
#[derive(Debug)]
pub(crate) struct CompactionPass {
    /// The compacted revision before this compaction; -1 for none.
    pub(crate) previous: i64,
    /// The revision of this compaction.
    pub(crate) compacted: i64,
    pub(crate) stage: CompactionStage,
    /// Number of records that the compaction has removed so far.
    pub(crate) removed: u64,
}

/// The stages of a compaction, in order.
#[derive(Debug)]
pub(crate) enum CompactionStage {
    /// Invalidates the cached hashes of segments that will lose records.
    InvalidateHashes { scan: ChangeScan },
    /// Hashes the history from `next` up to the compacted revision. `current_segment` is the segment whose hash will be
    /// cached; a segment merge may have replaced it since.
    Hash {
        hasher: HashKvBuilder,
        next: Revision,
        current_segment: Option<SegmentId>,
    },
    /// Removes superseded changes from the index.
    Remove { hash: HashKv, scan: ChangeScan },
}

impl CompactionPass {
    /// Whether the removal has gone past this change of the previous compacted revision.
    pub(crate) fn has_passed(&self, at: Revision) -> bool {
        matches!(&self.stage, CompactionStage::Remove { scan, .. } if scan.has_passed(at))
    }

    pub(crate) fn is_removing(&self) -> bool {
        matches!(self.stage, CompactionStage::Remove { .. })
    }
}
