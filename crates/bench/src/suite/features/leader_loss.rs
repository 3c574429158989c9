//! What clients feel when the leader is killed or stopped.

use crate::endpoint::ServerEndpoint;
use crate::keys::KeySpace;
use crate::results::{RoundOutcome, TimeSeries, median};
use crate::suite::{
    ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize, failover,
};

pub(super) fn scenario_group(size: SuiteSize) -> ScenarioGroup {
    ScenarioGroup {
        fixture: ScenarioClusterSpec::preloaded(3, KeySpace::with_short_keys(100, 256)),
        scenarios: vec![leader_kill_scenario(size), leader_sigterm_scenario(size)],
    }
}

fn leader_kill_scenario(size: SuiteSize) -> ScenarioSpec {
    let times = size.pick(1, 5, 10);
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
    let times = size.pick(1, 3, 5);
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
