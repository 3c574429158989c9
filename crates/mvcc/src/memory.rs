//! Estimates the memory that the store may need at short notice.

use crate::{Store, View};

/// The memory of an indexed key beyond its own bytes. Deleting one needs the most: a copy of its place in a leaf, and a
/// row for its tombstone.
const KEY_BYTES: u64 = 72;

/// The memory of each further change of a key, also in the least compact form of its history.
const CHANGE_BYTES: u64 = 48;

/// The disk space of a tombstone besides its key, with its rows in the tables of a segment.
const TOMBSTONE_BYTES: u64 = 64;

/// Longer keys count for more, because the buffers that hold some of them at a time are no longer small.
const SHORT_KEY_BYTES_MAX: u64 = 1024;

impl View {
    /// About the size of a second key index, in bytes. That is what it takes to delete all keys at once, to compact
    /// while readers hold the old index, or to receive a snapshot.
    ///
    /// What a running compaction has yet to remove does not count.
    pub fn index_copy_bytes(&self) -> u64 {
        self.index_bytes_after_compacting(self.compacted)
    }

    /// About the disk space of the tombstones that a delete of all keys would write.
    pub fn tombstone_bytes_max(&self) -> u64 {
        let indexed = self.index.len_including_deleted() as u64;
        let key_bytes = self.index.totals.key_bytes.div_ceil(indexed.max(1));
        // A segment has the key in the frame, and again in the key table, unless its neighbour begins alike.
        self.index.live_key_count() as u64 * (2 * key_bytes + TOMBSTONE_BYTES)
    }

    /// The number of sealed runs that still wait for their files.
    pub fn unwritten_run_count(&self) -> usize {
        self.log.segments().filter(|it| it.1.is_none()).count()
    }

    /// The part of [`View::index_copy_bytes`] that a compaction of all history would free.
    pub fn history_index_bytes(&self) -> u64 {
        self.index_copy_bytes()
            .saturating_sub(self.index_bytes_after_compacting(self.current))
    }

    fn index_bytes_after_compacting(&self, revision: i64) -> u64 {
        let (indexed, live) = (
            self.index.len_including_deleted() as u64,
            self.index.live_key_count() as u64,
        );
        let totals = self.index.totals;
        // Each deleted key and each older change that survives has a successor above the compacted revision.
        let recent = self.log.count_records_above_revision(revision) as u64;
        let keys = live + (indexed - live).min(recent);
        let changes = (totals.changes - indexed).min(recent);
        // A deleted key's tombstone needs no memory of its own.
        let changes = changes.saturating_sub(keys - live);
        let key_bytes = totals.key_bytes.div_ceil(indexed.max(1));
        let long_key_bytes = key_bytes.saturating_sub(SHORT_KEY_BYTES_MAX) / 2;
        keys * (KEY_BYTES + key_bytes + long_key_bytes) + changes * CHANGE_BYTES
    }
}

impl Store {
    /// Frees the index nodes that are kept for the next writes.
    pub fn release_spare_memory(&mut self) {
        self.view.index.release_node_pool();
    }
}
