//! Measures the time to restore a store from its segments, and the memory that its index uses.
//!
//! `cargo run --release -p kvorum-mvcc --example restore -- KEYS` writes KEYS pairs of 64 + 256 bytes in
//! scattered order, builds the segments in memory and restores a second store from them.

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "a measurement tool"
)]

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kvorum_mvcc::{Interval, Store, StoreJob};
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::ids::LeaseId;
use kvorum_storage::segment::{HISTORY_SEGMENT_BYTES, Segment, SegmentChunk};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Puts per revision.
const BATCH: usize = 100;

fn main() {
    let argument = std::env::args().nth(1);
    let keys: u64 = argument.map_or(1_000_000, |text| {
        text.parse().expect("the argument must be a number of keys")
    });
    let mut store = Store::new();
    store.set_flush_threshold_bytes(HISTORY_SEGMENT_BYTES);
    let mut segments: Vec<Segment> = Vec::new();

    let start = thread_cpu_time();
    fill_store(&mut store, keys, &mut segments);
    let elapsed = thread_cpu_time() - start;
    println!("CPU time to put {keys} keys and encode their segments: {elapsed:.2?}");
    let files: u64 = segments.iter().map(Segment::file_bytes).sum();
    let grown = anonymous_rss_bytes() - files as i64;
    let overhead = grown / keys as i64 - 64;
    println!(
        "memory use including records not yet in a segment: {grown} bytes, {overhead} per key on \
         top of its 64 bytes"
    );
    measure_range_reads(&store);

    let image = store.checkpoint_image();
    write_pending_segments(&mut store, &mut segments);
    // Keep the old store alive. Otherwise its memory would be reused and hide the growth.
    let old = store;
    segments.sort_by_key(Segment::first_revision);
    let before = anonymous_rss_bytes();
    let start = thread_cpu_time();
    let store = Store::restore(&image, segments)
        .expect("the store must restore from the segments just written");
    let elapsed = thread_cpu_time() - start;
    let index = anonymous_rss_bytes().saturating_sub(before);
    println!(
        "CPU time to restore the store from {} segments: {elapsed:.2?}",
        image.segments.len()
    );
    let overhead = index / keys as i64 - 64;
    println!("index memory use: {index} bytes, {overhead} per key on top of its 64 bytes");
    measure_range_reads(&store);
    drop(old);
}

fn fill_store(store: &mut Store, keys: u64, segments: &mut Vec<Segment>) {
    let value = [b'v'; 256];
    let mut number = 0;
    while number < keys {
        let mut txn = store.begin();
        for _ in 0..BATCH {
            // Scatter the keys: multiplying by an odd constant permutes the key numbers.
            let scattered = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let key = format!(
                "/registry/pods/namespace-{:04}/{scattered:034x}",
                scattered >> 54
            );
            txn.put(&key.as_bytes()[..64], &value, LeaseId(0));
            number += 1;
        }
        txn.finish();
        write_pending_segments(store, segments);
    }
}

fn write_pending_segments(store: &mut Store, segments: &mut Vec<Segment>) {
    while let Some(StoreJob::Write(mut image)) = store.take_job() {
        let mut file = BytesMut::new();
        loop {
            match image
                .next_chunk(1 << 20)
                .expect("encoding a segment must not find damaged records")
            {
                SegmentChunk::Chunk(chunk) => file.extend_from_slice(&chunk),
                SegmentChunk::Last(chunk) => {
                    file.extend_from_slice(&chunk);
                    break;
                }
                SegmentChunk::Empty => return drop(store.on_segment_written(image.id(), None)),
            }
        }
        // Copy to drop spare capacity, so that memory use equals file length.
        let file = Bytes::copy_from_slice(&file);
        let segment = Segment::open(image.id(), file).expect("the segment just written must open");
        segments.push(segment.clone());
        store.on_segment_written(image.id(), Some(segment));
    }
}

fn measure_range_reads(store: &Store) {
    let view = store.view();
    let request = RangeRequest {
        key: Bytes::from_static(b"/registry/pods/namespace-0500"),
        range_end: Bytes::from_static(b"\0"),
        limit: 10_000,
        ..RangeRequest::default()
    };
    for keys_only in [false, true] {
        let request = RangeRequest {
            keys_only,
            ..request.clone()
        };
        let mut times: Vec<_> = (0..9)
            .map(|_| {
                let start = thread_cpu_time();
                let reply = view
                    .range(&request)
                    .expect("the range request must succeed");
                let bytes = reply.encode(None).len();
                (thread_cpu_time() - start, reply.records.len(), bytes)
            })
            .collect();
        times.sort();
        let (took, pairs, bytes) = times[times.len() / 2];
        println!("listed {pairs} pairs (keys only: {keys_only}): {took:.2?}, {bytes} bytes");
    }
    let count = view.count(&Interval::all(), 0);
    println!("total key count: {count:?}");
}

/// Returns this thread's CPU time, which unlike wall time does not depend on other load on the machine.
fn thread_cpu_time() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat")
        .expect("reading the thread's CPU time requires Linux");
    let nanoseconds = text.split(' ').next().map(str::parse);
    Duration::from_nanos(
        nanoseconds
            .expect("schedstat must not be empty")
            .expect("the CPU time in schedstat must be a number"),
    )
}

fn anonymous_rss_bytes() -> i64 {
    let status =
        std::fs::read_to_string("/proc/self/status").expect("reading memory use requires Linux");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"));
    let number = line.and_then(|line| line.split_whitespace().next());
    number.map_or(0, |kib| {
        kib.parse::<i64>().expect("RssAnon must be a number") * 1024
    })
}
