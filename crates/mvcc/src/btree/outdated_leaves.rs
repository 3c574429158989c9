//! Keeps the previous version of frequently written leaves.
//!
//! Copying a leaf increments the reference count of each value, and freeing the original decrements them
//! again: 64 likely cache misses to change one value. The leaf's previous version differs in only a value or
//! two, so it is much cheaper to bring that up to date.
//!
//! Versions of a leaf share their key list until a key is added or removed, so its address identifies them.

use std::sync::Arc;

use super::Weighted;
use super::keys::KeyList;
use super::node::{BTreeNode, Leaf};

/// The cache has 2,048 slots, which hold about 2 MB of index leaves.
const SLOT_BITS: u32 = 11;

/// A direct-mapped cache of leaves that no tree or view refers to.
#[derive(Debug)]
pub(super) struct OutdatedLeaves<Ks: KeyList, V>(Vec<Option<Arc<BTreeNode<Ks, V>>>>);

impl<Ks: KeyList, V> Default for OutdatedLeaves<Ks, V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<Ks: KeyList, V: Clone + Weighted> OutdatedLeaves<Ks, V> {
    /// Caches an unshared node if that pays off. Returns the node to free: this one, or the one it evicts.
    pub(super) fn cache_if_worthwhile(
        &mut self,
        node: Arc<BTreeNode<Ks, V>>,
    ) -> Option<Arc<BTreeNode<Ks, V>>> {
        match &*node {
            BTreeNode::Leaf(leaf) if is_worth_caching(leaf) => {
                self.0.resize(1 << SLOT_BITS, None);
                self.0[slot_of(leaf)].replace(node)
            }
            _ => Some(node),
        }
    }

    /// Returns a copy of `current` made from its previous version, if that is cached.
    pub(super) fn take_updated_copy(
        &mut self,
        current: &Leaf<Ks, V>,
    ) -> Option<Arc<BTreeNode<Ks, V>>> {
        let slot = self.0.get_mut(slot_of(current))?;
        let BTreeNode::Leaf(outdated) = Arc::get_mut(slot.as_mut()?)? else {
            return None;
        };
        if !Arc::ptr_eq(&outdated.keys, &current.keys) {
            return None;
        }
        for at in current
            .version
            .changed_since(outdated.version, current.values.len())
        {
            let (old, new) = (&mut outdated.values[at], &current.values[at]);
            if !old.is_clone_of(new) {
                old.clone_from(new);
            }
        }
        outdated.version = current.version.next();
        slot.take()
    }
}

/// Looks at the first value only, because reading the whole leaf would cost much of what the cache saves.
fn is_worth_caching<Ks, V: Weighted>(leaf: &Leaf<Ks, V>) -> bool {
    let has_newer_version = || Arc::strong_count(&leaf.keys) > 1;
    leaf.values.first().is_some_and(V::is_reference_counted) && has_newer_version()
}

/// Fibonacci hashing of the key list's address.
fn slot_of<Ks, V>(leaf: &Leaf<Ks, V>) -> usize {
    let address = Arc::as_ptr(&leaf.keys).addr() as u64;
    (address.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOT_BITS)) as usize
}
