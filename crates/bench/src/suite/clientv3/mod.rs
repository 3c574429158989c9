//! Loads from Go's `clientv3`, which most real programs use. It spreads calls over all members in small batches, so a
//! call costs the servers more than one from our own generator.

mod follower_leases;
mod generator;

use std::time::Duration;

use anyhow::{Result, ensure};

use super::{ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize};
use crate::keys::KeySpace;
use crate::load::{LoadConfig, LoadKind};
use crate::results::RoundOutcome;
use crate::servers::{self, Delays};
use generator::{GoLoadResult, join_addresses, measure_go_load, measure_go_load_on_floor};

const VOTERS: usize = 3;
const REPLICAS: usize = 4;
const STEADY_PUTS: &str = "--load=put --clients=3 --rate=500 --value-bytes=2048";
const CLOUD: Delays = Delays {
    sync: Duration::from_millis(2),
    link: Duration::from_millis(1),
};

pub(super) fn scenario_groups(size: SuiteSize) -> Vec<ScenarioGroup> {
    let plain = || ScenarioClusterSpec::empty_each_round(VOTERS);
    let with_tls = |delays| ScenarioClusterSpec {
        has_tls: true,
        delays,
        ..plain()
    };
    vec![
        ScenarioGroup {
            fixture: plain(),
            scenarios: put_and_get_scenarios(size),
        },
        ScenarioGroup {
            fixture: with_tls(None),
            scenarios: vec![kubernetes_scenario()],
        },
        ScenarioGroup {
            fixture: with_tls(Some(CLOUD)),
            scenarios: vec![cloud_scenario()],
        },
        ScenarioGroup {
            fixture: plain().with_flag(&format!("--max-learners={REPLICAS}")),
            scenarios: vec![replica_scenario()],
        },
        ScenarioGroup {
            fixture: plain(),
            scenarios: follower_leases::scenarios(false),
        },
        ScenarioGroup {
            fixture: with_tls(None),
            scenarios: follower_leases::scenarios(true),
        },
    ]
}

fn put_and_get_scenarios(size: SuiteSize) -> Vec<ScenarioSpec> {
    let keys = KeySpace::with_short_keys(size.pick(500, 10_000, 10_000), 256);
    let scenario = |name, description, flags: &str| {
        let flags = format!("--keys={} {flags}", keys.count);
        ScenarioSpec::new(name, description, move |context| {
            Ok(RoundOutcome::from_run(
                measure_go_load(context, &flags)?.run,
            ))
        })
    };
    // Reports chart only the scenarios that describe their load.
    let closed_loop = |kind, connections, in_flight| {
        Some(LoadConfig {
            connections,
            in_flight,
            keys,
            ..LoadConfig::new(kind)
        })
    };
    vec![
        scenario(
            "clientv3-put-steady",
            "clientv3: 500 puts of 2 KB per second, 3 clients",
            STEADY_PUTS,
        ),
        ScenarioSpec::new(
            "clientv3-put-floor",
            "clientv3: 500 puts per second, beside a bare cluster",
            compare_with_floor,
        )
        .with_figure("floor", "CPU per put of the bare cluster", "µs")
        .with_figure("ratio", "CPU per put, relative to the bare cluster", "×"),
        scenario(
            "clientv3-get-steady",
            "clientv3: 500 linearizable gets per second, 3 clients",
            "--load=get --clients=3 --rate=500",
        )
        .with_preload_description(&keys.describe()),
        ScenarioSpec {
            load: closed_loop(LoadKind::Put, 3, 100),
            ..scenario(
                "clientv3-put",
                "clientv3: puts, 3 clients, 300 callers",
                "--load=put --clients=3 --callers=300",
            )
        },
        ScenarioSpec {
            load: closed_loop(LoadKind::Range, 100, 10),
            written_before: keys.describe(),
            ..scenario(
                "clientv3-get",
                "clientv3: linearizable gets, 100 clients, 1,000 callers",
                "--load=get --clients=100 --callers=1000",
            )
        },
    ]
}

fn compare_with_floor(context: &mut ScenarioContext<'_>) -> Result<RoundOutcome> {
    let real = measure_go_load(context, STEADY_PUTS)?.run;
    let floor = measure_go_load_on_floor(context, STEADY_PUTS)?.run;
    let [real_us, floor_us] = [&real, &floor].map(|run| run.server.map_or(0.0, |it| it.cpu_us));
    Ok(RoundOutcome::from_run(real)
        .with_figure("floor", floor_us)
        .with_figure("ratio", real_us / floor_us.max(1.0)))
}

fn kubernetes_scenario() -> ScenarioSpec {
    let description = "clientv3: like Kubernetes, 200 updates per second";
    describe_kubernetes(ScenarioSpec::new(
        "clientv3-kubernetes",
        description,
        |context| Ok(outcome_with_p99(&measure_kubernetes(context)?)),
    ))
}

fn cloud_scenario() -> ScenarioSpec {
    let description = "clientv3: like Kubernetes, with a cloud's delays";
    describe_kubernetes(ScenarioSpec::new(
        "clientv3-kubernetes-cloud",
        description,
        run_cloud_round,
    ))
    .with_figure(
        "leader_nominal",
        "p50 through the leader, relative to Raft's 4 ms",
        "×",
    )
    .with_figure(
        "follower_nominal",
        "p50 through a follower, relative to Raft's 6 ms",
        "×",
    )
    .with_figure("sync", "measured time of a sync with 2 ms of delay", "ms")
    .with_figure(
        "link",
        "measured time of a message with 1 ms of delay",
        "ms",
    )
    .with_figure(
        "leader_measured",
        "p50 through the leader, relative to a measured sync and 2 messages",
        "×",
    )
    .with_figure(
        "follower_measured",
        "p50 through a follower, relative to a measured sync and 4 messages",
        "×",
    )
}

fn describe_kubernetes(spec: ScenarioSpec) -> ScenarioSpec {
    spec.with_preload_description("2,000 pods of 2 to 10 KB")
        .with_figure("p99", "p99 of updates", "ms")
}

fn measure_kubernetes(context: &ScenarioContext<'_>) -> Result<GoLoadResult> {
    let pods = context.size.pick(600, 2000, 2000);
    measure_go_load(
        context,
        &format!("--load=kubernetes --clients=3 --rate=200 --keys={pods}"),
    )
}

fn outcome_with_p99(result: &GoLoadResult) -> RoundOutcome {
    RoundOutcome::from_run(result.run.clone()).with_figure("p99", result.run.latency_us.p99 / 1e3)
}

fn run_cloud_round(context: &mut ScenarioContext<'_>) -> Result<RoundOutcome> {
    let measured = CLOUD.measure(
        &context.servers.setup.go_programs,
        context.servers.directory(),
    )?;
    let result = measure_kubernetes(context)?;
    let [leader, follower] = [&result.through_leader, &result.through_followers]
        .map(|latencies| Duration::from_secs_f64(latencies.percentiles().p50 / 1e6));
    // A server that syncs in another way, such as with `O_DSYNC`, would escape the delay.
    ensure!(
        leader >= CLOUD.required_through_leader(),
        "updates through the leader took {leader:?}, which is less than the injected delays"
    );
    let mut outcome = outcome_with_p99(&result)
        .with_figure("sync", measured.sync.as_secs_f64() * 1e3)
        .with_figure("link", measured.link.as_secs_f64() * 1e3);
    for (name, p50, required) in [
        ("leader_nominal", leader, CLOUD.required_through_leader()),
        (
            "follower_nominal",
            follower,
            CLOUD.required_through_follower(),
        ),
        (
            "leader_measured",
            leader,
            measured.required_through_leader(),
        ),
        (
            "follower_measured",
            follower,
            measured.required_through_follower(),
        ),
    ] {
        outcome = outcome.with_figure(name, p50.div_duration_f64(required));
    }
    Ok(outcome)
}

fn replica_scenario() -> ScenarioSpec {
    let description = "3 voters, 200 puts per second, watchers on 4 read replicas";
    ScenarioSpec::new("replica-watchers", description, run_replica_round)
        .with_preload_description("1,000 keys for each phase")
        .with_figure("leader_few", "leader's CPU per put with 100 watchers", "µs")
        .with_figure(
            "leader_many",
            "leader's CPU per put with 10,000 watchers",
            "µs",
        )
        .with_figure(
            "leader_ratio",
            "leader's CPU with 10,000 watchers, relative to 100",
            "×",
        )
}

fn run_replica_round(context: &mut ScenarioContext<'_>) -> Result<RoundOutcome> {
    // etcd's learners serve no watches, so its cells stay empty.
    if !servers::is_kvorum(&context.servers.setup.binary)? {
        return Ok(RoundOutcome::default());
    }
    context
        .servers
        .add_flag("--kvorum-serve-as-learner".to_owned());
    for _ in 0..REPLICAS {
        context.servers.add_replica()?;
    }
    let replicas = join_addresses(&context.servers.target_all_members().endpoints[VOTERS..]);
    let flags = format!("--load=watchers --clients=3 --rate=200 --keys=1000 --replicas={replicas}");
    let few = measure_go_load(
        context,
        &format!("{flags} --watchers=100 --prefix=/bench/a/"),
    )?;
    let many = measure_go_load(
        context,
        &format!("{flags} --watchers=10000 --prefix=/bench/b/"),
    )?;
    Ok(RoundOutcome::default()
        .with_phase("100 watchers", few.run)
        .with_phase("10,000 watchers", many.run)
        .with_figure("leader_few", few.leader_cpu_us)
        .with_figure("leader_many", many.leader_cpu_us)
        .with_figure("leader_ratio", many.leader_cpu_us / few.leader_cpu_us))
}
