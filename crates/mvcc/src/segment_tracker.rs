//! Tracks runs of records and the segment files that store them.
//!
//! The `segments` module decides what to seal, merge and delete.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kvorum_storage::segment::{Segment, SegmentId};

use crate::block_hashes::BlockHashes;
use crate::hash::SegmentHash;
use crate::segment_encoder::SegmentEncoder;
use crate::{ChangeMeta, Revision};

/// Disk work requested by the store.
#[derive(Debug)]
pub enum StoreJob {
    /// Write this file and make it durable, directory entry included; then open it and call
    /// [`crate::Store::on_segment_written`]. A crash in between leaves a file that no checkpoint lists.
    Write(SegmentEncoder),
    /// Delete these segment files. It is not urgent: a file that survives a crash is in no checkpoint.
    Remove(Vec<SegmentId>),
}

/// The count and size of a run's changes that compaction has not removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LiveDataSize {
    pub(crate) changes: u64,
    /// Stored size of the live changes.
    pub(crate) bytes: u64,
}

impl LiveDataSize {
    pub(crate) fn add(&mut self, change: &ChangeMeta) {
        self.changes += 1;
        self.bytes += change.stored_bytes();
    }

    pub(crate) fn remove(&mut self, change: &ChangeMeta) {
        self.changes -= 1;
        self.bytes -= change.stored_bytes();
    }
}

#[derive(Debug)]
pub(crate) struct RunningMerge {
    pub(crate) id: SegmentId,
    /// The segments that the merge replaces, in order.
    pub(crate) sources: Vec<SegmentId>,
    /// The last compaction that had finished at its start. The merge drops all puts that were dead by then.
    pub(crate) compacted: i64,
    /// The live bytes of the sources at its start. Whatever else it keeps are dead tombstones.
    pub(crate) live_bytes: u64,
}

/// Tracks the runs of the history and their files.
///
/// Invariants:
/// - segment IDs are never reused, even across restores;
/// - at most one merge is running, and its sources are written segments;
/// - each run's live size matches the index.
#[derive(Debug)]
pub(crate) struct SegmentTracker {
    pub(crate) next_id: u64,
    /// Encoded bytes at which the active run is sealed; `None` for never.
    pub(crate) seal_bytes: Option<u64>,
    /// Number of records at which the active run is sealed too.
    pub(crate) seal_records: u64,
    /// Encoded size of the records that are not yet sealed into a segment.
    pub(crate) active_bytes: u64,
    /// The live data size of the records that are not yet sealed into a segment.
    pub(crate) active_live: LiveDataSize,
    /// The live data size of each sealed run.
    pub(crate) live: BTreeMap<SegmentId, LiveDataSize>,
    /// Each segment's contribution to the last compaction hash. Dropped when one of its records dies.
    cached_hashes: BTreeMap<SegmentId, SegmentHash>,
    /// The same in more detail. Entries are missing until a compaction needs them.
    pub(crate) block_hashes: BTreeMap<SegmentId, BlockHashes>,
    /// The bytes that went into block hashes since those were last saved.
    pub(crate) unsaved_hashed_bytes: u64,
    /// Sealed runs whose files are not durable yet.
    pub(crate) unwritten: BTreeSet<SegmentId>,
    pub(crate) running_merge: Option<RunningMerge>,
    /// Stored bytes of the dead tombstones that a merge had to keep, by segment.
    pub(crate) dead_tombstone_bytes: BTreeMap<SegmentId, u64>,
    /// The compacted revision at the start of the last sweep.
    pub(crate) sweep_below: i64,
    /// Where a running sweep continues. No segment before it holds a put that was dead at `sweep_below`.
    pub(crate) sweep_next: Option<Revision>,
    /// Segment files that a merge has replaced but a checkpoint may still list.
    pub(crate) retired: BTreeSet<SegmentId>,
    pub(crate) jobs: VecDeque<StoreJob>,
}

impl Default for SegmentTracker {
    fn default() -> Self {
        SegmentTracker {
            next_id: 1,
            seal_bytes: None,
            seal_records: u64::MAX,
            active_bytes: 0,
            active_live: LiveDataSize::default(),
            live: BTreeMap::new(),
            cached_hashes: BTreeMap::new(),
            block_hashes: BTreeMap::new(),
            unsaved_hashed_bytes: 0,
            unwritten: BTreeSet::new(),
            running_merge: None,
            dead_tombstone_bytes: BTreeMap::new(),
            sweep_below: 0,
            sweep_next: None,
            retired: BTreeSet::new(),
            jobs: VecDeque::new(),
        }
    }
}

impl SegmentTracker {
    pub(crate) fn allocate_id(&mut self) -> SegmentId {
        self.next_id += 1;
        SegmentId(self.next_id - 1)
    }

    pub(crate) fn add_record_to_active_run_size(
        &mut self,
        change: &ChangeMeta,
        encoded_bytes: usize,
    ) {
        self.active_bytes += encoded_bytes as u64;
        self.active_live.add(change);
    }

    pub(crate) fn has_cached_hashes(&self) -> bool {
        !self.cached_hashes.is_empty() || !self.block_hashes.is_empty()
    }

    /// Notes that no put of a new segment is dead, which saves a compaction from looking them up.
    pub(crate) fn note_live_puts(&mut self, segment: &Segment) {
        self.block_hashes
            .insert(segment.id(), BlockHashes::for_segment(segment, true));
    }

    pub(crate) fn cached_hash(&self, id: SegmentId) -> Option<SegmentHash> {
        self.cached_hashes.get(&id).copied()
    }

    pub(crate) fn cache_hash(&mut self, id: SegmentId, hash: SegmentHash) {
        self.cached_hashes.insert(id, hash);
    }

    pub(crate) fn cached_hashes(&self) -> impl Iterator<Item = (SegmentId, SegmentHash)> {
        self.cached_hashes.iter().map(|(id, hash)| (*id, *hash))
    }

    pub(crate) fn invalidate_hash(&mut self, id: SegmentId) {
        self.cached_hashes.remove(&id);
    }

    /// Derives a merged segment's cached hash from those of its sources, which have the same live records.
    /// Caches nothing if a source has no hash.
    pub(crate) fn merge_cached_hashes(&mut self, sources: &[SegmentId], id: SegmentId) {
        let mut joined = Some(SegmentHash::default());
        for source in sources {
            self.block_hashes.remove(source);
            let hash = self.cached_hashes.remove(source);
            joined = joined.zip(hash).map(|(front, back)| front.concat(&back));
        }
        self.cached_hashes.extend(joined.map(|hash| (id, hash)));
    }

    pub(crate) fn is_active_run_full(&self) -> bool {
        self.seal_bytes
            .is_some_and(|bytes| self.active_bytes >= bytes)
            || self.active_live.changes >= self.seal_records
    }
}
