//! The CPU time to compact the same number of old versions, in a small store and in one with ten times the keys.

use anyhow::Result;

use super::super::{ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize};
use super::{POLL, pods, wait_for_merges};
use crate::api;
use crate::results::RoundOutcome;
use crate::target::TargetServers;
use crate::usage::ThreadCpuTimes;

/// How many versions a measured compaction removes.
pub(super) fn old_versions(size: SuiteSize) -> u64 {
    size.pick(2000, 200_000, 200_000)
}

pub(super) fn scenario_group(size: SuiteSize) -> ScenarioGroup {
    let versions = old_versions(size);
    let description = format!("compaction of {versions} old versions");
    let scenario = ScenarioSpec::new("compaction-cost", &description, move |context| {
        run_round(context, versions)
    })
    .with_figure("small", "CPU among as many keys", "ms")
    .with_figure("large", "CPU among ten times the keys", "ms")
    .with_figure("scattered", "the same, scattered over all files", "ms")
    .with_figure("restarted", "the same, after a restart", "ms")
    .with_figure("joined", "the same, on a new member", "ms")
    .with_figure("snapshots", "snapshots that it received", "")
    .with_figure("ratio", "highest CPU, relative to the small store", "×");
    ScenarioGroup {
        fixture: ScenarioClusterSpec::empty_each_round(1)
            .with_flag(&format!("--max-txn-ops={}", pods::TXN_OPERATIONS))
            // Otherwise the restart would replay the whole WAL, and never load a checkpoint.
            .with_flag("--snapshot-count=100"),
        scenarios: vec![scenario],
    }
}

fn run_round(context: &mut ScenarioContext<'_>, versions: u64) -> Result<RoundOutcome> {
    let (first, others) = (0..versions, versions..10 * versions);
    let target = context.servers.target_all_members();
    add_old_keys(&target, first.clone())?;
    let small = overwrite_and_compact(&target, first.clone())?;
    add_old_keys(&target, others.clone())?;
    let large = overwrite_and_compact(&target, first)?;
    let scattered = overwrite_and_compact(&target, others.clone().step_by(9))?;
    // These writes bring a checkpoint after the last compaction, which the restart would otherwise repeat.
    pods::write_in_bulk(
        target.first_endpoint()?,
        others.clone().skip(1).step_by(9),
        pods::put,
    )?;
    wait_for_merges(&target, POLL)?;
    context.servers.stop_gracefully(0)?;
    context.servers.restart_and_time_first_read(0)?;
    let target = context.servers.target_all_members();
    let restarted = measure_compaction(&target)?;

    pods::write_in_bulk(
        target.first_endpoint()?,
        others.skip(2).step_by(9),
        pods::put,
    )?;
    let joiner = context.servers.register_voter()?;
    context.servers.spawn_member(joiner, "existing")?;
    context.servers.wait_for_first_read(joiner)?;
    // The other figures are those of a single member. A second one that compacts too would slow this one's core.
    context.servers.remove_first_member()?;
    let joined = measure_compaction(&context.servers.target_all_members())?;
    let highest = large.max(scattered).max(restarted).max(joined);
    Ok(RoundOutcome::default()
        .with_figure("small", small)
        .with_figure("large", large)
        .with_figure("scattered", scattered)
        .with_figure("restarted", restarted)
        .with_figure("joined", joined)
        .with_figure("snapshots", context.servers.snapshots_received(0)?)
        .with_figure("ratio", highest / small))
}

/// The first two compactions after a write hash its record, whatever they remove.
fn add_old_keys(target: &TargetServers, numbers: std::ops::Range<u64>) -> Result<()> {
    let endpoint = target.first_endpoint()?;
    pods::write_in_bulk(endpoint, numbers, pods::put)?;
    let (_, revision) = api::key_count_and_revision(endpoint)?;
    api::compact(endpoint, revision - 1, true)?;
    api::compact(endpoint, revision, true)
}

fn overwrite_and_compact(
    target: &TargetServers,
    numbers: impl Iterator<Item = u64> + Clone + Send + 'static,
) -> Result<f64> {
    pods::write_in_bulk(target.first_endpoint()?, numbers, pods::put)?;
    measure_compaction(target)
}

/// Returns milliseconds of CPU time.
fn measure_compaction(target: &TargetServers) -> Result<f64> {
    let endpoint = target.first_endpoint()?;
    let (_, revision) = api::key_count_and_revision(endpoint)?;
    wait_for_merges(target, POLL)?;
    let before = ThreadCpuTimes::for_processes(&target.pids)?;
    api::compact(endpoint, revision, true)?;
    Ok(ThreadCpuTimes::for_processes(&target.pids)?.nanos_since(&before) as f64 / 1e6)
}
