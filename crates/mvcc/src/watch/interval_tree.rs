//! An interval tree: finds all ranges that contain a key.
//!
//! A binary search tree ordered by (start, end), in which each node stores the largest end in its subtree. A
//! query costs O(log n) per match. The tree is balanced as a treap. Priorities come from a hashed counter, so
//! the shape is deterministic and clients' keys do not determine them.

use std::cmp::Ordering;

use bytes::Bytes;

use super::slab::{Slab, SlabKey};

/// The end of a range. The derived order matches key order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum UpperBound {
    /// The range ends just before this key.
    Before(Bytes),
    Unbounded,
}

impl UpperBound {
    fn is_above(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < &end[..],
            Self::Unbounded => true,
        }
    }
}

type NodeLink<T> = Option<SlabKey<TreapNode<T>>>;

#[derive(Debug)]
struct TreapNode<T> {
    start: Bytes,
    end: UpperBound,
    /// The largest `end` in the subtree of this node.
    end_max: UpperBound,
    /// The treap priority, which is at least that of both children.
    priority: u64,
    left: NodeLink<T>,
    right: NodeLink<T>,
    value: T,
}

/// A map from key ranges to values.
#[derive(Debug)]
pub(super) struct IntervalTree<T> {
    nodes: Slab<TreapNode<T>>,
    root: NodeLink<T>,
    inserted: u64,
}

impl<T: Copy> IntervalTree<T> {
    pub(super) const fn new() -> Self {
        Self {
            nodes: Slab::new(),
            root: None,
            inserted: 0,
        }
    }

    pub(super) fn get_exact(&self, start: &[u8], end: &UpperBound) -> Option<T> {
        let mut link = self.root;
        while let Some(at) = link {
            let node = &self.nodes[at];
            link = match compare_to_node(start, end, node) {
                Ordering::Less => node.left,
                Ordering::Greater => node.right,
                Ordering::Equal => return Some(node.value),
            };
        }
        None
    }

    /// Inserts a key range, which must not be in the interval tree yet.
    pub(super) fn insert(&mut self, start: Bytes, end: UpperBound, value: T) {
        self.inserted += 1;
        let priority = super::splitmix64(self.inserted);
        let end_max = end.clone();
        let node = TreapNode {
            start,
            end,
            end_max,
            priority,
            left: None,
            right: None,
            value,
        };
        let new = self.nodes.insert(node);
        self.root = Some(self.insert_into_subtree(self.root, new));
    }

    pub(super) fn remove(&mut self, start: &[u8], end: &UpperBound) -> Option<T> {
        let mut removed = None;
        self.root = self.remove_from_subtree(self.root, start, end, &mut removed);
        removed
    }

    pub(super) fn for_each_containing(&self, key: &[u8], visit: &mut impl FnMut(T)) {
        self.for_each_containing_in_subtree(self.root, key, visit);
    }

    fn for_each_containing_in_subtree(
        &self,
        link: NodeLink<T>,
        key: &[u8],
        visit: &mut impl FnMut(T),
    ) {
        let Some(at) = link else { return };
        let node = &self.nodes[at];
        if !node.end_max.is_above(key) {
            return;
        }
        self.for_each_containing_in_subtree(node.left, key, visit);
        if &node.start[..] <= key {
            if node.end.is_above(key) {
                visit(node.value);
            }
            self.for_each_containing_in_subtree(node.right, key, visit);
        }
    }

    fn insert_into_subtree(
        &mut self,
        link: NodeLink<T>,
        new: SlabKey<TreapNode<T>>,
    ) -> SlabKey<TreapNode<T>> {
        let Some(at) = link else { return new };
        if self.nodes[new].priority > self.nodes[at].priority {
            let (left, right) = self.split(link, new);
            self.nodes[new].left = left;
            self.nodes[new].right = right;
            self.update_end_max(new);
            return new;
        }
        if self.is_before(new, at) {
            self.nodes[at].left = Some(self.insert_into_subtree(self.nodes[at].left, new));
        } else {
            self.nodes[at].right = Some(self.insert_into_subtree(self.nodes[at].right, new));
        }
        self.update_end_max(at);
        at
    }

    /// Splits a subtree into the ranges before and after `pivot`.
    fn split(
        &mut self,
        link: NodeLink<T>,
        pivot: SlabKey<TreapNode<T>>,
    ) -> (NodeLink<T>, NodeLink<T>) {
        let Some(at) = link else { return (None, None) };
        let parts = if self.is_before(pivot, at) {
            let (before, after) = self.split(self.nodes[at].left, pivot);
            self.nodes[at].left = after;
            (before, Some(at))
        } else {
            let (before, after) = self.split(self.nodes[at].right, pivot);
            self.nodes[at].right = before;
            (Some(at), after)
        };
        self.update_end_max(at);
        parts
    }

    fn remove_from_subtree(
        &mut self,
        link: NodeLink<T>,
        start: &[u8],
        end: &UpperBound,
        removed: &mut Option<T>,
    ) -> NodeLink<T> {
        let at = link?;
        let (left, right) = (self.nodes[at].left, self.nodes[at].right);
        match compare_to_node(start, end, &self.nodes[at]) {
            Ordering::Less => {
                self.nodes[at].left = self.remove_from_subtree(left, start, end, removed);
            }
            Ordering::Greater => {
                self.nodes[at].right = self.remove_from_subtree(right, start, end, removed);
            }
            Ordering::Equal => {
                *removed = Some(self.nodes.remove(at).value);
                return self.merge(left, right);
            }
        }
        self.update_end_max(at);
        Some(at)
    }

    /// Joins two subtrees. All key ranges in `left` must precede those in `right`.
    fn merge(&mut self, left: NodeLink<T>, right: NodeLink<T>) -> NodeLink<T> {
        let (Some(before), Some(after)) = (left, right) else {
            return left.or(right);
        };
        let top = if self.nodes[before].priority >= self.nodes[after].priority {
            self.nodes[before].right = self.merge(self.nodes[before].right, right);
            before
        } else {
            self.nodes[after].left = self.merge(left, self.nodes[after].left);
            after
        };
        self.update_end_max(top);
        Some(top)
    }

    fn is_before(&self, one: SlabKey<TreapNode<T>>, other: SlabKey<TreapNode<T>>) -> bool {
        let one = &self.nodes[one];
        compare_to_node(&one.start, &one.end, &self.nodes[other]).is_lt()
    }

    fn update_end_max(&mut self, at: SlabKey<TreapNode<T>>) {
        let end_max = self.largest_end(at).clone();
        self.nodes[at].end_max = end_max;
    }

    fn largest_end(&self, at: SlabKey<TreapNode<T>>) -> &UpperBound {
        let node = &self.nodes[at];
        let below = [node.left, node.right].into_iter().flatten();
        below
            .map(|child| &self.nodes[child].end_max)
            .fold(&node.end, Ord::max)
    }

    /// Panics if the tree is inconsistent. Returns the number of ranges.
    pub(super) fn check_invariants(&self) -> usize {
        let mut seen = Vec::new();
        self.check_subtree(self.root, u64::MAX, &mut seen);
        assert!(
            seen.windows(2).all(|pair| pair[0] < pair[1]),
            "the interval tree's key ranges must be sorted and unique"
        );
        assert_eq!(
            seen.len(),
            self.nodes.len(),
            "every interval tree node must be reachable from the root"
        );
        seen.len()
    }

    fn check_subtree<'a>(
        &'a self,
        link: NodeLink<T>,
        priority_max: u64,
        seen: &mut Vec<(&'a Bytes, &'a UpperBound)>,
    ) {
        let Some(at) = link else { return };
        let node = &self.nodes[at];
        assert!(
            node.priority <= priority_max,
            "an interval tree node's priority must not exceed its parent's"
        );
        assert_eq!(
            &node.end_max,
            self.largest_end(at),
            "an interval tree node's end_max must be the largest range end in its subtree"
        );
        self.check_subtree(node.left, node.priority, seen);
        seen.push((&node.start, &node.end));
        self.check_subtree(node.right, node.priority, seen);
    }
}

fn compare_to_node<T>(start: &[u8], end: &UpperBound, node: &TreapNode<T>) -> Ordering {
    start.cmp(&node.start[..]).then_with(|| end.cmp(&node.end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_tree_lookup_matches_linear_scan() {
        let mut tree = IntervalTree::new();
        let mut model: Vec<(Bytes, UpperBound, usize)> = Vec::new();
        for step in 0..3000_u64 {
            let draw = super::super::splitmix64(step);
            let start = Bytes::from(vec![(draw % 23) as u8, (draw >> 8) as u8 % 5]);
            let end = match (draw >> 16) % 8 {
                0 => UpperBound::Unbounded,
                length => UpperBound::Before(Bytes::from(vec![(draw % 23 + length) as u8])),
            };
            let existing = model.iter().position(|(s, e, _)| (s, e) == (&start, &end));
            assert_eq!(tree.get_exact(&start, &end), existing.map(|at| model[at].2));
            match existing {
                Some(at) => {
                    assert_eq!(tree.remove(&start, &end), Some(model.swap_remove(at).2));
                    assert_eq!(tree.remove(&start, &end), None);
                }
                None => {
                    tree.insert(start.clone(), end.clone(), step as usize);
                    model.push((start, end, step as usize));
                }
            }
            assert_eq!(tree.check_invariants(), model.len());
            let key = [(draw >> 32) as u8 % 32];
            let mut found = Vec::new();
            tree.for_each_containing(&key, &mut |value| found.push(value));
            let mut expected: Vec<_> = (model.iter())
                .filter(|(start, end, _)| start[..] <= key[..] && end.is_above(&key))
                .map(|(_, _, value)| *value)
                .collect();
            found.sort_unstable();
            expected.sort_unstable();
            assert_eq!(found, expected);
        }
    }
}
