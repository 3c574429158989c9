//! The version history of one key in the index.
//!
//! etcd calls the span from a key's first put to its delete a *generation*. Here all generations form one
//! ordered list, and each change carries its create revision and version. The key's state at revision R is
//! the newest change at or below R; a tombstone means that it did not exist.
//!
//! Example: `put@2 put@5 delete@7 put@9` are the generations `{2, 5, 7t}` and `{9}`. At 6 the key
//! is what 5 wrote, at 8 it is absent. A compaction at 7 leaves `{7t}` and `{9}`, at 8 only `{9}`.
//!
//! There are four representations:
//! - Most keys have one change, stored inline in the index leaf in 32 bytes.
//! - Its delete usually fits there too ([`DeletedPut`]), so deleting many keys allocates nothing for them.
//! - A few changes are stored in an immutable array. Up to two plain overwrites follow inline as deltas (a
//!   [`InlineDeltas`]), so only every third change replaces the array.
//! - Longer histories use a [`ChangeBuffer`] with spare capacity, so most writes to a hot key neither allocate nor
//!   copy index nodes ([`KeyHistory::try_overwrite_in_place`]). Clones share that buffer and may see later changes,
//!   so a view must always read at a revision that it has.
//!
//! Full chunks of the largest size move into a tree, so writes stay cheap even after a million changes.
//!
//! Invariants, checked by [`KeyHistory::check_invariants`]:
//! - changes ascend within and across chunks;
//! - no chunk or array is empty;
//! - a single change is stored in an array only if it does not fit inline.

mod chunk;
mod deleted;

use std::ops::Bound;
use std::sync::Arc;

use kvorum_proto::ids::LeaseId;
use kvorum_storage::cpu_cache;

use crate::btree::{CowBTree, Weighted};
use crate::{ChangeMeta, Revision};
use chunk::{ChangeBuffer, HistoryChunk};
use deleted::DeletedPut;

/// A key history with this many changes is converted from an array to chunks instead of growing.
const ARRAY_CHANGES_MAX: usize = 16;

/// A chunked key history is converted to an array when compaction leaves at most this many changes.
const SHRINK_TO_ARRAY_AT: usize = 6;

const INLINE_DELTAS_MAX: usize = 2;

/// Bytes that one key's history takes in an index leaf.
const HISTORY_BYTES: usize = 32;
const _: () = assert!(size_of::<KeyHistory>() == HISTORY_BYTES);

/// All kept changes of one key; never empty.
#[derive(Clone, Debug)]
pub(crate) enum KeyHistory {
    /// A single change whose numbers fit these narrow fields, as they nearly always do.
    Inline {
        main: i64,
        lease: LeaseId,
        /// The key's mod revision (`main`) minus its create revision; 0 for a tombstone.
        revisions_since_create: u32,
        /// The key's version; 0 marks a tombstone.
        version: u32,
        stored_bytes: u32,
        sub: u16,
    },
    /// One put and its tombstone.
    Deleted(DeletedPut),
    /// An array of changes, followed by inline deltas.
    Array(Arc<[ChangeMeta]>, InlineDeltas),
    /// A key history that is too long for one array and is stored in chunks.
    Chunked {
        /// All chunks but the newest. Each is keyed by its original first revision, so dropping its oldest
        /// changes does not move it.
        older: Option<Arc<OlderChunks>>,
        /// The chunk with the key's newest changes.
        buffer: Arc<ChangeBuffer>,
        /// The slots of `buffer` before this one are compacted.
        first_slot: u8,
        /// Whether the key is deleted in this version of the index, whatever `buffer` has gained since.
        is_deleted: bool,
    },
}

impl Weighted for KeyHistory {
    fn weight(&self) -> i64 {
        i64::from(!self.ends_with_tombstone())
    }

    fn is_reference_counted(&self) -> bool {
        !matches!(self, Self::Inline { .. } | Self::Deleted(_))
    }

    fn is_clone_of(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Array(changes, tail), Self::Array(other_changes, other_tail)) => {
                Arc::ptr_eq(changes, other_changes) && tail == other_tail
            }
            (
                Self::Chunked {
                    older,
                    buffer,
                    first_slot,
                    is_deleted,
                },
                Self::Chunked {
                    older: other_older,
                    buffer: other_buffer,
                    first_slot: other_first_slot,
                    is_deleted: other_is_deleted,
                },
            ) => {
                Arc::ptr_eq(buffer, other_buffer)
                    && (first_slot, is_deleted) == (other_first_slot, other_is_deleted)
                    && older.as_ref().map(Arc::as_ptr) == other_older.as_ref().map(Arc::as_ptr)
            }
            _ => false,
        }
    }
}

type OlderChunks = CowBTree<Vec<Revision>, HistoryChunk>;

impl Weighted for HistoryChunk {
    const REUSES_NODES: bool = false;

    fn weight(&self) -> i64 {
        0
    }
}

/// Delta-encoded overwrites: same generation and lease, next version, sub revision 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct InlineDeltas {
    /// Each change's revision minus that of the previous change.
    revision_deltas: [u32; INLINE_DELTAS_MAX],
    /// The stored size of each change; 0 marks an unused slot.
    stored_bytes: [u16; INLINE_DELTAS_MAX],
}

impl InlineDeltas {
    fn decode_changes_after(self, base: ChangeMeta) -> impl Iterator<Item = ChangeMeta> {
        let rows = self.revision_deltas.into_iter().zip(self.stored_bytes);
        let rows = rows.take_while(|(_, stored_bytes)| *stored_bytes != 0);
        rows.scan(base, |before, (step, stored_bytes)| {
            *before = decode_overwrite_delta(before, step, stored_bytes);
            Some(*before)
        })
    }

    /// Returns the newest delta-encoded change, or `base` if there is none.
    fn newest(self, base: ChangeMeta) -> ChangeMeta {
        self.decode_changes_after(base).last().unwrap_or(base)
    }

    /// The key's newest change at or below revision `at`, among `base` and the inline deltas.
    fn floor(self, base: ChangeMeta, at: Revision) -> Option<ChangeMeta> {
        let all = std::iter::once(base).chain(self.decode_changes_after(base));
        all.take_while(|change| change.mod_revision() <= at).last()
    }

    /// Returns the changes after `base` followed by `change`, as an array and its used length.
    fn expand_and_append(
        self,
        base: ChangeMeta,
        change: ChangeMeta,
    ) -> ([ChangeMeta; INLINE_DELTAS_MAX + 1], usize) {
        let mut all = [change; INLINE_DELTAS_MAX + 1];
        let mut count = 1;
        for (index, expanded) in self.decode_changes_after(base).enumerate() {
            all[index] = expanded;
            count += 1;
        }
        (all, count)
    }

    fn check_invariants(self) {
        let is_filled = self.stored_bytes.is_sorted_by(|a, b| *a != 0 || *b == 0);
        assert!(
            is_filled,
            "a key history's inline slots must be filled without gaps"
        );
    }

    /// Appends `change` as a delta. Returns `None` if all slots are used or it is not a plain overwrite of
    /// `newest`.
    fn try_append(mut self, newest: &ChangeMeta, change: &ChangeMeta) -> Option<Self> {
        let slot = self.stored_bytes.iter().position(|bytes| *bytes == 0)?;
        let step = change.mod_revision().main - newest.mod_revision().main;
        let (step, stored_bytes) = (u32::try_from(step), u16::try_from(change.stored_bytes()));
        (self.revision_deltas[slot], self.stored_bytes[slot]) = (step.ok()?, stored_bytes.ok()?);
        let written =
            decode_overwrite_delta(newest, self.revision_deltas[slot], self.stored_bytes[slot]);
        let follows = written == *change && !newest.is_tombstone();
        (follows && self.stored_bytes[slot] != 0).then_some(self)
    }
}

fn decode_overwrite_delta(
    before: &ChangeMeta,
    revision_delta: u32,
    stored_bytes: u16,
) -> ChangeMeta {
    ChangeMeta::new(
        Revision::start_of(before.mod_revision().main + i64::from(revision_delta)),
        before.create_revision(),
        before.version() + 1,
        before.lease(),
        u32::from(stored_bytes),
    )
}

fn remove_oldest_while(
    chunks: &mut OlderChunks,
    is_dead: impl Fn(&ChangeMeta) -> bool,
    on_removed: &mut impl FnMut(&ChangeMeta),
) {
    while let Some((first_revision, mut chunk)) = first_chunk(chunks) {
        let HistoryChunk { buffer, slots } = &mut chunk;
        let dead = buffer.partition_point(*slots, &is_dead);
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

fn first_chunk(chunks: &OlderChunks) -> Option<(Revision, HistoryChunk)> {
    let (revision, chunk) = chunks.iter_ascending(Bound::Unbounded).next()?;
    Some((*revision, chunk.clone()))
}

fn assert_is_newer(change: &ChangeMeta, newest: &ChangeMeta) {
    assert!(
        change.mod_revision() > newest.mod_revision(),
        "changes must be appended in revision order"
    );
}

fn last_change(changes: &[ChangeMeta]) -> ChangeMeta {
    *changes
        .last()
        .expect("a key's list of changes must not be empty")
}

fn newest_at_or_below(changes: &[ChangeMeta], at: Revision) -> Option<ChangeMeta> {
    let after = changes.partition_point(|change| change.mod_revision() <= at);
    after.checked_sub(1).map(|index| changes[index])
}

impl KeyHistory {
    pub(crate) fn new(change: ChangeMeta) -> Self {
        KeyHistory::try_inline(&change)
            .unwrap_or_else(|| KeyHistory::from_array(Arc::from([change])))
    }

    /// Starts loading the newest change into the CPU cache, or the header of its buffer.
    pub(super) fn prefetch_start(&self) {
        match self {
            Self::Inline { .. } | Self::Deleted(_) => {}
            Self::Array(changes, _) => {
                changes.last().into_iter().for_each(cpu_cache::prefetch);
            }
            Self::Chunked { buffer, .. } => buffer.prefetch_header(),
        }
    }

    /// Starts loading the newest change of a buffer, whose header [`KeyHistory::prefetch_start`] has requested.
    pub(super) fn prefetch_newest(&self) {
        if let Self::Chunked { buffer, .. } = self {
            buffer.prefetch_newest();
        }
    }

    /// Stores a single change inline. Returns `None` if one of its numbers is too large for the inline
    /// fields.
    fn try_inline(change: &ChangeMeta) -> Option<Self> {
        let at = change.mod_revision();
        let back = match change.version() {
            0 => change.create_revision(),
            _ => at.main.checked_sub(change.create_revision())?,
        };
        if change.is_tombstone() && back != 0 {
            return None;
        }
        Some(KeyHistory::Inline {
            main: at.main,
            lease: change.lease(),
            revisions_since_create: u32::try_from(back).ok()?,
            version: u32::try_from(change.version()).ok()?,
            stored_bytes: u32::try_from(change.stored_bytes()).ok()?,
            sub: u16::try_from(at.sub).ok()?,
        })
    }

    /// Builds a key history from ascending `changes`, which must fit in an array. Returns `None` if there are
    /// none.
    fn from_changes(changes: &[ChangeMeta]) -> Option<Self> {
        match changes {
            [] => None,
            [change] => Some(KeyHistory::new(*change)),
            _ => Some(KeyHistory::from_array(Arc::from(changes))),
        }
    }

    fn from_array(changes: Arc<[ChangeMeta]>) -> Self {
        KeyHistory::Array(changes, InlineDeltas::default())
    }

    /// Builds a chunked key history from `changes`, which must ascend and not be empty.
    fn new_chunked(mut changes: impl Iterator<Item = ChangeMeta>) -> Self {
        let first = changes
            .next()
            .expect("a key's history must have at least one change");
        let mut history = KeyHistory::from_chunk(None, HistoryChunk::with_capacity(first, 1));
        changes.for_each(|change| history.push(change));
        history
    }

    fn from_chunk(older: Option<Arc<OlderChunks>>, newest: HistoryChunk) -> Self {
        KeyHistory::Chunked {
            older,
            first_slot: newest.slots.from,
            is_deleted: newest.buffer.newest().is_tombstone(),
            buffer: newest.buffer,
        }
    }

    /// The key's newest change, which may be a tombstone. Only for the writer.
    pub(super) fn newest(&self) -> ChangeMeta {
        match self {
            KeyHistory::Inline {
                main,
                lease,
                revisions_since_create: back,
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
                ChangeMeta::new(at, create, i64::from(*version), *lease, *stored_bytes)
            }
            KeyHistory::Deleted(deleted) => deleted.changes()[1],
            KeyHistory::Array(changes, tail) => tail.newest(last_change(changes)),
            KeyHistory::Chunked { buffer, .. } => buffer.newest(),
        }
    }

    fn ends_with_tombstone(&self) -> bool {
        match self {
            KeyHistory::Inline { version, .. } => *version == 0,
            KeyHistory::Deleted(_) => true,
            KeyHistory::Array(..) => self.newest().is_tombstone(),
            KeyHistory::Chunked { is_deleted, .. } => *is_deleted,
        }
    }

    /// The newest change at or below `at`, which may be a tombstone.
    pub(crate) fn floor(&self, at: Revision) -> Option<ChangeMeta> {
        match self {
            KeyHistory::Inline { .. } => Some(self.newest()).filter(|one| one.mod_revision() <= at),
            KeyHistory::Deleted(deleted) => newest_at_or_below(&deleted.changes(), at),
            KeyHistory::Array(changes, tail) => {
                let newer = tail.floor(last_change(changes), at);
                newer.or_else(|| newest_at_or_below(changes, at))
            }
            KeyHistory::Chunked {
                older,
                buffer,
                first_slot,
                ..
            } => buffer
                .floor(buffer.slots_from(*first_slot), at)
                .or_else(|| {
                    let (_, chunk) = older.as_deref()?.floor(&at)?;
                    chunk.buffer.floor(chunk.slots, at)
                }),
        }
    }

    pub(crate) fn contains(&self, at: Revision) -> bool {
        self.floor(at)
            .is_some_and(|change| change.mod_revision() == at)
    }

    /// The change visible at `revision`, or `None` if the key did not exist.
    pub(crate) fn live_at(&self, revision: i64) -> Option<ChangeMeta> {
        self.live_as_of(Revision::end_of(revision))
    }

    /// Whether [`KeyHistory::live_at`] has a change. Most histories tell that without decoding one.
    #[inline]
    pub(crate) fn is_live_at(&self, revision: i64) -> bool {
        match self {
            // Keys of mixed ages would make a branch unpredictable.
            KeyHistory::Inline { main, version, .. } => (*main <= revision) & (*version != 0),
            // The deltas only overwrite a key that exists.
            KeyHistory::Array(changes, _) => {
                newest_at_or_below(changes, Revision::end_of(revision))
                    .is_some_and(|change| !change.is_tombstone())
            }
            _ => self.live_at(revision).is_some(),
        }
    }

    /// Like [`KeyHistory::live_at`], for a point within a revision.
    pub(crate) fn live_as_of(&self, at: Revision) -> Option<ChangeMeta> {
        if let KeyHistory::Inline {
            main, sub, version, ..
        } = self
        {
            let is_visible = (*main, i64::from(*sub)) <= (at.main, at.sub);
            return (is_visible && *version != 0).then(|| self.newest());
        }
        self.floor(at).filter(|change| !change.is_tombstone())
    }

    /// Whether a change of this key still exists in a store compacted at `compacted`.
    ///
    /// Source: etcd v3.7.1, `server/storage/mvcc/key_index.go` (`compact`).
    pub(crate) fn survives_compaction(
        &self,
        at: Revision,
        is_tombstone: bool,
        compacted: i64,
    ) -> bool {
        if at.main > compacted {
            return true;
        }
        let newest = self.floor(Revision::end_of(compacted));
        let is_newest = |newest: ChangeMeta| newest.mod_revision() == at;
        match is_tombstone {
            // The index may have let go of it; see `crate::compaction`.
            true => at.main == compacted && newest.is_none_or(is_newest),
            false => newest.is_some_and(is_newest),
        }
    }

    /// Appends a put to an existing key without changing `self`, so the index nodes above it need no copies.
    /// Returns `false` if the change needs [`KeyHistory::push`].
    pub(super) fn try_overwrite_in_place(&self, newest: &ChangeMeta, change: &ChangeMeta) -> bool {
        let KeyHistory::Chunked { buffer, .. } = self else {
            return false;
        };
        assert_is_newer(change, newest);
        // A delete or a re-creation changes the key counts in the index nodes.
        !newest.is_tombstone() && !change.is_tombstone() && buffer.try_push(change)
    }

    pub(crate) fn push(&mut self, change: ChangeMeta) {
        let newest = self.newest();
        assert_is_newer(&change, &newest);
        match self {
            KeyHistory::Inline { .. } => {
                *self = match InlineDeltas::default().try_append(&newest, &change) {
                    Some(tail) => KeyHistory::Array(Arc::from([newest]), tail),
                    None => match DeletedPut::try_new([newest, change]) {
                        Some(deleted) => KeyHistory::Deleted(deleted),
                        None => KeyHistory::from_array(Arc::from([newest, change])),
                    },
                };
            }
            KeyHistory::Deleted(deleted) => {
                let [put, tombstone] = deleted.changes();
                *self = KeyHistory::from_array(Arc::from([put, tombstone, change]));
            }
            KeyHistory::Array(changes, tail) => {
                if let Some(longer) = tail.try_append(&newest, &change) {
                    *tail = longer;
                    return;
                }
                let (newer, count) = tail.expand_and_append(last_change(changes), change);
                let newer = &newer[..count];
                let all = changes.iter().chain(newer).copied();
                let length = changes.len() + count;
                *self = match HistoryChunk::try_from_changes(all.clone(), length) {
                    Some(chunk) => KeyHistory::from_chunk(None, chunk),
                    // Keep the history in an array: each change that cannot be delta-encoded would need a
                    // chunk of its own, which takes more memory.
                    None if changes.len() < ARRAY_CHANGES_MAX => {
                        KeyHistory::from_array(all.collect())
                    }
                    None => KeyHistory::new_chunked(all),
                };
            }
            KeyHistory::Chunked {
                older,
                buffer,
                first_slot,
                is_deleted,
            } => {
                if buffer.try_push(&change) {
                    *is_deleted = change.is_tombstone();
                    return;
                }
                let (slots, is_full) = (buffer.slots_from(*first_slot), buffer.is_full());
                let grown = is_full.then(|| buffer.copy_to_larger_buffer(slots));
                if let Some(grown) = grown.flatten() {
                    *self = KeyHistory::from_chunk(older.take(), grown);
                    return self.push(change);
                }
                // If this change could not be delta-encoded, the next may not be either, so start with a
                // small buffer.
                let next =
                    HistoryChunk::with_capacity(change, if is_full { usize::MAX } else { 1 });
                let first_revision = buffer.oldest(slots).mod_revision();
                let buffer = Arc::clone(buffer);
                Arc::make_mut(older.get_or_insert_default())
                    .insert(&first_revision, HistoryChunk { buffer, slots });
                *self = KeyHistory::from_chunk(older.take(), next);
            }
        }
    }

    /// Removes the changes before `at`, or through `at` if `inclusive`. Returns `false` if none remain, in
    /// which case the caller must remove the key.
    pub(crate) fn remove_before(
        &mut self,
        at: Revision,
        inclusive: bool,
        mut on_removed: impl FnMut(&ChangeMeta),
    ) -> bool {
        let is_dead = |change: &ChangeMeta| {
            let revision = change.mod_revision();
            revision < at || (inclusive && revision == at)
        };
        if let KeyHistory::Chunked {
            older,
            buffer,
            first_slot,
            ..
        } = self
        {
            if let Some(chunks) = older {
                let chunks = Arc::make_mut(chunks);
                remove_oldest_while(chunks, is_dead, &mut on_removed);
                if !chunks.is_empty() {
                    return true;
                }
                *older = None;
            }
            let held = buffer.slots_from(*first_slot);
            let dead = buffer.partition_point(held, is_dead);
            if held.len() - dead > SHRINK_TO_ARRAY_AT {
                let changes = buffer.changes(held).take(dead);
                changes.for_each(|change| on_removed(&change));
                let left = held.without_first(dead);
                match buffer.copy_to_smaller_buffer(left) {
                    Some(smaller) => *self = KeyHistory::from_chunk(None, smaller),
                    None => *first_slot = left.from,
                }
                return true;
            }
        }
        let held = self.changes();
        let dead = held.partition_point(is_dead);
        held[..dead].iter().for_each(&mut on_removed);
        let left = KeyHistory::from_changes(&held[dead..]);
        let is_left = left.is_some();
        left.into_iter().for_each(|left| *self = left);
        is_left
    }

    /// All changes in the key's history, oldest first. Only for the writer.
    pub(crate) fn changes(&self) -> Vec<ChangeMeta> {
        match self {
            KeyHistory::Inline { .. } => vec![self.newest()],
            KeyHistory::Deleted(deleted) => deleted.changes().to_vec(),
            KeyHistory::Array(changes, tail) => {
                let newer = tail.decode_changes_after(last_change(changes));
                changes.iter().copied().chain(newer).collect()
            }
            KeyHistory::Chunked {
                older,
                buffer,
                first_slot,
                ..
            } => {
                let older = older.iter();
                let chunks = older.flat_map(|chunks| chunks.iter_ascending(Bound::Unbounded));
                let older = chunks.flat_map(|(_, chunk)| chunk.buffer.changes(chunk.slots));
                let newer = buffer.changes(buffer.slots_from(*first_slot));
                older.chain(newer).collect()
            }
        }
    }

    pub(crate) fn check_invariants(&self) {
        let changes = self.changes();
        let revision = |change: &ChangeMeta| change.mod_revision();
        assert!(
            changes.is_sorted_by(|a, b| revision(a) < revision(b)),
            "a key's changes must be in revision order"
        );
        match self {
            KeyHistory::Inline { .. } | KeyHistory::Deleted(_) => {}
            KeyHistory::Array(array, tail) => {
                assert!(
                    changes.len() > 1 || KeyHistory::try_inline(&array[0]).is_none(),
                    "a key history with one change must be stored inline if it fits"
                );
                assert!(
                    array.len() <= ARRAY_CHANGES_MAX + INLINE_DELTAS_MAX,
                    "a key history stored as an array exceeds the array's length limit"
                );
                tail.check_invariants();
            }
            KeyHistory::Chunked {
                older,
                buffer,
                first_slot,
                ..
            } => {
                assert!(
                    buffer.slots_from(*first_slot).len() > 0,
                    "the newest chunk of a key's history must not be empty"
                );
                let Some(chunks) = older else {
                    return;
                };
                chunks.check_invariants();
                assert!(
                    !chunks.is_empty(),
                    "a key history's tree of older chunks must not be empty"
                );
                for (tree_key, chunk) in chunks.iter_ascending(Bound::Unbounded) {
                    assert!(chunk.slots.len() > 0, "history chunks must not be empty");
                    let oldest = chunk.buffer.oldest(chunk.slots);
                    let is_key_valid = *tree_key <= revision(&oldest);
                    assert!(
                        is_key_valid,
                        "a key history chunk must be indexed at or below its oldest revision"
                    );
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
