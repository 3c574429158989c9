//! Scenarios for one member with a large store.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::{
    ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize, churn,
    ensure_no_failed_calls, fixed_rate_puts, lease, watch_cache,
};
use crate::api;
use crate::endpoint::ServerEndpoint;
use crate::keys::KeySpace;
use crate::load::{self, LoadConfig, LoadKind};
use crate::measure::{self, RunDurations, RunResult};
use crate::results::RoundOutcome;
use crate::tally::MeasurementWindow;
use crate::target::TargetServers;
use crate::usage::MemoryUsage;

const MEGABYTE: f64 = 1e6;

pub(super) fn scenario_groups(size: SuiteSize) -> Vec<ScenarioGroup> {
    let mut groups = vec![
        many_keys_group(size),
        maintenance_group(size),
        churn::scenario_group(size),
        watch_cache::scenario_group(size),
        ScenarioGroup {
            fixture: ScenarioClusterSpec::empty_each_round(1),
            scenarios: vec![lease::memory_scenario(size)],
        },
    ];
    if size != SuiteSize::Quick {
        groups.extend([large_restart_group(size), larger_than_memory_group(size)]);
    }
    groups
}

fn long_key_space(count: u64) -> KeySpace {
    KeySpace {
        count,
        key_bytes: 64,
        value_bytes: 256,
    }
}

/// Benchmark scenarios with many keys: memory, reads, snapshots and restarts.
fn many_keys_group(size: SuiteSize) -> ScenarioGroup {
    let keys = long_key_space(size.pick(2000, 1_000_000, 1_000_000));
    let count_label = size.pick("2,000", "1 M", "1 M");
    let list = LoadConfig {
        keys,
        limit: size.pick(100, 10_000, 10_000),
        ..LoadConfig::new(LoadKind::List)
    };
    let page = LoadConfig {
        keys,
        limit: 500,
        ..LoadConfig::new(LoadKind::Page)
    };
    ScenarioGroup {
        fixture: ScenarioClusterSpec::preloaded(1, keys).with_large_quota(),
        scenarios: vec![
            memory_scenario(&format!(
                "memory with {count_label} keys of 64 B and 256 B values"
            )),
            ScenarioSpec::from_load_without_preload(
                "list-wide",
                &format!("list {} of {count_label} keys", list.limit),
                list,
            ),
            ScenarioSpec::from_load_without_preload(
                "page-wide",
                &format!("page of 500 of {count_label} keys with count"),
                page,
            ),
            snapshot_scenario(&format!("snapshot of {count_label} keys on an idle member")),
            restart_scenario("restart", &format!("restart with {count_label} keys")),
        ],
    }
}

fn memory_scenario(description: &str) -> ScenarioSpec {
    let run_round = |context: &mut ScenarioContext<'_>| {
        let memory = MemoryUsage::for_processes(&context.servers.target_all_members().pids)?;
        Ok(record_memory_figures(RoundOutcome::default(), memory))
    };
    declare_memory_figures(ScenarioSpec::new("memory", description, run_round)).single_round()
}

pub(super) fn declare_memory_figures(spec: ScenarioSpec) -> ScenarioSpec {
    spec.with_figure("anonymous", "memory, anonymous", "MB")
        .with_figure("resident", "memory, with mapped files", "MB")
        .with_figure("peak", "peak resident memory", "MB")
}

pub(super) fn record_memory_figures(outcome: RoundOutcome, memory: MemoryUsage) -> RoundOutcome {
    outcome
        .with_figure("anonymous", memory.anonymous_bytes as f64 / MEGABYTE)
        .with_figure("resident", memory.resident_bytes as f64 / MEGABYTE)
        .with_figure("peak", memory.peak_bytes as f64 / MEGABYTE)
}

fn snapshot_scenario(description: &str) -> ScenarioSpec {
    let run_round = |context: &mut ScenarioContext<'_>| {
        let began = Instant::now();
        let bytes = api::download_snapshot_and_count_bytes(
            context.servers.target_all_members().first_endpoint()?,
        )? as f64;
        let seconds = began.elapsed().as_secs_f64();
        Ok(RoundOutcome::default()
            .with_figure("rate", bytes / seconds / MEGABYTE)
            .with_figure("bytes", bytes / MEGABYTE))
    };
    ScenarioSpec::new("snapshot", description, run_round)
        .with_figure("rate", "speed", "MB/s")
        .with_figure("bytes", "size", "MB")
}

fn restart_scenario(name: &str, description: &str) -> ScenarioSpec {
    let run_round = |context: &mut ScenarioContext<'_>| {
        let (before, revision) =
            api::key_count_and_revision(context.servers.target_all_members().first_endpoint()?)?;
        let began = Instant::now();
        context.servers.stop_gracefully(0)?;
        let ended = began.elapsed();
        let started = context.servers.restart_and_time_first_read(0)?;
        let target = context.servers.target_all_members();
        let memory = MemoryUsage::for_processes(&target.pids)?;
        let after = api::key_count_and_revision(target.first_endpoint()?)?;
        ensure!(
            after == (before, revision),
            "restarting the server changed its store: {before} keys at revision {revision} before, (keys, revision) = {after:?} after"
        );
        let outcome = RoundOutcome::default()
            .with_figure("end", ended.as_secs_f64())
            .with_figure("start", started.as_secs_f64());
        Ok(record_memory_figures(outcome, memory))
    };
    let spec = ScenarioSpec::new(name, description, run_round)
        .with_figure("end", "time from SIGTERM to exit", "s")
        .with_figure("start", "time from start to first response", "s");
    declare_memory_figures(spec).single_round()
}

/// Fixed-rate puts during compaction, snapshots and space reclamation.
fn maintenance_group(size: SuiteSize) -> ScenarioGroup {
    let keys = KeySpace::with_short_keys(size.pick(500, 100_000, 100_000), 256);
    let revisions = size.pick(1000, 200_000, 1_000_000);
    let rate = size.pick(200.0, 1000.0, 1000.0);
    let overwrite = move |context: &ScenarioContext<'_>| {
        load::preload_keys(keys, revisions, &context.servers.target_all_members())
    };
    let puts = move || LoadConfig {
        slice_seconds: Some(size.pick(0.1, 0.1, 0.5)),
        ..fixed_rate_puts(keys, rate)
    };
    let count_label = size.pick("1,000", "200,000", "1 M");
    let compaction = ScenarioSpec::new(
        "put-compaction",
        &format!("put, 1,000 per second, while {count_label} revisions are compacted"),
        move |context| {
            overwrite(context)?;
            measure_before_and_during(context, &puts(), "compaction", |endpoint, _| {
                let (_, revision) = api::key_count_and_revision(endpoint)?;
                api::compact(endpoint, revision, true)?;
                Ok(None)
            })
        },
    );
    let snapshot = ScenarioSpec::new(
        "put-snapshot",
        "put, 1,000 per second, while snapshots are saved",
        move |context| {
            measure_before_and_during(context, &puts(), "snapshot", |address, window| {
                let (began, mut bytes) = (Instant::now(), 0);
                while Instant::now() < window.until {
                    bytes += api::download_snapshot_and_count_bytes(address)?;
                }
                Ok(Some(
                    bytes as f64 / began.elapsed().as_secs_f64() / MEGABYTE,
                ))
            })
        },
    );
    let reclaim = reclaim_scenario(size, puts());
    let overwritten = format!("{count_label} overwrites before each round");
    ScenarioGroup {
        fixture: ScenarioClusterSpec::preloaded(1, keys).with_large_quota(),
        scenarios: vec![
            compaction
                .with_preload_description(&overwritten)
                .with_figure("seconds", "compaction", "s"),
            snapshot
                .with_figure("seconds", "time until the last snapshot completes", "s")
                .with_figure("result", "snapshot throughput", "MB/s"),
            reclaim,
        ],
    }
}

/// Interleaves two key sets, overwrites one and compacts, leaving every old segment half dead. Kvorum then
/// merges segments by itself, while etcd needs Defragment. The window starts after the compaction and is
/// short enough for the merge to fill most of it.
///
/// This is the only guard against merges that sync in large bursts, which delays WAL writes and raises p99.
fn reclaim_scenario(size: SuiteSize, puts: LoadConfig) -> ScenarioSpec {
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
    let run_round = move |context: &mut ScenarioContext<'_>| {
        let target = context.servers.target_all_members();
        let endpoint = target.first_endpoint()?;
        std::thread::scope(|scope| {
            let preloader = scope.spawn(|| load::preload_keys(retained, retained.count, &target));
            load::preload_keys(overwritten, overwritten.count, &target)?;
            preloader.join().expect("the preload thread does not panic")
        })?;
        load::preload_keys(overwritten, overwritten.count, &target)?;
        let quiet = context.measure_load(&puts, &target)?;
        let (_, revision) = api::key_count_and_revision(endpoint)?;
        ignore_timeout(api::compact(endpoint, revision, true))?;
        let times = RunDurations {
            window: context.times.window.min(WINDOW_MAX),
            ..context.times
        };
        let (run, (took, copied)) =
            measure::measure_load_during(&puts, &target, times, move |window| {
                measure_defragment(endpoint, window)
            })?;
        ensure!(
            size == SuiteSize::Smoke || copied.is_none_or(|bytes| bytes > 0.0),
            "cannot measure puts during disk space reclamation: the server merged no storage segments in the measurement window"
        );
        let mut outcome = RoundOutcome::default()
            .with_phase("quiet", quiet)
            .with_phase("reclaim", ensure_no_failed_calls(run)?)
            .with_figure("seconds", took.as_secs_f64());
        if let Some(bytes) = copied {
            outcome = outcome.with_figure("copied", bytes / MEGABYTE);
        }
        Ok(outcome)
    };
    ScenarioSpec::new("put-reclaim", description, run_round)
        .with_preload_description(&format!(
            "{} and {}, interleaved; the second set twice",
            retained.describe(),
            overwritten.describe()
        ))
        .with_figure("seconds", "Defragment", "s")
        .with_figure("copied", "written by segment merges during the run", "MB")
}

/// Defragments at the start of the window. Returns the duration and, for Kvorum, the bytes written by segment
/// merges in the window.
fn measure_defragment(
    endpoint: &ServerEndpoint,
    window: MeasurementWindow,
) -> Result<(Duration, Option<f64>)> {
    const COPIED: &str = "kvorum_copier_bytes_total";
    let wait = |until: Instant| {
        std::thread::sleep(until.saturating_duration_since(Instant::now()));
    };
    wait(window.from);
    let before = api::read_metric(endpoint, COPIED)?;
    let began = Instant::now();
    api::defragment(endpoint)?;
    let took = began.elapsed();
    wait(window.until);
    let after = api::read_metric(endpoint, COPIED)?;
    Ok((
        took,
        before.zip(after).map(|(before, after)| after - before),
    ))
}

/// A compaction continues even if its request times out.
fn ignore_timeout(result: Result<()>) -> Result<()> {
    result.or_else(|error| {
        let timed_out = format!("{error:#}").contains("request timed out");
        if timed_out { Ok(()) } else { Err(error) }
    })
}

/// Measures puts alone and then during `task`. Records the task's duration as `seconds` and its return value
/// as `result`. If its request times out, the server keeps working, so only those figures are dropped.
fn measure_before_and_during(
    context: &ScenarioContext<'_>,
    puts: &LoadConfig,
    name: &str,
    task: impl FnOnce(&ServerEndpoint, MeasurementWindow) -> Result<Option<f64>> + Send,
) -> Result<RoundOutcome> {
    let target = context.servers.target_all_members();
    let endpoint = target.first_endpoint()?;
    let quiet = context.measure_load(puts, &target)?;
    let (run, (took, result)) =
        measure::measure_load_during(puts, &target, context.times, move |window| {
            std::thread::sleep(window.from.saturating_duration_since(Instant::now()));
            let began = Instant::now();
            match task(endpoint, window) {
                Ok(result) => Ok((Some(began.elapsed()), result)),
                Err(error) if format!("{error:#}").contains("request timed out") => {
                    Ok((None, None))
                }
                Err(error) => Err(error),
            }
        })?;
    let mut outcome = RoundOutcome::default()
        .with_phase("quiet", quiet)
        .with_phase(name, ensure_no_failed_calls(run)?);
    if let Some(took) = took {
        outcome = outcome.with_figure("seconds", took.as_secs_f64());
    }
    if let Some(result) = result {
        outcome = outcome.with_figure("result", result);
    }
    Ok(outcome)
}

fn large_restart_group(size: SuiteSize) -> ScenarioGroup {
    let keys = long_key_space(size.pick(3000, 10_000_000, 10_000_000));
    let count_label = size.pick("3,000", "10 M", "10 M");
    ScenarioGroup {
        fixture: ScenarioClusterSpec::preloaded(1, keys).with_large_quota(),
        scenarios: vec![restart_scenario(
            "restart-large",
            &format!("restart with {count_label} keys"),
        )],
    }
}

/// Compares 1 GB and 20 GB of data under a 4 GiB memory limit that includes the page cache.
fn larger_than_memory_group(size: SuiteSize) -> ScenarioGroup {
    const VALUE_BYTES: usize = 1024;
    let limit = size.pick(1 << 30, 4 << 30, 4 << 30);
    let count = |bytes: u64| bytes / VALUE_BYTES as u64;
    let small = KeySpace::with_short_keys(count(size.pick(1 << 20, 1 << 30, 1 << 30)), VALUE_BYTES);
    let large =
        KeySpace::with_short_keys(count(size.pick(2 << 20, 20 << 30, 20 << 30)), VALUE_BYTES);
    let rate = size.pick(200.0, 1000.0, 1000.0);
    let repeats = size.pick(1, 5, 5);
    let measured = move |context: &ScenarioContext<'_>,
                         keys: KeySpace,
                         target: &TargetServers|
          -> Result<(RunResult, RunResult)> {
        load::preload_keys(keys, keys.count, target)?;
        // Let the preloaded data reach the disk before measuring.
        std::thread::sleep(Duration::from_secs(1).min(context.times.window));
        let reads = LoadConfig {
            keys,
            ..LoadConfig::sequential(LoadKind::Range)
        };
        // Loading takes minutes, so the scenario has one round and repeats only the measurement.
        let run_with_median_p99 = |load: &LoadConfig| -> Result<RunResult> {
            let runs = (0..repeats).map(|_| context.measure_load(load, target));
            let mut runs = runs.collect::<Result<Vec<_>>>()?;
            runs.sort_by(|a, b| a.latency_us.p99.total_cmp(&b.latency_us.p99));
            Ok(runs.swap_remove(repeats / 2))
        };
        let puts = run_with_median_p99(&fixed_rate_puts(keys, rate))?;
        Ok((puts, run_with_median_p99(&reads)?))
    };
    let run_round = move |context: &mut ScenarioContext<'_>| {
        let target = context.servers.target_all_members();
        let (small_puts, small_reads) = measured(context, small, &target)?;
        let (large_puts, large_reads) = measured(context, large, &target)?;
        Ok(RoundOutcome::default()
            .with_phase("puts on 1 GB", small_puts)
            .with_phase("puts on 20 GB", large_puts)
            .with_phase("reads of 1 GB", small_reads)
            .with_phase("reads of 20 GB", large_reads))
    };
    let description =
        "20 GB of data with 4 GiB of memory: put, 1,000 per second; range, sequential";
    ScenarioGroup {
        fixture: ScenarioClusterSpec {
            memory_bytes: Some(limit),
            ..ScenarioClusterSpec::empty_each_round(1).with_large_quota()
        },
        scenarios: vec![
            ScenarioSpec::new("larger-than-memory", description, run_round)
                .with_preload_description(&format!(
                    "{}, then {}",
                    small.describe(),
                    large.describe()
                ))
                .single_round(),
        ],
    }
}
