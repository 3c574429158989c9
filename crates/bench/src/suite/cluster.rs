//! Benchmark scenarios for three members on one machine. CPU and memory are summed over them.

use std::time::Duration;

use super::{
    ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize, control_plane,
    ensure_no_failed_calls, failover, fixed_rate_puts, scale_load_to_suite_size,
    with_authenticated_user,
};
use crate::endpoint::ServerEndpoint;
use crate::keys::KeySpace;
use crate::load::{LoadConfig, LoadKind};
use crate::measure;
use crate::results::{RoundOutcome, TimeSeries, median};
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
        ScenarioGroup {
            fixture: ScenarioClusterSpec::preloaded(MEMBERS, KeySpace::with_short_keys(100, 256)),
            scenarios: vec![leader_kill_scenario(size), leader_sigterm_scenario(size)],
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

fn leader_kill_scenario(size: SuiteSize) -> ScenarioSpec {
    let times = size.pick(1, 5, 20);
    let run_round = move |context: &mut ScenarioContext<'_>| {
        let mut gaps = Vec::new();
        for _ in 0..times {
            let leader = context.servers.wait_for_leader()?;
            let survivors = context.servers.target_all_members().endpoints;
            let dead = context
                .servers
                .target_member(leader)
                .first_endpoint()?
                .address;
            let lives = |one: &ServerEndpoint| one.address != dead;
            let survivors: Vec<_> = survivors.into_iter().filter(lives).collect();
            let probe = failover::RecoveryProbe::open(&survivors)?;
            context.servers.kill(leader)?;
            gaps.push(probe.time_to_first_put()?.as_secs_f64() * 1e3);
            context.servers.restart_and_time_first_read(leader)?;
        }
        Ok(with_distribution(RoundOutcome::default(), "gap", &gaps))
    };
    let description = format!("leader SIGKILL to the first acknowledged put, {times} times");
    ScenarioSpec::new("leader-kill", &description, run_round)
        .with_figure("gap", "median", "ms")
        .with_figure("gap_max", "longest", "ms")
        .single_round()
}

fn leader_sigterm_scenario(size: SuiteSize) -> ScenarioSpec {
    let times = size.pick(1, 5, 20);
    let run_round = move |context: &mut ScenarioContext<'_>| {
        let (mut gaps, mut errors) = (Vec::new(), 0);
        for _ in 0..times {
            let leader = context.servers.wait_for_leader()?;
            let own = context
                .servers
                .target_member(leader)
                .first_endpoint()?
                .clone();
            let mut endpoints = context.servers.target_all_members().endpoints;
            endpoints.retain(|one| one.address != own.address);
            endpoints.insert(0, own);
            let client = failover::FailoverClient::open(&endpoints)?;
            let impact = client.measure_disruption(|| context.servers.send_sigterm(leader))?;
            gaps.push(impact.longest_gap.as_secs_f64() * 1e3);
            errors += impact.errors;
            context.servers.stop_gracefully(leader)?;
            context.servers.restart_and_time_first_read(leader)?;
        }
        let outcome = with_distribution(RoundOutcome::default(), "gap", &gaps);
        Ok(outcome.with_figure("errors", errors as f64))
    };
    let description = format!("leader SIGTERM with a put every 2 ms, {times} times");
    ScenarioSpec::new("leader-term", &description, run_round)
        .with_figure("gap", "longest pause, median", "ms")
        .with_figure("gap_max", "longest pause, maximum", "ms")
        .with_figure("errors", "total client-visible errors", "")
        .single_round()
}

/// Adds the median, maximum and individual values of a measurement to the round's outcome.
fn with_distribution(mut outcome: RoundOutcome, name: &str, numbers: &[f64]) -> RoundOutcome {
    let points = numbers.iter().enumerate();
    outcome.series.push(TimeSeries {
        name: name.to_owned(),
        unit: "ms".to_owned(),
        points: points
            .map(|(index, number)| (index as f64, *number))
            .collect(),
    });
    outcome
        .with_figure(name, median(numbers.to_vec()).unwrap_or_default())
        .with_figure(
            &format!("{name}_max"),
            numbers.iter().copied().fold(0.0, f64::max),
        )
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
            let (index, took) = servers.add_member_and_time_catch_up()?;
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
