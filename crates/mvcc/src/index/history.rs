//! The changes of one key.
//!
//! etcd calls the span from a key's first put to its delete a *generation*. Here all generations form one
//! ordered list, and each change carries its create revision and version. The key's state at revision R is
//! the newest change at or below R; a tombstone means that it did not exist.
//!
//! Example: `put@2 put@5 delete@7 put@9` are the generations `{2, 5, 7t}` and `{9}`. At 6 the key
//! is what 5 wrote, at 8 it is absent. A compaction at 7 leaves `{7t}` and `{9}`, at 8 only `{9}`.
//!
//! There are three representations:
//! - Most keys have one change, stored inline in the index leaf in 32 bytes.
//! - A few changes are stored in an immutable array. Up to two plain overwrites follow inline as deltas (a
//!   [`Tail`]), so only every third change replaces the array.
//! - Longer histories use a [`Chunk`] with spare capacity, so most writes to a hot key do not allocate.
//!
//! Full chunks of the largest size move into a tree, so writes stay cheap even after a million changes.
//!
//! Invariants, checked by [`History::check`]:
//! - changes ascend within and across chunks;
//! - no chunk or array is empty;
//! - a single change is stored in an array only if it does not fit inline.

mod chunk;

use std::ops::Bound;
use std::sync::Arc;

use kvorum_proto::ids::LeaseId;

use crate::btree::{Tree, Weigh};
use crate::{Change, Revision};
use chunk::{Chunk, Held, Piece};

/// An array of this length is converted to chunks instead of growing.
const FEW_CHANGES: usize = 16;

/// A chunk is converted to an array when compaction leaves at most this many changes.
const FEW_LEFT: usize = 6;

const TAIL_CHANGES: usize = 2;

/// Size of a history in an index leaf.
const HISTORY_BYTES: usize = 32;
const _: () = assert!(size_of::<History>() == HISTORY_BYTES);

/// All kept changes of one key; never empty.
#[derive(Clone, Debug)]
pub(crate) enum History {
    /// A single change whose numbers fit these narrow fields, as they nearly always do.
    One {
        main: i64,
        lease: LeaseId,
        /// `main` minus the create revision; 0 for a tombstone.
        back: u32,
        /// 0 marks a tombstone.
        version: u32,
        stored_bytes: u32,
        sub: u16,
    },
    /// An array of changes, followed by inline deltas.
    Few(Arc<[Change]>, Tail),
    /// A history that has outgrown the array.
    Many {
        /// All chunks but the newest. Each is keyed by its original first revision, so dropping its oldest
        /// changes does not move it.
        older: Option<Arc<Older>>,
        /// The newest chunk.
        piece: Arc<Piece>,
        held: Held,
    },
}

type Older = Tree<Vec<Revision>, Chunk>;

impl Weigh for Chunk {
    const REUSES_NODES: bool = false;

    fn weight(&self) -> i64 {
        0
    }
}

/// Delta-encoded overwrites: same generation and lease, next version, sub revision 0.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tail {
    /// Each revision minus the previous one.
    steps: [u32; TAIL_CHANGES],
    /// 0 marks an unused slot.
    stored_bytes: [u16; TAIL_CHANGES],
}

impl Tail {
    fn behind(self, base: Change) -> impl Iterator<Item = Change> {
        let rows = self.steps.into_iter().zip(self.stored_bytes);
        let rows = rows.take_while(|(_, stored_bytes)| *stored_bytes != 0);
        rows.scan(base, |before, (step, stored_bytes)| {
            *before = written_again(before, step, stored_bytes);
            Some(*before)
        })
    }

    /// The newest of these changes and `base`.
    fn newest(self, base: Change) -> Change {
        self.behind(base).last().unwrap_or(base)
    }

    /// The newest change at or below `at`, including `base`.
    fn floor(self, base: Change, at: Revision) -> Option<Change> {
        let all = std::iter::once(base).chain(self.behind(base));
        all.take_while(|change| change.mod_revision() <= at).last()
    }

    /// Returns the changes after `base` followed by `change`, as an array and its used length.
    fn and(self, base: Change, change: Change) -> ([Change; TAIL_CHANGES + 1], usize) {
        let mut all = [change; TAIL_CHANGES + 1];
        let mut count = 1;
        for (index, expanded) in self.behind(base).enumerate() {
            all[index] = expanded;
            count += 1;
        }
        (all, count)
    }

    fn check(self) {
        let is_filled = self.stored_bytes.is_sorted_by(|a, b| *a != 0 || *b == 0);
        assert!(is_filled, "inline deltas must be contiguous");
    }

    /// Returns `None` if all slots are used or `change` is not a plain overwrite of `newest`.
    fn with(mut self, newest: &Change, change: &Change) -> Option<Self> {
        let slot = self.stored_bytes.iter().position(|bytes| *bytes == 0)?;
        let step = change.mod_revision().main - newest.mod_revision().main;
        let (step, stored_bytes) = (u32::try_from(step), u16::try_from(change.stored_bytes()));
        (self.steps[slot], self.stored_bytes[slot]) = (step.ok()?, stored_bytes.ok()?);
        let written = written_again(newest, self.steps[slot], self.stored_bytes[slot]);
        let follows = written == *change && !newest.is_tombstone();
        (follows && self.stored_bytes[slot] != 0).then_some(self)
    }
}

fn written_again(before: &Change, revision_delta: u32, stored_bytes: u16) -> Change {
    Change::new(
        Revision::start_of(before.mod_revision().main + i64::from(revision_delta)),
        before.create_revision(),
        before.version() + 1,
        before.lease(),
        u32::from(stored_bytes),
    )
}

fn forget_older(
    chunks: &mut Older,
    is_dead: impl Fn(&Change) -> bool,
    on_removed: &mut impl FnMut(&Change),
) {
    while let Some((first_revision, mut chunk)) = first_of(chunks) {
        let Chunk { piece: buffer, held: slots } = &mut chunk;
        let dead = buffer.count_while(*slots, &is_dead);
        let changes = buffer.changes(*slots).take(dead);
        changes.for_each(|change| on_removed(&change));
        if dead == slots.len() {
            chunks.remove(&first_revision);
            continue;
        }
        if dead > 0 {
            *slots = slots.without_first(dead);
            chunks.insert(&first_revision, chunk);
        }
        return;
    }
}

fn first_of(chunks: &Older) -> Option<(Revision, Chunk)> {
    let (revision, chunk) = chunks.ascend(Bound::Unbounded).next()?;
    Some((*revision, chunk.clone()))
}

fn last(changes: &[Change]) -> Change {
    *changes.last().expect("a list of changes is not empty")
}

fn floor(changes: &[Change], at: Revision) -> Option<Change> {
    let after = changes.partition_point(|change| change.mod_revision() <= at);
    after.checked_sub(1).map(|index| changes[index])
}

impl History {
    pub(crate) fn new(change: Change) -> Self {
        History::short(&change).unwrap_or_else(|| History::few(Arc::from([change])))
    }

    /// Returns `None` if a number is too large for the inline form.
    fn short(change: &Change) -> Option<Self> {
        let at = change.mod_revision();
        let back = match change.version() {
            0 => change.create_revision(),
            _ => at.main.checked_sub(change.create_revision())?,
        };
        if change.is_tombstone() && back != 0 {
            return None;
        }
        Some(History::One {
            main: at.main,
            lease: change.lease(),
            back: u32::try_from(back).ok()?,
            version: u32::try_from(change.version()).ok()?,
            stored_bytes: u32::try_from(change.stored_bytes()).ok()?,
            sub: u16::try_from(at.sub).ok()?,
        })
    }

    /// `changes` must ascend and fit in an array. Returns `None` if it is empty.
    fn of(changes: &[Change]) -> Option<Self> {
        match changes {
            [] => None,
            [change] => Some(History::new(*change)),
            _ => Some(History::few(Arc::from(changes))),
        }
    }

    fn few(changes: Arc<[Change]>) -> Self {
        History::Few(changes, Tail::default())
    }

    /// `changes` must ascend and not be empty.
    fn many(mut changes: impl Iterator<Item = Change>) -> Self {
        let first = changes.next().expect("a history has at least one change");
        let Chunk { piece: buffer, held: slots } = Chunk::with_room(first, 1);
        let older = None;
        let mut history = History::Many { older, piece: buffer, held: slots };
        changes.for_each(|change| history.push(change));
        history
    }

    /// The newest change, maybe a tombstone.
    pub(crate) fn newest(&self) -> Change {
        match self {
            History::One {
                main,
                lease,
                back,
                version,
                stored_bytes,
                sub,
            } => {
                let create = match version {
                    0 => 0,
                    _ => main - i64::from(*back),
                };
                let at = Revision {
                    main: *main,
                    sub: i64::from(*sub),
                };
                Change::new(at, create, i64::from(*version), *lease, *stored_bytes)
            }
            History::Few(changes, tail) => tail.newest(last(changes)),
            History::Many { piece: buffer, held: slots, .. } => buffer.newest(*slots),
        }
    }

    pub(crate) fn ends_with_tombstone(&self) -> bool {
        match self {
            History::One { version, .. } => *version == 0,
            _ => self.newest().is_tombstone(),
        }
    }

    /// The newest change at or below `at`, which may be a tombstone.
    pub(crate) fn floor(&self, at: Revision) -> Option<Change> {
        match self {
            History::One { .. } => Some(self.newest()).filter(|one| one.mod_revision() <= at),
            History::Few(changes, tail) => {
                let newer = tail.floor(last(changes), at);
                newer.or_else(|| floor(changes, at))
            }
            History::Many { older, piece: buffer, held: slots } => buffer.floor(*slots, at).or_else(|| {
                let (_, chunk) = older.as_deref()?.floor(&at)?;
                chunk.piece.floor(chunk.held, at)
            }),
        }
    }

    pub(crate) fn contains(&self, at: Revision) -> bool {
        self.floor(at)
            .is_some_and(|change| change.mod_revision() == at)
    }

    /// The change visible at `revision`, or `None` if the key did not exist.
    pub(crate) fn live_at(&self, revision: i64) -> Option<Change> {
        if let History::One { main, version, .. } = self {
            return (*main <= revision && *version != 0).then(|| self.newest());
        }
        self.floor(Revision::end_of(revision))
            .filter(|change| !change.is_tombstone())
    }

    /// Whether a change of this key still exists in a store compacted at `compacted`.
    ///
    /// Source: etcd v3.7.1, `server/storage/mvcc/key_index.go` (`compact`).
    pub(crate) fn keeps(&self, at: Revision, is_tombstone: bool, compacted: i64) -> bool {
        if at.main > compacted {
            return true;
        }
        let newest = self.floor(Revision::end_of(compacted));
        newest.is_some_and(|newest| newest.mod_revision() == at)
            && (!is_tombstone || at.main == compacted)
    }

    pub(crate) fn push(&mut self, change: Change) {
        let newest = self.newest();
        assert!(
            change.mod_revision() > newest.mod_revision(),
            "changes must be appended in revision order"
        );
        match self {
            History::One { .. } => {
                *self = match Tail::default().with(&newest, &change) {
                    Some(tail) => History::Few(Arc::from([newest]), tail),
                    None => History::few(Arc::from([newest, change])),
                };
            }
            History::Few(changes, tail) => {
                if let Some(longer) = tail.with(&newest, &change) {
                    *tail = longer;
                    return;
                }
                let (newer, count) = tail.and(last(changes), change);
                let newer = &newer[..count];
                let all = changes.iter().chain(newer).copied();
                let length = changes.len() + count;
                *self = match Chunk::of(all.clone(), length) {
                    Some(Chunk { piece: buffer, held: slots }) => {
                        let older = None;
                        History::Many { older, piece: buffer, held: slots }
                    }
                    // One chunk per change that cannot be delta-encoded would be larger than an array.
                    None if changes.len() < FEW_CHANGES => History::few(all.collect()),
                    None => History::many(all),
                };
            }
            History::Many { older, piece: buffer, held: slots } => {
                if let Some(longer) = buffer.push(*slots, &change) {
                    *slots = longer;
                    return;
                }
                let is_full = buffer.is_full(*slots);
                let grown = is_full.then(|| buffer.grown(*slots)).flatten();
                if let Some(grown) = grown {
                    (*buffer, *slots) = (grown.piece, grown.held);
                    return self.push(change);
                }
                // If this change could not be delta-encoded, the next may not be either, so start small.
                let next = Chunk::with_room(change, if is_full { usize::MAX } else { 1 });
                let before = Chunk {
                    piece: std::mem::replace(buffer, next.piece),
                    held: std::mem::replace(slots, next.held),
                };
                let first_revision = before.piece.oldest(before.held).mod_revision();
                Arc::make_mut(older.get_or_insert_default()).insert(&first_revision, before);
            }
        }
    }

    /// Removes the changes before `at`, or through `at` if `inclusive`. Returns `false` if none remain, in
    /// which case the caller must remove the key.
    pub(crate) fn forget(
        &mut self,
        at: Revision,
        inclusive: bool,
        mut on_removed: impl FnMut(&Change),
    ) -> bool {
        let is_dead = |change: &Change| {
            let revision = change.mod_revision();
            revision < at || (inclusive && revision == at)
        };
        if let History::Many { older, piece: buffer, held } = self {
            if let Some(chunks) = older {
                let chunks = Arc::make_mut(chunks);
                forget_older(chunks, is_dead, &mut on_removed);
                if !chunks.is_empty() {
                    return true;
                }
                *older = None;
            }
            let dead = buffer.count_while(*held, is_dead);
            if held.len() - dead > FEW_LEFT {
                let changes = buffer.changes(*held).take(dead);
                changes.for_each(|change| on_removed(&change));
                *held = held.without_first(dead);
                return true;
            }
        }
        let held = self.changes();
        let dead = held.partition_point(is_dead);
        held[..dead].iter().for_each(&mut on_removed);
        let left = History::of(&held[dead..]);
        let is_left = left.is_some();
        left.into_iter().for_each(|left| *self = left);
        is_left
    }

    /// All kept changes, ascending.
    pub(crate) fn changes(&self) -> Vec<Change> {
        match self {
            History::One { .. } => vec![self.newest()],
            History::Few(changes, tail) => {
                let newer = tail.behind(last(changes));
                changes.iter().copied().chain(newer).collect()
            }
            History::Many { older, piece: buffer, held: slots } => {
                let older = older.iter();
                let chunks = older.flat_map(|chunks| chunks.ascend(Bound::Unbounded));
                let older = chunks.flat_map(|(_, chunk)| chunk.piece.changes(chunk.held));
                older.chain(buffer.changes(*slots)).collect()
            }
        }
    }

    pub(crate) fn check(&self) {
        let changes = self.changes();
        let revision = |change: &Change| change.mod_revision();
        assert!(
            changes.is_sorted_by(|a, b| revision(a) < revision(b)),
            "changes ascend"
        );
        match self {
            History::One { .. } => {}
            History::Few(array, tail) => {
                assert!(
                    changes.len() > 1 || History::short(&array[0]).is_none(),
                    "a single change must be inline if it fits"
                );
                assert!(
                    array.len() <= FEW_CHANGES + TAIL_CHANGES,
                    "change array is too long"
                );
                tail.check();
            }
            History::Many { older, held: slots, .. } => {
                assert!(slots.len() > 0, "the newest chunk must not be empty");
                let Some(chunks) = older else {
                    return;
                };
                chunks.check_invariants();
                assert!(!chunks.is_empty(), "the tree of older chunks must not be empty");
                for (tree_key, chunk) in chunks.ascend(Bound::Unbounded) {
                    assert!(chunk.held.len() > 0, "no chunk is empty");
                    let oldest = chunk.piece.oldest(chunk.held);
                    let is_key_valid = *tree_key <= revision(&oldest);
                    assert!(is_key_valid, "chunk key must not exceed its oldest revision");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
