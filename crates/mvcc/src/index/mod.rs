//! The key index: every key with its history, in key order.
//!
//! A [`History`] holds all changes of a key that the store still keeps. Keys whose newest change is
//! not a tombstone are *live* and weigh 1 in the tree, so live keys of an interval are counted
//! without visiting them.

mod history;

use std::ops::Bound;

use crate::btree::{KeyRef, Loader, Packed, Tree, Weigh};
use crate::record::Outline;
use crate::{Change, Interval, Record, Revision};
pub(crate) use history::History;

/// Keys in order, each with its changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyIndex {
    keys: Tree<Packed, History>,
}

/// Builds an index from sorted keys.
pub(crate) type IndexLoader = Loader<Packed, History>;

impl Weigh for History {
    fn weight(&self) -> i64 {
        i64::from(!self.ends_with_tombstone())
    }
}

impl KeyIndex {
    pub(crate) fn of_loaded(loader: IndexLoader) -> Self {
        KeyIndex {
            keys: loader.finish(),
        }
    }

    pub(crate) fn history(&self, key: &[u8]) -> Option<&History> {
        self.keys.get(key)
    }

    /// A record that is missing from the index was removed by an earlier compaction.
    pub(crate) fn keeps(&self, record: &Record, compacted: i64) -> bool {
        self.keeps_outlined(record.mod_revision(), &record.outline(), compacted)
    }

    pub(crate) fn keeps_outlined(
        &self,
        at: Revision,
        summary: &Outline<'_>,
        compacted: i64,
    ) -> bool {
        let kept = |history: &History| history.keeps(at, summary.is_tombstone, compacted);
        at.main > compacted || self.history(summary.key).is_some_and(kept)
    }

    pub(crate) fn contains(&self, key: &[u8], at: Revision) -> bool {
        self.history(key)
            .is_some_and(|history| history.contains(at))
    }

    /// The change visible at `revision`, or `None` if the key did not exist.
    pub(crate) fn live_at(&self, key: &[u8], revision: i64) -> Option<Change> {
        self.keys.get(key)?.live_at(revision)
    }

    /// The key must already be in the index.
    pub(crate) fn push(&mut self, key: &[u8], change: Change) {
        let pushed = self.keys.update(key, |history| history.push(change));
        assert!(pushed.is_some(), "key must already be in the index");
    }

    pub(crate) fn insert(&mut self, key: &[u8], change: Change) {
        let before = self.keys.insert(key, History::new(change));
        assert!(before.is_none(), "key must not be in the index yet");
    }

    /// Removes a key's changes before `at`, or through `at` if `inclusive`. Removes the key if none remain.
    pub(crate) fn forget(
        &mut self,
        key: &[u8],
        at: Revision,
        inclusive: bool,
        on_removed: impl FnMut(&Change),
    ) {
        // Usually there is nothing to remove. Check first, to avoid copying nodes.
        let Some(history) = self.history(key) else {
            return;
        };
        let oldest_dies = if inclusive {
            history.floor(at).is_some()
        } else {
            let before = Revision {
                sub: at.sub - 1,
                ..at
            };
            history.floor(before).is_some()
        };
        if !oldest_dies {
            return;
        }
        let left = self
            .keys
            .update(key, |history| history.forget(at, inclusive, on_removed));
        if left == Some(false) {
            self.keys.remove(key);
        }
    }

    pub(crate) fn ascend<'a>(
        &'a self,
        interval: &'a Interval,
    ) -> impl Iterator<Item = (KeyRef<'a>, &'a History)> + use<'a> {
        // Counting once is cheaper than comparing each key with the end.
        self.keys
            .ascend(Bound::Included(interval.start.as_ref()))
            .take(self.count_known(interval) as usize)
    }

    pub(crate) fn descend<'a>(
        &'a self,
        interval: &'a Interval,
    ) -> impl Iterator<Item = (KeyRef<'a>, &'a History)> + use<'a> {
        self.keys
            .descend(interval.upper())
            .take(self.count_known(interval) as usize)
    }

    /// Counts the keys in an interval that currently exist.
    pub(crate) fn count_live(&self, interval: &Interval) -> i64 {
        self.between(interval, |sum| sum.weight)
    }

    pub(crate) fn count_known(&self, interval: &Interval) -> i64 {
        self.between(interval, |sum| sum.entries)
    }

    pub(crate) fn known(&self) -> i64 {
        self.keys.sum().entries
    }

    fn between(&self, interval: &Interval, select: fn(crate::btree::Sum) -> i64) -> i64 {
        if interval.is_empty() {
            return 0;
        }
        let mut sum = self.keys.sum_before(interval.upper());
        sum -= self
            .keys
            .sum_before(Bound::Excluded(interval.start.as_ref()));
        select(sum)
    }

    /// All keys with their histories.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (KeyRef<'_>, &History)> {
        self.keys.ascend(Bound::Unbounded)
    }

    pub(crate) fn check_tree(&self) {
        self.keys.check_invariants();
        self.iter().for_each(|(_, history)| history.check());
    }
}
