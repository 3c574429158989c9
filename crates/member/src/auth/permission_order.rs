//! The order of a role's permissions.
//!
//! They are sorted by key alone, and a grant compares only the first permission with its key. So the order among equal
//! keys decides later grants, and has to be the one that official members have. They append the new permission and run
//! Go's pattern-defeating quicksort. On such input it is stable below 13 and from 50 elements; for the lengths between,
//! this module makes the same exchanges.
//!
//! Source: etcd v3.7.1 `server/auth/store.go` (`RoleGrantPermission`); Go 1.26 `sort.Sort`.

use std::ops::Range;

use bytes::Bytes;
use kvorum_proto::authpb::Permission;

pub(super) const UNSTABLE_LENGTHS: Range<usize> = 13..50;

/// Adds a permission to a role's sorted list, ordering equal keys exactly as etcd does.
pub(super) fn insert_sorted(list: &mut Vec<Permission>, new: Permission) {
    list.push(new);
    sort_like_go(list, None, PartitionHistory::default());
}

/// The outcome of the previous quicksort partition, which steers the next step of Go's sort.
#[derive(Clone, Copy, Default)]
struct PartitionHistory {
    was_unbalanced: bool,
    has_exchanged: bool,
}

/// Sorts permissions by key with the same swaps as Go's quicksort. `floor` is the key just before `list`.
/// Go's heapsort fallback needs five unbalanced partitions of these few, nearly sorted elements and is left
/// out.
fn sort_like_go(list: &mut [Permission], floor: Option<Bytes>, history: PartitionHistory) {
    let length = list.len();
    if !UNSTABLE_LENGTHS.contains(&length) {
        return list.sort_by(|a, b| a.key.cmp(&b.key));
    }
    if history.was_unbalanced {
        shuffle_middle(list);
    } else if !history.has_exchanged && list.is_sorted_by_key(|it| &it.key) {
        return;
    }
    let mut samples = [1, 2, 3].map(|quarter| length / 4 * quarter);
    samples.sort_by_key(|index| &list[*index].key);
    list.swap(0, samples[1]);
    let pivot = list[0].key.clone();
    // No key in the list is below the floor, so those that equal the pivot belong in front and need no sorting.
    if floor.as_ref() == Some(&pivot) {
        let (equal, _) = partition(&mut list[1..], |key| *key <= pivot);
        return sort_like_go(&mut list[1 + equal..], floor, history);
    }
    let (lower, has_exchanged) = partition(&mut list[1..], |key| *key < pivot);
    list.swap(0, lower);
    let upper = length - lower;
    let was_lopsided = lower.min(upper) < length / 8;
    // Only the longer partition inherits the partitioning history.
    let mut histories = [PartitionHistory::default(); 2];
    histories[usize::from(lower < upper)] = PartitionHistory {
        was_unbalanced: was_lopsided,
        has_exchanged,
    };
    sort_like_go(&mut list[..lower], floor, histories[0]);
    sort_like_go(&mut list[lower + 1..], Some(pivot), histories[1]);
}

/// Moves the elements that satisfy `in_front` to the front, working inward from both ends. Returns their
/// number, and whether any had to move.
fn partition(list: &mut [Permission], in_front: impl Fn(&Bytes) -> bool) -> (usize, bool) {
    let count = list.iter().filter(|it| in_front(&it.key)).count();
    let (front, back) = list.split_at_mut(count);
    let too_early = front.iter_mut().filter(|it| !in_front(&it.key));
    let too_late = back.iter_mut().rev().filter(|it| in_front(&it.key));
    let mut has_exchanged = false;
    for (early, late) in too_early.zip(too_late) {
        std::mem::swap(early, late);
        has_exchanged = true;
    }
    (count, has_exchanged)
}

/// Exchanges the three middle elements with others, chosen by xorshift64 with the length as its seed.
fn shuffle_middle(list: &mut [Permission]) {
    let length = list.len();
    let (middle, mut random) = (length / 4 * 2, length as u64);
    for index in middle - 1..=middle + 1 {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        list.swap(
            index,
            random as usize % (length + 1).next_power_of_two() % length,
        );
    }
}
