//! The distinct keys and ranges that are being watched.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use bytes::Bytes;

use crate::{Interval, IntervalEnd};

use super::interval_tree::{IntervalTree, UpperBound};
use super::slab::{Slab, SlabKey};
use super::stream::WatcherState;

/// Returns the key range of a watch request, or `None` if it is empty.
///
/// An empty key stands for the smallest one.
///
/// Source: etcd v3.7.1, `server/etcdserver/api/v3rpc/watch.go` (`recvLoop`).
pub(super) fn interval_from_request(key: &[u8], range_end: &[u8]) -> Option<Interval> {
    let start = if key.is_empty() { &[0] } else { key };
    // Copy the watched key, because a slice would keep the whole request alive as long as the watcher.
    let start = Bytes::copy_from_slice(start);
    let interval = Interval::from_wire(start, Bytes::copy_from_slice(range_end));
    (!interval.is_empty()).then_some(interval)
}

/// Finds the intervals that contain a key. Single keys are in a map, ranges in a tree.
#[derive(Debug)]
pub(super) struct IntervalIndex<T> {
    keys: BTreeMap<Bytes, T>,
    ranges: IntervalTree<T>,
}

impl<T: Copy> IntervalIndex<T> {
    pub(super) const fn new() -> Self {
        Self {
            keys: BTreeMap::new(),
            ranges: IntervalTree::new(),
        }
    }

    /// Adds a watched key or range, which must not be in the index yet.
    pub(super) fn insert(&mut self, interval: &Interval, value: T) {
        match range_upper_bound(interval) {
            None => {
                self.keys.insert(interval.start.clone(), value);
            }
            Some(end) => self.ranges.insert(interval.start.clone(), end, value),
        }
    }

    pub(super) fn for_each_containing(&self, key: &[u8], mut visit: impl FnMut(T)) {
        if let Some(value) = self.keys.get(key) {
            visit(*value);
        }
        self.ranges.for_each_containing(key, &mut visit);
    }

    fn get_exact(&self, interval: &Interval) -> Option<T> {
        match range_upper_bound(interval) {
            None => self.keys.get(&interval.start).copied(),
            Some(end) => self.ranges.get_exact(&interval.start, &end),
        }
    }

    fn remove(&mut self, interval: &Interval) {
        match range_upper_bound(interval) {
            None => self.keys.remove(&interval.start),
            Some(end) => self.ranges.remove(&interval.start, &end),
        };
    }

    /// Panics if the tree is out of order; returns the number of intervals.
    pub(super) fn check_invariants(&self) -> usize {
        self.keys.len() + self.ranges.check_invariants()
    }
}

/// Returns the upper bound of a key range, or `None` for a single key.
fn range_upper_bound(interval: &Interval) -> Option<UpperBound> {
    match &interval.end {
        IntervalEnd::Single => None,
        IntervalEnd::Unbounded => Some(UpperBound::Unbounded),
        IntervalEnd::Before(end) => Some(UpperBound::Before(end.clone())),
    }
}

/// A watched interval and its watchers.
#[derive(Debug)]
pub(super) struct WatchTarget {
    pub(super) interval: Interval,
    /// The synced watchers of this key range. Lagging ones are listed in their stream instead, so a stalled
    /// stream adds no cost per event.
    pub(super) synced: BTreeSet<SlabKey<WatcherState>>,
    /// Number of watchers, including lagging ones. Never zero.
    pub(super) watcher_count: usize,
}

/// All watched keys and ranges.
///
/// A target exists and is indexed exactly as long as it has a watcher.
#[derive(Debug)]
pub(super) struct WatchTargets {
    all: Slab<WatchTarget>,
    index: IntervalIndex<SlabKey<WatchTarget>>,
}

impl WatchTargets {
    pub(super) const fn new() -> Self {
        Self {
            all: Slab::new(),
            index: IntervalIndex::new(),
        }
    }

    /// Increments the watcher count of the interval's target, creating the target if needed.
    pub(super) fn acquire_for_watcher(&mut self, interval: Interval) -> SlabKey<WatchTarget> {
        let slot = self.index.get_exact(&interval).unwrap_or_else(|| {
            let target = WatchTarget {
                interval: interval.clone(),
                synced: BTreeSet::new(),
                watcher_count: 0,
            };
            let slot = self.all.insert(target);
            self.index.insert(&interval, slot);
            slot
        });
        self.all[slot].watcher_count += 1;
        slot
    }

    /// Decrements a watched range's watcher count, and removes the range at zero.
    pub(super) fn release_for_watcher(&mut self, slot: SlabKey<WatchTarget>) {
        let target = &mut self.all[slot];
        target.watcher_count -= 1;
        if target.watcher_count == 0 {
            let target = self.all.remove(slot);
            self.index.remove(&target.interval);
        }
    }

    pub(super) fn by_key(&self) -> &IntervalIndex<SlabKey<WatchTarget>> {
        &self.index
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (SlabKey<WatchTarget>, &WatchTarget)> {
        self.all.iter()
    }

    /// Panics if the interval index and the list of watched ranges disagree.
    pub(super) fn check_invariants(&self) {
        assert_eq!(
            self.index.check_invariants(),
            self.all.len(),
            "every watched key range must be in the range index"
        );
        for (slot, target) in self.all.iter() {
            assert_eq!(
                self.index.get_exact(&target.interval),
                Some(slot),
                "looking up a watched key range in the index must return its own slot"
            );
            assert!(
                target.watcher_count > 0,
                "a key range is still registered although it has no watchers"
            );
        }
    }
}

impl std::ops::Index<SlabKey<WatchTarget>> for WatchTargets {
    type Output = WatchTarget;

    fn index(&self, slot: SlabKey<WatchTarget>) -> &WatchTarget {
        &self.all[slot]
    }
}

impl std::ops::IndexMut<SlabKey<WatchTarget>> for WatchTargets {
    fn index_mut(&mut self, slot: SlabKey<WatchTarget>) -> &mut WatchTarget {
        &mut self.all[slot]
    }
}
