//! Consecutive changes of one key in a shared, append-only buffer.
//!
//! The writer appends to a buffer even while views share it. Each cell is written once, before the length covers it.
//! A view therefore finds changes newer than itself, and skips them by their revision.
//!
//! The first change is stored in full, the others as deltas: mainly revision and size.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};

use kvorum_proto::ids::LeaseId;
use kvorum_storage::cpu_cache;

use crate::{ChangeMeta, Revision};

/// Number of delta cells in each size of change buffer. The buffers take 96, 192, 384 and 1,024 bytes, which
/// allocators do not round up.
const SMALLEST: usize = 2;
const SMALL: usize = 8;
const LARGE: usize = 20;
const LARGEST: usize = 60;
const _: () = assert!(buffer_allocation_bytes::<SMALLEST>() <= 96);
const _: () = assert!(buffer_allocation_bytes::<SMALL>() <= 192);
const _: () = assert!(buffer_allocation_bytes::<LARGE>() <= 384);
const _: () = assert!(buffer_allocation_bytes::<LARGEST>() <= 1024);

const fn buffer_allocation_bytes<const CELLS: usize>() -> usize {
    let reference_counts = 2 * size_of::<usize>();
    reference_counts + size_of::<ChangeBuffer<[OnceLock<ChangeDelta>; CELLS]>>()
}

/// Marks a tombstone in `generation_start`. No buffer has this many slots.
const TOMBSTONE: u16 = u16::MAX;

/// Ascending changes of one key, at least one.
#[derive(Clone, Debug)]
pub(crate) struct HistoryChunk {
    pub(super) buffer: Arc<ChangeBuffer>,
    pub(super) slots: SlotRange,
}

/// The slots of a change buffer that belong to a key's history. Never empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SlotRange {
    /// Slot 0 is the buffer's first change, slot 1 its first delta cell.
    pub(super) from: u8,
    until: u8,
}

impl SlotRange {
    pub(super) fn len(self) -> usize {
        usize::from(self.until - self.from)
    }

    pub(super) fn without_first(self, count: usize) -> Self {
        assert!(
            count < self.len(),
            "a history chunk must keep at least one change"
        );
        let from = self.from + count as u8;
        SlotRange { from, ..self }
    }
}

/// An append-only buffer of changes, shared with views.
#[derive(Debug)]
pub(crate) struct ChangeBuffer<Cells: ?Sized = [OnceLock<ChangeDelta>]> {
    first: ChangeMeta,
    /// Number of used slots, including `first`. Only the store's writer changes it.
    len: AtomicU8,
    cells: Cells,
}

/// A change encoded relative to the earlier ones. A put has the lease of the buffer's first change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangeDelta {
    /// This change's revision minus that of the buffer's first change.
    revision_offset: u32,
    stored_bytes: u32,
    sub: u16,
    /// The first slot in this buffer since the key was last created.
    generation_start: u16,
}

impl HistoryChunk {
    /// Creates a history chunk for `capacity` changes, capped at the largest buffer size.
    pub(super) fn with_capacity(first: ChangeMeta, capacity: usize) -> Self {
        let piece = if capacity <= 1 + SMALLEST {
            allocate_buffer::<SMALLEST>(first)
        } else if capacity <= 1 + SMALL {
            allocate_buffer::<SMALL>(first)
        } else if capacity <= 1 + LARGE {
            allocate_buffer::<LARGE>(first)
        } else {
            allocate_buffer::<LARGEST>(first)
        };
        let slots = SlotRange { from: 0, until: 1 };
        HistoryChunk {
            buffer: piece,
            slots,
        }
    }

    /// Builds a history chunk. Returns `None` if `changes` is empty or cannot be delta-encoded.
    pub(super) fn try_from_changes(
        mut changes: impl Iterator<Item = ChangeMeta>,
        capacity: usize,
    ) -> Option<Self> {
        let mut chunk = HistoryChunk::with_capacity(changes.next()?, capacity);
        for change in changes {
            if !chunk.buffer.try_push(&change) {
                return None;
            }
        }
        chunk.slots = chunk.buffer.slots_from(0);
        Some(chunk)
    }
}

fn allocate_buffer<const CELLS: usize>(first: ChangeMeta) -> Arc<ChangeBuffer> {
    let cells = [const { OnceLock::new() }; CELLS];
    let len = AtomicU8::new(1);
    Arc::new(ChangeBuffer { first, len, cells })
}

impl ChangeBuffer {
    fn len(&self) -> u8 {
        self.len.load(Ordering::Acquire)
    }

    /// The slots from `from` to the newest change so far.
    pub(super) fn slots_from(&self, from: u8) -> SlotRange {
        let until = self.len();
        SlotRange { from, until }
    }

    pub(super) fn oldest(&self, slots: SlotRange) -> ChangeMeta {
        self.change_at(slots.from.into())
    }

    pub(super) fn newest(&self) -> ChangeMeta {
        self.change_at(usize::from(self.len()) - 1)
    }

    pub(super) fn prefetch_header(&self) {
        cpu_cache::prefetch(&self.first);
        cpu_cache::prefetch(&self.len);
    }

    /// Starts loading the newest change, and the cell that the next will take.
    pub(super) fn prefetch_newest(&self) {
        let newest = usize::from(self.len()).saturating_sub(2);
        cpu_cache::prefetch_slice(&self.cells[newest..], 2 * size_of_val(&self.cells[0]));
    }

    pub(super) fn changes(&self, slots: SlotRange) -> impl Iterator<Item = ChangeMeta> {
        (slots.from..slots.until).map(|slot| self.change_at(slot.into()))
    }

    /// Binary search over the buffer's changes, like `slice::partition_point`.
    pub(super) fn partition_point(
        &self,
        slots: SlotRange,
        predicate: impl Fn(&ChangeMeta) -> bool,
    ) -> usize {
        let (mut low, mut high) = (usize::from(slots.from), usize::from(slots.until));
        while low < high {
            let middle = low.midpoint(high);
            if predicate(&self.change_at(middle)) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low - usize::from(slots.from)
    }

    /// The newest change at or below `at`.
    pub(super) fn floor(&self, slots: SlotRange, at: Revision) -> Option<ChangeMeta> {
        let newest = self.change_at(usize::from(slots.until) - 1);
        if newest.mod_revision() <= at {
            return Some(newest);
        }
        let count = self.partition_point(slots, |change| change.mod_revision() <= at);
        let before = count.checked_sub(1)?;
        Some(self.change_at(usize::from(slots.from) + before))
    }

    pub(super) fn is_full(&self) -> bool {
        usize::from(self.len()) > self.cells.len()
    }

    /// Appends a change. Returns `false` if the buffer is full or the change cannot be delta-encoded.
    pub(super) fn try_push(&self, change: &ChangeMeta) -> bool {
        let slot = self.len();
        let Some(cell) = self.cells.get(usize::from(slot) - 1) else {
            return false;
        };
        let Some(delta) = self.encode_delta(slot.into(), change) else {
            return false;
        };
        let was_free = cell.set(delta).is_ok();
        assert!(was_free, "a key history must have only one writer");
        self.len.store(slot + 1, Ordering::Release);
        true
    }

    /// Copies the changes to a larger buffer. Returns `None` if there is no larger size or they cannot be
    /// delta-encoded again.
    pub(super) fn copy_to_larger_buffer(&self, slots: SlotRange) -> Option<HistoryChunk> {
        if self.cells.len() == LARGEST {
            return None;
        }
        HistoryChunk::try_from_changes(self.changes(slots), slots.len() + 1)
    }

    /// Copies the changes out of a buffer of the largest size, if twice as many fit the next smaller one.
    ///
    /// Only another largest buffer follows such a buffer, so one late compaction would enlarge a key for good.
    pub(super) fn copy_to_smaller_buffer(&self, slots: SlotRange) -> Option<HistoryChunk> {
        if self.cells.len() < LARGEST || 2 * slots.len() > LARGE {
            return None;
        }
        HistoryChunk::try_from_changes(self.changes(slots), LARGE)
    }

    fn change_at(&self, slot: usize) -> ChangeMeta {
        match slot {
            0 => self.first,
            _ => self.decode_delta(slot, self.delta_at(slot)),
        }
    }

    fn delta_at(&self, slot: usize) -> &ChangeDelta {
        let row = self.cells[slot - 1].get();
        row.expect("every slot in the used range of a key history chunk must be initialized")
    }

    fn decode_delta(&self, slot: usize, delta: &ChangeDelta) -> ChangeMeta {
        let first = &self.first;
        let at = Revision {
            main: self.main_revision(delta),
            sub: i64::from(delta.sub),
        };
        let generation_start = usize::from(delta.generation_start);
        let since = (slot as i64) - (generation_start as i64);
        let (create, version) = match delta.generation_start {
            TOMBSTONE => return ChangeMeta::new(at, 0, 0, LeaseId(0), delta.stored_bytes),
            0 => (first.create_revision(), first.version() + since),
            _ if since == 0 => (at.main, 1),
            _ => (
                self.main_revision(self.delta_at(generation_start)),
                1 + since,
            ),
        };
        ChangeMeta::new(at, create, version, first.lease(), delta.stored_bytes)
    }

    fn main_revision(&self, delta: &ChangeDelta) -> i64 {
        self.first.mod_revision().main + i64::from(delta.revision_offset)
    }

    /// Returns `None` if a delta cannot represent the change.
    fn encode_delta(&self, slot: usize, change: &ChangeMeta) -> Option<ChangeDelta> {
        let at = change.mod_revision();
        let delta = ChangeDelta {
            revision_offset: u32::try_from(at.main - self.first.mod_revision().main).ok()?,
            stored_bytes: u32::try_from(change.stored_bytes()).ok()?,
            sub: u16::try_from(at.sub).ok()?,
            generation_start: if change.is_tombstone() {
                TOMBSTONE
            } else {
                self.generation_start(slot)
            },
        };
        (self.decode_delta(slot, &delta) == *change).then_some(delta)
    }

    /// The first slot of the generation that a put at `slot` belongs to.
    fn generation_start(&self, slot: usize) -> u16 {
        let before = slot - 1;
        if self.change_at(before).is_tombstone() {
            return slot as u16;
        }
        match before {
            0 => 0,
            _ => self.delta_at(before).generation_start,
        }
    }
}
