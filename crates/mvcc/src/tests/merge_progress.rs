//! Merges free the disk space of dead records, however they overlap with compactions.

use super::disk::FakeSegmentDisk;
use super::segments::{compact, delete, write_checkpoint, write_segment};
use crate::{Interval, Store};

/// Returns the dead bytes that are left.
fn merge_all(disk: &mut FakeSegmentDisk, store: &mut Store) -> u64 {
    while store.try_start_merge() {
        disk.run_all_jobs(store);
    }
    store.check_invariants();
    let counts = store.segment_counts();
    counts.stored_bytes - counts.live_bytes
}

#[test]
fn merges_keep_up_while_a_compaction_is_always_pending() {
    let (mut disk, mut store) = (FakeSegmentDisk::default(), Store::new());
    store.compact(1).expect("revision exists");
    for _ in 0..5 {
        write_segment(&mut disk, &mut store, 0..50);
        let revision = store.current_revision();
        store.compact(revision).expect("revision exists");
        while store.compact_step(7).expect("undamaged").finished.is_none() {}
        assert!(store.is_compacting());
        assert_eq!(merge_all(&mut disk, &mut store), 0);
    }
}

#[test]
fn next_merge_frees_records_compacted_mid_merge() {
    let (mut disk, mut store) = (FakeSegmentDisk::default(), Store::new());
    // The oldest segment would be merged anyway.
    write_segment(&mut disk, &mut store, [99]);
    write_segment(&mut disk, &mut store, (0..50).chain(0..50));
    let before = store.current_revision();
    write_segment(&mut disk, &mut store, 0..50);
    compact(&mut store, before);
    assert!(store.try_start_merge());
    compact(&mut store, before + 50);
    disk.run_all_jobs(&mut store);
    assert_eq!(merge_all(&mut disk, &mut store), 0);
}

#[test]
fn tight_disk_holds_one_small_merge_at_a_time() {
    let (mut disk, mut store) = (FakeSegmentDisk::default(), Store::new());
    for first in [0, 50, 100] {
        let keys = first..first + 50;
        write_segment(&mut disk, &mut store, keys.clone().chain(keys));
    }
    let revision = store.current_revision();
    compact(&mut store, revision);
    let one_segment = store.segment_counts().live_bytes / 2;
    for _ in 0..3 {
        assert!(store.try_start_merge_on_tight_disk(one_segment));
        disk.run_all_jobs(&mut store);
        assert_eq!(store.segment_counts().retired, 1);
        assert!(!store.try_start_merge_on_tight_disk(one_segment));
        write_checkpoint(&mut disk, &mut store);
        disk.run_all_jobs(&mut store);
    }
    let counts = store.segment_counts();
    assert_eq!(counts.stored_bytes, counts.live_bytes);
}

/// Guards against keeping every tombstone for as long as the oldest segment stays mostly live.
#[test]
fn tombstones_behind_a_live_segment_are_freed_without_reviving_keys() {
    let (mut disk, mut store) = (FakeSegmentDisk::default(), Store::new());
    write_segment(&mut disk, &mut store, 0..200);
    store.set_flush_threshold_bytes(1000);
    for round in 0..20 {
        delete(&mut store, round);
        let keys = 1000 + 50 * round..1050 + 50 * round;
        write_segment(&mut disk, &mut store, keys.clone());
        keys.for_each(|key| delete(&mut store, key));
        write_segment(&mut disk, &mut store, [199]);
        let revision = store.current_revision();
        compact(&mut store, revision);
        while store.try_start_merge() {
            disk.run_all_jobs(&mut store);
            write_checkpoint(&mut disk, &mut store);
            disk.run_all_jobs(&mut store);
            let restarted = disk.crash_and_restore();
            let counts = [&restarted, &store].map(|it| it.view().count(&Interval::all(), 0));
            assert_eq!(counts[0], counts[1]);
        }
        let dead = merge_all(&mut disk, &mut store);
        assert!(dead < 3000, "{dead} dead bytes in round {round}");
    }
}
