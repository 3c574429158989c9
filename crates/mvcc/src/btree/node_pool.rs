//! Reuses the memory of retired tree nodes.
//!
//! Each write batch copies the nodes that it touches, because the latest view shares them. That view is
//! usually gone one batch later. The pool keeps replaced nodes and reuses them once they are unshared, so a
//! steady write load allocates no nodes.
//!
//! Nodes are pooled by size class, so that no leaf is much larger than necessary.

use std::collections::VecDeque;
use std::sync::Arc;

use super::Weighted;
use super::keys::{GROWTH_STEP, KeyList};
use super::node::{BTreeNode, CHILDREN_MAX, ORDERED_LEAF_CAPACITY};
use super::outdated_leaves::OutdatedLeaves;

/// Maximum number of replaced nodes to track. Older ones are freed with their last view.
const REPLACED_MAX: usize = 1024;

/// Maximum number of free nodes per kind and size class: about 2 MB in total for the key index.
const FREE_MAX: usize = 256;

/// Number of size classes in the node pool. Their capacities are 1, 5, 9 and so on, up to a full leaf plus
/// one entry.
const SIZE_CLASSES: usize = size_class_floor(ORDERED_LEAF_CAPACITY + GROWTH_STEP) + 1;
const _: () = assert!(CHILDREN_MAX < ORDERED_LEAF_CAPACITY);

const fn size_class_capacity(size: usize) -> usize {
    1 + size * GROWTH_STEP
}

/// The largest size class that does not exceed `capacity`.
const fn size_class_floor(capacity: usize) -> usize {
    capacity.saturating_sub(1) / GROWTH_STEP
}

/// The smallest size class with at least `capacity`.
const fn size_class_ceil(capacity: usize) -> usize {
    capacity.saturating_sub(1).div_ceil(GROWTH_STEP)
}

/// The capacity that the copies of a node with `entries` get.
pub(super) const fn capacity_of_copies(entries: usize) -> usize {
    size_class_capacity(size_class_ceil(entries))
}

/// A tree's reusable nodes. Allocated on first use.
#[derive(Debug)]
pub(super) struct NodePool<Ks: KeyList, V>(Option<Box<PooledNodes<Ks, V>>>);

#[derive(Debug)]
struct PooledNodes<Ks: KeyList, V> {
    /// Replaced nodes that a view may still share. Parents precede their children.
    replaced: VecDeque<Arc<BTreeNode<Ks, V>>>,
    outdated: OutdatedLeaves<Ks, V>,
    /// Empty, unshared nodes by size class.
    free_leaves: [Vec<Arc<BTreeNode<Ks, V>>>; SIZE_CLASSES],
    free_inner: [Vec<Arc<BTreeNode<Ks, V>>>; SIZE_CLASSES],
}

impl<Ks: KeyList, V> Default for NodePool<Ks, V> {
    fn default() -> Self {
        NodePool(None)
    }
}

impl<Ks: KeyList, V> Clone for NodePool<Ks, V> {
    /// Clones of a tree are read-only snapshots and need no pool.
    fn clone(&self) -> Self {
        NodePool(None)
    }
}

impl<Ks: KeyList, V> Default for PooledNodes<Ks, V> {
    fn default() -> Self {
        PooledNodes {
            replaced: VecDeque::new(),
            outdated: OutdatedLeaves::default(),
            free_leaves: [const { Vec::new() }; SIZE_CLASSES],
            free_inner: [const { Vec::new() }; SIZE_CLASSES],
        }
    }
}

impl<Ks: KeyList, V: Clone + Weighted> NodePool<Ks, V> {
    /// Reclaims unshared nodes on the first write after a snapshot, when older snapshots are probably gone
    /// and new copies are needed.
    pub(super) fn reclaim_nodes_if_root_is_shared(&mut self, root: &Arc<BTreeNode<Ks, V>>) {
        if let Some(nodes) = &mut self.0
            && Arc::strong_count(root) > 1
        {
            nodes.reclaim_unshared();
        }
    }

    pub(super) fn free_outdated_leaves(&mut self) {
        if let Some(nodes) = &mut self.0 {
            nodes.replaced.clear();
            nodes.outdated = OutdatedLeaves::default();
        }
    }

    /// Like `Arc::make_mut` for a tree node. A copied node gets capacity for `additional` more entries.
    pub(super) fn make_mut<'a>(
        &mut self,
        node: &'a mut Arc<BTreeNode<Ks, V>>,
        additional: usize,
    ) -> &'a mut BTreeNode<Ks, V> {
        if Arc::strong_count(node) > 1 {
            let copy = self.copy_node(node, additional);
            let replaced = std::mem::replace(node, copy);
            if V::REUSES_NODES {
                self.0
                    .get_or_insert_default()
                    .queue_replaced_node_for_reuse(replaced);
            }
        }
        Arc::get_mut(node).expect("a newly copied B-tree node must not be shared")
    }

    fn copy_node(&mut self, node: &BTreeNode<Ks, V>, additional: usize) -> Arc<BTreeNode<Ks, V>> {
        if let (Some(nodes), BTreeNode::Leaf(leaf)) = (&mut self.0, node)
            && let Some(copy) = nodes.outdated.take_updated_copy(leaf)
        {
            return copy;
        }
        let size = size_class_ceil(node.capacity_for_copy(additional));
        let free = self
            .0
            .as_mut()
            .and_then(|nodes| nodes.free_list(node, size).pop());
        let Some(mut free) = free else {
            return Arc::new(node.clone_with_capacity(size_class_capacity(size)));
        };
        let memory =
            Arc::get_mut(&mut free).expect("a B-tree node in the free pool must not be shared");
        memory.copy_from(node);
        free
    }
}

impl<Ks: KeyList, V: Clone + Weighted> PooledNodes<Ks, V> {
    fn queue_replaced_node_for_reuse(&mut self, replaced: Arc<BTreeNode<Ks, V>>) {
        if self.replaced.len() == REPLACED_MAX {
            self.replaced.pop_front();
        }
        self.replaced.push_back(replaced);
    }

    /// Frees replaced nodes for reuse. Stops at the first that a view still shares, since all later ones were
    /// replaced after it.
    fn reclaim_unshared(&mut self) {
        while let Some(node) = self.replaced.pop_front_if(|it| Arc::strong_count(it) == 1) {
            let Some(mut node) = self.outdated.cache_if_worthwhile(node) else {
                continue;
            };
            // Clearing the node also releases its children, which come later in the queue.
            Arc::get_mut(&mut node)
                .expect("a reclaimed node is not shared")
                .clear();
            let size = size_class_floor(node.capacity());
            let free = self.free_list(&node, size);
            if free.len() < FREE_MAX {
                free.push(node);
            }
        }
    }

    fn free_list(
        &mut self,
        node: &BTreeNode<Ks, V>,
        size: usize,
    ) -> &mut Vec<Arc<BTreeNode<Ks, V>>> {
        let free = match node {
            BTreeNode::Leaf(_) => &mut self.free_leaves,
            BTreeNode::Inner(_) => &mut self.free_inner,
        };
        &mut free[size.min(SIZE_CLASSES - 1)]
    }
}
