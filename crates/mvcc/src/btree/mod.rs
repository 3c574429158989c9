//! A copy-on-write B+tree with one writer and any number of immutable snapshots.
//!
//! A snapshot is a clone of the tree: one reference to its root. The writer copies a node only if its
//! reference count shows that a snapshot shares it, so a batch of writes copies each node at most once.
//! Copies reuse the memory of retired nodes (see `node_pool`).
//!
//! A node's keys ([`KeyList`]) are reference-counted separately and copied only when the key set changes. Byte
//! keys are prefix-compressed (see `packed`), and separators are as short as possible.
//!
//! Inner nodes store each child's entry count and total weight ([`Weighted`]), so counting any range takes two
//! descents.
//!
//! Invariants, checked by [`CowBTree::check_invariants`]:
//! - all leaves are at the same depth, and no node is empty or overfull;
//! - keys ascend strictly and lie between their ancestors' separators;
//! - the totals in inner nodes match their subtrees.
//!
//! Nodes may be less than half full: ascending inserts split off a single entry, and removals merge a small
//! node with a neighbour only if both fit in one.

mod iter;
mod keys;
mod leaf_version;
mod load;
mod node;
mod node_pool;
mod outdated_leaves;
mod packed;
mod prefetch;

use std::ops::{AddAssign, Bound, SubAssign};
use std::sync::Arc;

#[cfg(test)]
pub(crate) use iter::ENTRIES_YIELDED;
pub(crate) use iter::Iter;
use keys::KeyBoundary;
pub(crate) use keys::KeyList;
pub(crate) use load::BulkLoader;
use node::BTreeNode;
use node_pool::NodePool;
pub use packed::KeyRef;
pub(crate) use packed::PackedKeys;
pub(crate) use prefetch::FoundValue;
pub use prefetch::{KeyPath, PREFETCH_KEYS_MAX};

/// A value's contribution to the weight of a range. The weight may change only inside [`CowBTree::update`] and
/// [`CowBTree::insert`], which maintain the totals.
pub(crate) trait Weighted {
    /// Whether the tree's entries are always inserted in ascending key order. If so, leaves fill quickly and
    /// are allocated at full capacity.
    const APPEND_ONLY: bool = false;

    /// Whether to reuse the memory of tree nodes that copy-on-write has replaced. Pays off only for trees
    /// that are written constantly.
    const REUSES_NODES: bool = true;

    /// The weight of one entry, in a unit the owner of the tree chooses; never negative.
    fn weight(&self) -> i64;

    /// Whether a clone of the value updates a reference count.
    fn is_reference_counted(&self) -> bool {
        false
    }

    /// Whether `other` is an unmodified clone of this value. Must be cheaper than cloning, and may err towards
    /// `false`.
    fn is_clone_of(&self, _other: &Self) -> bool {
        false
    }
}

/// Entry count and total weight of a subtree or range. Negative when used as a delta.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CountAndWeight {
    pub(crate) entries: i64,
    pub(crate) weight: i64,
}

impl AddAssign for CountAndWeight {
    fn add_assign(&mut self, other: CountAndWeight) {
        self.entries += other.entries;
        self.weight += other.weight;
    }
}

impl SubAssign for CountAndWeight {
    fn sub_assign(&mut self, other: CountAndWeight) {
        self.entries -= other.entries;
        self.weight -= other.weight;
    }
}

/// An ordered map with cheap snapshots.
#[derive(Clone, Debug)]
pub(crate) struct CowBTree<Ks: KeyList, V> {
    root: Option<Arc<BTreeNode<Ks, V>>>,
    sum: CountAndWeight,
    node_pool: NodePool<Ks, V>,
}

impl<Ks: KeyList, V> Default for CowBTree<Ks, V> {
    fn default() -> Self {
        CowBTree {
            root: None,
            sum: CountAndWeight::default(),
            node_pool: NodePool::default(),
        }
    }
}

impl<Ks: KeyList, V: Clone + Weighted> CowBTree<Ks, V> {
    pub(crate) fn totals(&self) -> CountAndWeight {
        self.sum
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.root.is_none()
    }

    pub(crate) fn get(&self, key: &Ks::Key) -> Option<&V> {
        self.root.as_deref()?.get(key)
    }

    /// Returns the last entry at or below `key`.
    pub(crate) fn floor(&self, key: &Ks::Key) -> Option<(Ks::Ref<'_>, &V)> {
        self.root.as_deref()?.floor(key)
    }

    /// The entry with the greatest key.
    pub(crate) fn last(&self) -> Option<(Ks::Ref<'_>, &V)> {
        self.root.as_deref()?.last()
    }

    /// Inserts a value and returns the previous one.
    pub(crate) fn insert(&mut self, key: &Ks::Key, value: V) -> Option<V> {
        let Some(root) = &mut self.root else {
            self.sum = CountAndWeight {
                entries: 1,
                weight: value.weight(),
            };
            self.root = Some(Arc::new(BTreeNode::single_entry_leaf(key, value)));
            return None;
        };
        self.node_pool.reclaim_nodes_if_root_is_shared(root);
        let mut delta = CountAndWeight::default();
        let (old, split) = BTreeNode::insert(root, key, value, &mut delta, &mut self.node_pool);
        self.sum += delta;
        if let Some(split) = split {
            let left = Arc::clone(root);
            self.root = Some(Arc::new(BTreeNode::new_root(left, self.sum, split)));
        }
        old
    }

    /// Updates a value in place, or returns `None` if the key is absent. Shared nodes on the path are copied
    /// even then.
    pub(crate) fn update<R>(
        &mut self,
        key: &Ks::Key,
        change_value: impl FnOnce(&mut V) -> R,
    ) -> Option<R> {
        let root = self.root.as_mut()?;
        self.node_pool.reclaim_nodes_if_root_is_shared(root);
        let mut delta = CountAndWeight::default();
        let result = BTreeNode::update(root, key, change_value, &mut delta, &mut self.node_pool);
        self.sum += delta;
        result
    }

    /// Removes an entry. Copies no nodes if the key is absent.
    pub(crate) fn remove(&mut self, key: &Ks::Key) -> Option<V> {
        self.get(key)?;
        let root = self.root.as_mut()?;
        self.node_pool.reclaim_nodes_if_root_is_shared(root);
        let mut delta = CountAndWeight::default();
        let removed = BTreeNode::remove(root, key, &mut delta, &mut self.node_pool);
        self.sum += delta;
        if root.len() == 0 {
            self.root = None;
        } else {
            while let Some(child) = root.only_child() {
                *root = child;
            }
        }
        removed
    }

    /// Frees the outdated leaves that were kept for reuse, and with them any removed values.
    pub(crate) fn free_outdated_leaves(&mut self) {
        self.node_pool.free_outdated_leaves();
    }

    /// Entries and weight of all keys before a bound: `Excluded(k)` leaves `k` out,
    /// `Included(k)` counts it, `Unbounded` counts everything.
    pub(crate) fn totals_before(&self, bound: Bound<&Ks::Key>) -> CountAndWeight {
        match (&self.root, bound) {
            (None, _) => CountAndWeight::default(),
            (Some(_), Bound::Unbounded) => self.sum,
            (Some(root), Bound::Included(key)) => root.totals_before(KeyBoundary::After(key)),
            (Some(root), Bound::Excluded(key)) => root.totals_before(KeyBoundary::Before(key)),
        }
    }

    pub(crate) fn iter_ascending(&self, from: Bound<&Ks::Key>) -> Iter<'_, Ks, V> {
        let cut = match from {
            Bound::Unbounded => KeyBoundary::Start,
            Bound::Included(key) => KeyBoundary::Before(key),
            Bound::Excluded(key) => KeyBoundary::After(key),
        };
        Iter::seek(self.root.as_deref(), true, cut)
    }

    pub(crate) fn iter_descending(&self, from: Bound<&Ks::Key>) -> Iter<'_, Ks, V> {
        let cut = match from {
            Bound::Unbounded => KeyBoundary::End,
            Bound::Included(key) => KeyBoundary::After(key),
            Bound::Excluded(key) => KeyBoundary::Before(key),
        };
        Iter::seek(self.root.as_deref(), false, cut)
    }

    /// Walks the whole tree and panics if an invariant is violated.
    pub(crate) fn check_invariants(&self) {
        let sum = self
            .root
            .as_deref()
            .map_or(CountAndWeight::default(), |root| {
                root.check_invariants(None, None).1
            });
        assert_eq!(
            sum, self.sum,
            "the B-tree's cached count and weight must match its entries"
        );
    }
}

#[cfg(test)]
mod tests;
