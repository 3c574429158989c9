//! Grows one Kvorum member to 50 million keys, and measures it on the way.
//!
//! Each scenario continues with the store that the previous one left, so every key is loaded once. Values are small
//! to save disk space; the index does not depend on their size. Memory is measured but not limited, so files are
//! read from the page cache.

mod compaction_cost;
pub(super) mod pods;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc::{self, TryRecvError};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use kvorum_proto::etcdserverpb::{MemberListRequest, MemberListResponse};

use super::{
    ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize,
    ensure_no_failed_calls,
};
use crate::api::{self, LONG_CALL_TIMEOUT};
use crate::drive::StopCondition;
use crate::endpoint::ServerEndpoint;
use crate::load::LoadJob;
use crate::measure::{self, RunDurations, RunResult};
use crate::results::RoundOutcome;
use crate::servers::LocalCluster;
use crate::tally::{MeasurementWindow, RunStats};
use crate::target::TargetServers;
use crate::usage::{
    ThreadCpuTimes, approximate_anonymous_bytes, directory_disk_bytes, peak_memory_during,
};

const MEGABYTE: f64 = 1e6;
const POLL: Duration = Duration::from_millis(100);
const PUT_INTERVAL: Duration = Duration::from_millis(1);

/// Put p99 in the smallest store, for each compared binary.
type Baselines = Arc<Mutex<BTreeMap<PathBuf, f64>>>;

/// A share of the full number of keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum GrowthStep {
    /// The baseline: 1 GB in the full suite.
    Tenth,
    Half,
    Full,
}

pub(super) fn scenario_groups(size: SuiteSize) -> Vec<ScenarioGroup> {
    // Even in a smoke test, half of the keys exceed the log in memory, so the new member needs a snapshot.
    let keys = size.pick(160_000, 5_000_000, 50_000_000);
    let fixture = ScenarioClusterSpec {
        members: 1,
        ..ScenarioClusterSpec::default()
    };
    let baselines = Baselines::default();
    let growth = ScenarioGroup {
        fixture: fixture
            .with_large_quota()
            // Without it, the leader lets no member add itself.
            .with_flag("--kvorum-replace-lost")
            .with_flag(&format!("--max-txn-ops={}", pods::TXN_OPERATIONS))
            // With entries this large, the default would leave over a gigabyte of WAL to replay.
            .with_flag("--snapshot-count=100")
            // The default pauses would take longer than the rest of the suite. Zero means the default.
            .with_flag("--compaction-sleep-interval=1ns"),
        scenarios: vec![
            step_scenario(
                "scale-tenth",
                GrowthStep::Tenth,
                keys / 10,
                baselines.clone(),
            ),
            step_scenario("scale-half", GrowthStep::Half, keys / 2, baselines.clone()),
            step_scenario("scale-full", GrowthStep::Full, keys, baselines),
        ],
    };
    vec![growth, compaction_cost::scenario_group(size)]
}

fn step_scenario(name: &str, step: GrowthStep, keys: u64, baselines: Baselines) -> ScenarioSpec {
    let description = format!("{} M keys; put, 1,000 per second", keys as f64 / 1e6);
    let run_round = move |context: &mut ScenarioContext<'_>| {
        let mut outcome = grow_and_compact(context, keys)?;
        let puts = measure_puts(context, keys)?;
        let (binary, p99) = (&context.servers.setup.binary, puts.latency_us.p99);
        let mut known = baselines.lock().unwrap_or_else(PoisonError::into_inner);
        if step == GrowthStep::Tenth {
            known.insert(binary.clone(), p99);
        }
        if let Some(baseline) = known.get(binary) {
            outcome = outcome.with_figure("p99_ratio", p99 / baseline);
        }
        drop(known);
        outcome = measure_usage(context.servers, outcome.with_phase("quiet", puts))?;
        outcome = measure_restart(context.servers, keys, outcome)?;
        outcome = measure_compaction_after_restart(context, keys, outcome)?;
        match step {
            GrowthStep::Half => measure_join(context, keys, outcome),
            GrowthStep::Tenth | GrowthStep::Full => Ok(outcome),
        }
    };
    let spec = ScenarioSpec::new(name, &description, run_round)
        .with_preload_description(&format!(
            "grown to {keys} keys of {} B with {} B values; 1% overwritten, 2% deleted and recreated",
            pods::KEY_BYTES,
            pods::VALUE_BYTES
        ))
        .with_figure("load", "time to add the keys and churn", "s")
        .with_figure("compaction", "compaction without pauses", "s")
        .with_figure("compaction_refused", "puts that failed meanwhile", "")
        .with_figure("anonymous_peak", "anonymous memory, peak while loading and compacting", "MB")
        .with_figure("anonymous", "anonymous memory", "MB")
        .with_figure("anonymous_restarted", "anonymous memory after a restart", "MB")
        .with_figure("disk", "data directory, with WAL and reserve", "MB")
        .with_figure("segments", "segment files", "")
        .with_figure("p99_ratio", "put p99 relative to the smallest store", "")
        .with_figure("restart", "time from start to first response", "s")
        .with_figure("compaction_restarted", "first compaction after a restart", "s")
        .with_figure("compaction_restarted_cpu", "CPU of that compaction", "s")
        .single_round();
    match step {
        GrowthStep::Half => spec
            .with_figure("join", "time from a new member's start until it votes", "s")
            .with_figure("join_refused", "puts that failed meanwhile", ""),
        GrowthStep::Tenth | GrowthStep::Full => spec,
    }
}

fn grow_and_compact(context: &ScenarioContext<'_>, keys: u64) -> Result<RoundOutcome> {
    let target = context.servers.target_all_members();
    let endpoint = target.first_endpoint()?;
    let began = Instant::now();
    let load_peak = peak_memory_during(&target.pids, || grow_and_churn(endpoint, keys))?;
    let load = began.elapsed();
    let (puts, compaction, compaction_peak) = measure_puts_during(context, keys, || {
        peak_memory_during(&target.pids, || compact_and_wait(endpoint))
    })?;
    wait_for_merges(&target, context.size.pick(POLL, 10 * POLL, 10 * POLL))?;
    Ok(RoundOutcome::default()
        .with_figure(
            "compaction_refused",
            puts.refused.values().sum::<u64>() as f64,
        )
        .with_phase("compaction without pauses", puts)
        .with_figure("load", load.as_secs_f64())
        .with_figure("compaction", compaction.as_secs_f64())
        .with_figure(
            "anonymous_peak",
            load_peak.max(compaction_peak) as f64 / MEGABYTE,
        ))
}

fn grow_and_churn(endpoint: &ServerEndpoint, keys: u64) -> Result<()> {
    let (existing, _) = api::key_count_and_revision(endpoint)?;
    pods::write_in_bulk(endpoint, existing..keys, pods::put)?;
    // Every segment loses records, which is the worst case for the compaction's hash.
    pods::write_in_bulk(endpoint, (0..keys).step_by(100), pods::put)?;
    // The newest segments lose half of theirs, so they get merged.
    let recreated = (keys - keys / 25..keys).step_by(2);
    pods::write_in_bulk(endpoint, recreated.clone(), pods::delete)?;
    pods::write_in_bulk(endpoint, recreated, pods::put)
}

/// Polls a metric, because a physical compaction would exceed the server's request timeout.
pub(super) fn compact_and_wait(endpoint: &ServerEndpoint) -> Result<()> {
    const FINISHED: &str = "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count";
    let (began, before) = (Instant::now(), api::read_metric(endpoint, FINISHED)?);
    let (_, revision) = api::key_count_and_revision(endpoint)?;
    api::compact(endpoint, revision, false)?;
    while api::read_metric(endpoint, FINISHED)? == before {
        ensure!(
            began.elapsed() < LONG_CALL_TIMEOUT,
            "the compaction did not finish within {LONG_CALL_TIMEOUT:?}"
        );
        thread::sleep(POLL);
    }
    Ok(())
}

/// A large merge looks up its keys for seconds before it writes. If it ran on, its CPU would count towards the puts.
fn wait_for_merges(target: &TargetServers, quiet_time: Duration) -> Result<()> {
    let copied = || api::read_metric(target.first_endpoint()?, "kvorum_copier_bytes_total");
    let cpu = || ThreadCpuTimes::for_processes(&target.pids);
    let began = Instant::now();
    loop {
        ensure!(
            began.elapsed() < LONG_CALL_TIMEOUT,
            "the server is still busy after {LONG_CALL_TIMEOUT:?} without load"
        );
        let before = (copied()?, cpu()?);
        thread::sleep(quiet_time);
        let is_idle = Duration::from_nanos(cpu()?.nanos_since(&before.1)) < quiet_time / 10;
        if is_idle && copied()? == before.0 {
            return Ok(());
        }
    }
}

fn measure_usage(servers: &LocalCluster, outcome: RoundOutcome) -> Result<RoundOutcome> {
    let data = servers.data_directory(0);
    let files = fs::read_dir(data.join("member/state"))
        .context("cannot list the segment files; the scale suite runs only on Kvorum")?;
    let is_segment = |file: &fs::DirEntry| file.path().extension().is_some_and(|it| it == "seg");
    Ok(outcome
        .with_figure("anonymous", anonymous_megabytes(servers)?)
        .with_figure("disk", directory_disk_bytes(&data) as f64 / MEGABYTE)
        .with_figure(
            "segments",
            files.flatten().filter(is_segment).count() as f64,
        ))
}

fn measure_restart(
    servers: &mut LocalCluster,
    keys: u64,
    outcome: RoundOutcome,
) -> Result<RoundOutcome> {
    servers.stop_gracefully(0)?;
    let took = servers.restart_and_time_first_read(0)?;
    ensure_key_count(servers, keys)?;
    Ok(outcome
        .with_figure("restart", took.as_secs_f64())
        .with_figure("anonymous_restarted", anonymous_megabytes(servers)?))
}

/// Removes the same number of old versions at each size, scattered over the whole store.
fn measure_compaction_after_restart(
    context: &mut ScenarioContext<'_>,
    keys: u64,
    outcome: RoundOutcome,
) -> Result<RoundOutcome> {
    let versions = compaction_cost::old_versions(context.size);
    let quiet_time = context.size.pick(POLL, 10 * POLL, 10 * POLL);
    let target = context.servers.target_all_members();
    let endpoint = target.first_endpoint()?;
    // The second compaction after a write still hashes its record, with or without a restart.
    compact_and_wait(endpoint)?;
    let scattered = (0..versions).map(move |it| it * keys / versions);
    pods::write_in_bulk(endpoint, scattered, pods::put)?;
    wait_for_merges(&target, quiet_time)?;
    context.servers.stop_gracefully(0)?;
    context.servers.restart_and_time_first_read(0)?;

    let restarted = context.servers.target_all_members();
    wait_for_merges(&restarted, quiet_time)?;
    let before = ThreadCpuTimes::for_processes(&restarted.pids)?;
    let began = Instant::now();
    compact_and_wait(endpoint)?;
    let took = began.elapsed();
    let cpu_ns = ThreadCpuTimes::for_processes(&restarted.pids)?.nanos_since(&before);
    wait_for_merges(&restarted, quiet_time)?;
    Ok(outcome
        .with_figure("compaction_restarted", took.as_secs_f64())
        .with_figure("compaction_restarted_cpu", cpu_ns as f64 / 1e9))
}

/// Uses `--kvorum-join`, which starts as a learner. A second voter would block all writes until it has caught up.
fn measure_join(
    context: &ScenarioContext<'_>,
    keys: u64,
    outcome: RoundOutcome,
) -> Result<RoundOutcome> {
    let target = context.servers.target_all_members();
    let endpoint = target.first_endpoint()?;
    let (path, request) = (
        "/etcdserverpb.Cluster/MemberList",
        MemberListRequest::default(),
    );
    let list: MemberListResponse = api::call_unary(endpoint, path, &request, LONG_CALL_TIMEOUT)?;
    let founder = list.members.first().context("the member list is empty")?;
    let mut setup = context.servers.setup.clone();
    setup.flags.extend([
        "--name=joiner".to_owned(),
        format!("--kvorum-join={}", founder.peer_ur_ls.join(",")),
    ]);
    let (puts, took, joiner) = measure_puts_during(context, keys, || LocalCluster::start(setup))?;
    ensure_key_count(&joiner, keys)?;
    let status = api::status(
        joiner.target_all_members().first_endpoint()?,
        LONG_CALL_TIMEOUT,
    )?;
    api::member_remove(endpoint, status.header.unwrap_or_default().member_id)?;
    Ok(outcome
        .with_figure("join", took.as_secs_f64())
        .with_figure("join_refused", puts.refused.values().sum::<u64>() as f64)
        .with_phase("a member joins", puts))
}

fn measure_puts(context: &ScenarioContext<'_>, keys: u64) -> Result<RunResult> {
    let target = context.servers.target_all_members();
    let puts = pods::connect_random_puts(target.first_endpoint()?, keys, PUT_INTERVAL)?;
    let job: LoadJob = Box::new(|window, progress| puts.run(StopCondition::Time(window), progress));
    let (run, ()) =
        measure::measure_jobs(vec![job], &target.pids, None, context.times, |_| Ok(()))?;
    ensure_no_failed_calls(run)
}

/// Measures puts, a second at a time, until `task` is done. Also returns its duration and result.
fn measure_puts_during<T: Send>(
    context: &ScenarioContext<'_>,
    keys: u64,
    task: impl FnOnce() -> Result<T> + Send,
) -> Result<(RunResult, Duration, T)> {
    let target = context.servers.target_all_members();
    let endpoint = target.first_endpoint()?.clone();
    let (running, task_state) = mpsc::channel::<()>();
    let job: LoadJob = Box::new(move |_, progress| {
        let mut all = RunStats::default();
        loop {
            let puts = pods::connect_random_puts(&endpoint, keys, PUT_INTERVAL)?;
            let from = Instant::now();
            let window = MeasurementWindow {
                from,
                until: from + Duration::from_secs(1),
            };
            all.merge(puts.run(StopCondition::Time(window), progress)?);
            if task_state.try_recv() == Err(TryRecvError::Disconnected) {
                return Ok(all);
            }
        }
    });
    // The measurement ends early, with the job.
    let times = RunDurations {
        warm_up: Duration::ZERO,
        window: LONG_CALL_TIMEOUT,
    };
    let (run, (took, result)) =
        measure::measure_jobs(vec![job], &target.pids, None, times, |window| {
            let result = task();
            drop(running);
            Ok((window.from.elapsed(), result?))
        })?;
    Ok((run, took, result))
}

fn anonymous_megabytes(servers: &LocalCluster) -> Result<f64> {
    Ok(approximate_anonymous_bytes(&servers.target_all_members().pids)? as f64 / MEGABYTE)
}

fn ensure_key_count(servers: &LocalCluster, keys: u64) -> Result<()> {
    let (found, _) = api::key_count_and_revision(servers.target_all_members().first_endpoint()?)?;
    ensure!(
        found == keys,
        "the member has {found} keys, expected {keys}"
    );
    Ok(())
}
