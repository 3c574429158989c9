//! Progress of a pending compaction.
//!
//! The store queues one [`Pass`] per compaction, and the `compaction` module runs it.

use kvorum_storage::segment::SegmentId;

use crate::hash::Hasher;
use crate::{HashKv, Revision};

/// The remaining work of one compaction.
#[derive(Debug)]
pub(crate) struct Pass {
    /// The compacted revision before this compaction; -1 for none.
    pub(crate) previous: i64,
    /// The revision of this compaction.
    pub(crate) compacted: i64,
    pub(crate) stage: Stage,
    /// Records removed so far.
    pub(crate) removed: u64,
}

/// The stages of a pass, in order. Each resumes at `next`.
#[derive(Debug)]
pub(crate) enum Stage {
    /// Invalidates the cached hashes of segments that will lose records.
    Mark { next: Revision },
    /// Hashes the history up to the compacted revision. `current_segment` is the segment whose hash will be
    /// cached; a segment merge may have replaced it since.
    Hash {
        hasher: Hasher,
        next: Revision,
        section_of: Option<SegmentId>,
    },
    /// Removes superseded changes from the index.
    Remove { hash: HashKv, next: Revision },
}

impl Pass {
    pub(crate) fn is_marking(&self) -> bool {
        matches!(self.stage, Stage::Mark { .. })
    }
}
