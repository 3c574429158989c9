//! Benchmark scenarios for three members on one machine. CPU and memory are summed over them.

use std::time::Duration;

use super::{
    ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize, control_plane,
    ensure_no_failed_calls, fixed_rate_puts, scale_load_to_suite_size, with_authenticated_user,
};
use crate::keys::KeySpace;
use crate::load::{LoadConfig, LoadKind};
use crate::measure;
use crate::results::RoundOutcome;
use crate::usage::MemoryUsage;

const MEMBERS: usize = 3;

pub(super) fn scenario_groups(size: SuiteSize) -> Vec<ScenarioGroup> {
    vec![
        ScenarioGroup {
            fixture: ScenarioClusterSpec::empty_each_round(MEMBERS),
            scenarios: load_scenarios(size),
        },
        ScenarioGroup {
            fixture: ScenarioClusterSpec {
                has_tls: true,
                ..ScenarioClusterSpec::empty_each_round(MEMBERS)
            },
            scenarios: tls_scenarios(size),
        },
        member_join_group(
            "member-join",
            size.pick(100, 60_000, 250_000),
            size.pick(100.0, 200.0, 500.0),
        ),
        member_join_group("member-join-gb", size.pick(100, 250_000, 250_000), 200.0),
        control_plane::scenario_group(MEMBERS),
    ]
}

fn load_scenarios(size: SuiteSize) -> Vec<ScenarioSpec> {
    let small = |load| scale_load_to_suite_size(load, size);
    let leader = |context: &ScenarioContext<'_>| {
        Ok(context
            .servers
            .target_member(context.servers.wait_for_leader()?))
    };
    let follower = |context: &ScenarioContext<'_>| {
        Ok(context
            .servers
            .target_member(context.servers.find_follower()?))
    };
    vec![
        ScenarioSpec::from_load_with_target(
            "cluster-put",
            "3 members: put through the leader, 100 × 10",
            small(LoadConfig::new(LoadKind::Put)),
            leader,
        ),
        ScenarioSpec::from_load_with_target(
            "cluster-put-sequential",
            "3 members: put through the leader, sequential",
            small(LoadConfig::sequential(LoadKind::Put)),
            leader,
        ),
        ScenarioSpec::from_load(
            "cluster-put-all",
            "3 members: put through all members, 100 × 10",
            small(LoadConfig::new(LoadKind::Put)),
        ),
        ScenarioSpec::from_load_with_target(
            "cluster-range-sequential",
            "3 members: linearizable range through a follower, sequential",
            small(LoadConfig::sequential(LoadKind::Range)),
            follower,
        ),
        ScenarioSpec::from_load_with_target(
            "cluster-range",
            "3 members: linearizable range through a follower, 100 × 10",
            small(LoadConfig::new(LoadKind::Range)),
            follower,
        ),
    ]
}

fn tls_scenarios(size: SuiteSize) -> Vec<ScenarioSpec> {
    vec![
        ScenarioSpec::from_load_with_target(
            "cluster-tls-put-sequential",
            "3 members, TLS and a user: put through the leader, sequential",
            scale_load_to_suite_size(LoadConfig::sequential(LoadKind::Put), size),
            |context| {
                let leader = context.servers.wait_for_leader()?;
                with_authenticated_user(context.servers.target_member(leader))
            },
        ),
        ScenarioSpec::from_load_with_target(
            "cluster-tls-put-all",
            "3 members, TLS and a user: put through all members, 100 × 10",
            scale_load_to_suite_size(LoadConfig::new(LoadKind::Put), size),
            |context| with_authenticated_user(context.servers.target_all_members()),
        ),
    ]
}

/// Adds a member to a cluster with `keys` keys under `rate` puts per second.
fn member_join_group(name: &str, keys: u64, rate: f64) -> ScenarioGroup {
    let keys = KeySpace::with_short_keys(keys, 4096);
    let megabytes = keys.count * keys.value_bytes as u64 / 1_000_000;
    let run_round = move |context: &mut ScenarioContext<'_>| {
        let leader = context
            .servers
            .target_member(context.servers.wait_for_leader()?);
        let puts = LoadConfig {
            slice_seconds: Some(0.1),
            ..fixed_rate_puts(keys, rate)
        };
        // Use equally long measurement windows, so that a machine stall is equally likely in both phases.
        let window = context.times.window.max(context.size.pick(
            Duration::from_secs(1),
            Duration::from_secs(10),
            Duration::from_secs(30),
        ));
        let times = measure::RunDurations {
            window,
            ..context.times
        };
        let quiet = ensure_no_failed_calls(measure::measure_load(&puts, &leader, times)?)?;
        let servers = &mut *context.servers;
        let (run, took) = measure::measure_load_during(&puts, &leader, times, move |_| {
            let (index, took) = servers.add_member_and_time_catch_up(false)?;
            let memory = MemoryUsage::for_processes(&servers.target_member(index).pids)?;
            Ok((took, memory))
        })?;
        context.servers.remove_newest_member()?;
        Ok(RoundOutcome::default()
            .with_phase("quiet", quiet)
            .with_phase("a member joins", ensure_no_failed_calls(run)?)
            .with_figure("took", took.0.as_secs_f64())
            .with_figure("peak", took.1.peak_bytes as f64 / 1e6))
    };
    let description =
        format!("a fourth member joins a cluster with {megabytes} MB; put, {rate} per second");
    ScenarioGroup {
        // Makes the new member receive a snapshot instead of the whole log.
        fixture: ScenarioClusterSpec::preloaded(MEMBERS, keys)
            .with_large_quota()
            .with_flag("--snapshot-count=10000"),
        scenarios: vec![
            ScenarioSpec::new(name, &description, run_round)
                .with_figure("took", "time from process start until caught up", "s")
                .with_figure(
                    "peak",
                    "peak resident memory, summed over all members",
                    "MB",
                ),
        ],
    }
}
