//! What a member costs under a model of an idle Kubernetes control plane with three nodes.
//!
//! Two controllers renew their leadership every 2 s. Every 10 s, each kubelet renews one record and each API server
//! two. That makes about two writes per second. An API server has a connection and a watcher for each resource type.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::{
    ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, ensure_no_failed_calls,
    fixed_rate_puts,
};
use crate::api;
use crate::fan_out::BackgroundWatchers;
use crate::keys::KeySpace;
use crate::load::{self, LoadConfig, LoadKind};
use crate::measure::{self, RunDurations};
use crate::results::RoundOutcome;
use crate::usage::{MemoryUsage, ThreadCpuTimes, device_bytes_written};

const OBJECTS: KeySpace = KeySpace::with_short_keys(500, 2500);
const RENEWED: KeySpace = KeySpace {
    count: 11,
    key_bytes: 48,
    value_bytes: 485,
};
const WRITES_PER_SECOND: f64 = 2.0;
/// Health checks, and the reads before renewals.
const READS_PER_SECOND: f64 = 5.0;
const RESOURCE_TYPES: usize = 60;
const SECONDS_PER_DAY: f64 = 86_400.0;

pub(super) fn scenario_group(members: usize) -> ScenarioGroup {
    let scenario = ScenarioSpec::new(
        "control-plane-idle",
        "like idle Kubernetes, per member",
        run_round,
    )
    .with_figure("cpu", "CPU", "% of a core")
    .with_figure("anonymous", "anonymous memory", "MB")
    .with_figure("resident", "resident memory", "MB")
    .with_figure("written", "disk writes", "GB/day")
    .single_round();
    ScenarioGroup {
        fixture: ScenarioClusterSpec {
            has_tls: true,
            is_fresh: true,
            ..ScenarioClusterSpec::preloaded(members, OBJECTS)
        },
        scenarios: vec![scenario],
    }
}

fn run_round(context: &mut ScenarioContext<'_>) -> Result<RoundOutcome> {
    let target = context.servers.target_all_members();
    let (endpoint, members) = (target.first_endpoint()?, target.pids.len());
    load::preload_keys(RENEWED, RENEWED.count, &target)?;
    let (_, revision) = api::key_count_and_revision(endpoint)?;
    let streams = members * context.size.pick(2, RESOURCE_TYPES, RESOURCE_TYPES);
    let _watchers = BackgroundWatchers::open_idle(&target, streams, streams)?;
    let mut jobs = Vec::new();
    for (kind, rate) in [
        (LoadKind::PutWatched, WRITES_PER_SECOND),
        (LoadKind::Range, READS_PER_SECOND),
    ] {
        let load = LoadConfig {
            kind,
            connections: members,
            watchers: members,
            watch_streams: members,
            ..fixed_rate_puts(RENEWED, rate)
        };
        jobs.extend(load.connect_and_build_jobs(&target)?);
    }
    // In full, this is the interval between Kubernetes' compactions.
    let times = RunDurations {
        warm_up: Duration::ZERO,
        window: Duration::from_secs(context.size.pick(2, 60, 300)),
    };

    let directory = context.servers.directory();
    let written_before = device_bytes_written(directory);
    let cpu_before = ThreadCpuTimes::for_processes(&target.pids)?;
    let began = Instant::now();
    let (run, ()) = measure::measure_jobs(jobs, &target.pids, None, times, |_| {
        api::compact(endpoint, revision, false)
    })?;
    ensure_no_failed_calls(run)?;
    let member_seconds = began.elapsed().as_secs_f64() * members as f64;
    let cpu = ThreadCpuTimes::for_processes(&target.pids)?.nanos_since(&cpu_before) as f64 / 1e9;
    let memory = MemoryUsage::for_processes(&target.pids)?;
    let megabytes_each = |bytes: u64| bytes as f64 / 1e6 / members as f64;
    let outcome = RoundOutcome::default()
        .with_figure("cpu", cpu / member_seconds * 100.0)
        .with_figure("anonymous", megabytes_each(memory.anonymous_bytes))
        .with_figure("resident", megabytes_each(memory.resident_bytes));
    let Some((before, after)) = written_before.zip(device_bytes_written(directory)) else {
        return Ok(outcome);
    };
    let gigabytes = (after - before) as f64 / 1e9;
    Ok(outcome.with_figure("written", gigabytes / member_seconds * SECONDS_PER_DAY))
}
