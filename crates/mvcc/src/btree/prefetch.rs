//! Loads the nodes for several keys into the CPU cache at once.
//!
//! A lookup is a chain of about ten cache misses, each waiting for the one before. Misses of different keys do
//! not depend on each other, so taking each step for a whole group lets the CPU overlap them.

use std::hint::black_box;

use super::node::BTreeNode;
use super::{CowBTree, KeyList, PackedKeys, Weighted};

/// Keys per prefetch: about as many cache misses as a core can have outstanding.
pub const PREFETCH_KEYS_MAX: usize = 16;

impl<V: Clone + Weighted> CowBTree<PackedKeys, V> {
    /// Looks up the first [`PREFETCH_KEYS_MAX`] keys in lockstep, and loads what updating them will read.
    pub(crate) fn prefetch(&self, keys: &[&[u8]]) -> [Option<&V>; PREFETCH_KEYS_MAX] {
        let mut values = [None; PREFETCH_KEYS_MAX];
        let Some(root) = self.root.as_deref() else {
            return values;
        };
        let nodes = &mut [root; PREFETCH_KEYS_MAX][..keys.len().min(PREFETCH_KEYS_MAX)];
        // All leaves are at the same depth.
        while let Some(BTreeNode::Inner(_)) = nodes.first() {
            for (node, key) in nodes.iter_mut().zip(keys) {
                if let BTreeNode::Inner(inner) = node {
                    *node = &inner.children[inner.child_index_for(key)].node;
                }
            }
            for node in &*nodes {
                black_box(keys_of(node).len());
            }
            for node in &*nodes {
                keys_of(node).prefetch();
            }
        }
        for ((value, leaf), key) in values.iter_mut().zip(nodes).zip(keys) {
            *value = leaf.get(key);
        }
        values
    }
}

fn keys_of<V>(node: &BTreeNode<PackedKeys, V>) -> &PackedKeys {
    match node {
        BTreeNode::Leaf(leaf) => &leaf.keys,
        BTreeNode::Inner(inner) => &inner.separators,
    }
}
