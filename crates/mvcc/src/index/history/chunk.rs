//! Consecutive changes of one key in a shared, append-only buffer.
//!
//! The writer appends to a buffer even while views share it. Each cell is written once and each holder reads
//! only its own slot range, so nothing is copied. If two holders append at the same position, the second
//! finds the cell taken and starts a new buffer.
//!
//! The first change is stored in full, the others as deltas: mainly revision and size.

use std::sync::{Arc, OnceLock};

use kvorum_proto::ids::LeaseId;

use crate::{Change, Revision};

/// Cells per buffer size. The buffers take 96, 192, 384 and 1,024 bytes, which allocators do not round up.
const SMALLEST: usize = 2;
const SMALL: usize = 8;
const LARGE: usize = 20;
const LARGEST: usize = 60;
const _: () = assert!(piece_bytes::<SMALLEST>() <= 96);
const _: () = assert!(piece_bytes::<SMALL>() <= 192);
const _: () = assert!(piece_bytes::<LARGE>() <= 384);
const _: () = assert!(piece_bytes::<LARGEST>() <= 1024);

const fn piece_bytes<const CELLS: usize>() -> usize {
    let reference_counts = 2 * size_of::<usize>();
    reference_counts + size_of::<Piece<[OnceLock<Row>; CELLS]>>()
}

/// Marks a tombstone in `generation_start`. No buffer has this many slots.
const TOMBSTONE: u16 = u16::MAX;

/// Ascending changes of one key, at least one.
#[derive(Clone, Debug)]
pub(crate) struct Chunk {
    pub(super) piece: Arc<Piece>,
    pub(super) held: Held,
}

/// The slots of a buffer that one holder can see. Never empty.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Held {
    /// Slot 0 is the first change, slot 1 the first cell.
    from: u8,
    until: u8,
}

impl Held {
    pub(super) fn len(self) -> usize {
        usize::from(self.until - self.from)
    }

    pub(super) fn without_first(self, count: usize) -> Self {
        assert!(count < self.len(), "a chunk is not empty");
        let from = self.from + count as u8;
        Held { from, ..self }
    }
}

/// An append-only buffer of changes, shared with views.
#[derive(Debug)]
pub(crate) struct Piece<Cells: ?Sized = [OnceLock<Row>]> {
    first: Change,
    cells: Cells,
}

/// A change encoded relative to the earlier ones. A put has the lease of the buffer's first change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    /// Revision minus that of the buffer's first change.
    above_first: u32,
    stored_bytes: u32,
    sub: u16,
    /// The first slot of the same generation in this buffer.
    began: u16,
}

impl Chunk {
    /// The capacity is capped at the largest buffer size.
    pub(super) fn with_room(first: Change, capacity: usize) -> Self {
        let piece = if capacity <= 1 + SMALLEST {
            piece::<SMALLEST>(first)
        } else if capacity <= 1 + SMALL {
            piece::<SMALL>(first)
        } else if capacity <= 1 + LARGE {
            piece::<LARGE>(first)
        } else {
            piece::<LARGEST>(first)
        };
        let slots = Held { from: 0, until: 1 };
        Chunk { piece, held: slots }
    }

    /// Returns `None` if `changes` is empty or cannot be delta-encoded.
    pub(super) fn of(mut changes: impl Iterator<Item = Change>, capacity: usize) -> Option<Self> {
        let mut chunk = Chunk::with_room(changes.next()?, capacity);
        for change in changes {
            chunk.held = chunk.piece.push(chunk.held, &change)?;
        }
        Some(chunk)
    }
}

fn piece<const CELLS: usize>(first: Change) -> Arc<Piece> {
    let cells = [const { OnceLock::new() }; CELLS];
    Arc::new(Piece { first, cells })
}

impl Piece {
    pub(super) fn oldest(&self, slots: Held) -> Change {
        self.at(slots.from.into())
    }

    pub(super) fn newest(&self, slots: Held) -> Change {
        self.at(usize::from(slots.until) - 1)
    }

    pub(super) fn changes(&self, slots: Held) -> impl Iterator<Item = Change> {
        (slots.from..slots.until).map(|slot| self.at(slot.into()))
    }

    /// Like `slice::partition_point`.
    pub(super) fn count_while(&self, slots: Held, predicate: impl Fn(&Change) -> bool) -> usize {
        let (mut low, mut high) = (usize::from(slots.from), usize::from(slots.until));
        while low < high {
            let middle = low.midpoint(high);
            if predicate(&self.at(middle)) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low - usize::from(slots.from)
    }

    /// The newest change at or below `at`.
    pub(super) fn floor(&self, slots: Held, at: Revision) -> Option<Change> {
        let count = self.count_while(slots, |change| change.mod_revision() <= at);
        let before = count.checked_sub(1)?;
        Some(self.at(usize::from(slots.from) + before))
    }

    pub(super) fn is_full(&self, slots: Held) -> bool {
        usize::from(slots.until) > self.cells.len()
    }

    /// Returns the extended range, or `None` if the change cannot be delta-encoded or the next cell is not
    /// free.
    pub(super) fn push(&self, slots: Held, change: &Change) -> Option<Held> {
        let slot = usize::from(slots.until);
        let cell = self.cells.get(slot - 1)?;
        cell.set(self.row(slot, change)?).ok()?;
        let until = slots.until + 1;
        Some(Held { until, ..slots })
    }

    /// Returns `None` if this is the largest size or the changes cannot be delta-encoded again.
    pub(super) fn grown(&self, slots: Held) -> Option<Chunk> {
        if self.cells.len() == LARGEST {
            return None;
        }
        Chunk::of(self.changes(slots), slots.len() + 1)
    }

    fn at(&self, slot: usize) -> Change {
        match slot {
            0 => self.first,
            _ => self.change(slot, self.written(slot)),
        }
    }

    fn written(&self, slot: usize) -> &Row {
        let row = self.cells[slot - 1].get();
        row.expect("slots within a holder's range are initialized")
    }

    fn change(&self, slot: usize, delta: &Row) -> Change {
        let first = &self.first;
        let at = Revision {
            main: self.main(delta),
            sub: i64::from(delta.sub),
        };
        let generation_start = usize::from(delta.began);
        let since = (slot as i64) - (generation_start as i64);
        let (create, version) = match delta.began {
            TOMBSTONE => return Change::new(at, 0, 0, LeaseId(0), delta.stored_bytes),
            0 => (first.create_revision(), first.version() + since),
            _ if since == 0 => (at.main, 1),
            _ => (self.main(self.written(generation_start)), 1 + since),
        };
        Change::new(at, create, version, first.lease(), delta.stored_bytes)
    }

    fn main(&self, delta: &Row) -> i64 {
        self.first.mod_revision().main + i64::from(delta.above_first)
    }

    /// Returns `None` if a delta cannot represent the change.
    fn row(&self, slot: usize, change: &Change) -> Option<Row> {
        let at = change.mod_revision();
        let delta = Row {
            above_first: u32::try_from(at.main - self.first.mod_revision().main).ok()?,
            stored_bytes: u32::try_from(change.stored_bytes()).ok()?,
            sub: u16::try_from(at.sub).ok()?,
            began: if change.is_tombstone() {
                TOMBSTONE
            } else {
                self.began(slot)
            },
        };
        (self.change(slot, &delta) == *change).then_some(delta)
    }

    /// The first slot of the generation that a put at `slot` belongs to.
    fn began(&self, slot: usize) -> u16 {
        let before = slot - 1;
        if self.at(before).is_tombstone() {
            return slot as u16;
        }
        match before {
            0 => 0,
            _ => self.written(before).began,
        }
    }
}
