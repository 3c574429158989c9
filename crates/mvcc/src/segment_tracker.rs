//! Bookkeeping for runs and their segment files.
//!
//! The `segments` module decides what to seal, merge and delete.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kvorum_storage::segment::SegmentId;

use crate::Change;
use crate::hash::Section;
use crate::record_log::Freed;
use crate::segment_image::SegmentImage;

/// Disk work requested by the store.
#[derive(Debug)]
pub enum StoreJob {
    /// Write this file and make it durable, directory entry included; then open it and call
    /// [`crate::Store::written`]. A crash in between leaves a file that no checkpoint lists.
    Write(SegmentImage),
    /// Delete these files. It is not urgent: a file that survives a crash is in no checkpoint.
    Remove(Vec<SegmentId>),
}

/// The size of the changes in a run that still exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Live {
    pub(crate) changes: u64,
    /// Stored bytes.
    pub(crate) bytes: u64,
}

impl Live {
    pub(crate) fn add(&mut self, change: &Change) {
        self.changes += 1;
        self.bytes += change.stored_bytes();
    }

    pub(crate) fn remove(&mut self, change: &Change) {
        self.changes -= 1;
        self.bytes -= change.stored_bytes();
    }
}

#[derive(Debug)]
pub(crate) struct RunningCopy {
    pub(crate) id: SegmentId,
    /// The segments that it replaces, in order.
    pub(crate) sources: Vec<SegmentId>,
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
    /// Encoded bytes in the active run.
    pub(crate) active_bytes: u64,
    /// For the active run.
    pub(crate) active_live: Live,
    /// For each sealed run.
    pub(crate) live: BTreeMap<SegmentId, Live>,
    /// Each segment's contribution to the last compaction hash. Dropped when one of its records dies.
    sections: BTreeMap<SegmentId, Section>,
    /// Sealed runs whose files are not durable yet.
    pub(crate) unwritten: BTreeSet<SegmentId>,
    pub(crate) copy: Option<RunningCopy>,
    /// Stored bytes of the dead tombstones that a merge had to keep, by segment.
    pub(crate) kept_dead: BTreeMap<SegmentId, u64>,
    /// Replaced files that a checkpoint may still list.
    pub(crate) retired: BTreeSet<SegmentId>,
    pub(crate) jobs: VecDeque<StoreJob>,
    /// Memory to free off the writer's thread.
    pub(crate) freed: VecDeque<Freed>,
}

impl Default for SegmentTracker {
    fn default() -> Self {
        SegmentTracker {
            next_id: 1,
            seal_bytes: None,
            active_bytes: 0,
            active_live: Live::default(),
            live: BTreeMap::new(),
            sections: BTreeMap::new(),
            unwritten: BTreeSet::new(),
            copy: None,
            kept_dead: BTreeMap::new(),
            retired: BTreeSet::new(),
            jobs: VecDeque::new(),
            freed: VecDeque::new(),
        }
    }
}

impl SegmentTracker {
    pub(crate) fn take_id(&mut self) -> SegmentId {
        self.next_id += 1;
        SegmentId(self.next_id - 1)
    }

    pub(crate) fn appended(&mut self, change: &Change, encoded_bytes: usize) {
        self.active_bytes += encoded_bytes as u64;
        self.active_live.add(change);
    }

    pub(crate) fn has_sections(&self) -> bool {
        !self.sections.is_empty()
    }

    pub(crate) fn section(&self, id: SegmentId) -> Option<Section> {
        self.sections.get(&id).copied()
    }

    pub(crate) fn keep_section(&mut self, id: SegmentId, hash: Section) {
        self.sections.insert(id, hash);
    }

    pub(crate) fn sections(&self) -> impl Iterator<Item = (SegmentId, Section)> {
        self.sections.iter().map(|(id, hash)| (*id, *hash))
    }

    pub(crate) fn forget_section(&mut self, id: SegmentId) {
        self.sections.remove(&id);
    }

    /// A merged segment has the same live records as its sources, so its hash is their concatenation.
    pub(crate) fn join_sections(&mut self, sources: &[SegmentId], id: SegmentId) {
        let mut joined = Some(Section::default());
        for source in sources {
            let hash = self.sections.remove(source);
            joined = joined
                .zip(hash)
                .map(|(front, back)| front.followed_by(&back));
        }
        self.sections.extend(joined.map(|hash| (id, hash)));
    }

    pub(crate) fn is_due(&self) -> bool {
        self.seal_bytes
            .is_some_and(|bytes| self.active_bytes >= bytes)
    }
}
