//! Read and compaction errors.

use kvorum_storage::segment::SegmentDamage;
use thiserror::Error;

/// A failed read. Client-visible texts match etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum StoreReadError {
    /// The requested revision has been compacted.
    #[error("mvcc: required revision has been compacted")]
    Compacted {
        /// The revision that the client asked to read.
        requested: i64,
        /// The lowest revision that can be read.
        compacted: i64,
    },
    /// The store has not reached the requested revision.
    #[error("mvcc: required revision is a future revision")]
    Future {
        /// The revision that the client asked to read.
        requested: i64,
        /// The store's current revision.
        current: i64,
    },
    /// A segment is corrupt. The process must stop instead of responding.
    #[error(transparent)]
    Damaged(#[from] SegmentDamage),
}

/// A failed compaction. The texts match etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum CompactError {
    /// The store is already compacted at or above the requested revision.
    #[error("mvcc: required revision has been compacted")]
    Compacted {
        /// The revision at which the client asked to compact.
        requested: i64,
        /// The revision of the last compaction.
        compacted: i64,
    },
    /// The store has not reached the requested revision.
    #[error("mvcc: required revision is a future revision")]
    Future {
        /// The revision at which the client asked to compact.
        requested: i64,
        /// The store's current revision.
        current: i64,
    },
    /// A segment is corrupt. The process must stop.
    #[error(transparent)]
    Damaged(#[from] SegmentDamage),
}
