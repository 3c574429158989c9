//! Tests of the store's segment handling: merging, deletion, corruption and import.

use bytes::{Bytes, BytesMut};
use kvorum_proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use kvorum_proto::ids::LeaseId;
use kvorum_proto::mvccpb::KeyValue;
use kvorum_storage::segment::{Segment, SegmentId};
use prost::Message as _;

use super::disk::{FakeSegmentDisk, encode_segment, open_segment};
use crate::range::RangeError;
use crate::watch::{
    MessagesAndBytes, StreamId, WatchHub, WatchHubConfig, WatchHubInput, WatchHubOutput,
};
use crate::{
    HistoryPageLimits, Interval, RecordImportError, Revision, SavedHashes, Store, StoreJob,
    StoreReadError, StoreRestoreError, StoreScrubber, UNWRITTEN_RUNS_MAX, View,
};

const KEYS: usize = 20;

pub(super) fn put(store: &mut Store, key: usize, value: usize) {
    let (key, value) = (format!("key-{key:02}"), format!("value {value:04}"));
    let mut txn = store.begin();
    txn.put(key.as_bytes(), value.as_bytes(), LeaseId(0));
    assert!(txn.finish().is_some());
}

pub(super) fn delete(store: &mut Store, key: usize) {
    let key = Bytes::from(format!("key-{key:02}"));
    let mut txn = store.begin();
    assert_eq!(txn.delete_range(&Interval::single(key)).len(), 1);
    assert!(txn.finish().is_some());
}

pub(super) fn write_segment(
    disk: &mut FakeSegmentDisk,
    store: &mut Store,
    keys: impl IntoIterator<Item = usize>,
) {
    keys.into_iter().for_each(|key| put(store, key, 0));
    store.seal_active_run();
    disk.run_all_jobs(store);
}

/// Puts every key six times, spread over several segments.
fn store_with_written_segments(disk: &mut FakeSegmentDisk) -> Store {
    let mut store = Store::new();
    store.set_flush_threshold_bytes(600);
    for round in 0..6 {
        (0..KEYS).for_each(|key| put(&mut store, key, round));
    }
    delete(&mut store, 3);
    store.seal_active_run();
    disk.run_all_jobs(&mut store);
    store.check_invariants();
    store
}

pub(super) fn compact(store: &mut Store, revision: i64) {
    store.compact(revision).expect("revision exists");
    while store.compact_step(100).expect("undamaged").pending {}
}

pub(super) fn write_checkpoint(disk: &mut FakeSegmentDisk, store: &mut Store) {
    disk.pending_checkpoint = Some(store.checkpoint_image());
    disk.run_all_jobs(store);
    assert!(disk.try_commit_checkpoint(store));
}

pub(super) fn all_keys_request() -> RangeRequest {
    RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        ..Default::default()
    }
}

#[test]
fn merge_source_segments_are_kept_while_checkpoint_lists_them() {
    let mut disk = FakeSegmentDisk::default();
    let mut store = store_with_written_segments(&mut disk);
    write_checkpoint(&mut disk, &mut store);
    let before: Vec<_> = disk.files.keys().copied().collect();
    compact(&mut store, 100);
    // A checkpoint started before the merge lists the merge's sources.
    disk.pending_checkpoint = Some(store.checkpoint_image());
    assert!(store.try_start_merge());
    disk.run_all_jobs(&mut store);
    let retired = store.segment_counts().retired;
    assert!(retired > 0);
    assert!(disk.try_commit_checkpoint(&mut store));
    disk.run_all_jobs(&mut store);
    assert!(before.iter().all(|id| disk.files.contains_key(id)));
    disk.crash_and_restore().check_invariants();

    write_checkpoint(&mut disk, &mut store);
    disk.run_all_jobs(&mut store);
    let left = before.iter().filter(|id| disk.files.contains_key(id));
    assert_eq!(left.count(), before.len() - retired);
    assert_eq!(store.segment_counts().retired, 0);
    disk.crash_and_restore().check_invariants();
}

#[test]
fn merging_drops_dead_records_and_combines_small_segments() {
    let mut disk = FakeSegmentDisk::default();
    let mut store = store_with_written_segments(&mut disk);
    let view = store.view();
    let all = view.range(&all_keys_request()).expect("readable");
    let old = view.range(&RangeRequest {
        revision: 50,
        ..all_keys_request()
    });
    let newest = store.current_revision();
    compact(&mut store, newest);
    let counts = store.segment_counts();
    assert!(
        counts.segments > 5 && counts.live_bytes * 3 < counts.stored_bytes,
        "{counts:?}"
    );
    while store.try_start_merge() {
        disk.run_all_jobs(&mut store);
        store.check_invariants();
    }
    let counts = store.segment_counts();
    assert!(
        counts.segments <= 3 && counts.live_bytes * 10 > counts.stored_bytes * 7,
        "{counts:?}"
    );
    assert_eq!(store.view().range(&all_keys_request()).as_ref(), Ok(&all));
    assert_eq!(
        view.range(&RangeRequest {
            revision: 50,
            ..all_keys_request()
        }),
        old,
        "old views must not change"
    );
}

#[test]
fn merging_fully_dead_segment_writes_no_file() {
    let mut disk = FakeSegmentDisk::default();
    let mut store = Store::new();
    put(&mut store, 1, 1);
    delete(&mut store, 1);
    store.seal_active_run();
    put(&mut store, 2, 1);
    store.seal_active_run();
    disk.run_all_jobs(&mut store);
    let newest = store.current_revision();
    compact(&mut store, newest);
    assert!(store.try_start_merge());
    disk.run_all_jobs(&mut store);
    store.check_invariants();
    assert_eq!(store.segment_counts().segments, 1);
    assert_eq!(store.view().count(&Interval::all(), 0), Ok(1));
}

#[test]
fn store_is_backlogged_with_too_many_unwritten_runs() {
    let mut disk = FakeSegmentDisk::default();
    let mut store = Store::new();
    for run in 0..=UNWRITTEN_RUNS_MAX {
        assert!(!store.is_backlogged());
        put(&mut store, run, 1);
        store.seal_active_run();
    }
    assert!(store.is_backlogged());
    disk.run_one_job(&mut store, 2);
    assert!(!store.is_backlogged());
}

/// Restores a view from corrupted segments. Returns `None` if the restore detects the corruption.
fn restore_corrupted_view(
    disk: &FakeSegmentDisk,
    store: &mut Store,
    mut corrupt: impl FnMut(&mut BytesMut),
) -> Option<View> {
    let image = store.checkpoint_image();
    let segments = image.segments.iter().map(|id| {
        let mut file = BytesMut::from(disk.files[id].clone());
        corrupt(&mut file);
        Segment::open(*id, file.freeze()).ok()
    });
    let segments = segments.collect::<Option<Vec<_>>>()?;
    Some(Store::restore(&image, segments).ok()?.view())
}

/// Each flipped bit is detected either when the segment is opened or when it is read.
#[test]
fn flipped_segment_bit_is_detected_and_never_served() {
    let mut disk = FakeSegmentDisk::default();
    let mut store = Store::new();
    for round in 0..2 {
        (0..3).for_each(|key| put(&mut store, key, round));
    }
    delete(&mut store, 2);
    store.seal_active_run();
    disk.run_all_jobs(&mut store);
    let (length, intact) = (disk.files[&SegmentId(1)].len(), store.view());
    let bounds = HistoryPageLimits {
        revisions_max: 100,
        bytes_max: usize::MAX,
        revision_events_max: usize::MAX,
    };
    let history = |view: &View| view.history_page(2, bounds).map(|history| history.batches);
    let (mut at_open, mut at_read) = (0, 0);
    for bit in 0..length * 8 {
        let flip = |file: &mut BytesMut| file[bit / 8] ^= 1 << (bit % 8);
        let Some(view) = restore_corrupted_view(&disk, &mut store, flip) else {
            at_open += 1;
            continue;
        };
        at_read += 1;
        let refused = matches!(history(&view), Err(StoreReadError::Damaged(_)));
        assert!(refused, "bit {bit}");
        assert!(view.hash_kv(0).is_err() && view.records().any(|record| record.is_err()));
        if let Ok(reply) = view.single_key_reply(view.look_up_many(&[b"key-00"])[0]) {
            let expected = intact.single_key_reply(intact.key_metadata(b"key-00"));
            assert_eq!(Ok(reply), expected, "bit {bit}");
        }
        for revision in 1..=intact.current_revision() {
            let request = RangeRequest {
                revision,
                ..all_keys_request()
            };
            match view.range(&request) {
                Err(StoreReadError::Damaged(damage)) => assert_eq!(damage.segment, SegmentId(1)),
                result => assert_eq!(result, intact.range(&request), "bit {bit}"),
            }
        }
    }
    assert!(at_open > 100 && at_read > 100, "{at_open} {at_read}");
}

/// Restores a store whose values are corrupt on disk, so any operation that succeeds on it has read no
/// values.
pub(super) fn restore_with_corrupt_values(disk: &FakeSegmentDisk, store: &mut Store) -> Store {
    restore_with_corrupt_values_in(disk, store, |_| true)
}

fn restore_with_corrupt_values_in(
    disk: &FakeSegmentDisk,
    store: &mut Store,
    should_corrupt: impl Fn(SegmentId) -> bool,
) -> Store {
    let image = store.checkpoint_image();
    let segments = image.segments.iter().map(|id| {
        let file = &disk.files[id];
        if !should_corrupt(*id) {
            return Segment::open(*id, file.clone()).expect("segment is intact");
        }
        let text: &[u8] = b"value ";
        let mut corrupt = BytesMut::from(file.clone());
        for at in 0..file.len() - text.len() {
            if &file[at..at + text.len()] == text {
                corrupt[at] = b'V';
            }
        }
        Segment::open(*id, corrupt.freeze()).expect("frames are checked when they are read")
    });
    Store::restore(&image, segments.collect()).expect("frames are not read")
}

#[test]
fn record_lengths_of_new_keys_come_from_segment_tables() {
    let mut disk = FakeSegmentDisk::default();
    let mut store = Store::new();
    (0..200).for_each(|key| put(&mut store, key, 0));
    // These writes land in the segment's last block, whose records must therefore be read.
    put(&mut store, 0, 1);
    delete(&mut store, 1);
    store.seal_active_run();
    disk.run_all_jobs(&mut store);
    let image = store.checkpoint_image();
    let file = &disk.files[&image.segments[0]];
    let none = SavedHashes::default();
    let stored = |view: &View| -> Vec<usize> {
        let lengths = view.db_record_lengths(&none);
        let lengths = lengths.map(|length| length.expect("undamaged").pair_bytes);
        lengths.collect()
    };
    let expected: Vec<usize> = store
        .view()
        .db_records(&none)
        .map(|stored| stored.expect("undamaged").pair.len())
        .collect();
    assert_eq!(stored(&store.view()), expected);
    // Overwrite the first blocks to prove that they are not read.
    let (first, unread) = (file.len() / 100, file.len() / 4);
    let mut corrupt = BytesMut::from(file.clone());
    corrupt[first..unread].fill(0xff);
    let segment = Segment::open(image.segments[0], corrupt.freeze());
    let segment = segment.expect("frames are checked when they are read");
    let store = Store::restore(&image, vec![segment]).expect("frames are not read");
    assert_eq!(stored(&store.view()), expected);
    assert!(store.view().db_records(&none).any(|stored| stored.is_err()));
}

#[test]
fn key_listings_counts_and_writes_read_no_values() {
    let mut disk = FakeSegmentDisk::default();
    let mut store = store_with_written_segments(&mut disk);
    let keys_only = RangeRequest {
        keys_only: true,
        sort_order: 2,
        sort_target: 3,
        ..all_keys_request()
    };
    let keys = store.view().range(&keys_only);
    let whole = store.view().range(&all_keys_request()).expect("undamaged");
    let count_bytes = 2;
    let all = whole.encoded_len(None) - count_bytes;
    let within = |limit| {
        store
            .view()
            .range_with_byte_limit(&all_keys_request(), limit)
            .map(|reply| reply.read_all().expect("undamaged"))
    };
    assert_eq!(within(all), Ok(whole.clone()));
    assert_eq!(within(all - 1), Err(RangeError::TooLarge { bytes: all }));
    let mut store = restore_with_corrupt_values(&disk, &mut store);
    let view = store.view();
    assert_eq!(view.range(&keys_only), keys);
    let count_only = RangeRequest {
        count_only: true,
        ..all_keys_request()
    };
    assert_eq!(
        view.range(&count_only).map(|reply| reply.count),
        Ok(KEYS as i64 - 1)
    );
    assert_eq!(view.live_keys(&Interval::all()).count(), KEYS - 1);
    assert!(view.get(b"key-00").is_err() && view.range(&all_keys_request()).is_err());
    put(&mut store, 0, 7);
    delete(&mut store, 1);
    assert_eq!(
        store
            .view()
            .key_metadata(b"key-00")
            .map(|change| change.version()),
        Some(7)
    );
    assert!(
        store.view().get(b"key-00").is_ok(),
        "the new pair is in memory"
    );
}

#[test]
fn corruption_stops_compaction_merge_and_watch_hub() {
    let mut disk = FakeSegmentDisk::default();
    let mut intact = store_with_written_segments(&mut disk);
    let mut store = restore_with_corrupt_values(&disk, &mut intact);
    let config = WatchHubConfig {
        cluster: kvorum_proto::ids::ClusterId(1),
        member: kvorum_proto::ids::MemberId(2),
        message_bytes_max: 1024,
        progress_interval: std::time::Duration::ZERO,
        leaderless_max: std::time::Duration::ZERO,
        seed: 0,
    };
    let mut hub = WatchHub::new(config, View::default());
    let window = MessagesAndBytes {
        messages: 10,
        bytes: 1000,
    };
    let (stream, requires_leader) = (StreamId(1), false);
    let opened = WatchHubInput::StreamOpened {
        stream,
        window,
        requires_leader,
    };
    let now = kvorum_proto::ids::Moment::default();
    hub.step(now, opened);
    let request = WatchCreateRequest {
        key: Bytes::from_static(b"key-00"),
        start_revision: 1,
        ..Default::default()
    };
    let (view, denied) = (View::default(), None);
    let create = WatchHubInput::Create {
        stream,
        request,
        view,
        denied,
    };
    hub.step(now, create);
    while hub.take_output().is_some() {}
    let view = store.view();
    hub.step(now, WatchHubInput::Compacted { view });
    assert!(!hub.catch_up(usize::MAX));
    let outputs: Vec<_> = std::iter::from_fn(|| hub.take_output()).collect();
    assert!(
        matches!(outputs[..], [WatchHubOutput::Damaged(_)]),
        "{outputs:?}"
    );

    let refused = store.compact(100);
    assert!(matches!(refused, Err(StoreReadError::Damaged(_))));

    compact(&mut intact, 92);
    let mut store = restore_with_corrupt_values(&disk, &mut intact);
    assert!(store.try_start_merge());
    let Some(StoreJob::Write(mut image)) = store.take_job() else {
        panic!("expected a write job for the merge");
    };
    let mut steps = (0..100).map(|_| image.next_chunk(1000));
    assert!(steps.any(|step| step.is_err()));
}

/// The test corrupts a segment, so a compaction that reads it again would fail.
#[test]
fn compaction_does_not_reread_unaffected_segments() {
    let mut disk = FakeSegmentDisk::default();
    let mut store = Store::new();
    (0..KEYS).for_each(|key| put(&mut store, key, 0));
    store.seal_active_run();
    (0..KEYS).for_each(|key| put(&mut store, KEYS + key, 1));
    disk.run_all_jobs(&mut store);
    // The first compaction after a segment was written has to read it.
    for _ in 0..2 {
        let newest = store.current_revision();
        compact(&mut store, newest);
        put(&mut store, KEYS, 2);
    }
    let [id] = store.checkpoint_image().segments[..1] else {
        panic!("expected a segment");
    };
    let mut corrupt = BytesMut::from(disk.files[&id].clone());
    corrupt[100] ^= 1;
    let corrupt = open_segment(id, corrupt.freeze());
    store.view.log.replace_runs(&[id], Some(corrupt));
    let newest = store.current_revision();
    compact(&mut store, newest);

    put(&mut store, 0, 3);
    let newest = store.current_revision();
    store.compact(newest).expect("revision exists");
    assert!(
        store.compact_step(1000).is_err(),
        "a segment that loses a record must be read"
    );
}

#[test]
fn restore_rejects_segments_that_do_not_match_checkpoint() {
    let mut disk = FakeSegmentDisk::default();
    let mut store = store_with_written_segments(&mut disk);
    let image = store.checkpoint_image();
    let open = |id: &SegmentId| open_segment(*id, disk.files[id].clone());
    let all: Vec<Segment> = image.segments.iter().map(open).collect();
    let refused = |segments: &[usize]| {
        let segments = segments.iter().map(|number| all[*number].clone());
        Store::restore(&image, segments.collect()).err()
    };
    let every: Vec<usize> = (0..all.len()).collect();
    assert_eq!(refused(&every), None);
    let missing = StoreRestoreError::MissingSegment {
        listed: image.segments[all.len() - 1],
    };
    assert_eq!(refused(&every[..all.len() - 1]), Some(missing));
    assert!(matches!(
        refused(&[1, 0]),
        Some(StoreRestoreError::SegmentMismatch { .. })
    ));
    let mut older = image.clone();
    older.current_revision = 20;
    let later = Store::restore(&older, all.clone()).err();
    assert!(
        matches!(later, Some(StoreRestoreError::NewerThanCheckpoint { .. })),
        "{later:?}"
    );
    let mut smaller = image.clone();
    smaller.sizes.in_use_bytes -= 1;
    let other = Store::restore(&smaller, all.clone()).err();
    assert!(
        matches!(other, Some(StoreRestoreError::SizeMismatch { .. })),
        "{other:?}"
    );
}

#[test]
fn import_rejects_malformed_and_unordered_records() {
    let check = |at: (i64, i64), is_tombstone, stored: &[u8]| {
        let mut store = Store::new();
        put(&mut store, 1, 1);
        let (main, sub) = at;
        let pair = KeyValue::decode(stored).expect("valid protobuf");
        store.import_record(Revision { main, sub }, is_tombstone, &pair)
    };
    // An encoded `KeyValue`: key "a", create revision 3, mod revision 3, version 1.
    let pair = b"\x0a\x01a\x10\x03\x18\x03\x20\x01";
    assert_eq!(check((3, 0), false, pair), Ok(()));
    assert_eq!(check((3, 0), true, b"\x0a\x01a"), Ok(()));
    assert!(matches!(
        check((2, 0), false, pair),
        Err(RecordImportError::OutOfOrder { .. })
    ));
    for (at, is_tombstone, stored) in [
        ((4, 0), false, &pair[..]),
        ((3, -1), false, pair),
        ((3, 0), false, b"\x0a\x01a\x10\x03\x18\x03"),
        ((3, 0), true, b"\x10\x03"),
    ] {
        let refused = check(at, is_tombstone, stored);
        assert!(
            matches!(refused, Err(RecordImportError::Malformed { .. })),
            "{at:?} {stored:?}"
        );
    }
}

#[test]
fn scrubber_repeats_covers_new_segments_and_finds_corruption() {
    let mut disk = FakeSegmentDisk::default();
    let mut store = store_with_written_segments(&mut disk);
    let mut scrub = StoreScrubber::default();
    let mut full_pass = |store: &Store| {
        let (mut bytes, mut steps) = (0, 0);
        loop {
            let step = scrub.step(&store.view(), 50).expect("nothing is damaged");
            if step.pass_complete {
                return (bytes, steps);
            }
            bytes += step.bytes;
            steps += 1;
        }
    };
    let first = full_pass(&store);
    assert!(first.0 as u64 > store.segment_counts().stored_bytes);
    assert!(first.1 > 4, "a step is bounded: {first:?}");
    assert_eq!(full_pass(&store), first, "the next pass must start over");
    put(&mut store, 0, 9);
    store.seal_active_run();
    disk.run_all_jobs(&mut store);
    assert!(full_pass(&store).0 > first.0, "new files are read, too");
    let damaged = restore_with_corrupt_values(&disk, &mut store);
    let mut scrub = StoreScrubber::default();
    let found = std::iter::repeat_with(|| scrub.step(&damaged.view(), 50)).take(1000);
    assert!(
        found.into_iter().any(|step| step.is_err()),
        "the scrubber must detect corruption"
    );
}

#[test]
fn cached_segment_hashes_survive_restart() {
    let mut disk = FakeSegmentDisk::default();
    let mut store = store_with_written_segments(&mut disk);
    // The second compaction caches the hashes of segments older than the first compaction's revision.
    for key in [KEYS, KEYS + 1] {
        let newest = store.current_revision();
        compact(&mut store, newest);
        put(&mut store, key, 1);
    }
    store.seal_active_run();
    disk.run_all_jobs(&mut store);
    let image = store.checkpoint_image();
    assert!(image.segment_hashes.len() > 5, "{:?}", image.segment_hashes);
    let kept: Vec<SegmentId> = image
        .segment_hashes
        .iter()
        .map(|kept| kept.segment)
        .collect();
    let restored = restore_with_corrupt_values_in(&disk, &mut store, |id| kept.contains(&id));
    let finished = [restored, store].map(|mut store| {
        put(&mut store, KEYS + 2, 1);
        let newest = store.current_revision();
        store.compact(newest).expect("revision exists");
        loop {
            let step = store.compact_step(7).expect("no damaged file is read");
            if let Some(finished) = step.finished {
                return finished;
            }
        }
    });
    assert_eq!(finished[0], finished[1]);
}

#[test]
fn as_many_segments_as_in_80_gb_are_restored_exported_and_merged() {
    const SEGMENTS: usize = 10_000;
    let (mut disk, mut store) = (FakeSegmentDisk::default(), Store::new());
    store.set_flush_threshold_bytes(1);
    (0..SEGMENTS).for_each(|key| put(&mut store, key, 0));
    disk.run_all_jobs(&mut store);
    // The second compaction caches the hashes of the segments below the first.
    let newest = store.current_revision();
    compact(&mut store, newest - 1);
    compact(&mut store, newest);
    write_checkpoint(&mut disk, &mut store);
    let image = store.checkpoint_image();
    assert_eq!(image.segments.len(), SEGMENTS);
    assert_eq!(image.segment_hashes.len(), SEGMENTS - 1);
    let read_all = |store: &Store| store.view().range(&all_keys_request()).expect("readable");
    let all = read_all(&store);

    let mut store = disk.crash_and_restore();
    assert_eq!(store.checkpoint_image(), image);

    let (exported, encoders) = store.view().export_segments(SegmentId(1 << 24));
    let segments = encoders
        .into_iter()
        .map(|it| open_segment(it.id(), encode_segment(it).expect("not empty")));
    let received = Store::restore(&exported, segments.collect()).expect("export is valid");
    assert_eq!(read_all(&received), all);

    assert!(store.try_start_merge());
    disk.run_all_jobs(&mut store);
    assert_eq!(store.segment_counts().segments, 1);
    assert_eq!(read_all(&store), all);
}
