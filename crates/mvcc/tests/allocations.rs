//! Counts allocations per write in the steady state.
//!
//! This is a separate binary because the allocator counts the whole process. As in the server, a view is
//! published after each batch, so the next batch finds all nodes shared.

#![allow(clippy::unwrap_used)] // Test helpers may panic.

use std::alloc::System;

use bytes::Bytes;
use kvorum_mvcc::{Interval, Store, View};
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::ids::LeaseId;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Enough writes to fill the largest history chunk of each of [`MANY_KEYS`] keys, so that amortized costs are
/// included.
const WRITES: usize = 61 * MANY_KEYS;
const MANY_KEYS: usize = 1_000;
const VALUE: [u8; 256] = [b'v'; 256];

struct WriteWorkload {
    store: Store,
    /// A view held by readers, so that writes have to copy what it shares.
    published: View,
    keys: Vec<Vec<u8>>,
    /// Index of the current key. Advances by a stride that is coprime with the number of keys.
    at: usize,
}

impl WriteWorkload {
    fn new(keys: usize, writes_of_each: usize) -> Self {
        let store = Store::new();
        let mut load = WriteWorkload {
            published: store.view(),
            store,
            keys: (0..keys)
                .map(|key| format!("key-{key:06}").into())
                .collect(),
            at: 0,
        };
        load.run_puts(keys * writes_of_each, 64);
        load
    }

    fn next_key(&mut self) -> usize {
        const STEP: usize = 7919;
        self.at = (self.at + STEP) % self.keys.len();
        self.at
    }

    fn run_puts(&mut self, writes: usize, batch: usize) {
        for write in 0..writes {
            let key = self.next_key();
            let mut txn = self.store.begin();
            txn.put(&self.keys[key], &VALUE, LeaseId(0));
            txn.finish().unwrap();
            if write % batch == 0 {
                self.published = self.store.view();
            }
        }
    }

    /// Each transaction takes two keys, and deletes each if it exists or else puts it.
    fn run_puts_and_deletes(&mut self, writes: usize, batch: usize) {
        for write in 0..writes / 2 {
            let pair = [self.next_key(), self.next_key()];
            let mut txn = self.store.begin();
            for key in pair {
                let key = &self.keys[key];
                if txn.view().key_metadata(key).is_none() {
                    txn.put(key, &VALUE, LeaseId(0));
                } else {
                    txn.delete_range(&Interval::single(Bytes::copy_from_slice(key)));
                }
            }
            txn.finish().unwrap();
            if write * 2 % batch == 0 {
                self.published = self.store.view();
            }
        }
    }
}

/// Returns the average number of allocations per write. `write` must perform [`WRITES`] writes.
fn allocations_per_write(write: impl FnOnce()) -> f64 {
    let region = Region::new(ALLOCATOR);
    write();
    let counted = region.change();
    (counted.allocations + counted.reallocations) as f64 / WRITES as f64
}

#[test]
fn steady_writes_take_few_allocations() {
    let mut report = Vec::new();
    let mut check = |case: &str, allocations: f64, limit: f64| {
        report.push(format!(
            "{case}: {allocations:.3} per write, {limit} at most"
        ));
        assert!(allocations <= limit, "too many allocations: {report:#?}");
    };
    let mut few = WriteWorkload::new(64, 100);
    check(
        "64 keys",
        allocations_per_write(|| few.run_puts(WRITES, 64)),
        0.3,
    );
    check(
        "one at a time",
        allocations_per_write(|| few.run_puts(WRITES, 1)),
        0.3,
    );
    let mut many = WriteWorkload::new(MANY_KEYS, 30);
    check(
        "1,000 keys",
        allocations_per_write(|| many.run_puts(WRITES, 64)),
        0.3,
    );
    check(
        "large batches",
        allocations_per_write(|| many.run_puts(WRITES, 1_000)),
        0.3,
    );
    let mut held: Vec<View> = Vec::new();
    let held_views = allocations_per_write(|| {
        for _ in 0..WRITES / MANY_KEYS {
            held = vec![many.store.view()];
            many.run_puts(MANY_KEYS, 64);
        }
    });
    check("long-lived reader", held_views, 0.3);
    // This case has a higher allocation limit: deletes allocate a result list, and so do batches of two
    // events.
    let mut mixed = WriteWorkload::new(64, 100);
    let puts_and_deletes = allocations_per_write(|| mixed.run_puts_and_deletes(WRITES, 64));
    check("puts and deletes", puts_and_deletes, 3.0);
    eprintln!("{report:#?}");
    assert_lists_take_no_memory_per_key();
}

/// Not a test of its own, which would run at the same time and disturb the counts.
fn assert_lists_take_no_memory_per_key() {
    let view = WriteWorkload::new(100_000, 1).store.view();
    for (sort_target, limit, keys_only) in
        [(0, 0, false), (0, 0, true), (3, 10, false), (4, 10, false)]
    {
        let request = RangeRequest {
            range_end: Bytes::from_static(&[0]),
            sort_order: 2,
            sort_target,
            limit,
            keys_only,
            ..RangeRequest::default()
        };
        let region = Region::new(ALLOCATOR);
        view.range_with_byte_limit(&request, usize::MAX).unwrap();
        let (bytes, estimate) = (region.change().bytes_allocated, view.range_memory(&request));
        assert!(
            bytes <= estimate && estimate < 512 << 10,
            "{bytes} bytes, estimated {estimate}, for {request:?}"
        );
    }
}
