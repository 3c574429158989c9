//! What clients feel when one member's disk stalls, and when the members are far apart.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::row::wait_until;
use crate::api;
use crate::keys::KeySpace;
use crate::load::{LoadConfig, LoadKind};
use crate::measure::{self, RunDurations};
use crate::results::RoundOutcome;
use crate::servers::{Delays, LocalCluster};
use crate::suite::{
    ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, ensure_no_failed_calls,
    fixed_rate_puts,
};
use crate::tally::MeasurementWindow;

const KEYS: KeySpace = KeySpace::with_short_keys(100, 256);

const STALL: Duration = Duration::from_millis(300);
const STALL_INTERVAL: Duration = Duration::from_secs(2);
/// The rate of the puts during stalls, and also that of the gets.
const REQUESTS_PER_SECOND: f64 = 200.0;

const SITES: Delays = Delays {
    sync: Duration::ZERO,
    link: Duration::from_millis(10),
};

type FindMember = fn(&LocalCluster) -> Result<usize>;
const LEADER: FindMember = LocalCluster::wait_for_leader;
const FOLLOWER: FindMember = LocalCluster::find_follower;

pub(super) fn scenario_groups() -> Vec<ScenarioGroup> {
    let group = |delays, scenarios| ScenarioGroup {
        fixture: ScenarioClusterSpec {
            delays: Some(delays),
            ..ScenarioClusterSpec::preloaded(3, KEYS)
        },
        scenarios,
    };
    let stall = |name, description, member| {
        ScenarioSpec::new(name, description, move |context| {
            measure_stalls(context, member)
        })
        .with_figure("put", "p99 of puts", "ms")
        .with_figure("get", "p99 of gets", "ms")
        .one_round_by_default()
    };
    let sites = |name, description, kind, callers, member| {
        ScenarioSpec::new(name, description, move |context| {
            measure_round_trips(context, kind, callers, member)
        })
        .with_figure("mean", "mean", "round trips")
        .one_round_by_default()
    };
    let stalls = vec![
        stall(
            "stall-leader",
            "through the leader, whose disk stalls",
            LEADER,
        ),
        stall(
            "stall-follower",
            "through a follower whose disk stalls",
            FOLLOWER,
        ),
    ];
    let distances = vec![
        sites(
            "sites-get-leader",
            "linearizable gets by 8 callers at the leader",
            LoadKind::Range,
            8,
            LEADER,
        ),
        sites(
            "sites-get-follower",
            "linearizable gets by 8 callers at a follower",
            LoadKind::Range,
            8,
            FOLLOWER,
        ),
        sites(
            "sites-keep-alive",
            "keep-alives by one caller through a follower",
            LoadKind::KeepAlive,
            1,
            FOLLOWER,
        ),
        sites(
            "sites-keep-alives",
            "keep-alives by 8 callers through a follower",
            LoadKind::KeepAlive,
            8,
            FOLLOWER,
        ),
        sites(
            "sites-put-leader",
            "puts by 8 callers at the leader",
            LoadKind::Put,
            8,
            LEADER,
        ),
    ];
    vec![
        group(
            Delays {
                link: Duration::ZERO,
                ..SITES
            },
            stalls,
        ),
        group(SITES, distances),
    ]
}

/// The gets run beside the puts, because only a member that has writes to apply can hold up a read.
fn measure_stalls(context: &mut ScenarioContext<'_>, member: FindMember) -> Result<RoundOutcome> {
    let (servers, times) = (&*context.servers, context.times);
    let index = member(servers)?;
    let (target, puts) = (
        servers.target_member(index),
        fixed_rate_puts(KEYS, REQUESTS_PER_SECOND),
    );
    let gets = LoadConfig {
        kind: LoadKind::Range,
        ..puts.clone()
    };
    let synced_seconds = || {
        let metric = "etcd_disk_wal_fsync_duration_seconds_sum";
        api::read_metric(&servers.metrics_endpoint(index), metric)?
            .with_context(|| format!("the server has no metric {metric}"))
    };
    let before = synced_seconds()?;
    let (puts, (gets, ())) = measure::measure_load_during(&puts, &target, times, |_| {
        measure::measure_load_during(&gets, &target, times, |window| {
            stall_repeatedly(servers, index, window)
        })
    })?;
    // Low latencies would mean nothing if the server had synced in a way that escapes the stalls.
    wait_until("the member to report a stalled sync", || {
        Ok(synced_seconds()? - before >= STALL.as_secs_f64() / 2.0)
    })?;
    Ok(RoundOutcome::default()
        .with_figure("put", ensure_no_failed_calls(puts)?.latency_us.p99 / 1e3)
        .with_figure("get", ensure_no_failed_calls(gets)?.latency_us.p99 / 1e3))
}

fn stall_repeatedly(servers: &LocalCluster, index: usize, window: MeasurementWindow) -> Result<()> {
    let mut due = window.from;
    while due < window.until {
        // The stalls follow a fixed schedule, so that both servers get the same.
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        servers.stall_disk(index, STALL)?;
        due += STALL_INTERVAL;
    }
    Ok(())
}

fn measure_round_trips(
    context: &mut ScenarioContext<'_>,
    kind: LoadKind,
    callers: usize,
    member: FindMember,
) -> Result<RoundOutcome> {
    let servers = &*context.servers;
    let round_trip = 2 * SITES
        .measure(&servers.setup.go_programs, servers.directory())?
        .link;
    let load = LoadConfig {
        connections: callers,
        keys: KEYS,
        leases: 1,
        ..LoadConfig::sequential(kind)
    };
    let times = RunDurations {
        warm_up: context.times.warm_up / 4,
        window: (context.times.window / 4).max(Duration::from_millis(500)),
    };
    let run = measure::measure_load(&load, &servers.target_member(member(servers)?), times)?;
    let run = ensure_no_failed_calls(run)?;
    // Each caller always has one request under way. A median would hide callers that take turns at waiting.
    let mean_seconds = callers as f64 * run.seconds / run.operations.max(1) as f64;
    Ok(RoundOutcome::default().with_figure("mean", mean_seconds / round_trip.as_secs_f64()))
}
