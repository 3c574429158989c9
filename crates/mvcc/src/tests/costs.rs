//! The cost of reads, measured in index entries visited.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::ids::LeaseId;

use super::segments::all_keys_request;
use crate::btree::ENTRIES_YIELDED;
use crate::{CreationOrder, Interval, Store, View};

const KEYS: usize = 20_000;
const PAGE: usize = 500;
/// Extra index entries that reading a page visits: both ends of the scan, plus one to detect whether more
/// follow.
const PAGE_OVERHEAD: usize = 3;

fn numbered_key(number: usize) -> Bytes {
    format!("key/{number:06}").into()
}

fn put_numbered_key(store: &mut Store, number: usize) {
    let mut txn = store.begin();
    txn.put(
        &numbered_key(number),
        &Bytes::from_static(b"value"),
        LeaseId(0),
    );
    txn.finish();
}

/// Runs a range request. Returns the number of pairs, the response's `count` and the number of index entries
/// visited.
fn measure_range_cost(view: &View, request: &RangeRequest) -> (usize, i64, usize) {
    ENTRIES_YIELDED.set(0);
    let reply = view.range(request).expect("readable");
    (reply.records.len(), reply.count, ENTRIES_YIELDED.get())
}

#[test]
fn page_and_count_costs_are_independent_of_store_size() {
    let mut store = Store::new();
    (0..KEYS).for_each(|number| put_numbered_key(&mut store, number));
    let old = store.current_revision();
    // A client lists page by page while others write.
    (0..50).for_each(|number| put_numbered_key(&mut store, KEYS + number));
    let from = KEYS / 3;
    let page = RangeRequest {
        key: numbered_key(from),
        range_end: Bytes::from_static(b"\0"),
        limit: PAGE as i64,
        ..RangeRequest::default()
    };
    let count_only = RangeRequest {
        count_only: true,
        ..page.clone()
    };
    let keys_only = RangeRequest {
        keys_only: true,
        ..page.clone()
    };
    let descending = RangeRequest {
        sort_order: 2,
        ..page.clone()
    };
    for (revision, more) in [(0, 50), (old, 0)] {
        let at = |request: &RangeRequest| RangeRequest {
            revision,
            ..request.clone()
        };
        let view = store.view();
        let count = (KEYS - from + more) as i64;
        let (pairs, counted, visited) = measure_range_cost(&view, &at(&count_only));
        assert_eq!((pairs, counted), (0, count));
        // A count at an older revision visits the changes since then.
        let written_since = if revision == 0 { 0 } else { 50 + 1 };
        assert!(visited <= written_since, "{visited} entries for a count");
        for request in [&page, &keys_only, &descending] {
            let (pairs, counted, visited) = measure_range_cost(&view, &at(request));
            assert_eq!((pairs, counted), (PAGE, count));
            assert!(
                // A descending scan must skip the keys created after the revision.
                visited <= PAGE + PAGE_OVERHEAD + 2 * written_since,
                "{visited} entries for a page of {PAGE}"
            );
        }
    }
}

/// Reading a change takes far longer than passing a key, the more so if its value is large.
#[test]
fn old_count_scans_the_keys_if_the_changes_since_would_take_longer() {
    let mut store = Store::new();
    (0..1000).for_each(|number| put_numbered_key(&mut store, number));
    let old = store.current_revision();
    for _ in 0..100 {
        let mut txn = store.begin();
        txn.put(b"large", &vec![0; 50_000], LeaseId(0));
        txn.finish();
    }
    let request = RangeRequest {
        revision: old,
        count_only: true,
        ..all_keys_request()
    };
    assert_eq!(measure_range_cost(&store.view(), &request), (0, 1000, 1001));
}

fn delete(store: &mut Store, key: Bytes, range_end: Bytes) {
    let mut txn = store.begin();
    txn.delete_range(&Interval::from_wire(key, range_end));
    txn.finish();
}

#[test]
fn cost_estimate_is_cheap_and_finds_heavy_ranges() {
    const CAP: usize = 100;
    let mut store = Store::new();
    (0..2000).for_each(|number| put_numbered_key(&mut store, number));
    delete(&mut store, numbered_key(1000), numbered_key(1500));
    let mut txn = store.begin();
    txn.put(b"large", &vec![0; CAP << 10], LeaseId(0));
    txn.finish();
    type Change = fn(&mut RangeRequest);
    let cases: [(Change, bool); 9] = [
        (|_| {}, false),
        (|it| it.limit = 0, true),
        (|it| (it.limit, it.count_only) = (0, true), false),
        (|it| (it.sort_target, it.sort_order) = (2, 1), true),
        (|it| it.min_mod_revision = 900, true),
        (|it| it.revision = 900, true),
        (|it| it.key = numbered_key(1000), true),
        (|it| it.key = "large".into(), true),
        (|it| (it.key, it.keys_only) = ("large".into(), true), false),
    ];
    for (change, is_heavy) in cases {
        let mut request = RangeRequest {
            limit: 10,
            ..all_keys_request()
        };
        change(&mut request);
        ENTRIES_YIELDED.set(0);
        assert_eq!(
            store.view().range_cost(&request, CAP) > CAP,
            is_heavy,
            "{request:?}"
        );
        assert!(ENTRIES_YIELDED.get() <= CAP + PAGE_OVERHEAD, "{request:?}");
    }
}

#[test]
fn lock_queue_takes_constant_work_per_waiter() {
    const WAITERS: usize = 1000;
    let (mut store, mut order) = (Store::new(), CreationOrder::default());
    let mut predecessor = |store: &Store, waiter: usize| {
        let found = order.last_created_before(&store.view(), &Interval::all(), waiter as i64 + 2);
        found.unwrap()
    };
    let number = |waiter| waiter * 7919 % WAITERS;
    let key = |waiter| numbered_key(number(waiter));
    ENTRIES_YIELDED.set(0);
    for waiter in 0..WAITERS {
        put_numbered_key(&mut store, number(waiter));
        assert_eq!(predecessor(&store, waiter), waiter.checked_sub(1).map(key));
    }
    for waiter in 0..WAITERS {
        assert_eq!(predecessor(&store, waiter), None);
        // The owner unlocks and queues up again with the same key.
        delete(&mut store, key(waiter), Bytes::new());
        put_numbered_key(&mut store, number(waiter));
    }
    assert!(
        ENTRIES_YIELDED.get() < 5 * WAITERS,
        "{}",
        ENTRIES_YIELDED.get()
    );
    store.compact(store.current_revision()).unwrap();
    while store.compact_step(usize::MAX).unwrap().pending {}
    assert_eq!(predecessor(&store, 3 * WAITERS - 1), Some(key(WAITERS - 2)));
}
