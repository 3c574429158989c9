use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};

use proptest::prelude::*;

use super::*;

/// Only even values have weight, so the weight differs from the count and changes on updates.
#[derive(Clone, Debug, PartialEq)]
struct TestValue<const IN_ORDER: bool = false>(u32);

impl<const IN_ORDER: bool> Weighted for TestValue<IN_ORDER> {
    const APPEND_ONLY: bool = IN_ORDER;

    fn weight(&self) -> i64 {
        i64::from(self.0.is_multiple_of(2))
    }

    /// Sends most leaves through the cache of outdated leaves.
    fn is_reference_counted(&self) -> bool {
        !self.0.is_multiple_of(4)
    }

    fn is_clone_of(&self, other: &Self) -> bool {
        self == other
    }
}

#[derive(Clone, Debug)]
enum TreeOp {
    Insert(u16, u32),
    Update(u16, u32),
    Remove(u16),
    Snapshot,
    /// Drops the oldest snapshot, so that its nodes can be reused.
    Drop,
}

fn ops_strategy() -> impl Strategy<Value = Vec<TreeOp>> {
    let key = 0..400u16;
    let step = prop_oneof![
        6 => (key.clone(), any::<u32>()).prop_map(|(key, value)| TreeOp::Insert(key, value)),
        2 => (key.clone(), any::<u32>()).prop_map(|(key, value)| TreeOp::Update(key, value)),
        4 => key.prop_map(TreeOp::Remove),
        2 => Just(TreeOp::Snapshot),
        2 => Just(TreeOp::Drop),
    ];
    prop::collection::vec(step, 0..1500)
}

fn assert_matches_model<const IN_ORDER: bool>(
    tree: &CowBTree<Vec<u16>, TestValue<IN_ORDER>>,
    model: &BTreeMap<u16, TestValue<IN_ORDER>>,
) {
    tree.check_invariants();
    assert_eq!(tree.is_empty(), model.is_empty());
    assert_eq!(tree.last(), model.iter().next_back());
    for bound in (0..=410u16).step_by(23) {
        for bound in [
            Bound::Included(&bound),
            Bound::Excluded(&bound),
            Bound::Unbounded,
        ] {
            assert_scans_match_model(tree, model, bound);
        }
        assert_eq!(tree.get(&bound), model.get(&bound));
        assert_eq!(tree.floor(&bound), model.range(..=bound).next_back());
    }
}

fn assert_scans_match_model<const IN_ORDER: bool>(
    tree: &CowBTree<Vec<u16>, TestValue<IN_ORDER>>,
    model: &BTreeMap<u16, TestValue<IN_ORDER>>,
    bound: Bound<&u16>,
) {
    let up: Vec<_> = tree.iter_ascending(bound).collect();
    assert_eq!(
        up,
        model
            .range((bound.cloned(), Bound::Unbounded))
            .collect::<Vec<_>>()
    );
    let down: Vec<_> = tree.iter_descending(bound).collect();
    let below: Vec<_> = model
        .range((Bound::Unbounded, bound.cloned()))
        .rev()
        .collect();
    assert_eq!(down, below);
    let weight = below.iter().map(|(_, value)| value.weight()).sum();
    assert_eq!(
        tree.totals_before(bound),
        CountAndWeight {
            entries: below.len() as i64,
            weight
        }
    );
}

fn run_against_model<const IN_ORDER: bool>(steps: &[TreeOp]) {
    let mut tree = CowBTree::<Vec<u16>, TestValue<IN_ORDER>>::default();
    let mut model = BTreeMap::new();
    let mut snapshots = VecDeque::new();
    for step in steps {
        match step {
            TreeOp::Insert(key, value) => {
                let value = TestValue(*value);
                assert_eq!(tree.insert(key, value.clone()), model.insert(*key, value));
            }
            TreeOp::Update(key, value) => {
                let update = |held: &mut _| std::mem::replace(held, TestValue(*value));
                let expected = model.get_mut(key).map(update);
                assert_eq!(tree.update(key, update), expected);
            }
            TreeOp::Remove(key) => assert_eq!(tree.remove(key), model.remove(key)),
            TreeOp::Snapshot => snapshots.push_back((tree.clone(), model.clone())),
            TreeOp::Drop => {
                if let Some((tree, model)) = snapshots.pop_front() {
                    assert_matches_model(&tree, &model);
                }
            }
        }
    }
    snapshots.push_back((tree, model));
    for (tree, model) in &snapshots {
        assert_matches_model(tree, model);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..Default::default() })]

    #[test]
    fn cow_btree_and_its_snapshots_behave_like_btreemap(steps in ops_strategy()) {
        run_against_model::<false>(&steps);
        run_against_model::<true>(&steps);
    }
}

/// Returns the number of entries in each leaf, in key order.
fn leaf_lengths(node: &BTreeNode<Vec<u16>, TestValue>) -> Vec<usize> {
    match node {
        BTreeNode::Leaf(leaf) => vec![leaf.values.len()],
        BTreeNode::Inner(inner) => inner
            .children
            .iter()
            .flat_map(|child| leaf_lengths(&child.node))
            .collect(),
    }
}

#[test]
fn ascending_inserts_leave_btree_leaves_full() {
    let mut tree = CowBTree::<Vec<u16>, TestValue>::default();
    for key in 0..10_000u16 {
        tree.insert(&key, TestValue(1));
    }
    tree.check_invariants();
    assert_eq!(
        tree.totals(),
        CountAndWeight {
            entries: 10_000,
            weight: 0
        }
    );
    let full = node::LEAF_ENTRIES_MAX;
    let mut expected = vec![full; 10_000 / full];
    expected.push(10_000 % full);
    assert_eq!(
        leaf_lengths(tree.root.as_deref().expect("the tree has entries")),
        expected,
        "every leaf but the last must be full"
    );
    for key in 0..10_000u16 {
        assert_eq!(tree.remove(&key), Some(TestValue(1)));
        if key % 500 == 0 {
            tree.check_invariants();
        }
    }
    assert!(tree.is_empty());
}

thread_local! {
    static COMPARISONS: Cell<usize> = const { Cell::new(0) };
}

/// A key that counts how often it is compared.
#[derive(Clone, Copy, Debug)]
struct ComparisonCountingKey(u32);

impl Ord for ComparisonCountingKey {
    fn cmp(&self, other: &Self) -> Ordering {
        COMPARISONS.with(|compared| compared.set(compared.get() + 1));
        self.0.cmp(&other.0)
    }
}

impl PartialOrd for ComparisonCountingKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ComparisonCountingKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for ComparisonCountingKey {}

#[test]
fn range_seek_and_count_need_logarithmically_many_comparisons() {
    for keys in [1_000, 30_000, 1_000_000u32] {
        let mut tree = CowBTree::<Vec<ComparisonCountingKey>, TestValue>::default();
        for key in 0..keys {
            tree.insert(&ComparisonCountingKey(key), TestValue(1));
        }
        let (low, high) = (
            ComparisonCountingKey(keys / 7),
            ComparisonCountingKey(keys / 7 * 6),
        );
        COMPARISONS.set(0);
        let mut sum = tree.totals_before(Bound::Excluded(&high));
        sum -= tree.totals_before(Bound::Excluded(&low));
        assert_eq!(sum.entries, i64::from(high.0 - low.0));
        let page = tree.iter_ascending(Bound::Included(&low)).take(500);
        assert_eq!(page.last().map(|(key, _)| key.0), Some(low.0 + 499));
        // The comparison limit allows three root-to-leaf descents, with a binary search in each node.
        let limit = 3 * (keys.ilog2() as usize + 12);
        let compared = COMPARISONS.get();
        assert!(
            compared <= limit,
            "{compared} comparisons among {keys} keys"
        );
    }
}

fn count_unshared_nodes(
    old: &CowBTree<Vec<u16>, TestValue>,
    new: &CowBTree<Vec<u16>, TestValue>,
) -> usize {
    fn collect_node_addresses(node: &Arc<BTreeNode<Vec<u16>, TestValue>>, into: &mut Vec<usize>) {
        into.push(Arc::as_ptr(node) as usize);
        if let BTreeNode::Inner(inner) = node.as_ref() {
            inner
                .children
                .iter()
                .for_each(|child| collect_node_addresses(&child.node, into));
        }
    }
    let (mut before, mut after) = (Vec::new(), Vec::new());
    old.root
        .iter()
        .for_each(|root| collect_node_addresses(root, &mut before));
    new.root
        .iter()
        .for_each(|root| collect_node_addresses(root, &mut after));
    after.iter().filter(|node| !before.contains(node)).count()
}

#[test]
fn write_batch_copies_each_shared_btree_node_once() {
    let mut tree = CowBTree::<Vec<u16>, TestValue>::default();
    for key in 0..5_000u16 {
        tree.insert(&key, TestValue(0));
    }
    let snapshot = tree.clone();
    for round in 0..100 {
        tree.update(&7, |value| value.0 = round);
    }
    // The tree has three levels, and all hundred updates go down the same path.
    assert_eq!(count_unshared_nodes(&snapshot, &tree), 3);
    tree.remove(&9_999);
    assert_eq!(count_unshared_nodes(&snapshot, &tree), 3);
}

/// Generates keys, including very long ones, so that leaves also split on the byte limit.
fn byte_key_strategy() -> impl Strategy<Value = Vec<u8>> {
    let front = prop_oneof![4 => Just(0usize), 4 => Just(5), 1 => Just(3000)];
    (front, 0..6u8, 0..40u8).prop_map(|(front, a, b)| {
        let mut key = vec![b'k'; front];
        key.extend([a, b]);
        key
    })
}

fn assert_packed_tree_matches_model(
    tree: &CowBTree<PackedKeys, TestValue>,
    model: &BTreeMap<Vec<u8>, TestValue>,
) {
    tree.check_invariants();
    let up = tree.iter_ascending(Bound::Unbounded);
    let up: Vec<_> = up
        .map(|(key, value)| (key.to_slice().into_owned(), value))
        .collect();
    let expected: Vec<_> = model
        .iter()
        .map(|(key, value)| (key.clone(), value))
        .collect();
    assert_eq!(up, expected);
    for (index, (key, value)) in model.iter().enumerate() {
        assert_eq!(tree.get(key.as_slice()), Some(value));
        let before = tree.totals_before(Bound::Excluded(key.as_slice()));
        assert_eq!(before.entries, index as i64);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..Default::default() })]

    #[test]
    fn tree_with_packed_keys_matches_btreemap(steps in prop::collection::vec((byte_key_strategy(), 0..4u8), 0..600)) {
        let (mut tree, mut model) = (CowBTree::<PackedKeys, _>::default(), BTreeMap::new());
        let mut snapshots = Vec::new();
        for (number, (key, kind)) in steps.into_iter().enumerate() {
            let value = TestValue(number as u32);
            match kind {
                0 => prop_assert_eq!(tree.remove(key.as_slice()), model.remove(&key)),
                _ => prop_assert_eq!(tree.insert(&key, value.clone()), model.insert(key, value)),
            }
            if number % 97 == 0 {
                snapshots.push((tree.clone(), model.clone()));
            }
        }
        let mut loader = BulkLoader::default();
        for (key, value) in &model {
            loader.push(key.as_slice(), value.clone());
        }
        snapshots.push((loader.finish(), model.clone()));
        snapshots.push((tree, model));
        for (tree, model) in &snapshots {
            assert_packed_tree_matches_model(tree, model);
        }
    }
}

#[test]
fn packed_keys_can_be_inserted_in_any_order() {
    const KEYS: u32 = 5_000;
    let orders: [fn(u32) -> u32; 3] = [
        |number| number,
        |number| KEYS - 1 - number,
        |number| number * 2_477 % KEYS,
    ];
    for order in orders {
        let (mut tree, mut model) = (CowBTree::<PackedKeys, _>::default(), BTreeMap::new());
        for number in (0..KEYS).map(order) {
            let key = format!("/registry/pods/namespace-{:03}/{number}", number / 90).into_bytes();
            tree.insert(&key, TestValue(number));
            model.insert(key, TestValue(number));
        }
        assert_packed_tree_matches_model(&tree, &model);
    }
}

/// Keys of several lengths, many of which are prefixes of others.
fn numbered_key(number: u32) -> Vec<u8> {
    format!("/registry/{number}").into_bytes()
}

#[test]
fn path_finds_its_own_key_and_never_another() {
    let mut tree = CowBTree::<PackedKeys, TestValue>::default();
    for number in (0..6_000).step_by(2) {
        tree.insert(&numbered_key(number), TestValue(number));
    }
    let mut paths = Vec::new();
    for number in (2..6_000).step_by(62) {
        let key = numbered_key(number);
        let [Some((value, Some(path))), None, ..] = tree.prefetch(&[&key, b"absent"]) else {
            panic!("key {number} needs a path, and an absent key has none");
        };
        assert_eq!(value, &TestValue(number));
        assert_eq!(tree.get_by_path(&key, path), Some(value));
        for at in 0..key.len() {
            let mut other = key.clone();
            other[at] ^= 1;
            assert_eq!(tree.get_by_path(&other, path), None);
            assert_eq!(tree.get_by_path(&key[..at], path), None);
        }
        assert_eq!(tree.get_by_path(&numbered_key(10 * number), path), None);
        paths.push((number, path));
    }
    // Splits and merges move the keys, and finally make the tree shallower than the paths are long.
    for changed in 0..12_000 {
        match changed {
            0..6_000 => tree.insert(&numbered_key(changed), TestValue(changed)),
            _ => tree.remove(&numbered_key(changed - 6_000)),
        };
        for (number, path) in paths.iter().filter(|_| changed % 7 == 0) {
            let found = tree.get_by_path(&numbered_key(*number), *path);
            assert!(found.is_none_or(|value| value.0 == *number));
        }
    }
}
