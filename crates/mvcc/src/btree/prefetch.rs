//! Loads the nodes for several keys into the CPU cache at once.
//!
//! A lookup is a chain of about ten cache misses, each waiting for the one before. Misses of different keys do
//! not depend on each other, so taking each step for a whole group lets the CPU overlap them.
//!
//! The lookup also records each key's [`KeyPath`], so that a write can find the key again without searching.

use std::num::NonZeroU64;

use kvorum_storage::cpu_cache;

use super::node::BTreeNode;
use super::{CowBTree, KeyList, PackedKeys, Weighted};

/// Keys per prefetch: about as many cache misses as a core can have outstanding.
pub const PREFETCH_KEYS_MAX: usize = 16;

/// Where a key was in the tree: one byte per level, lowest byte first, with the position in that level's node.
///
/// A path is only a hint: inserts and removals can move the key, so a lookup checks the key that it finds there.
#[derive(Clone, Copy, Debug)]
pub struct KeyPath(NonZeroU64);

const BITS_PER_LEVEL: u32 = u8::BITS;

/// A key's value, and its path unless it is the first key, whose path would be zero.
pub(crate) type FoundValue<'a, V> = (&'a V, Option<KeyPath>);

impl<V: Clone + Weighted> CowBTree<PackedKeys, V> {
    /// Looks up the first [`PREFETCH_KEYS_MAX`] keys in lockstep, and loads what updating them will read.
    pub(crate) fn prefetch(
        &self,
        keys: &[&[u8]],
    ) -> [Option<FoundValue<'_, V>>; PREFETCH_KEYS_MAX] {
        let mut found = [None; PREFETCH_KEYS_MAX];
        let Some(root) = self.root.as_deref() else {
            return found;
        };
        let cursors = &mut [(root, 0); PREFETCH_KEYS_MAX][..keys.len().min(PREFETCH_KEYS_MAX)];
        let mut shift = 0;
        // All leaves are at the same depth.
        while let Some((BTreeNode::Inner(_), _)) = cursors.first() {
            for ((node, path), key) in cursors.iter_mut().zip(keys) {
                if let BTreeNode::Inner(inner) = node {
                    let at = inner.child_index_for(key);
                    *node = &inner.children[at].node;
                    cpu_cache::prefetch(*node);
                    *path |= (at as u64).unbounded_shl(shift);
                }
            }
            shift += BITS_PER_LEVEL;
            for (node, _) in &*cursors {
                cpu_cache::prefetch(keys_of(node));
            }
            for (node, _) in &*cursors {
                keys_of(node).prefetch();
            }
        }
        for ((found, (node, path)), key) in found.iter_mut().zip(cursors).zip(keys) {
            if let BTreeNode::Leaf(leaf) = node
                && let Ok(at) = leaf.keys.search(key)
            {
                cpu_cache::prefetch(&leaf.values[at]);
                let path = NonZeroU64::new(*path | (at as u64).unbounded_shl(shift));
                *found = Some((&leaf.values[at], path.map(KeyPath)));
            }
        }
        found
    }

    /// Returns the value at `path`, if that is where `key` is.
    pub(crate) fn get_by_path(&self, key: &[u8], path: KeyPath) -> Option<&V> {
        let (mut node, mut path) = (self.root.as_deref()?, path.0.get());
        loop {
            let at = usize::from(path as u8);
            match node {
                BTreeNode::Inner(inner) => node = &inner.children.get(at)?.node,
                BTreeNode::Leaf(leaf) => {
                    return leaf.values.get(at).filter(|_| leaf.keys.is_at(at, key));
                }
            }
            path >>= BITS_PER_LEVEL;
        }
    }
}

fn keys_of<V>(node: &BTreeNode<PackedKeys, V>) -> &PackedKeys {
    match node {
        BTreeNode::Leaf(leaf) => &leaf.keys,
        BTreeNode::Inner(inner) => &inner.separators,
    }
}
