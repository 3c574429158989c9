//! Scenarios for one member with a large store.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::{Fixture, Group, Size, Spec, Stage, accept, churn, steady_puts};
use crate::api;
use crate::endpoint::Endpoint;
use crate::keys::KeySpace;
use crate::load::{self, Kind, Load};
use crate::measure::{self, Run, Times};
use crate::results::Outcome;
use crate::tally::Window;
use crate::target::Target;
use crate::usage::Memory;

const MEGABYTE: f64 = 1e6;

pub(super) fn groups(size: Size) -> Vec<Group> {
    let mut groups = vec![wide(size), busy(size), churn::group(size)];
    if size != Size::Quick {
        groups.extend([restart_large(size), larger_than_memory(size)]);
    }
    groups
}

fn wide_keys(count: u64) -> KeySpace {
    KeySpace {
        count,
        key_bytes: 64,
        value_bytes: 256,
    }
}

/// Memory, reads, snapshots and restarts with many keys.
fn wide(size: Size) -> Group {
    let keys = wide_keys(size.pick(2000, 1_000_000, 1_000_000));
    let count_label = size.pick("2,000", "1 M", "1 M");
    let list = Load {
        keys,
        limit: size.pick(100, 10_000, 10_000),
        ..Load::new(Kind::List)
    };
    let page = Load {
        keys,
        limit: 500,
        ..Load::new(Kind::Page)
    };
    Group {
        fixture: Fixture::filled(1, keys).large(),
        scenarios: vec![
            memory(&format!("memory with {count_label} keys of 64 B and 256 B values")),
            Spec::load_on_fixture(
                "list-wide",
                &format!("list {} of {count_label} keys", list.limit),
                list,
            ),
            Spec::load_on_fixture(
                "page-wide",
                &format!("page of 500 of {count_label} keys with count"),
                page,
            ),
            snapshot(&format!("snapshot of {count_label} keys on an idle member")),
            restart("restart", &format!("restart with {count_label} keys")),
        ],
    }
}

fn memory(description: &str) -> Spec {
    let run_round = |context: &mut Stage<'_>| {
        let memory = Memory::of(&context.servers.target().pids)?;
        Ok(memory_figures(Outcome::default(), memory))
    };
    with_memory(Spec::new("memory", description, run_round)).long()
}

fn with_memory(spec: Spec) -> Spec {
    spec.figure("anonymous", "memory, anonymous", "MB")
        .figure("resident", "memory, with mapped files", "MB")
        .figure("peak", "peak resident memory", "MB")
}

fn memory_figures(outcome: Outcome, memory: Memory) -> Outcome {
    outcome
        .figure("anonymous", memory.anonymous_bytes as f64 / MEGABYTE)
        .figure("resident", memory.resident_bytes as f64 / MEGABYTE)
        .figure("peak", memory.peak_bytes as f64 / MEGABYTE)
}

fn snapshot(description: &str) -> Spec {
    let run_round = |context: &mut Stage<'_>| {
        let began = Instant::now();
        let bytes = api::snapshot(context.servers.target().first()?)? as f64;
        let seconds = began.elapsed().as_secs_f64();
        Ok(Outcome::default()
            .figure("rate", bytes / seconds / MEGABYTE)
            .figure("bytes", bytes / MEGABYTE))
    };
    Spec::new("snapshot", description, run_round)
        .figure("rate", "speed", "MB/s")
        .figure("bytes", "size", "MB")
}

fn restart(name: &str, description: &str) -> Spec {
    let run_round = |context: &mut Stage<'_>| {
        let (before, revision) = api::count(context.servers.target().first()?)?;
        let began = Instant::now();
        context.servers.end(0)?;
        let ended = began.elapsed();
        let started = context.servers.restart(0)?;
        let target = context.servers.target();
        let memory = Memory::of(&target.pids)?;
        let after = api::count(target.first()?)?;
        ensure!(
            after == (before, revision),
            "restart changed the store: {before} keys at revision {revision} before, {after:?} after"
        );
        let outcome = Outcome::default()
            .figure("end", ended.as_secs_f64())
            .figure("start", started.as_secs_f64());
        Ok(memory_figures(outcome, memory))
    };
    let spec = Spec::new(name, description, run_round)
        .figure("end", "time from SIGTERM to exit", "s")
        .figure("start", "time from start to first response", "s");
    with_memory(spec).long()
}

/// Fixed-rate puts during compaction, snapshots and space reclamation.
fn busy(size: Size) -> Group {
    let keys = KeySpace::short(size.pick(500, 100_000, 100_000), 256);
    let revisions = size.pick(1000, 200_000, 1_000_000);
    let rate = size.pick(200.0, 1000.0, 1000.0);
    let overwrite = move |context: &Stage<'_>| load::fill(keys, revisions, &context.servers.target());
    let puts = move || Load {
        slice_seconds: Some(size.pick(0.1, 0.1, 0.5)),
        ..steady_puts(keys, rate)
    };
    let count_label = size.pick("1,000", "200,000", "1 M");
    let compaction = Spec::new(
        "put-compaction",
        &format!("put, 1,000 per second, while {count_label} revisions are compacted"),
        move |context| {
            overwrite(context)?;
            quiet_and(context, &puts(), "compaction", |endpoint, _| {
                let (_, revision) = api::count(endpoint)?;
                api::compact(endpoint, revision, true)?;
                Ok(None)
            })
        },
    );
    let snapshot = Spec::new(
        "put-snapshot",
        "put, 1,000 per second, while snapshots are saved",
        move |context| {
            quiet_and(context, &puts(), "snapshot", |address, window| {
                let (began, mut bytes) = (Instant::now(), 0);
                while Instant::now() < window.until {
                    bytes += api::snapshot(address)?;
                }
                Ok(Some(
                    bytes as f64 / began.elapsed().as_secs_f64() / MEGABYTE,
                ))
            })
        },
    );
    let reclaim = reclaim(size, puts());
    let overwritten = format!("{count_label} overwrites before each round");
    Group {
        fixture: Fixture::filled(1, keys).large(),
        scenarios: vec![
            compaction
                .written(&overwritten)
                .figure("seconds", "compaction", "s"),
            snapshot
                .figure("seconds", "time until the last snapshot completes", "s")
                .figure("result", "snapshot throughput", "MB/s"),
            reclaim,
        ],
    }
}

/// Interleaves two key sets, overwrites one and compacts, leaving every old segment half dead. Kvorum then
/// merges segments by itself, while etcd needs Defragment. The window starts after the compaction and is
/// short enough for the merge to fill most of it.
///
/// This is the only guard against merges that sync in large bursts, which delays WAL writes and raises p99.
fn reclaim(size: Size, puts: Load) -> Spec {
    const VALUE_BYTES: usize = 16 << 10;
    const WINDOW_MAX: Duration = Duration::from_secs(3);
    let retained = KeySpace {
        count: size.pick(50, 12_000, 20_000),
        key_bytes: 32,
        value_bytes: VALUE_BYTES,
    };
    let overwritten = KeySpace {
        key_bytes: 40,
        ..retained
    };
    let description = "put, 1,000 per second, while half of the disk space is reclaimed";
    let run_round = move |context: &mut Stage<'_>| {
        let target = context.servers.target();
        let endpoint = target.first()?;
        std::thread::scope(|scope| {
            let preloader = scope.spawn(|| load::fill(retained, retained.count, &target));
            load::fill(overwritten, overwritten.count, &target)?;
            preloader.join().expect("the preload thread does not panic")
        })?;
        load::fill(overwritten, overwritten.count, &target)?;
        let quiet = context.run(&puts, &target)?;
        let (_, revision) = api::count(endpoint)?;
        accept_timeout(api::compact(endpoint, revision, true))?;
        let times = Times {
            window: context.times.window.min(WINDOW_MAX),
            ..context.times
        };
        let (run, (took, copied)) = measure::run_during(&puts, &target, times, move |window| {
            give_back(endpoint, window)
        })?;
        ensure!(
            size == Size::Smoke || copied.is_none_or(|bytes| bytes > 0.0),
            "no segment merge ran during the measurement window"
        );
        let mut outcome = Outcome::default()
            .phase("quiet", quiet)
            .phase("reclaim", accept(run)?)
            .figure("seconds", took.as_secs_f64());
        if let Some(bytes) = copied {
            outcome = outcome.figure("copied", bytes / MEGABYTE);
        }
        Ok(outcome)
    };
    Spec::new("put-reclaim", description, run_round)
        .written(&format!(
            "{} and {}, interleaved; the second set twice",
            retained.in_words(),
            overwritten.in_words()
        ))
        .figure("seconds", "Defragment", "s")
        .figure("copied", "written by segment merges during the run", "MB")
}

/// Defragments at the start of the window. Returns the duration and, for Kvorum, the bytes written by segment
/// merges in the window.
fn give_back(endpoint: &Endpoint, window: Window) -> Result<(Duration, Option<f64>)> {
    const COPIED: &str = "kvorum_copier_bytes_total";
    let wait = |until: Instant| {
        std::thread::sleep(until.saturating_duration_since(Instant::now()));
    };
    wait(window.from);
    let before = api::metric(endpoint, COPIED)?;
    let began = Instant::now();
    api::defragment(endpoint)?;
    let took = began.elapsed();
    wait(window.until);
    let after = api::metric(endpoint, COPIED)?;
    Ok((
        took,
        before.zip(after).map(|(before, after)| after - before),
    ))
}

/// A compaction continues even if its request times out.
fn accept_timeout(result: Result<()>) -> Result<()> {
    result.or_else(|error| {
        let timed_out = format!("{error:#}").contains("request timed out");
        if timed_out { Ok(()) } else { Err(error) }
    })
}

/// Measures puts alone and then during `task`. Records the task's duration as `seconds` and its return value
/// as `result`. If its request times out, the server keeps working, so only those figures are dropped.
fn quiet_and(
    context: &Stage<'_>,
    puts: &Load,
    name: &str,
    task: impl FnOnce(&Endpoint, Window) -> Result<Option<f64>> + Send,
) -> Result<Outcome> {
    let target = context.servers.target();
    let endpoint = target.first()?;
    let quiet = context.run(puts, &target)?;
    let (run, (took, result)) = measure::run_during(puts, &target, context.times, move |window| {
        std::thread::sleep(window.from.saturating_duration_since(Instant::now()));
        let began = Instant::now();
        match task(endpoint, window) {
            Ok(result) => Ok((Some(began.elapsed()), result)),
            Err(error) if format!("{error:#}").contains("request timed out") => Ok((None, None)),
            Err(error) => Err(error),
        }
    })?;
    let mut outcome = Outcome::default()
        .phase("quiet", quiet)
        .phase(name, accept(run)?);
    if let Some(took) = took {
        outcome = outcome.figure("seconds", took.as_secs_f64());
    }
    if let Some(result) = result {
        outcome = outcome.figure("result", result);
    }
    Ok(outcome)
}

fn restart_large(size: Size) -> Group {
    let keys = wide_keys(size.pick(3000, 10_000_000, 10_000_000));
    let count_label = size.pick("3,000", "10 M", "10 M");
    Group {
        fixture: Fixture::filled(1, keys).large(),
        scenarios: vec![restart(
            "restart-large",
            &format!("restart with {count_label} keys"),
        )],
    }
}

/// Compares 1 GB and 20 GB of data under a 4 GiB memory limit that includes the page cache.
fn larger_than_memory(size: Size) -> Group {
    const VALUE_BYTES: usize = 1024;
    let limit = size.pick(1 << 30, 4 << 30, 4 << 30);
    let count = |bytes: u64| bytes / VALUE_BYTES as u64;
    let small = KeySpace::short(count(size.pick(1 << 20, 1 << 30, 1 << 30)), VALUE_BYTES);
    let large = KeySpace::short(count(size.pick(2 << 20, 20 << 30, 20 << 30)), VALUE_BYTES);
    let rate = size.pick(200.0, 1000.0, 1000.0);
    let measured =
        move |context: &Stage<'_>, keys: KeySpace, target: &Target| -> Result<(Run, Run)> {
            load::fill(keys, keys.count, target)?;
            // Let the preloaded data reach the disk before measuring.
            std::thread::sleep(Duration::from_secs(1).min(context.times.window));
            let reads = Load {
                keys,
                ..Load::sequential(Kind::Range)
            };
            let puts = context.run(&steady_puts(keys, rate), target)?;
            Ok((puts, context.run(&reads, target)?))
        };
    let run_round = move |context: &mut Stage<'_>| {
        let target = context.servers.target();
        let (small_puts, small_reads) = measured(context, small, &target)?;
        let (large_puts, large_reads) = measured(context, large, &target)?;
        Ok(Outcome::default()
            .phase("puts on 1 GB", small_puts)
            .phase("puts on 20 GB", large_puts)
            .phase("reads of 1 GB", small_reads)
            .phase("reads of 20 GB", large_reads))
    };
    let description =
        "20 GB of data with 4 GiB of memory: put, 1,000 per second; range, sequential";
    Group {
        fixture: Fixture {
            memory_bytes: Some(limit),
            ..Fixture::fresh(1).large()
        },
        scenarios: vec![
            Spec::new("larger-than-memory", description, run_round)
                .written(&format!("{}, then {}", small.in_words(), large.in_words()))
                .long(),
        ],
    }
}
