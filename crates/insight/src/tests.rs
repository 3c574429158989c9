//! Checks sizes and histories against the store's records, with scans that are interrupted at random.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;
use kvorum_mvcc::{Interval, KvRecord, RECORD_OVERHEAD_BYTES, STORE_BASE_BYTES, Store, View};
use kvorum_proto::folders::{Folders, UsageTally};
use kvorum_proto::ids::LeaseId;
use kvorum_proto::kvorumpb::{HistoryRequest, UsageRequest, UsageRow};
use kvorum_proto::mvccpb::KeyValue;
use kvorum_proto::prefix_end;

use crate::{HistoryScan, KeyInterval, KeySpanSet, usage_step};

fn random_key(random: &mut Rng, bytes_max: usize) -> Bytes {
    (0..random.usize(1..=bytes_max))
        .map(|_| b"/ab"[random.usize(..3)])
        .collect()
}

/// Calls `check` with the kept records after each write, often during a compaction.
fn for_random_stores(check: impl Fn(&View, &[KvRecord], &mut Rng)) {
    for seed in 0..10 {
        let (mut store, random) = (Store::new(), &mut Rng::with_seed(seed));
        for _ in 0..120 {
            let (earlier, mut txn) = (store.view(), store.begin());
            for _ in 0..random.usize(1..5) {
                let key = random_key(random, 4);
                match random.usize(..3) {
                    0 => _ = txn.delete_range(&Interval::single(key)),
                    _ => _ = txn.put(&key, &vec![7; random.usize(..300)], LeaseId(0)),
                }
            }
            drop(txn.finish());
            if random.usize(..20) == 0 {
                // It fails if the revision is compacted already.
                _ = store.compact((store.current_revision() - random.i64(0..9)).max(1));
            }
            store.compact_step(5).unwrap();
            // The earlier view shares histories with the store, and must not show the last write.
            let records: Vec<_> = earlier.records().map(Result::unwrap).collect();
            check(&earlier, &records, random);
        }
    }
}

#[test]
fn usage_in_steps_equals_the_sum_of_records() {
    for_random_stores(|view, records, random| {
        let mut request = UsageRequest {
            prefix: random_key(random, 2).slice(1..),
            depth: random.u32(1..3),
            limit: random.u32(1..5),
            ..UsageRequest::default()
        };
        let (folders, mut sums) = (
            Folders::new(Bytes::new(), request.depth),
            BTreeMap::<_, UsageRow>::new(),
        );
        // The deletes at the compacted revision do not count against the quota.
        let counts =
            |it: &&KvRecord| !it.is_tombstone() || it.mod_revision().main > view.compact_revision();
        for record in records
            .iter()
            .filter(counts)
            .filter(|it| it.key().starts_with(&request.prefix))
        {
            let name = folders.folder_of(record.key(), request.prefix.len());
            let (row, bytes) = (
                sums.entry(name).or_default(),
                record.storage_encoding().len() as u64 + RECORD_OVERHEAD_BYTES,
            );
            row.prefix = Bytes::copy_from_slice(name);
            match view.key_metadata(record.key()).map(|it| it.mod_revision())
                == Some(record.mod_revision())
            {
                true => (row.keys, row.live_bytes) = (row.keys + 1, row.live_bytes + bytes),
                false => row.history_bytes += bytes,
            }
        }
        let mut expected = Vec::from_iter(sums.into_values());
        expected.sort_by_key(|row| Reverse((row.live_bytes + row.history_bytes, row.keys)));
        expected.truncate(request.limit as usize);

        let (all, mut tally) = (
            KeySpanSet::new([KeyInterval::prefix(b"")]),
            UsageTally::new(request.limit),
        );
        loop {
            let step = usage_step(view, &all, &request, || random.usize(..15) == 0);
            tally.add_step(&step);
            request.cursor = step.cursor;
            if request.cursor.is_empty() {
                break;
            }
        }
        let (rows, total) = tally.into_largest();
        assert_eq!(rows, expected);
        if request.prefix.is_empty() {
            assert_eq!(
                STORE_BASE_BYTES + total.live_bytes + total.history_bytes,
                view.quota_bytes()
            );
        }
    });
}

#[test]
fn history_pages_list_each_kept_revision_once() {
    for_random_stores(|view, records, random| {
        let key = random_key(random, 2);
        let mut expected = BTreeMap::new();
        for record in records.iter().filter(|it| it.key().starts_with(&key)) {
            let (puts, deletes, first) = expected
                .entry(Reverse(record.mod_revision().main))
                .or_insert((0_u64, 0_u64, record.to_key_value()));
            if record.key() <= &first.key[..] {
                *first = record.to_key_value();
            }
            *(if record.is_tombstone() { deletes } else { puts }) += 1;
        }
        let mut request = HistoryRequest {
            range_end: prefix_end(&key),
            key,
            limit: random.u32(1..9),
            ..HistoryRequest::default()
        };
        let mut listed = Vec::new();
        loop {
            let mut scan = HistoryScan::new(view.clone(), &request).unwrap();
            let steps = std::iter::repeat_with(|| scan.step(|| random.usize(..5) == 0).unwrap());
            let page = steps.flatten().next().unwrap();
            listed.extend(
                page.changes
                    .into_iter()
                    .map(|it| (Reverse(it.revision), (it.puts, it.deletes, it.kv.unwrap()))),
            );
            request.revision = page.next_revision;
            if request.revision == 0 {
                break;
            }
        }
        assert_eq!(listed, Vec::from_iter(expected));
    });
}

/// Also returns the number of pages.
fn list_events(view: &View, prefix: &Bytes, revision: i64) -> (Vec<KeyValue>, usize) {
    let mut request = HistoryRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        revision,
        events_from: Some(0),
        ..HistoryRequest::default()
    };
    let (mut events, mut pages) = (Vec::new(), 0);
    while request.events_from.is_some() {
        let mut scan = HistoryScan::new(view.clone(), &request).unwrap();
        let page = scan.step(|| false).unwrap().unwrap();
        assert!(page.changes.is_empty());
        events.extend(page.events);
        request.events_from = Some(page.next_event).filter(|it| *it > 0);
        pages += 1;
    }
    (events, pages)
}

#[test]
fn revision_events_match_stored_records() {
    for_random_stores(|view, records, random| {
        let (prefix, revision) = (
            random_key(random, 1),
            random.i64(1..=view.current_revision()),
        );
        let expected = records
            .iter()
            .filter(|it| it.mod_revision().main == revision && it.key().starts_with(&prefix))
            .map(|it| KeyValue {
                value: Bytes::new(),
                ..it.to_key_value()
            });
        assert_eq!(
            list_events(view, &prefix, revision).0,
            Vec::from_iter(expected)
        );
    });
}

#[test]
fn large_revision_is_paged_without_duplicates() {
    let mut store = Store::new();
    let mut txn = store.begin();
    let keys =
        Vec::from_iter((0..50).map(|it| format!("/{}/{it}", if it < 25 { "a" } else { "b" })));
    for key in &keys {
        _ = txn.put(key.as_bytes(), &vec![7; 100_000], LeaseId(0));
    }
    drop(txn.finish());
    let (events, pages) = list_events(&store.view(), &"/b/".into(), 2);
    assert_eq!(
        Vec::from_iter(events.into_iter().map(|it| it.key)),
        keys[25..]
    );
    assert_eq!(pages, 5);
}

#[test]
fn whole_history_takes_turns_in_proportion_to_its_size() {
    let count_turns = |revisions: usize| {
        let mut store = Store::new();
        for revision in 0..revisions {
            let mut txn = store.begin();
            for key in 0..20 {
                _ = txn.put(format!("/{revision}/{key}").as_bytes(), b"", LeaseId(0));
            }
            drop(txn.finish());
        }
        let mut request = HistoryRequest {
            key: "/".into(),
            range_end: "0".into(),
            limit: 50,
            ..HistoryRequest::default()
        };
        let mut turns = 0;
        loop {
            let mut scan = HistoryScan::new(store.view(), &request).unwrap();
            let page = scan.step(|| {
                turns += 1;
                false
            });
            request.revision = page.unwrap().unwrap().next_revision;
            if request.revision == 0 {
                return turns;
            }
        }
    };
    let (few, many) = (count_turns(200), count_turns(2000));
    assert!(many < 13 * few, "{few} and {many}");
}

#[test]
fn leading_separator_is_no_level_of_folders() {
    for (key, prefix, separator, depth, folder) in [
        ("/a/b/c", "", "", 0, "/a/"),
        ("/a/b/c", "/a", "/", 1, "/a/b/"),
        ("/a/b/c", "/a/", "/", 1, "/a/b/"),
        ("/a/b/c", "", "/", 3, "/a/b/c"),
        ("a::b:c::d", "", "::", 2, "a::b:c::"),
    ] {
        let folders = Folders::new(separator.into(), depth);
        assert_eq!(
            folders.folder_of(key.as_bytes(), prefix.len()),
            folder.as_bytes()
        );
    }
}
