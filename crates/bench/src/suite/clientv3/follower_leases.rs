//! Leases that are renewed only through followers, which must forward each renewal to the leader.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::generator::{measure_go_load_during, time_until};
use crate::connections;
use crate::results::RoundOutcome;
use crate::suite::{ScenarioContext, ScenarioSpec, SuiteSize};
use crate::tally::MeasurementWindow;

const GRANTS_IN_FLIGHT: usize = 300;

/// The scenarios for a cluster with or without TLS.
pub(super) fn scenarios(has_tls: bool) -> Vec<ScenarioSpec> {
    let (name_suffix, description_suffix) = if has_tls { ("-tls", ", TLS") } else { ("", "") };
    let scenario = |clients: usize| {
        ScenarioSpec::new(
            &format!("follower-leases-{clients}{name_suffix}"),
            &format!("10,000 leases through followers, {clients} clients{description_suffix}"),
            move |context| run_round(context, clients),
        )
        .with_preload_description("10,000 leases of 10 s")
        .with_figure("lost", "lost leases", "")
        .with_figure("renewals", "renewals", "1/s")
        .with_figure("gap", "longest time between renewals of a lease", "s")
        .with_figure("cpu", "CPU of all members", "% of a core")
        .with_figure("connections", "peer connections at the end", "")
        .with_figure("opened", "connections opened meanwhile", "")
        // A median would hide a round that lost leases.
        .single_round()
    };
    vec![scenario(100), scenario(2)]
}

fn run_round(context: &mut ScenarioContext<'_>, clients: usize) -> Result<RoundOutcome> {
    let (leases, ttl_seconds) = context.size.pick((20, 4), (10_000, 10), (10_000, 10));
    let clients = clients.min(leases);
    if context.size != SuiteSize::Smoke {
        // A lease that is never renewed must have time to expire.
        context.times.window = context.times.window.max(Duration::from_secs(ttl_seconds));
    }
    let mut followers = context.servers.target_all_members().endpoints;
    followers.remove(context.servers.wait_for_leader()?);
    let peers = context.servers.peer_addresses();
    let flags = format!(
        "--load=leases --leases={leases} --lease-ttl={ttl_seconds} --clients={clients} --pin-clients --callers={GRANTS_IN_FLIGHT}"
    );
    let count_connections = |window: MeasurementWindow| {
        std::thread::sleep(time_until(window.from));
        let before = connections::accepted_total()?;
        std::thread::sleep(time_until(window.until));
        // The clients are connected by now, so on an otherwise idle machine only members open connections.
        let opened = connections::accepted_total()? - before;
        Ok((opened, connections::established_to(&peers)?))
    };
    let (result, (opened, established)) =
        measure_go_load_during(context, &followers, &flags, count_connections)?;
    ensure!(
        result.through_leader.sample_count() == 0,
        "a member that was chosen as a follower became the leader"
    );
    // Late responses make the client repeat its requests, so CPU per renewal would flatter a slow server.
    let cores = result.run.server.map_or(0.0, |server| server.cores);
    Ok(RoundOutcome::default()
        .with_figure("lost", result.lost_leases as f64)
        .with_figure("renewals", result.run.per_second)
        .with_figure("gap", result.run.latency_us.max / 1e6)
        .with_figure("cpu", cores * 100.0)
        .with_figure("connections", established as f64)
        .with_figure("opened", opened as f64))
}
