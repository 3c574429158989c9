//! Tests of lists that are too large to be read at once.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_proto::ids::LeaseId;

use super::disk::FakeSegmentDisk;
use super::segments::{all_keys_request, restore_with_corrupt_values};
use crate::Store;
use crate::range::{RangeError, RangePageIter};

const KEYS: usize = 300;

fn key(number: usize) -> String {
    format!("key-{number:03}")
}

/// Values have between 8 and 9,000 bytes, and sort like their keys.
fn value(number: usize) -> String {
    format!("{number:08}{}", "x".repeat(number * 997 % 9000))
}

fn put(store: &mut Store, key: &str, value: &str) {
    let mut txn = store.begin();
    txn.put(key.as_bytes(), value.as_bytes(), LeaseId(0));
    assert!(txn.finish().is_some());
}

/// A third of the records are in a segment, a third in a sealed run and a third in the active run.
fn store_with_records_in_every_kind_of_run() -> Store {
    let mut store = Store::new();
    for number in 0..KEYS {
        put(&mut store, &key(number), &value(number));
        if number == KEYS / 3 {
            store.seal_active_run();
            FakeSegmentDisk::default().run_all_jobs(&mut store);
        } else if number == 2 * KEYS / 3 {
            store.seal_active_run();
        }
    }
    store
}

#[test]
fn large_list_returns_every_value_in_the_requested_order() {
    let view = store_with_records_in_every_kind_of_run().view();
    for target in [SortTarget::Key, SortTarget::Mod, SortTarget::Value] {
        for order in [SortOrder::Ascend, SortOrder::Descend] {
            let request = RangeRequest {
                sort_target: target.into(),
                sort_order: order.into(),
                limit: KEYS as i64 - 1,
                ..all_keys_request()
            };
            let mut expected: Vec<_> = (0..KEYS).map(value).collect();
            if order == SortOrder::Descend {
                expected.reverse();
            }
            expected.pop();
            let whole = view.range(&request).expect("undamaged");
            let values = whole.records.iter().map(|record| record.value());
            assert!(
                values.eq(expected.iter().map(String::as_bytes)),
                "{target:?} {order:?}"
            );

            let lazy = view
                .range_with_byte_limit(&request, usize::MAX)
                .expect("undamaged");
            let header = Some(&b"header"[..]);
            assert_eq!(lazy.encoded_len(header), whole.encoded_len(header));
            let chunks: Result<Vec<Bytes>, _> = lazy.into_chunks(header).collect();
            assert!(chunks.expect("undamaged").concat() == whole.encode(header));
        }
    }
}

#[test]
fn large_range_stream_returns_every_value() {
    let view = store_with_records_in_every_kind_of_run().view();
    let pages = RangePageIter::new(view, &all_keys_request(), 1 << 20).expect("a plain range");
    let records = pages.flat_map(|page| {
        page.expect("undamaged")
            .reply
            .read_all()
            .unwrap()
            .records
            .into_vec()
    });
    assert!(
        records
            .map(|record| record.value_bytes())
            .eq((0..KEYS).map(value))
    );
}

#[test]
fn large_list_detects_corruption_while_streaming() {
    let (mut disk, mut store) = (FakeSegmentDisk::default(), Store::new());
    (0..KEYS).for_each(|number| put(&mut store, &key(number), &value(number)));
    put(&mut store, &key(KEYS), "value to corrupt");
    store.seal_active_run();
    disk.run_all_jobs(&mut store);
    let intact = store.view().range(&all_keys_request()).expect("undamaged");
    let view = restore_with_corrupt_values(&disk, &mut store).view();
    assert!(view.range(&all_keys_request()).is_err());
    // The size of an oversized range comes from the index.
    let oversized = view.range_with_byte_limit(&all_keys_request(), 0);
    assert!(matches!(oversized, Err(RangeError::TooLarge { .. })));

    let lazy = view.range_with_byte_limit(&all_keys_request(), usize::MAX);
    let chunks = lazy.expect("the last value is unread").into_chunks(None);
    let chunks: Vec<_> = chunks.collect();
    assert!(chunks.iter().any(Result::is_err));
    let sent: Vec<Bytes> = chunks.into_iter().map_while(Result::ok).collect();
    let (sent, intact) = (sent.concat(), intact.encode(None));
    assert!(intact.starts_with(&sent) && sent.len() > intact.len() / 2);
}

#[test]
fn list_of_keys_continues_in_each_chunk_where_the_last_one_has_ended() {
    let mut store = Store::new();
    (0..KEYS).for_each(|number| put(&mut store, &(key(number) + &value(number)), "value"));
    for order in [SortOrder::Ascend, SortOrder::Descend] {
        let request = RangeRequest {
            sort_order: order.into(),
            keys_only: true,
            limit: KEYS as i64 - 1,
            ..all_keys_request()
        };
        let lazy = store.view().range_with_byte_limit(&request, usize::MAX);
        let chunks = lazy.expect("undamaged").into_chunks(None);
        let chunks = Vec::from_iter(chunks.map(|chunk| chunk.expect("undamaged")));
        assert!(chunks.iter().all(|chunk| chunk.len() < 48 << 10));
        assert!(
            chunks.concat()
                == store
                    .view()
                    .range(&request)
                    .expect("undamaged")
                    .encode(None)
        );
    }
}
