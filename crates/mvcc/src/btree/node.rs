//! Tree nodes and the recursive operations on them.

use std::borrow::Borrow;
use std::sync::Arc;

use super::keys::{
    GROWTH_STEP, KeyBoundary, KeyList, insert_at, split_off_with_capacity, to_vec_with_capacity,
};
use super::leaf_version::LeafVersion;
use super::node_pool::NodePool;
use super::{CountAndWeight, Weighted};

/// A write copies one leaf, so small leaves favour writes and large ones favour scans. 32 pointer-sized
/// values fill a few cache lines.
pub(super) const LEAF_ENTRIES_MAX: usize = 32;

/// Maximum entries per leaf of an append-only tree, which copies only its last leaf and can afford larger
/// ones.
const ORDERED_LEAF_ENTRIES_MAX: usize = 2 * LEAF_ENTRIES_MAX;
// `LeafVersion` has one bit per entry.
const _: () = assert!(ORDERED_LEAF_ENTRIES_MAX <= u64::BITS as usize);

/// A leaf briefly holds one extra value before it splits.
pub(super) const ORDERED_LEAF_CAPACITY: usize = ORDERED_LEAF_ENTRIES_MAX + 1;

pub(super) const CHILDREN_MAX: usize = 32;

/// A node with fewer entries than this is merged with a neighbour if both fit in one node.
const MERGE_THRESHOLD: usize = 8;

#[derive(Debug)]
pub(super) enum BTreeNode<Ks: KeyList, V> {
    Leaf(Leaf<Ks, V>),
    Inner(InnerNode<Ks, V>),
}

#[derive(Debug)]
pub(super) struct Leaf<Ks, V> {
    pub(super) keys: Arc<Ks>,
    pub(super) values: Vec<V>,
    pub(super) version: LeafVersion,
}

/// `separators[i]` is above every key of child `i` and not above any key of child `i + 1`.
#[derive(Debug)]
pub(super) struct InnerNode<Ks: KeyList, V> {
    pub(super) separators: Arc<Ks>,
    pub(super) children: Vec<ChildLink<Ks, V>>,
}

#[derive(Debug)]
pub(super) struct ChildLink<Ks: KeyList, V> {
    pub(super) node: Arc<BTreeNode<Ks, V>>,
    pub(super) sum: CountAndWeight,
}

/// The right half of a split node, to be inserted into its parent.
pub(super) struct NodeSplit<Ks: KeyList, V> {
    separator: Ks::Owned,
    right: ChildLink<Ks, V>,
}

impl<Ks: KeyList, V> Clone for ChildLink<Ks, V> {
    fn clone(&self) -> Self {
        ChildLink {
            node: Arc::clone(&self.node),
            sum: self.sum,
        }
    }
}

impl<Ks: KeyList, V: Weighted> ChildLink<Ks, V> {
    pub(super) fn new_leaf(keys: Arc<Ks>, values: Vec<V>) -> Self {
        let sum = count_and_weigh(&values);
        let node = Arc::new(BTreeNode::Leaf(Leaf {
            keys,
            values,
            version: LeafVersion::default(),
        }));
        ChildLink { node, sum }
    }

    pub(super) fn new_inner(separators: Ks, children: Vec<Self>) -> Self {
        let mut sum = CountAndWeight::default();
        for child in &children {
            sum += child.sum;
        }
        let node = Arc::new(BTreeNode::Inner(InnerNode {
            separators: Arc::new(separators),
            children,
        }));
        ChildLink { node, sum }
    }
}

fn initial_leaf_capacity<V: Weighted>() -> usize {
    if V::APPEND_ONLY {
        ORDERED_LEAF_CAPACITY
    } else {
        0
    }
}

fn leaf_entries_max<V: Weighted>() -> usize {
    if V::APPEND_ONLY {
        ORDERED_LEAF_ENTRIES_MAX
    } else {
        LEAF_ENTRIES_MAX
    }
}

impl<Ks: KeyList, V: Clone + Weighted> BTreeNode<Ks, V> {
    pub(super) fn single_entry_leaf(key: &Ks::Key, value: V) -> Self {
        BTreeNode::Leaf(Leaf {
            keys: Arc::new(
                single_key_list::<Ks>(key).clone_with_capacity(initial_leaf_capacity::<V>()),
            ),
            values: to_vec_with_capacity(&[value], initial_leaf_capacity::<V>()),
            version: LeafVersion::default(),
        })
    }

    /// Creates the root above a split node. `sum` is the entry count and weight of both halves.
    pub(super) fn new_root(
        left: Arc<BTreeNode<Ks, V>>,
        mut sum: CountAndWeight,
        split: NodeSplit<Ks, V>,
    ) -> Self {
        sum -= split.right.sum;
        BTreeNode::Inner(InnerNode {
            separators: Arc::new(single_key_list(split.separator.borrow())),
            children: vec![ChildLink { node: left, sum }, split.right],
        })
    }

    pub(super) fn clone_with_capacity(&self, capacity: usize) -> Self {
        match self {
            BTreeNode::Leaf(leaf) => BTreeNode::Leaf(Leaf {
                keys: Arc::clone(&leaf.keys),
                values: to_vec_with_capacity(&leaf.values, capacity),
                version: leaf.version.next(),
            }),
            BTreeNode::Inner(inner) => BTreeNode::Inner(InnerNode {
                separators: Arc::clone(&inner.separators),
                children: to_vec_with_capacity(&inner.children, capacity),
            }),
        }
    }

    pub(super) fn capacity_for_copy(&self, additional: usize) -> usize {
        match self {
            BTreeNode::Leaf(leaf) => {
                (leaf.values.len() + additional).max(initial_leaf_capacity::<V>())
            }
            BTreeNode::Inner(inner) => inner.children.len(),
        }
    }

    pub(super) fn capacity(&self) -> usize {
        match self {
            BTreeNode::Leaf(leaf) => leaf.values.capacity(),
            BTreeNode::Inner(inner) => inner.children.capacity(),
        }
    }

    /// Removes all values or children but keeps the allocation.
    pub(super) fn clear(&mut self) {
        match self {
            BTreeNode::Leaf(leaf) => leaf.values.clear(),
            BTreeNode::Inner(inner) => inner.children.clear(),
        }
    }

    /// Copies `other` into this node, which must be empty and of the same kind.
    pub(super) fn copy_from(&mut self, other: &Self) {
        match (self, other) {
            (BTreeNode::Leaf(leaf), BTreeNode::Leaf(other)) => {
                leaf.values.extend_from_slice(&other.values);
                leaf.version = other.version.next();
                match Arc::get_mut(&mut leaf.keys) {
                    // Reuse the pooled leaf's key list: it has capacity for the next key.
                    Some(keys) if V::APPEND_ONLY => keys.clone_from(&other.keys),
                    _ => leaf.keys = Arc::clone(&other.keys),
                }
            }
            (BTreeNode::Inner(inner), BTreeNode::Inner(other)) => {
                inner.separators = Arc::clone(&other.separators);
                inner.children.extend_from_slice(&other.children);
            }
            _ => unreachable!(
                "a reused B-tree node must be of the same kind (leaf or inner) as the node it \
                 copies"
            ),
        }
    }

    /// Number of values in a leaf, or of children in an inner node.
    pub(super) fn len(&self) -> usize {
        match self {
            BTreeNode::Leaf(leaf) => leaf.values.len(),
            BTreeNode::Inner(inner) => inner.children.len(),
        }
    }

    pub(super) fn only_child(&self) -> Option<Arc<BTreeNode<Ks, V>>> {
        match self {
            BTreeNode::Inner(inner) if inner.children.len() == 1 => {
                Some(Arc::clone(&inner.children[0].node))
            }
            _ => None,
        }
    }

    pub(super) fn get(&self, key: &Ks::Key) -> Option<&V> {
        let mut node = self;
        loop {
            match node {
                BTreeNode::Inner(inner) => node = &inner.children[inner.child_index_for(key)].node,
                BTreeNode::Leaf(leaf) => {
                    return leaf.keys.search(key).ok().map(|at| &leaf.values[at]);
                }
            }
        }
    }

    pub(super) fn floor(&self, key: &Ks::Key) -> Option<(Ks::Ref<'_>, &V)> {
        match self {
            BTreeNode::Leaf(leaf) => {
                let at = leaf
                    .keys
                    .count_before(KeyBoundary::After(key))
                    .checked_sub(1)?;
                Some((leaf.keys.key_at(at), &leaf.values[at]))
            }
            BTreeNode::Inner(inner) => {
                // After removals the child may hold only greater keys. The floor is then the last entry of
                // its left sibling.
                let at = inner.child_index_for(key);
                let before = at.checked_sub(1).map(|left| &inner.children[left].node);
                inner.children[at]
                    .node
                    .floor(key)
                    .or_else(|| before?.last())
            }
        }
    }

    pub(super) fn last(&self) -> Option<(Ks::Ref<'_>, &V)> {
        match self {
            BTreeNode::Leaf(leaf) => {
                let at = leaf.values.len().checked_sub(1)?;
                Some((leaf.keys.key_at(at), &leaf.values[at]))
            }
            BTreeNode::Inner(inner) => inner.children.last()?.node.last(),
        }
    }

    /// Inserts into this subtree and sets `delta` to the change in its entry count and weight. Returns the
    /// replaced value, and the right half if this node had to split.
    pub(super) fn insert(
        this: &mut Arc<Self>,
        key: &Ks::Key,
        value: V,
        delta: &mut CountAndWeight,
        pool: &mut NodePool<Ks, V>,
    ) -> (Option<V>, Option<NodeSplit<Ks, V>>) {
        match pool.make_mut(this, 1) {
            BTreeNode::Leaf(leaf) => leaf.insert(key, value, delta),
            BTreeNode::Inner(inner) => {
                let at = inner.child_index_for(key);
                let child = &mut inner.children[at];
                let (old, split) = BTreeNode::insert(&mut child.node, key, value, delta, pool);
                child.sum += *delta;
                (
                    old,
                    split.and_then(|split| inner.insert_split_child(at, split)),
                )
            }
        }
    }

    pub(super) fn update<R>(
        this: &mut Arc<Self>,
        key: &Ks::Key,
        change_value: impl FnOnce(&mut V) -> R,
        delta: &mut CountAndWeight,
        pool: &mut NodePool<Ks, V>,
    ) -> Option<R> {
        match pool.make_mut(this, 0) {
            BTreeNode::Leaf(leaf) => {
                let at = leaf.keys.search(key).ok()?;
                leaf.version.mark_changed(at);
                let value = &mut leaf.values[at];
                delta.weight -= value.weight();
                let result = change_value(value);
                delta.weight += value.weight();
                Some(result)
            }
            BTreeNode::Inner(inner) => {
                let at = inner.child_index_for(key);
                let child = &mut inner.children[at];
                let result = BTreeNode::update(&mut child.node, key, change_value, delta, pool);
                child.sum += *delta;
                result
            }
        }
    }

    /// Removes a key from this subtree. May leave the node empty, in which case the parent removes it.
    pub(super) fn remove(
        this: &mut Arc<Self>,
        key: &Ks::Key,
        delta: &mut CountAndWeight,
        pool: &mut NodePool<Ks, V>,
    ) -> Option<V> {
        match pool.make_mut(this, 0) {
            BTreeNode::Leaf(leaf) => {
                let at = leaf.keys.search(key).ok()?;
                Arc::make_mut(&mut leaf.keys).remove(at);
                let value = leaf.values.remove(at);
                *delta = CountAndWeight {
                    entries: -1,
                    weight: -value.weight(),
                };
                Some(value)
            }
            BTreeNode::Inner(inner) => {
                let at = inner.child_index_for(key);
                let child = &mut inner.children[at];
                let removed = BTreeNode::remove(&mut child.node, key, delta, pool);
                child.sum += *delta;
                inner.remove_or_merge_small_child(at, pool);
                removed
            }
        }
    }

    pub(super) fn totals_before(&self, cut: KeyBoundary<'_, Ks::Key>) -> CountAndWeight {
        let mut sum = CountAndWeight::default();
        let mut node = self;
        loop {
            match node {
                BTreeNode::Inner(inner) => {
                    let at = inner.separators.count_before(cut);
                    for child in &inner.children[..at] {
                        sum += child.sum;
                    }
                    node = &inner.children[at].node;
                }
                BTreeNode::Leaf(leaf) => {
                    sum += count_and_weigh(&leaf.values[..leaf.keys.count_before(cut)]);
                    return sum;
                }
            }
        }
    }

    /// Merges the right sibling node, which has the same height, into this one.
    fn append(&mut self, separator: &Ks::Key, right: &Self) {
        match (self, right) {
            (BTreeNode::Leaf(left), BTreeNode::Leaf(right)) => {
                Arc::make_mut(&mut left.keys).append(&right.keys);
                left.values.extend_from_slice(&right.values);
            }
            (BTreeNode::Inner(left), BTreeNode::Inner(right)) => {
                let separators = Arc::make_mut(&mut left.separators);
                separators.insert(separators.len(), separator);
                separators.append(&right.separators);
                left.children.extend_from_slice(&right.children);
            }
            _ => unreachable!(
                "B-tree siblings being merged must both be leaves or both be inner nodes"
            ),
        }
    }

    /// Asserts the subtree's invariants. Returns its height, entry count and weight.
    pub(super) fn check_invariants(
        &self,
        low: Option<&Ks::Key>,
        high: Option<&Ks::Key>,
    ) -> (usize, CountAndWeight) {
        match self {
            BTreeNode::Leaf(leaf) => {
                let count = leaf.values.len();
                assert_eq!(
                    leaf.keys.len(),
                    count,
                    "a B-tree leaf must have one value per key"
                );
                assert!(
                    (1..=leaf_entries_max::<V>()).contains(&count),
                    "B-tree leaf is empty or overfull"
                );
                assert_sorted_within(leaf.keys.as_ref(), low, high);
                (0, count_and_weigh(&leaf.values))
            }
            BTreeNode::Inner(inner) => inner.check_invariants(low, high),
        }
    }
}

fn assert_sorted_within<Ks: KeyList>(keys: &Ks, low: Option<&Ks::Key>, high: Option<&Ks::Key>) {
    let owned: Vec<Ks::Owned> = (0..keys.len()).map(|at| keys.owned_key_at(at)).collect();
    let keys = || owned.iter().map(|key| key.borrow());
    assert!(
        keys().is_sorted_by(|a, b| a < b),
        "a B-tree node's keys must be strictly ascending"
    );
    let inside =
        |key: &Ks::Key| low.is_none_or(|low| low <= key) && high.is_none_or(|high| key < high);
    assert!(
        keys().all(inside),
        "a B-tree node's keys must lie between its parent's separator keys"
    );
}

impl<Ks: KeyList, V: Clone + Weighted> Leaf<Ks, V> {
    fn insert(
        &mut self,
        key: &Ks::Key,
        value: V,
        delta: &mut CountAndWeight,
    ) -> (Option<V>, Option<NodeSplit<Ks, V>>) {
        match self.keys.search(key) {
            Ok(at) => {
                self.version.mark_changed(at);
                let old = std::mem::replace(&mut self.values[at], value);
                delta.weight = self.values[at].weight() - old.weight();
                (Some(old), None)
            }
            Err(at) => {
                *delta = CountAndWeight {
                    entries: 1,
                    weight: value.weight(),
                };
                if Arc::strong_count(&self.keys) > 1 {
                    self.keys =
                        Arc::new(self.keys.clone_with_capacity(initial_leaf_capacity::<V>()));
                }
                Arc::make_mut(&mut self.keys).insert(at, key);
                insert_at(&mut self.values, at, value);
                (None, self.split_when_full(at))
            }
        }
    }

    fn split_when_full(&mut self, inserted: usize) -> Option<NodeSplit<Ks, V>> {
        let length = self.values.len();
        if length <= leaf_entries_max::<V>() && (length == 1 || !self.keys.exceeds_byte_limit()) {
            return None;
        }
        let at = split_point(length, inserted);
        let left = Arc::make_mut(&mut self.keys);
        let keys = left.split_off(at, initial_leaf_capacity::<V>());
        let values = split_off_with_capacity(&mut self.values, at, initial_leaf_capacity::<V>());
        let separator = left.separator_before(&keys);
        let right = ChildLink::new_leaf(Arc::new(keys), values);
        Some(NodeSplit { separator, right })
    }
}

impl<Ks: KeyList, V: Clone + Weighted> InnerNode<Ks, V> {
    pub(super) fn child_index_for(&self, key: &Ks::Key) -> usize {
        self.separators.count_before(KeyBoundary::After(key))
    }

    fn check_invariants(
        &self,
        low: Option<&Ks::Key>,
        high: Option<&Ks::Key>,
    ) -> (usize, CountAndWeight) {
        let (count, separators) = (self.children.len(), self.separators.len());
        assert_eq!(
            separators + 1,
            count,
            "inner B-tree node has the wrong number of separator keys"
        );
        assert!(
            (1..=CHILDREN_MAX).contains(&count),
            "inner B-tree node is empty or overfull"
        );
        assert_sorted_within(self.separators.as_ref(), low, high);
        let owned: Vec<Ks::Owned> = (0..separators)
            .map(|at| self.separators.owned_key_at(at))
            .collect();
        let (mut heights, mut total) = (Vec::new(), CountAndWeight::default());
        for (at, child) in self.children.iter().enumerate() {
            let left = at.checked_sub(1).map(|left| owned[left].borrow());
            let right = owned.get(at).map(|right| right.borrow());
            let (height, sum) = child.node.check_invariants(left.or(low), right.or(high));
            assert_eq!(
                sum, child.sum,
                "a B-tree child's cached count and weight must match its subtree"
            );
            heights.push(height);
            total += sum;
        }
        assert!(
            heights.iter().all(|h| *h == heights[0]),
            "all B-tree leaves must be at the same depth"
        );
        (heights[0] + 1, total)
    }

    /// Inserts the right half of child `at`, and splits this node if it overflows.
    fn insert_split_child(
        &mut self,
        at: usize,
        split: NodeSplit<Ks, V>,
    ) -> Option<NodeSplit<Ks, V>> {
        self.children[at].sum -= split.right.sum;
        if Arc::get_mut(&mut self.separators).is_none() {
            let capacity = self.separators.len() + GROWTH_STEP;
            self.separators = Arc::new(self.separators.clone_with_capacity(capacity));
        }
        Arc::make_mut(&mut self.separators).insert(at, split.separator.borrow());
        insert_at(&mut self.children, at + 1, split.right);
        let length = self.children.len();
        if length <= CHILDREN_MAX {
            return None;
        }
        let middle = split_point(length, at + 1);
        let children = self.children.split_off(middle);
        let separators = Arc::make_mut(&mut self.separators);
        let right_separators = separators.split_off(middle, 0);
        let separator = separators.owned_key_at(middle - 1);
        separators.remove(middle - 1);
        let right = ChildLink::new_inner(right_separators, children);
        Some(NodeSplit { separator, right })
    }

    /// Removes child `at` if it is empty, or merges it with a neighbour if it is small.
    fn remove_or_merge_small_child(&mut self, at: usize, pool: &mut NodePool<Ks, V>) {
        let length = self.children[at].node.len();
        if length == 0 {
            self.children.remove(at);
            if self.separators.len() > 0 {
                Arc::make_mut(&mut self.separators).remove(at.saturating_sub(1));
            }
            return;
        }
        if length >= MERGE_THRESHOLD || self.children.len() < 2 {
            return;
        }
        let left = at.saturating_sub(1);
        let both = self.children[left].node.len() + self.children[left + 1].node.len();
        if both > LEAF_ENTRIES_MAX.min(CHILDREN_MAX) {
            return;
        }
        let right = self.children.remove(left + 1);
        let separator = self.separators.owned_key_at(left);
        Arc::make_mut(&mut self.separators).remove(left);
        let child = &mut self.children[left];
        let left = pool.make_mut(&mut child.node, right.node.len());
        left.append(separator.borrow(), &right.node);
        child.sum += right.sum;
    }
}

/// Returns where to split a full node: in the middle, except after an append, so that ascending inserts leave
/// full nodes.
fn split_point(length: usize, inserted: usize) -> usize {
    if inserted + 1 == length {
        length - 1
    } else {
        length / 2
    }
}

fn single_key_list<Ks: KeyList>(key: &Ks::Key) -> Ks {
    let mut keys = Ks::default();
    keys.insert(0, key);
    keys
}

fn count_and_weigh<V: Weighted>(values: &[V]) -> CountAndWeight {
    let weight = values.iter().map(Weighted::weight).sum();
    CountAndWeight {
        entries: values.len() as i64,
        weight,
    }
}
