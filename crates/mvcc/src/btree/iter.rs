//! Ordered iteration over a B+tree, in either direction and from any bound.

use super::keys::{KeyBoundary, KeyList};
use super::node::{BTreeNode, ChildLink, Leaf};

/// Capacity of an iterator's root-to-leaf path. Enough for any tree that fits in memory, so it never grows.
const PATH_CAPACITY: usize = 8;

/// Entries of a tree in ascending or descending order.
#[derive(Clone, Debug)]
pub(crate) struct Iter<'a, Ks: KeyList, V> {
    /// The leaf's ancestors, each with the index of the current child.
    path: Vec<(&'a [ChildLink<Ks, V>], usize)>,
    leaf: Option<&'a Leaf<Ks, V>>,
    /// Index in the leaf of the next entry when ascending, one past it when descending.
    at: usize,
    ascending: bool,
}

impl<'a, Ks: KeyList, V> Iter<'a, Ks, V> {
    /// Iterates over the entries after `cut` if ascending, else over those before it.
    pub(super) fn seek(
        root: Option<&'a BTreeNode<Ks, V>>,
        ascending: bool,
        cut: KeyBoundary<'_, Ks::Key>,
    ) -> Self {
        let mut iter = Iter {
            path: Vec::with_capacity(PATH_CAPACITY),
            leaf: None,
            at: 0,
            ascending,
        };
        let Some(mut node) = root else { return iter };
        loop {
            match node {
                BTreeNode::Inner(inner) => {
                    let at = inner.separators.count_before(cut);
                    iter.path.push((&inner.children, at));
                    node = &inner.children[at].node;
                }
                BTreeNode::Leaf(leaf) => {
                    iter.leaf = Some(leaf);
                    iter.at = leaf.keys.count_before(cut);
                    return iter;
                }
            }
        }
    }

    /// Returns the next values of an ascending iterator, up to `count_max` and to the end of a leaf.
    pub(crate) fn next_values(&mut self, count_max: usize) -> Option<&'a [V]> {
        assert!(self.ascending, "a slice of values is in ascending order");
        let mut leaf = self.leaf.filter(|_| count_max > 0)?;
        if self.at == leaf.values.len() {
            leaf = self.advance_leaf()?;
        }
        let values = &leaf.values[self.at..];
        let values = &values[..count_max.min(values.len())];
        self.at += values.len();
        #[cfg(test)]
        ENTRIES_YIELDED.with(|count| count.set(count.get() + values.len()));
        Some(values)
    }

    /// Moves to the neighbouring leaf; `None` at the end of the tree.
    fn advance_leaf(&mut self) -> Option<&'a Leaf<Ks, V>> {
        self.leaf = None;
        loop {
            let (children, at) = self.path.pop()?;
            let next = if self.ascending {
                at + 1
            } else {
                at.wrapping_sub(1)
            };
            if let Some(child) = children.get(next) {
                self.path.push((children, next));
                return Some(self.descend_to_edge(&child.node));
            }
        }
    }

    fn descend_to_edge(&mut self, mut node: &'a BTreeNode<Ks, V>) -> &'a Leaf<Ks, V> {
        loop {
            match node {
                BTreeNode::Inner(inner) => {
                    let at = if self.ascending {
                        0
                    } else {
                        inner.children.len() - 1
                    };
                    self.path.push((&inner.children, at));
                    node = &inner.children[at].node;
                }
                BTreeNode::Leaf(leaf) => {
                    self.at = if self.ascending { 0 } else { leaf.values.len() };
                    self.leaf = Some(leaf);
                    return leaf;
                }
            }
        }
    }
}

#[cfg(test)]
thread_local! {
    /// Number of tree entries that iterators yielded on this thread. Tests use it to measure the cost of a
    /// read.
    pub(crate) static ENTRIES_YIELDED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

impl<'a, Ks: KeyList, V> Iterator for Iter<'a, Ks, V> {
    type Item = (Ks::Ref<'a>, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        #[cfg(test)]
        ENTRIES_YIELDED.with(|count| count.set(count.get() + 1));
        let mut leaf = self.leaf?;
        let at = if self.ascending {
            if self.at == leaf.values.len() {
                leaf = self.advance_leaf()?;
            }
            self.at += 1;
            self.at - 1
        } else {
            if self.at == 0 {
                leaf = self.advance_leaf()?;
            }
            self.at -= 1;
            self.at
        };
        Some((leaf.keys.key_at(at), &leaf.values[at]))
    }
}
