//! The cost of a compaction, measured in steps.

use kvorum_proto::ids::LeaseId;
use kvorum_storage::segment::SegmentId;

use super::disk::{FakeSegmentDisk, encode_segment, open_segment};
use super::segments::{
    compact, delete, put, restore_with_corrupt_values, write_checkpoint, write_segment,
};
use crate::Store;
use crate::change_scan::ChangeScan;
use crate::index::KeyIndex;

const KEYS: usize = 3200;
const STEP_RECORDS: usize = 16;
/// The steps of a compaction that looks up every key.
const LOOKUP_STEPS: usize = KEYS / STEP_RECORDS;

fn compact_all(store: &mut Store) {
    compact(store, store.current_revision());
}

/// Overwrites a key, compacts, and checks the hash. Returns the number of steps.
fn steps_to_compact_overwrite(store: &mut Store, key: usize) -> usize {
    put(store, key, 1);
    let revision = store.current_revision();
    let expected = store.view().hash_kv(revision).expect("undamaged");
    store.compact(revision).expect("revision exists");
    let steps = std::iter::repeat_with(|| store.compact_step(STEP_RECORDS).expect("undamaged"));
    let steps = steps.take_while(|it| it.pending).count();
    assert_eq!(store.view().compaction_hashes().last(), Some(&expected));
    steps
}

#[track_caller]
fn assert_no_lookups_of_old_records(store: &mut Store) {
    let steps = steps_to_compact_overwrite(store, 200);
    assert!(steps < LOOKUP_STEPS / 4, "{steps} steps");
}

#[test]
fn compaction_rereads_only_the_blocks_that_lose_a_record() {
    let (mut disk, mut store) = (FakeSegmentDisk::default(), Store::new());
    write_segment(&mut disk, &mut store, 0..KEYS);
    let steps = [100, 200, 300].map(|key| steps_to_compact_overwrite(&mut store, key));
    assert!(steps[1] >= 20 && steps[2] < 8, "{steps:?}");
}

#[test]
fn dead_records_are_known_after_a_restart() {
    let (mut disk, mut store) = (FakeSegmentDisk::default(), Store::new());
    write_segment(&mut disk, &mut store, 0..KEYS);
    delete(&mut store, 50);
    put(&mut store, 100, 1);
    compact_all(&mut store);
    write_checkpoint(&mut disk, &mut store);
    assert_no_lookups_of_old_records(&mut disk.crash_and_restore());
}

#[test]
fn export_of_compacted_records_needs_no_index() {
    let (mut disk, mut store) = (FakeSegmentDisk::default(), Store::new());
    write_segment(&mut disk, &mut store, 0..KEYS);
    write_segment(&mut disk, &mut store, [100]);
    compact_all(&mut store);
    write_checkpoint(&mut disk, &mut store);
    for store in [disk.crash_and_restore(), store] {
        let mut view = store.view();
        view.index = KeyIndex::default();
        assert_eq!(view.db_records(&store.block_hashes()).count(), KEYS);
    }
}

/// A store whose one large segment has tombstones in most blocks, and saved hashes.
fn store_with_saved_hashes(keys: usize) -> (FakeSegmentDisk, Store) {
    let (mut disk, mut store) = (FakeSegmentDisk::default(), Store::new());
    for key in 0..keys {
        put(&mut store, key, 0);
        if key % 10 == 9 {
            delete(&mut store, key);
        }
    }
    write_segment(&mut disk, &mut store, []);
    store.set_flush_threshold_bytes(1000);
    compact_all(&mut store);
    steps_to_compact_overwrite(&mut store, 20);
    write_checkpoint(&mut disk, &mut store);
    (disk, store)
}

#[test]
fn block_hashes_survive_a_restart() {
    let (mut disk, mut store) = store_with_saved_hashes(KEYS);
    // This is too little work for another save, so one saved hash is outdated.
    let saved = disk.hashes.clone();
    steps_to_compact_overwrite(&mut store, 1000);
    write_checkpoint(&mut disk, &mut store);
    assert_eq!(disk.hashes, saved);
    let with = steps_to_compact_overwrite(&mut disk.crash_and_restore(), 200);
    disk.hashes.clear();
    let without = steps_to_compact_overwrite(&mut disk.crash_and_restore(), 200);
    assert!(with < 8 && without >= 20, "{with} and {without} steps");
}

#[test]
fn block_hashes_reach_the_receiver_of_a_snapshot() {
    let (store, first) = (store_with_saved_hashes(KEYS).1, SegmentId(1 << 24));
    let (mut image, encoders) = store.view().export_segments(first);
    image.block_hashes = store.block_hashes().encode(Some(first)).flatten().collect();
    let segments = encoders
        .into_iter()
        .map(|it| open_segment(it.id(), encode_segment(it).expect("not empty")));
    let mut received = Store::restore(&image, segments.collect()).expect("export is valid");
    received.set_flush_threshold_bytes(1000);
    assert!(received.take_hashes_to_save(&image.segments).is_some());
    assert!(steps_to_compact_overwrite(&mut received, 200) < 8);
}

#[test]
fn damaged_or_foreign_hashes_never_change_a_compaction_hash() {
    let (mut disk, _) = store_with_saved_hashes(100);
    let intact = disk.hashes.clone();
    let mut files = vec![store_with_saved_hashes(101).0.hashes];
    for at in 0..intact.len() {
        files.push(intact[..at].to_vec());
        files.push([&intact[..at], &[intact[at] ^ 1], &intact[at + 1..]].concat());
    }
    assert!(files.len() > 100);
    for file in files {
        disk.hashes = file;
        steps_to_compact_overwrite(&mut disk.crash_and_restore(), 50);
    }
}

#[test]
fn hashes_of_format_1_are_used() {
    let (mut disk, _) = store_with_saved_hashes(KEYS);
    disk.hashes = include_bytes!("../../testdata/kvorum-hashes-1").to_vec();
    assert!(steps_to_compact_overwrite(&mut disk.crash_and_restore(), 200) < 8);
}

#[test]
fn segment_written_during_a_compaction_needs_no_lookups() {
    let (mut disk, mut store) = (FakeSegmentDisk::default(), Store::new());
    store.compact(1).expect("revision exists");
    write_segment(&mut disk, &mut store, 0..KEYS);
    compact_all(&mut store);
    assert_no_lookups_of_old_records(&mut store);
}

#[test]
fn merged_segment_with_dead_tombstones_needs_no_lookups() {
    let (mut disk, mut store) = (FakeSegmentDisk::default(), Store::new());
    // A merge that includes the oldest segment would drop the tombstone.
    put(&mut store, KEYS, 0);
    store.seal_active_run();
    (0..KEYS).for_each(|key| put(&mut store, key, 0));
    delete(&mut store, 50);
    write_segment(&mut disk, &mut store, 0..KEYS);
    compact_all(&mut store);
    assert!(store.try_start_merge());
    disk.run_all_jobs(&mut store);
    assert_no_lookups_of_old_records(&mut store);
}

#[test]
fn versions_of_a_key_are_removed_together_within_bounds() {
    let most_removed_in_one_step = |versions| {
        let mut store = Store::new();
        (0..versions).for_each(|value| put(&mut store, 0, value));
        store
            .compact(store.current_revision())
            .expect("revision exists");
        let mut most = 0;
        while store.is_compacting() {
            most = most.max(store.compact_step(1).expect("undamaged").removed);
        }
        most
    };
    assert_eq!([10, 1000].map(most_removed_in_one_step), [9, 33]);
}

#[test]
fn whole_segments_are_scanned_by_key_without_their_values() {
    let (mut disk, mut store) = (FakeSegmentDisk::default(), Store::new());
    (0..3).for_each(|_| write_segment(&mut disk, &mut store, 0..2));
    let store = restore_with_corrupt_values(&disk, &mut store);
    let batch = ChangeScan::new(1..=7).next_batch(&store.view.log, 100);
    let batch = batch.expect("no value is read");
    let revisions = Vec::from_iter(batch.iter().map(|it| it.1.mod_revision().main));
    assert_eq!((revisions, batch.is_last), (vec![2, 4, 6, 3, 5, 7], true));
}

/// A store with one segment of 100 keys, which takes 10 MB.
fn store_of_large_records(key_bytes: usize, value_bytes: usize) -> Store {
    let (mut disk, mut store) = (FakeSegmentDisk::default(), Store::new());
    store.set_flush_threshold_bytes(u64::MAX);
    for number in 0..100 {
        let mut txn = store.begin();
        txn.put(&vec![number; key_bytes], &vec![7; value_bytes], LeaseId(0));
        assert!(txn.finish().is_some());
    }
    store.seal_active_run();
    disk.run_all_jobs(&mut store);
    store
}

/// The thread that compacts also sends the heartbeats, and the tables of one large delete can take seconds to read.
#[test]
fn large_tables_are_verified_in_many_batches() {
    let store = store_of_large_records(100_000, 0);
    let mut scan = ChangeScan::new(1..=101);
    let batches = std::iter::repeat_with(|| scan.next_batch(&store.view.log, 100).unwrap());
    let before_first_change = batches.take_while(|it| it.iter().count() == 0).count();
    assert!(
        (30..50).contains(&before_first_change),
        "{before_first_change}"
    );
}

#[test]
fn large_values_shorten_a_batch_of_changes() {
    let store = store_of_large_records(10, 100_000);
    let batch = ChangeScan::new(2..=101).next_batch(&store.view.log, 100);
    assert_eq!(batch.unwrap().iter().count(), 25);
}

#[test]
fn large_values_are_hashed_in_many_steps() {
    let mut store = store_of_large_records(10, 100_000);
    // The first compaction hashes records, and the second one blocks.
    for compaction in 1..=2 {
        let steps = steps_to_compact_overwrite(&mut store, 0);
        assert!(steps >= 400 / STEP_RECORDS, "{compaction}: {steps} steps");
    }
}
