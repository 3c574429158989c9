//! The key index: every key with its history, in key order.
//!
//! A [`KeyHistory`] holds all changes of a key that the store still keeps. Keys whose newest change is
//! not a tombstone are *live* and weigh 1 in the tree, so live keys of an interval are counted
//! without visiting them.

mod history;

use std::ops::Bound;

use crate::btree::{
    BulkLoader, CowBTree, FoundValue, KeyPath, KeyRef, PREFETCH_KEYS_MAX, PackedKeys,
};
use crate::{ChangeMeta, Interval, KvRecord, Revision};
pub(crate) use history::KeyHistory;

/// Keys in order, each with its changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyIndex {
    keys: CowBTree<PackedKeys, KeyHistory>,
    /// Lookups try this path before they search.
    pub(crate) likely_path: Option<KeyPath>,
    pub(crate) totals: IndexTotals,
}

/// What the index holds, beyond the counts in its tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct IndexTotals {
    pub(crate) key_bytes: u64,
    pub(crate) changes: u64,
}

/// A change that was added to the key index.
pub(crate) struct AppendedChange {
    pub(crate) record: KvRecord,
    pub(crate) change: ChangeMeta,
    /// The key's change before this one, which may be a tombstone.
    pub(crate) previous: Option<ChangeMeta>,
}

/// Builds an index from sorted keys.
pub(crate) type IndexLoader = BulkLoader<PackedKeys, KeyHistory>;

impl KeyIndex {
    pub(crate) fn from_loader(loader: IndexLoader, totals: IndexTotals) -> Self {
        KeyIndex {
            keys: loader.finish(),
            likely_path: None,
            totals,
        }
    }

    pub(crate) fn history(&self, key: &[u8]) -> Option<&KeyHistory> {
        self.likely_path
            .and_then(|path| self.keys.get_by_path(key, path))
            .or_else(|| self.keys.get(key))
    }

    /// Looks up the first [`PREFETCH_KEYS_MAX`] keys, and loads their histories into the CPU cache.
    pub(crate) fn prefetch(
        &self,
        keys: &[&[u8]],
    ) -> [Option<FoundValue<'_, KeyHistory>>; PREFETCH_KEYS_MAX] {
        let found = self.keys.prefetch(keys);
        for (history, _) in found.iter().flatten() {
            history.prefetch_start();
        }
        for (history, _) in found.iter().flatten() {
            history.prefetch_newest();
        }
        found
    }

    /// Whether a record survives a compaction at `compacted`. One that is missing from the index was removed
    /// by an earlier compaction, unless it is a tombstone at `compacted`.
    pub(crate) fn survives_compaction(&self, record: &KvRecord, compacted: i64) -> bool {
        let at = record.mod_revision();
        self.change_survives_compaction(record.key(), at, record.is_tombstone(), compacted)
    }

    pub(crate) fn change_survives_compaction(
        &self,
        key: &[u8],
        at: Revision,
        is_tombstone: bool,
        compacted: i64,
    ) -> bool {
        at.main > compacted
            || match self.history(key) {
                Some(history) => history.survives_compaction(at, is_tombstone, compacted),
                None => is_tombstone && at.main == compacted,
            }
    }

    /// The key's newest change at or below `at`.
    pub(crate) fn floor(&self, key: &[u8], at: Revision) -> Option<ChangeMeta> {
        self.history(key)?.floor(at)
    }

    pub(crate) fn contains(&self, key: &[u8], at: Revision) -> bool {
        self.history(key)
            .is_some_and(|history| history.contains(at))
    }

    /// The change visible at `revision`, or `None` if the key did not exist.
    pub(crate) fn live_at(&self, key: &[u8], revision: i64) -> Option<ChangeMeta> {
        self.history(key)?.live_at(revision)
    }

    /// Appends a change to a key's history. `make_record` gets the key's previous change, which may be a
    /// tombstone.
    pub(crate) fn append_change(
        &mut self,
        key: &[u8],
        make_record: impl FnOnce(Option<ChangeMeta>) -> KvRecord,
    ) -> AppendedChange {
        let existing = self.history(key).map(|it| (it, it.newest()));
        let previous = existing.map(|(_, newest)| newest);
        let record = make_record(previous);
        let change = record.change_meta();
        match existing {
            Some((history, newest)) if history.try_overwrite_in_place(&newest, &change) => {}
            Some(_) => _ = self.keys.update(key, |history| history.push(change)),
            None => {
                self.keys.insert(key, KeyHistory::new(change));
                self.totals.key_bytes += key.len() as u64;
            }
        }
        self.totals.changes += 1;
        AppendedChange {
            record,
            change,
            previous,
        }
    }

    pub(crate) fn live_key_count(&self) -> i64 {
        self.keys.totals().weight
    }

    pub(crate) fn release_node_pool(&mut self) {
        // A clone has no pool.
        self.keys = self.keys.clone();
    }

    /// Frees cached copies of index leaves, which keep compacted history alive.
    pub(crate) fn free_outdated_leaves(&mut self) {
        self.keys.free_outdated_leaves();
    }

    /// Removes a key's changes before `at`, or through `at` if `inclusive`. Removes the key if none remain.
    pub(crate) fn remove_changes_before(
        &mut self,
        key: &[u8],
        at: Revision,
        inclusive: bool,
        mut on_removed: impl FnMut(&ChangeMeta),
    ) {
        // Usually the key has no changes to remove. Check first, because an update copies shared tree nodes.
        let Some(history) = self.history(key) else {
            return;
        };
        let last_dead = if inclusive { at } else { at.previous_sub() };
        if history.floor(last_dead).is_none() {
            return;
        }
        let left = self.keys.update(key, |history| {
            history.remove_before(at, inclusive, |change| {
                self.totals.changes -= 1;
                on_removed(change);
            })
        });
        if left == Some(false) {
            self.keys.remove(key);
            self.totals.key_bytes -= key.len() as u64;
        }
    }

    pub(crate) fn iter_ascending<'a>(
        &'a self,
        interval: &'a Interval,
    ) -> impl Iterator<Item = (KeyRef<'a>, &'a KeyHistory)> + use<'a> {
        // Counting the keys once is cheaper than comparing each with the end of the range.
        self.keys
            .iter_ascending(Bound::Included(interval.start.as_ref()))
            .take(self.count_including_deleted(interval) as usize)
    }

    pub(crate) fn iter_descending<'a>(
        &'a self,
        interval: &'a Interval,
    ) -> impl Iterator<Item = (KeyRef<'a>, &'a KeyHistory)> + use<'a> {
        self.keys
            .iter_descending(interval.upper_bound())
            .take(self.count_including_deleted(interval) as usize)
    }

    /// Counts the keys in an interval that currently exist.
    pub(crate) fn count_live(&self, interval: &Interval) -> i64 {
        self.sum_over_interval(interval, |sum| sum.weight)
    }

    /// Counts the keys in an interval that existed at `revision`. Visits all their histories, but none of the keys.
    pub(crate) fn count_live_at(&self, interval: &Interval, revision: i64) -> i64 {
        let mut entries = (self.keys).iter_ascending(Bound::Included(interval.start.as_ref()));
        let (mut left, mut live) = (self.count_including_deleted(interval) as usize, 0);
        while let Some(histories) = entries.next_values(left) {
            left -= histories.len();
            for history in histories {
                live += i64::from(history.is_live_at(revision));
            }
        }
        live
    }

    pub(crate) fn count_including_deleted(&self, interval: &Interval) -> i64 {
        self.sum_over_interval(interval, |sum| sum.entries)
    }

    pub(crate) fn len_including_deleted(&self) -> i64 {
        self.keys.totals().entries
    }

    fn sum_over_interval(
        &self,
        interval: &Interval,
        select: fn(crate::btree::CountAndWeight) -> i64,
    ) -> i64 {
        if interval.is_empty() {
            return 0;
        }
        let mut sum = self.keys.totals_before(interval.upper_bound());
        sum -= self
            .keys
            .totals_before(Bound::Excluded(interval.start.as_ref()));
        select(sum)
    }

    /// All keys with their histories.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (KeyRef<'_>, &KeyHistory)> {
        self.keys.iter_ascending(Bound::Unbounded)
    }

    pub(crate) fn check_invariants(&self) {
        self.keys.check_invariants();
        let mut totals = IndexTotals::default();
        for (key, history) in self.iter() {
            history.check_invariants();
            totals.key_bytes += key.len() as u64;
            totals.changes += history.changes().len() as u64;
        }
        assert_eq!(
            totals, self.totals,
            "the key index's totals must match its keys"
        );
    }
}
