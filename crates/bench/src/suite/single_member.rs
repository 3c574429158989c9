//! Scenarios for each request type on a single-member cluster.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::{
    ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize, lease,
    scale_load_to_suite_size, with_authenticated_user,
};
use crate::fan_out::BackgroundWatchers;
use crate::floor::{self, Floor};
use crate::keys::KeySpace;
use crate::load::{LoadConfig, LoadKind};
use crate::measure::RunResult;
use crate::results::RoundOutcome;
use crate::usage::{MemoryUsage, ThreadCpuTimes};

const MEGABYTE: f64 = 1e6;

pub(super) fn scenario_groups(size: SuiteSize) -> Vec<ScenarioGroup> {
    let mut scenarios = kv_scenarios(size);
    scenarios.extend(watch_scenarios(size));
    scenarios.extend(lease_scenarios(size));
    scenarios.push(authenticated_put_scenario(size));
    scenarios.push(idle_scenario());
    vec![
        ScenarioGroup {
            fixture: ScenarioClusterSpec::empty_each_round(1),
            scenarios,
        },
        ScenarioGroup {
            fixture: ScenarioClusterSpec {
                has_tls: true,
                ..ScenarioClusterSpec::empty_each_round(1)
            },
            scenarios: tls_scenarios(size),
        },
    ]
}

fn tls_scenarios(size: SuiteSize) -> Vec<ScenarioSpec> {
    let spec = |name, description, kind| {
        ScenarioSpec::from_load(
            name,
            description,
            scale_load_to_suite_size(LoadConfig::new(kind), size),
        )
    };
    vec![
        spec("tls-put", "put over TLS, 100 × 10", LoadKind::Put),
        spec(
            "tls-range",
            "linearizable range of one key over TLS, 100 × 10",
            LoadKind::Range,
        ),
        spec(
            "tls-handshake",
            "new TLS connection with a client certificate (ECDSA P-256), 8 at a time",
            LoadKind::Connect,
        ),
    ]
}

/// Same load as the `put` scenario, to isolate the cost of authentication.
fn authenticated_put_scenario(size: SuiteSize) -> ScenarioSpec {
    let description = "put by a user with a prefix permission, 100 × 10";
    ScenarioSpec::from_load_with_target(
        "put-user",
        description,
        scale_load_to_suite_size(LoadConfig::new(LoadKind::Put), size),
        |context| with_authenticated_user(context.servers.target_all_members()),
    )
}

fn kv_scenarios(size: SuiteSize) -> Vec<ScenarioSpec> {
    let many = |kind| scale_load_to_suite_size(LoadConfig::new(kind), size);
    let one = |kind| scale_load_to_suite_size(LoadConfig::sequential(kind), size);
    let steady = LoadConfig {
        rate: Some(size.pick(200.0, 2000.0, 2000.0)),
        connections: 10,
        in_flight: 1000,
        ..one(LoadKind::Put)
    };
    let wide = KeySpace::with_short_keys(size.pick(200, 20_000, 20_000), 256);
    let list = LoadConfig {
        keys: wide,
        limit: wide.count / 2,
        ..one(LoadKind::List)
    };
    let page = LoadConfig {
        keys: wide,
        limit: 500,
        ..one(LoadKind::Page)
    };
    vec![
        ScenarioSpec::from_load(
            "put",
            "put, 100 connections × 10 in flight",
            many(LoadKind::Put),
        ),
        ScenarioSpec::from_load("put-sequential", "put, sequential", one(LoadKind::Put)),
        ScenarioSpec::from_load("put-steady", "put, 2,000 per second (open loop)", steady),
        ScenarioSpec::from_load(
            "range",
            "linearizable range of one key, 100 × 10",
            many(LoadKind::Range),
        ),
        ScenarioSpec::from_load(
            "range-sequential",
            "linearizable range of one key, sequential",
            one(LoadKind::Range),
        ),
        ScenarioSpec::from_load("txn", "compare-and-put txn, 100 × 10", many(LoadKind::Txn)),
        ScenarioSpec::from_load(
            "mixed",
            "half puts, half ranges, 100 × 10",
            many(LoadKind::Mixed),
        ),
        ScenarioSpec::from_load(
            "stm",
            "read, then write if unchanged, 100 × 10",
            many(LoadKind::Stm),
        ),
        ScenarioSpec::from_load("list", "list 10,000 of 20,000 keys, sequential", list),
        ScenarioSpec::from_load(
            "page",
            "page of 500 of 20,000 keys with count, sequential",
            page,
        ),
    ]
}

fn watch_scenarios(size: SuiteSize) -> Vec<ScenarioSpec> {
    let watch = |streams| LoadConfig {
        connections: streams,
        watchers: size.pick(20, 1000, 1000),
        ..LoadConfig::new(LoadKind::Watch)
    };
    let watchers = size.pick(20, 10_000, 10_000);
    let quiet = LoadConfig {
        rate: Some(20.0),
        in_flight: 100,
        watchers,
        watch_streams: size.pick(2, 10, 10),
        ..LoadConfig::sequential(LoadKind::Put)
    };
    let watched = LoadConfig {
        kind: LoadKind::PutWatched,
        ..quiet.clone()
    };
    let put_watched = ScenarioSpec::new(
        "put-watched",
        "put, 20 per second, with 10,000 watchers on 10 streams",
        move |context| {
            let target = context.servers.target_all_members();
            let outcome =
                RoundOutcome::default().with_phase("quiet", context.measure_load(&quiet, &target)?);
            Ok(outcome.with_phase("watched", context.measure_load(&watched, &target)?))
        },
    );
    let (streams, many) = size.pick((5, 50), (200, 100_000), (2000, 1_000_000));
    let memory = ScenarioSpec::new(
        "watchers-memory",
        &format!("{many} watchers on {streams} connections"),
        move |context| measure_watcher_memory(context, streams, many),
    );
    vec![
        ScenarioSpec::from_load(
            "watch",
            "event to one of 1,000 watchers on one stream",
            watch(1),
        ),
        ScenarioSpec::from_load(
            "watch-streams",
            "event to one of 1,000 watchers, each on its own connection",
            watch(size.pick(20, 1000, 1000)),
        ),
        fan_out_compared_with_floor(
            "watch-streams-floor",
            "event to one of 1,000 connections, then the bare server",
            watch(size.pick(20, 1000, 1000)),
        ),
        put_watched,
        memory
            .with_figure("resident", "resident memory", "MB")
            .with_figure("per_watcher", "memory per watcher", "B"),
    ]
}

/// Measures the floor right after the load, so that the machine's drift affects both alike.
fn fan_out_compared_with_floor(name: &str, description: &str, load: LoadConfig) -> ScenarioSpec {
    let cpu_us = |run: RunResult| {
        run.server
            .map(|usage| usage.cpu_us)
            .context("the server's CPU time was not measured")
    };
    let spec = ScenarioSpec::new(name, description, move |context| {
        let target = context.servers.target_all_members();
        let server = cpu_us(context.measure_load(&load, &target)?)?;
        let bare = cpu_us(floor::measure_round(
            Floor::FanOut,
            context.servers.directory(),
            context.times,
        )?)?;
        Ok(RoundOutcome::default()
            .with_figure("server", server)
            .with_figure("floor", bare)
            .with_figure("ratio", server / bare))
    });
    spec.with_figure("server", "server CPU per event", "µs")
        .with_figure("floor", "bare server's CPU per event", "µs")
        .with_figure("ratio", "server CPU relative to the floor", "×")
}

fn measure_watcher_memory(
    context: &mut ScenarioContext<'_>,
    streams: usize,
    watchers: usize,
) -> Result<RoundOutcome> {
    let target = context.servers.target_all_members();
    let before = MemoryUsage::for_processes(&target.pids)?.resident_bytes as f64;
    let open_watchers = BackgroundWatchers::open(&target, streams, watchers)?;
    let after = MemoryUsage::for_processes(&target.pids)?.resident_bytes as f64;
    drop(open_watchers);
    Ok(RoundOutcome::default()
        .with_figure("resident", after / MEGABYTE)
        .with_figure("per_watcher", (after - before) / watchers as f64))
}

fn lease_scenarios(size: SuiteSize) -> Vec<ScenarioSpec> {
    let many = |kind| scale_load_to_suite_size(LoadConfig::new(kind), size);
    vec![
        ScenarioSpec::from_load(
            "lease-grant",
            "lease grant, 100 × 10",
            many(LoadKind::LeaseGrant),
        ),
        ScenarioSpec::from_load(
            "keep-alive",
            "lease keep-alive, 100 streams × 10",
            many(LoadKind::KeepAlive),
        ),
        lease::mass_expiry_scenario(size),
    ]
}

fn idle_scenario() -> ScenarioSpec {
    let run_round = |context: &mut ScenarioContext<'_>| {
        const SETTLE_TIME: Duration = Duration::from_millis(500);
        // The measurement window is long at every suite size, because an idle process wakes rarely.
        const WINDOW: Duration = Duration::from_secs(10);
        let pids = context.servers.target_all_members().pids;
        // Let startup work finish, then sleep through the measurement window.
        std::thread::sleep(SETTLE_TIME);
        let (before, since) = (ThreadCpuTimes::for_processes(&pids)?, Instant::now());
        std::thread::sleep(WINDOW);
        let used = ThreadCpuTimes::for_processes(&pids)?.nanos_since(&before) as f64 / 1e9;
        let percent = used / since.elapsed().as_secs_f64() * 100.0;
        let resident = MemoryUsage::for_processes(&pids)?.resident_bytes as f64 / MEGABYTE;
        Ok(RoundOutcome::default()
            .with_figure("cpu", percent)
            .with_figure("resident", resident))
    };
    ScenarioSpec::new("idle", "idle member", run_round)
        .with_figure("cpu", "CPU", "% of a core")
        .with_figure("resident", "resident memory", "MB")
        .with_preload_description("nothing")
}
