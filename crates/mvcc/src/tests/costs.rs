//! The cost of reads, measured in index entries visited.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::ids::LeaseId;

use crate::btree::ENTRIES_YIELDED;
use crate::{Store, View};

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
