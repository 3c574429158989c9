//! Reuses the memory of retired tree nodes.
//!
//! Each write batch copies the nodes that it touches, because the latest view shares them. That view is
//! usually gone one batch later. The pool keeps replaced nodes and reuses them once they are unshared, so a
//! steady write load allocates no nodes.
//!
//! Nodes are pooled by size class, so that no leaf is much larger than necessary.

use std::collections::VecDeque;
use std::sync::Arc;

use super::Weigh;
use super::keys::{GROWTH, Keys};
use super::node::{CHILDREN_MAX, Node, ORDERED_LEAF_ROOM};

/// Maximum number of replaced nodes to track. Older ones are freed with their last view.
const REPLACED_MAX: usize = 1024;

/// Maximum number of free nodes per kind and size class: about 2 MB in total for the key index.
const FREE_MAX: usize = 256;

/// Capacities are 1, 5, 9 and so on, up to a full leaf plus one entry.
const SIZES: usize = size_of_room(ORDERED_LEAF_ROOM + GROWTH) + 1;
const _: () = assert!(CHILDREN_MAX < ORDERED_LEAF_ROOM);

const fn places(size: usize) -> usize {
    1 + size * GROWTH
}

/// The largest size class that does not exceed `capacity`.
const fn size_of_room(capacity: usize) -> usize {
    capacity.saturating_sub(1) / GROWTH
}

/// The smallest size class with at least `capacity`.
const fn size_for(capacity: usize) -> usize {
    capacity.saturating_sub(1).div_ceil(GROWTH)
}

/// A tree's reusable nodes. Allocated on first use.
#[derive(Debug)]
pub(super) struct Spare<Ks: Keys, V>(Option<Box<Nodes<Ks, V>>>);

#[derive(Debug)]
struct Nodes<Ks: Keys, V> {
    /// Replaced nodes that a view may still share. Parents precede their children.
    replaced: VecDeque<Arc<Node<Ks, V>>>,
    /// Empty, unshared nodes by size class.
    free_leaves: [Vec<Arc<Node<Ks, V>>>; SIZES],
    free_inner: [Vec<Arc<Node<Ks, V>>>; SIZES],
}

impl<Ks: Keys, V> Default for Spare<Ks, V> {
    fn default() -> Self {
        Spare(None)
    }
}

impl<Ks: Keys, V> Clone for Spare<Ks, V> {
    /// Clones of a tree are read-only snapshots and need no pool.
    fn clone(&self) -> Self {
        Spare(None)
    }
}

impl<Ks: Keys, V> Default for Nodes<Ks, V> {
    fn default() -> Self {
        Nodes {
            replaced: VecDeque::new(),
            free_leaves: [const { Vec::new() }; SIZES],
            free_inner: [const { Vec::new() }; SIZES],
        }
    }
}

impl<Ks: Keys, V: Clone + Weigh> Spare<Ks, V> {
    /// Reclaims unshared nodes on the first write after a snapshot, when older snapshots are probably gone
    /// and new copies are needed.
    pub(super) fn reclaim_after_snapshot(&mut self, root: &Arc<Node<Ks, V>>) {
        if let Some(nodes) = &mut self.0
            && Arc::strong_count(root) > 1
        {
            nodes.reclaim();
        }
    }

    /// Like `Arc::make_mut`. A copy gets capacity for `additional` more entries.
    pub(super) fn make_mut<'a>(
        &mut self,
        node: &'a mut Arc<Node<Ks, V>>,
        additional: usize,
    ) -> &'a mut Node<Ks, V> {
        if Arc::get_mut(node).is_none() {
            let copy = self.copy(node, additional);
            let replaced = std::mem::replace(node, copy);
            if V::REUSES_NODES {
                self.0.get_or_insert_default().keep(replaced);
            }
        }
        Arc::get_mut(node).expect("a copy is not shared yet")
    }

    fn copy(&mut self, node: &Node<Ks, V>, additional: usize) -> Arc<Node<Ks, V>> {
        let size = size_for(node.parts_of_copy(additional));
        let free = self
            .0
            .as_mut()
            .and_then(|nodes| nodes.free(node, size).pop());
        let Some(mut free) = free else {
            return Arc::new(node.copy_with_room(places(size)));
        };
        let memory = Arc::get_mut(&mut free).expect("free nodes are not shared");
        memory.fill_with(node);
        free
    }
}

impl<Ks: Keys, V: Clone + Weigh> Nodes<Ks, V> {
    fn keep(&mut self, replaced: Arc<Node<Ks, V>>) {
        if self.replaced.len() == REPLACED_MAX {
            self.replaced.pop_front();
        }
        self.replaced.push_back(replaced);
    }

    /// Stops at the first node that is still shared, since all later ones were replaced after it.
    fn reclaim(&mut self) {
        while let Some(front) = self.replaced.front_mut()
            && let Some(node) = Arc::get_mut(front)
        {
            // This also releases the children, which come later in the queue.
            node.clear();
            let size = size_of_room(node.places());
            let node = self.replaced.pop_front().expect("queue is not empty");
            let free = self.free(&node, size);
            if free.len() < FREE_MAX {
                free.push(node);
            }
        }
    }

    fn free(&mut self, node: &Node<Ks, V>, size: usize) -> &mut Vec<Arc<Node<Ks, V>>> {
        let free = match node {
            Node::Leaf(_) => &mut self.free_leaves,
            Node::Inner(_) => &mut self.free_inner,
        };
        &mut free[size.min(SIZES - 1)]
    }
}
