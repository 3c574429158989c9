//! Views must not see what the writer appends to the key histories that they share.

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};

use kvorum_proto::ids::LeaseId;

use super::segments::all_keys_request;
use crate::Store;

fn overwrite(store: &mut Store) {
    let mut txn = store.begin();
    txn.put(b"hot", &(txn.revision() + 1).to_be_bytes(), LeaseId(0));
    txn.finish();
}

#[test]
fn view_is_stable_while_another_thread_appends() {
    let (mut store, mut shared_rounds) = (Store::new(), 0);
    for _ in 0..100 {
        overwrite(&mut store);
        let (view, start, is_done) = (store.view(), Barrier::new(2), AtomicBool::new(false));
        let history = view.index.history(b"hot").unwrap();
        let read = || {
            let pair = view.get(b"hot").unwrap().unwrap();
            assert_eq!(pair.value(), view.current.to_be_bytes());
            // Whichever change the buffer shows last, it must be completely written.
            let newest = history.live_at(i64::MAX).unwrap();
            assert_eq!(newest.version(), newest.mod_revision().main - 1);
            newest.mod_revision().main
        };
        std::thread::scope(|threads| {
            threads.spawn(|| {
                start.wait();
                while !is_done.load(Ordering::Relaxed) {
                    read();
                }
            });
            start.wait();
            (0..40).for_each(|_| overwrite(&mut store));
            is_done.store(true, Ordering::Relaxed);
        });
        shared_rounds += usize::from(read() > view.current);
    }
    assert!(
        shared_rounds > 50,
        "only {shared_rounds} views shared a buffer"
    );
}

#[test]
fn pending_range_ignores_later_writes_of_its_transaction() {
    let mut store = Store::new();
    for _ in 0..100 {
        let mut txn = store.begin();
        txn.put(b"first", b"", LeaseId(0));
        let expected = txn.range(&all_keys_request()).unwrap();
        let pending = txn.defer_range(&all_keys_request());
        txn.put(b"hot", b"", LeaseId(0));
        txn.finish();
        assert_eq!(pending.evaluate().unwrap().read_all().unwrap(), expected);
    }
}
