//! Measures what heavy clients or a hung disk do to a cluster with limited memory, and to its other clients.
//!
//! Each of the [`loads`] gets a new cluster. While the [`flood`] runs, the [`watchdog`] enforces the memory limit and a
//! [`bystander`] times its puts and keep-alives. The report compares the figures with the targets.

mod bystander;
mod calls;
mod flood;
mod growth;
mod hung_disk;
mod loads;
mod watchdog;

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use anyhow::Result;

use super::{ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec};
use crate::api;
use crate::results::RoundOutcome;
use crate::servers::ProxyKind;
use crate::target::TargetServers;
use bystander::{Bystander, Probe, StopSignals};
use loads::{LOADS, Load, PreparedLoad};
use watchdog::MemoryWatchdog;

const LEASE_TTL_SECONDS: i64 = 5;
const MEMORY_POLL: Duration = Duration::from_millis(5);
/// How long a cluster may take to respond after the load.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
const MEBIBYTE: f64 = (1 << 20) as f64;

pub(crate) struct OverloadSettings {
    pub(crate) duration: Duration,
    /// Multiplies the number of keys or, for a load without keys, of clients.
    pub(crate) scale: f64,
    /// The limit on the anonymous memory of each process.
    pub(crate) memory_bytes: u64,
    /// The official etcd for the v2 loads.
    pub(crate) v2_etcd: PathBuf,
}

impl OverloadSettings {
    /// Tells both kinds of server about the limit.
    pub(crate) fn server_environment(&self) -> Vec<(&'static str, String)> {
        vec![
            ("ETCD_KVORUM_MEMORY_LIMIT", self.memory_bytes.to_string()),
            // Go lets garbage pile up to its soft limit, so that has to be below the hard one.
            ("GOMEMLIMIT", (self.memory_bytes / 10 * 9).to_string()),
        ]
    }

    fn scaled(&self, count: u64) -> u64 {
        (count as f64 * self.scale).ceil() as u64
    }
}

pub(super) fn scenario_groups() -> Vec<ScenarioGroup> {
    let groups = LOADS.into_iter().map(|(name, description, load)| {
        let fixture = ScenarioClusterSpec {
            has_tls: load == Load::IdleTls,
            has_memory_watchdog: true,
            needs_v2: matches!(load, Load::V2Lists { .. }),
            ..ScenarioClusterSpec::empty_each_round(3)
        };
        let name = format!("overload-{name}");
        let scenario =
            ScenarioSpec::new(&name, description, move |context| run_load(load, context));
        ScenarioGroup {
            fixture: fixture.with_large_quota(),
            scenarios: vec![
                scenario
                    .with_preload_description("the load's data")
                    .single_round(),
            ],
        }
    });
    groups.chain([growth::scenario_group()]).collect()
}

fn run_load(load: Load, context: &mut ScenarioContext<'_>) -> Result<RoundOutcome> {
    let (servers, settings) = (&mut *context.servers, context.overload);
    let prepared =
        load.preload_and_encode(settings, &servers.target_member(servers.wait_for_leader()?))?;
    let members = servers.target_all_members();
    for member in &members.endpoints {
        // A linearizable read waits until the member has applied the preload.
        api::probe_read(member, false, RECOVERY_TIMEOUT)?;
    }
    let leader = servers.wait_for_leader()?;
    let target = match load {
        Load::ProxyLists => servers.start_proxy(ProxyKind::Grpc, leader)?,
        Load::LargePuts { .. } | Load::HungDisk => {
            let mut followers = members.clone();
            followers.endpoints.remove(leader);
            followers
        }
        _ => servers.target_member(leader),
    };
    let term_before = highest_term(&members);
    let mut outcome = observe_during(&target, &members, settings.memory_bytes, || {
        let until = Instant::now() + settings.duration;
        match prepared {
            PreparedLoad::Grpc(flood) => flood.run(&target, until),
            PreparedLoad::Http(flood) => flood.run(&target, until),
            PreparedLoad::IdleConnections(count) => {
                flood::hold_idle_connections(count, &target, until)
            }
            PreparedLoad::HungDisk => {
                // A shorter hang could not cost the lease.
                let until =
                    until.max(Instant::now() + Duration::from_secs(2 * LEASE_TTL_SECONDS as u64));
                hung_disk::measure_write_gap(&members, leader, until)
            }
        }
    })?;
    if let (Some(before), Some(after)) = (term_before, highest_term(&members)) {
        outcome = outcome.with_figure("elections", after.saturating_sub(before) as f64);
    }
    Ok(outcome
        .with_figure("seconds", settings.duration.as_secs_f64())
        .with_figure("scale", settings.scale)
        .with_figure("limit_mib", settings.memory_bytes as f64 / MEBIBYTE))
}

/// Runs `load`, and adds the figures of the watchdog and the bystander to its own.
fn observe_during(
    target: &TargetServers,
    members: &TargetServers,
    memory_bytes: u64,
    load: impl FnOnce() -> Result<RoundOutcome> + Send,
) -> Result<RoundOutcome> {
    // The bystander starts on the server that takes the load.
    let endpoints = [&target.endpoints[..], &members.endpoints[..]].concat();
    let lease = api::grant_lease(target.first_endpoint()?, LEASE_TTL_SECONDS)?;
    let puts = Bystander::connect(Probe::Put, &endpoints)?;
    let keep_alives = Bystander::connect(Probe::KeepAlive { lease }, &endpoints)?;
    let mut watchdog = MemoryWatchdog::new(target.pids.clone(), memory_bytes);
    let stop = StopSignals::default();
    let (outcome, puts, keep_alives) = thread::scope(|scope| {
        let puts = scope.spawn(|| puts.measure_gaps(&stop));
        let keep_alives = scope.spawn(|| keep_alives.measure_gaps(&stop));
        let load = scope.spawn(load);
        let mut load_ended_at = None;
        while !(puts.is_finished() && keep_alives.is_finished()) {
            watchdog.kill_processes_over_limit();
            if load.is_finished() {
                let waited = load_ended_at.get_or_insert_with(Instant::now).elapsed();
                stop.load_is_over.store(true, Ordering::Relaxed);
                stop.give_up
                    .store(waited > RECOVERY_TIMEOUT, Ordering::Relaxed);
            }
            thread::sleep(MEMORY_POLL);
        }
        (join(load), join(puts), join(keep_alives))
    });
    Ok(outcome?
        .with_figure("peak_mib", watchdog.peak_bytes as f64 / MEBIBYTE)
        .with_figure("kills", watchdog.kills.into())
        .with_figure("lost_leases", f64::from(!keep_alives.has_lease))
        .with_figure("put_gap_s", puts.longest_gap.as_secs_f64())
        .with_figure("keep_alive_gap_s", keep_alives.longest_gap.as_secs_f64()))
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns `None` if no member responds.
fn highest_term(members: &TargetServers) -> Option<u64> {
    let statuses = members
        .endpoints
        .iter()
        .flat_map(|member| api::status(member, STATUS_TIMEOUT));
    statuses.map(|status| status.raft_term).max()
}
