//! Counts the server's allocations and wakeups per request. Nothing is timed, so machine load does not
//! matter.
//!
//! A full server runs in this process on a Unix socket. The client sends pre-encoded batches on one connection
//! and reads into a preallocated buffer, so every counted allocation is the server's. The budgets leave a
//! little headroom, but not enough for an extra task, channel or copy per request. Fsync is disabled, because
//! disk latency would affect which thread writes and which is woken.

#![allow(clippy::unwrap_used)] // Test code.

mod client;
mod load;

use std::alloc::System;

use kvorum_embed::Server;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

use client::NonAllocatingGrpcClient;
use load::RequestWorkload;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Requests per socket write.
const BATCH: usize = 64;
/// Lets tables grow and threads start before measuring.
const WARM_UP_BATCHES: usize = 50;
const MEASURED_BATCHES: usize = 150;

struct PerRequestBudget {
    allocations: f64,
    wake_ups: f64,
}

impl PerRequestBudget {
    fn new(allocations: f64, wake_ups: f64) -> Self {
        Self {
            allocations,
            wake_ups,
        }
    }
}

#[test]
fn requests_take_few_allocations_and_wakeups() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("client");
    let builder = Server::builder().temporary_data_dir().free_ports();
    let builder = builder.client_url(&format!("unix://{}", socket.display()));
    let server = builder.flag("unsafe-no-fsync", "true").start().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(server.ready()).unwrap();
    let mut client = NonAllocatingGrpcClient::connect(&socket).unwrap();
    client.create_leases_and_keys();
    let mut report = Vec::new();
    for (load, budget) in [
        (RequestWorkload::put(), PerRequestBudget::new(0.6, 0.2)),
        (RequestWorkload::txn(), PerRequestBudget::new(0.5, 0.2)),
        (RequestWorkload::range(), PerRequestBudget::new(0.06, 0.1)),
        (
            RequestWorkload::keep_alive(),
            PerRequestBudget::new(0.1, 0.2),
        ),
    ] {
        let mut batch = client.encode_batch(&load, BATCH);
        for _ in 0..WARM_UP_BATCHES {
            client.send_batch_and_read_responses(&mut batch);
        }
        let (wake_ups, region) = (count_server_wakeups(), Region::new(ALLOCATOR));
        for _ in 0..MEASURED_BATCHES {
            client.send_batch_and_read_responses(&mut batch);
        }
        let counted = region.change();
        let per_request = |count: usize| count as f64 / (BATCH * MEASURED_BATCHES) as f64;
        let allocations = per_request(counted.allocations + counted.reallocations);
        let woken = per_request(count_server_wakeups() - wake_ups);
        report.push(format!(
            "{}: {allocations:.2} allocations, {woken:.3} wake-ups",
            load.name
        ));
        assert!(
            allocations <= budget.allocations && woken <= budget.wake_ups,
            "{} exceeds its per-request budget: {report:#?}",
            load.name
        );
    }
    for (load, all_max) in [
        (RequestWorkload::put(), 2.0),
        (RequestWorkload::large_put(), 3.0),
    ] {
        let (core, all) = check_sequential_put_wakeups(&mut client, &load, all_max);
        report.push(format!(
            "sequential {}: {all:.3} wake-ups, {core:.3} of the core thread",
            load.name
        ));
    }
    eprintln!("per request: {report:#?}");
}

/// Returns the wakeups per put of the core thread and of all threads. The connection should drive the state
/// machines itself, and its own response must not wake it, which would make the runtime wake a second worker.
/// Apart from the disk, thread switches dominate a single put's latency.
fn check_sequential_put_wakeups(
    client: &mut NonAllocatingGrpcClient,
    load: &RequestWorkload,
    all_max: f64,
) -> (f64, f64) {
    const PUTS: usize = 500;
    const CORE_MAX: f64 = 0.5;
    let mut batch = client.encode_batch(load, 1);
    client.send_batch_and_read_responses(&mut batch);
    let (core, all) = (count_thread_wakeups(is_core_thread), count_server_wakeups());
    for _ in 0..PUTS {
        client.send_batch_and_read_responses(&mut batch);
    }
    let per_put = |count: usize| count as f64 / PUTS as f64;
    let woken = (
        per_put(count_thread_wakeups(is_core_thread) - core),
        per_put(count_server_wakeups() - all),
    );
    // A single CPU means a single worker, which must not block on the disk.
    let runs_inline = std::thread::available_parallelism().is_ok_and(|count| count.get() > 1);
    assert!(
        !runs_inline || woken.0 <= CORE_MAX && woken.1 <= all_max,
        "a sequential {} wakes the core thread and all threads {woken:?} times",
        load.name
    );
    woken
}

fn is_core_thread(thread: &str) -> bool {
    thread == "core"
}

/// Voluntary context switches of all threads except the client's.
fn count_server_wakeups() -> usize {
    count_thread_wakeups(|thread| thread != client::THREAD)
}

/// `is_counted` selects threads by name.
fn count_thread_wakeups(is_counted: impl Fn(&str) -> bool) -> usize {
    let mut sum = 0;
    for task in std::fs::read_dir("/proc/self/task").unwrap().flatten() {
        let read = |name| std::fs::read_to_string(task.path().join(name)).unwrap_or_default();
        if !is_counted(read("comm").trim()) {
            continue;
        }
        let status = read("status");
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        sum += line.map_or(0, |count| count.trim().parse::<usize>().unwrap());
    }
    sum
}
