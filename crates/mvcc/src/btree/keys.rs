//! The key list of a tree node.

use std::borrow::Borrow;
use std::fmt::Debug;

/// A strictly ascending list of keys.
pub(crate) trait KeyList: Clone + Debug + Default {
    /// The key type that lookups take.
    type Key: Ord + ?Sized;
    /// A key borrowed from the list.
    type Ref<'a>: Copy + Debug
    where
        Self: 'a;
    type Owned: Borrow<Self::Key>;

    fn len(&self) -> usize;

    /// Returns the key at index `at`. Panics if it is out of bounds.
    fn key_at(&self, at: usize) -> Self::Ref<'_>;

    /// Returns the key's index, or its insertion point as the error.
    fn search(&self, key: &Self::Key) -> Result<usize, usize>;

    /// Inserts `key` at index `at`, which must keep the list sorted.
    fn insert(&mut self, at: usize, key: &Self::Key);

    fn remove(&mut self, at: usize);

    /// Moves the keys from `at` on into a new list and shrinks this one. Either may end up empty.
    fn split_off(&mut self, at: usize, capacity: usize) -> Self;

    /// Appends the keys of `right`, which must all be greater than those in this list.
    fn append(&mut self, right: &Self);

    /// Appends a greater key to a scratch list, which [`KeyList::take_exact_size`] drains.
    fn push(&mut self, key: &Self::Key);

    /// Moves all keys into a list without spare capacity. This list keeps its allocation.
    fn take_exact_size(&mut self) -> Self;

    fn clone_with_capacity(&self, capacity: usize) -> Self;

    /// Whether the keys take too many bytes for one leaf.
    fn exceeds_byte_limit(&self) -> bool {
        self.exceeds_percent_of_byte_limit(100)
    }

    fn exceeds_percent_of_byte_limit(&self, percent: usize) -> bool;

    fn owned_key_at(&self, at: usize) -> Self::Owned;

    /// Returns a key greater than all in this list and at most the first of `right`. Neither list may be
    /// empty.
    fn separator_before(&self, right: &Self) -> Self::Owned;

    fn count_before(&self, cut: KeyBoundary<'_, Self::Key>) -> usize {
        match cut {
            KeyBoundary::Start => 0,
            KeyBoundary::Before(key) => self.search(key).unwrap_or_else(|at| at),
            KeyBoundary::After(key) => self.search(key).map_or_else(|at| at, |at| at + 1),
            KeyBoundary::End => self.len(),
        }
    }
}

/// A position between two keys.
#[derive(Debug)]
pub(crate) enum KeyBoundary<'a, K: ?Sized> {
    Start,
    Before(&'a K),
    After(&'a K),
    End,
}

impl<K: ?Sized> Clone for KeyBoundary<'_, K> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K: ?Sized> Copy for KeyBoundary<'_, K> {}

/// Slots added when a node's array is full. Small, because most nodes never grow.
pub(super) const GROWTH_STEP: usize = 4;

/// Fixed-size keys, stored uncompressed.
impl<K: Ord + Copy + Debug> KeyList for Vec<K> {
    type Key = K;
    type Ref<'a>
        = &'a K
    where
        K: 'a;
    type Owned = K;

    fn len(&self) -> usize {
        Vec::len(self)
    }

    fn key_at(&self, at: usize) -> &K {
        &self[at]
    }

    fn search(&self, key: &K) -> Result<usize, usize> {
        // Revisions are appended in order, so most searches end here.
        if self.last().is_some_and(|last| last < key) {
            return Err(self.len());
        }
        self.binary_search(key)
    }

    fn insert(&mut self, at: usize, key: &K) {
        insert_at(self, at, *key);
    }

    fn remove(&mut self, at: usize) {
        Vec::remove(self, at);
    }

    fn split_off(&mut self, at: usize, capacity: usize) -> Self {
        split_off_with_capacity(self, at, capacity)
    }

    fn append(&mut self, right: &Self) {
        self.extend_from_slice(right);
    }

    fn push(&mut self, key: &K) {
        Vec::push(self, *key);
    }

    fn take_exact_size(&mut self) -> Self {
        let fitted = self.as_slice().to_vec();
        self.clear();
        fitted
    }

    fn clone_with_capacity(&self, capacity: usize) -> Self {
        to_vec_with_capacity(self, capacity)
    }

    fn exceeds_percent_of_byte_limit(&self, _: usize) -> bool {
        false
    }

    fn owned_key_at(&self, at: usize) -> K {
        self[at]
    }

    fn separator_before(&self, right: &Self) -> K {
        right[0]
    }
}

pub(super) fn to_vec_with_capacity<T: Clone>(items: &[T], capacity: usize) -> Vec<T> {
    let mut copy = Vec::with_capacity(capacity.max(items.len()));
    copy.extend_from_slice(items);
    copy
}

/// Like `Vec::split_off`, but shrinks the left half, which would otherwise waste half its capacity.
pub(super) fn split_off_with_capacity<T>(items: &mut Vec<T>, at: usize, capacity: usize) -> Vec<T> {
    let mut right = Vec::with_capacity(capacity.max(items.len() - at));
    right.extend(items.drain(at..));
    items.shrink_to(at + GROWTH_STEP);
    right
}

pub(super) fn insert_at<T>(items: &mut Vec<T>, at: usize, item: T) {
    if items.len() == items.capacity() {
        items.reserve_exact(GROWTH_STEP);
    }
    items.insert(at, item);
}
