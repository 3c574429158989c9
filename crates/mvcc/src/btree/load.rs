//! Builds a B+tree bottom-up from sorted entries.

use std::borrow::Borrow;
use std::sync::Arc;

use super::keys::KeyList;
use super::node::{CHILDREN_MAX, ChildLink, LEAF_ENTRIES_MAX};
use super::node_pool::{NodePool, capacity_of_copies};
use super::{CowBTree, Weighted};

/// A node and the separator from its left neighbour (`None` for the leftmost node).
struct Subtree<Ks: KeyList, V> {
    separator: Option<Ks::Owned>,
    child: ChildLink<Ks, V>,
}

/// Leaves are filled to these levels in turn, as random inserts would leave them. Full ones would all split at the
/// next inserts, and the allocator could not reuse so many blocks of one size for the halves.
const FILL_PERCENTS: [usize; 12] = [53, 56, 59, 62, 65, 68, 72, 76, 80, 85, 90, 96];

/// Builds a tree from strictly ascending entries.
pub(crate) struct BulkLoader<Ks: KeyList, V> {
    leaves: Vec<Subtree<Ks, V>>,
    previous_leaf_keys: Option<Arc<Ks>>,
    /// The keys of the leaf that is being filled.
    keys: Ks,
    values: Vec<V>,
}

impl<Ks: KeyList, V> Default for BulkLoader<Ks, V> {
    fn default() -> Self {
        BulkLoader {
            leaves: Vec::new(),
            previous_leaf_keys: None,
            keys: Ks::default(),
            values: Vec::new(),
        }
    }
}

impl<Ks: KeyList, V: Clone + Weighted> BulkLoader<Ks, V> {
    pub(crate) fn push(&mut self, key: &Ks::Key, value: V) {
        self.keys.push(key);
        self.values.push(value);
        let percent = FILL_PERCENTS[self.leaves.len() % FILL_PERCENTS.len()];
        if 100 * self.values.len() >= percent * LEAF_ENTRIES_MAX
            || self.keys.exceeds_percent_of_byte_limit(percent)
        {
            self.finish_leaf();
        }
    }

    pub(crate) fn finish(mut self) -> CowBTree<Ks, V> {
        if !self.values.is_empty() {
            self.finish_leaf();
        }
        let mut level = self.leaves;
        while level.len() > 1 {
            let mut parts = level.into_iter().peekable();
            let mut above = Vec::new();
            while parts.peek().is_some() {
                above.push(build_inner_node(parts.by_ref().take(CHILDREN_MAX)));
            }
            level = above;
        }
        match level.pop() {
            Some(Subtree { child, .. }) => CowBTree {
                root: Some(child.node),
                sum: child.sum,
                node_pool: NodePool::default(),
            },
            None => CowBTree::default(),
        }
    }

    fn finish_leaf(&mut self) {
        let keys = Arc::new(self.keys.take_exact_size());
        // Copies of the leaf can then reuse each other's blocks. The allocator would not move one that shrinks.
        let mut values = Vec::with_capacity(capacity_of_copies(self.values.len()));
        values.append(&mut self.values);
        let before = self.previous_leaf_keys.replace(Arc::clone(&keys));
        let separator = before.map(|before| before.separator_before(&keys));
        let child = ChildLink::new_leaf(keys, values);
        self.leaves.push(Subtree { separator, child });
    }
}

fn build_inner_node<Ks: KeyList, V: Weighted>(
    parts: impl Iterator<Item = Subtree<Ks, V>>,
) -> Subtree<Ks, V> {
    let (mut separators, mut children) = (Ks::default(), Vec::new());
    let mut first = None;
    for part in parts {
        match part.separator {
            separator if children.is_empty() => first = separator,
            Some(separator) => separators.push(separator.borrow()),
            None => unreachable!("only the leftmost B-tree node may lack a separator key"),
        }
        children.push(part.child);
    }
    children.shrink_to_fit();
    Subtree {
        separator: first,
        child: ChildLink::new_inner(separators.take_exact_size(), children),
    }
}
