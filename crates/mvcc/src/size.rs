//! The logical size of the store.
//!
//! Sizes count records plus a fixed index overhead, not file or allocator usage. They are therefore stable
//! across restarts, and small quotas work.
//!
//! *In use* drops as soon as a compaction is applied. *Total* is its high-water mark since the last
//! defragmentation, like a database file that reuses free pages but never shrinks.

/// Size of an empty store: about that of a new etcd database file.
pub const STORE_BASE_BYTES: u64 = 20 * 1024;

/// Overhead that each record adds to the logical database size, for its revision and index entry.
pub const RECORD_OVERHEAD_BYTES: u64 = 80;

/// What a compaction past a record frees: the put before it and, if it is a tombstone, the record itself. Each change is
/// given by its size in the quota, and by whether it is a tombstone.
pub(crate) fn bytes_freed_past(
    (bytes, is_tombstone): (u64, bool),
    previous: Option<(u64, bool)>,
) -> u64 {
    let previous_put = previous.filter(|(_, is_tombstone)| !is_tombstone);
    previous_put.map_or(0, |(bytes, _)| bytes) + u64::from(is_tombstone) * bytes
}

/// Logical size of the store, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DbSize {
    /// The reported database size; never below `in_use_bytes`.
    pub total_bytes: u64,
    /// Size of the records that have not been compacted. The quota applies to it.
    pub in_use_bytes: u64,
}

impl Default for DbSize {
    fn default() -> Self {
        DbSize {
            total_bytes: STORE_BASE_BYTES,
            in_use_bytes: STORE_BASE_BYTES,
        }
    }
}

impl DbSize {
    pub(crate) fn grow(&mut self, bytes: u64) {
        self.in_use_bytes += bytes;
        self.total_bytes = self.total_bytes.max(self.in_use_bytes);
    }

    pub(crate) fn shrink(&mut self, bytes: u64) {
        assert!(
            bytes + STORE_BASE_BYTES <= self.in_use_bytes,
            "the store's size accounting must not free more bytes than are in use"
        );
        self.in_use_bytes -= bytes;
    }

    pub(crate) fn defragment(&mut self) {
        self.total_bytes = self.in_use_bytes;
    }
}
