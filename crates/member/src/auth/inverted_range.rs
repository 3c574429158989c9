//! The permission check for a range whose end is below its start.
//!
//! Such a range selects no key, but the verdict still matters: it decides whether the rest of a transaction is applied,
//! so it has to be the one that official members reach. They keep a user's ranges in a red-black tree and look for one
//! that contains the start, skipping subtrees whose root begins at or after the end. The result depends on the shape of
//! the tree, so this module builds the same one, by textbook insertion.
//!
//! Source: etcd v3.7.1 `pkg/adt/interval_tree.go` (`Contains`).

use super::role::GrantedRange;

/// Whether etcd permits the inverted range `start..end`, given the user's granted ranges in stored order.
pub(super) fn is_inverted_range_permitted(
    ranges: impl Iterator<Item = GrantedRange>,
    start: &[u8],
    end: &[u8],
) -> bool {
    let mut tree = None;
    for range in ranges {
        insert(&mut tree, range);
        set_root_color(&mut tree, false);
    }
    has_range_containing_start(&tree, start, end)
}

type RedBlackTree = Option<Box<RedBlackNode>>;

struct RedBlackNode {
    range: GrantedRange,
    is_red: bool,
    /// The left and right subtrees.
    children: [RedBlackTree; 2],
}

fn has_range_containing_start(tree: &RedBlackTree, start: &[u8], end: &[u8]) -> bool {
    let Some(node) = tree else {
        return false;
    };
    let [left, right] = &node.children;
    if *start < node.range.start[..] {
        return has_range_containing_start(left, start, end);
    }
    node.range.contains(start)
        || node.range.start[..] < *end
            && (has_range_containing_start(left, start, end)
                || has_range_containing_start(right, start, end))
}

fn insert(tree: &mut RedBlackTree, range: GrantedRange) {
    let Some(node) = tree else {
        *tree = Some(Box::new(RedBlackNode {
            range,
            is_red: true,
            children: [None, None],
        }));
        return;
    };
    let side = usize::from(range >= node.range);
    insert(&mut node.children[side], range);
    // The tree needs rebalancing only where the insertion has left a red child with a red child of its own.
    let red_child = node.children[side].as_ref().filter(|child| child.is_red);
    let Some(grandchild) = red_child.and_then(|child| child.children.iter().position(is_red))
    else {
        return;
    };
    node.is_red = true;
    // With two red children, recoloring keeps the number of black nodes on each path, so nothing is rotated.
    if is_red(&node.children[1 - side]) {
        for child in &mut node.children {
            set_root_color(child, false);
        }
        return;
    }
    // Lifting the child would hand an inner grandchild to this red node, so that grandchild is lifted first.
    if grandchild != side {
        rotate_up(&mut node.children[side], grandchild);
    }
    rotate_up(tree, side);
    set_root_color(tree, false);
}

/// Rotates the red-black tree so that the child on `side` becomes its root.
fn rotate_up(tree: &mut RedBlackTree, side: usize) {
    let mut parent = tree
        .take()
        .expect("a subtree being rotated must have a root");
    let mut child = parent.children[side]
        .take()
        .expect("the child that a tree rotation lifts must exist");
    parent.children[side] = child.children[1 - side].take();
    child.children[1 - side] = Some(parent);
    *tree = Some(child);
}

fn is_red(tree: &RedBlackTree) -> bool {
    tree.as_ref().is_some_and(|node| node.is_red)
}

fn set_root_color(tree: &mut RedBlackTree, is_red: bool) {
    if let Some(node) = tree {
        node.is_red = is_red;
    }
}
