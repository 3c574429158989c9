//! Benchmark scenarios, grouped by the servers and data they need.
//!
//! A scenario is a function that runs against prepared servers. It returns phases (a load under some
//! condition), figures (single values) and time series. [`crate::compare`] starts the servers and alternates
//! between them.

mod backup;
mod churn;
mod clientv3;
mod cluster;
mod control_plane;
mod failover;
mod features;
mod gateway;
mod insight;
mod kubernetes;
pub(crate) mod lease;
mod matrix;
mod objects;
mod overload;
mod repair;
mod scale;
mod silence;
mod single_member;
mod stopwatch;
mod store;
mod waits;
mod watch_cache;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::ValueEnum;

use crate::api;
use crate::keys::KeySpace;
use crate::load::{self, LoadConfig, LoadKind};
use crate::measure::{self, RunDurations, RunResult};
use crate::results::{RoundOutcome, ScenarioMetricInfo};
use crate::servers::{Delays, LocalCluster};
use crate::target::TargetServers;
pub(crate) use overload::OverloadSettings;

/// A named set of scenarios.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Suite {
    /// Three members and Go's client: puts, gets, a load like that of Kubernetes, read replicas, leases
    Clientv3,
    /// One member: every request type
    Lone,
    /// One member with a large store: lists, memory, restart, snapshots, compaction, churn
    Store,
    /// Three members: puts, reads, a new member, an idle Kubernetes control plane
    Cluster,
    /// Three members, Kvorum only: a replacement, a repair from a peer and a recovery from a lost quorum
    Repair,
    /// One member: connections × value sizes × shares of reads
    Matrix,
    /// One member: puts, ranges and lists through the JSON gateway
    Gateway,
    /// One member, Kvorum only: puts with `top` or an audit log
    Insight,
    /// Three members with limited memory: heavy clients and a hung disk; CPU for many users and lock waiters
    Overload,
    /// One Kvorum member with a continuous backup: loss, CPU, latency, export
    Backup,
    /// A store that grows to 50 million keys: memory, latency, restart, a new member
    Scale,
    /// Three members under the load of 100,000 Kubernetes nodes, through an absence, a replacement and a kill
    Kubernetes,
    /// What an operator waits for: save, restore, restart, a new member, the switch from etcd and back
    Waits,
    /// `etcdctl` on Kubernetes' objects, beside Go's libraries: speed, memory, and the burden on the server
    Objects,
    /// Fail-over, a stalling disk, three sites, and the time of every feature through every interface
    Features,
}

/// Scales the duration and data volume of scenarios.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SuiteSize {
    /// Seconds per suite; only for testing this tool
    Smoke,
    /// Minutes per suite
    Quick,
    /// An hour or more per suite
    Full,
}

impl SuiteSize {
    /// Picks the smoke, quick or full value according to the suite size.
    pub(crate) fn pick<T>(self, smoke: T, quick: T, full: T) -> T {
        match self {
            Self::Smoke => smoke,
            Self::Quick => quick,
            Self::Full => full,
        }
    }

    pub(crate) fn default_durations(self) -> RunDurations {
        let (warm_up, window) = self.pick((50, 200), (500, 2000), (2000, 10_000));
        RunDurations {
            warm_up: Duration::from_millis(warm_up),
            window: Duration::from_millis(window),
        }
    }

    pub(crate) fn default_rounds(self) -> usize {
        self.pick(1, 2, 5)
    }
}

/// Scenarios that share a fixture.
pub(crate) struct ScenarioGroup {
    pub(crate) fixture: ScenarioClusterSpec,
    pub(crate) scenarios: Vec<ScenarioSpec>,
}

/// The servers and data a scenario starts with.
#[derive(Clone, Default)]
pub(crate) struct ScenarioClusterSpec {
    pub(crate) members: usize,
    /// Whether each round gets new servers, instead of reusing them for the whole group.
    pub(crate) is_fresh: bool,
    /// Keys to preload.
    pub(crate) keys: Option<KeySpace>,
    /// Writes data that is more than a range of keys.
    pub(crate) prepare: Option<PrepareFn>,
    /// Extra server flags.
    pub(crate) flags: Vec<String>,
    /// Memory limit of each member, including its page cache.
    pub(crate) memory_bytes: Option<u64>,
    /// Whether clients and peers need TLS and a certificate.
    pub(crate) has_tls: bool,
    /// Added to syncs and to messages between members.
    pub(crate) delays: Option<Delays>,
    /// Whether the scenario enforces the memory limit of [`OverloadSettings`], which the servers are then told.
    pub(crate) has_memory_watchdog: bool,
    /// Whether to enable the v2 API, and to replace official etcd with a release that has it.
    pub(crate) needs_v2: bool,
}

pub(crate) struct ScenarioSpec {
    pub(crate) name: String,
    pub(crate) description: String,
    pub(crate) load: Option<LoadConfig>,
    /// Describes the data the scenario itself preloads.
    pub(crate) written_before: String,
    pub(crate) figures: Vec<ScenarioMetricInfo>,
    /// Whether the scenario runs only one round because it takes too long to repeat.
    pub(crate) is_single_round: bool,
    /// Whether one round is enough unless `--rounds` asks for more, because it repeats its measurement itself.
    pub(crate) has_one_round_by_default: bool,
    pub(crate) run_round: RunRoundFn,
}

type PrepareFn = Arc<dyn Fn(&mut LocalCluster) -> Result<()> + Send + Sync>;

type RunRoundFn = Box<dyn Fn(&mut ScenarioContext<'_>) -> Result<RoundOutcome> + Sync>;

pub(crate) struct ScenarioContext<'a> {
    pub(crate) servers: &'a mut LocalCluster,
    pub(crate) times: RunDurations,
    pub(crate) size: SuiteSize,
    pub(crate) overload: &'a OverloadSettings,
    /// Official etcd, with its tools next to it.
    pub(crate) etcd: &'a Path,
    /// How many times the Kubernetes load goes through its faults.
    pub(crate) passes: u32,
}

impl ScenarioClusterSpec {
    fn empty_each_round(members: usize) -> Self {
        Self {
            members,
            is_fresh: true,
            ..Self::default()
        }
    }

    /// A fixture with preloaded keys. Its servers are reused for all scenarios of the group.
    fn preloaded(members: usize, keys: KeySpace) -> Self {
        Self {
            members,
            keys: Some(keys),
            ..Self::default()
        }
    }

    fn with_flag(mut self, flag: &str) -> Self {
        self.flags.push(flag.to_owned());
        self
    }

    /// Raises the default quota of 2 GiB.
    fn with_large_quota(self) -> Self {
        self.with_flag("--quota-backend-bytes=107374182400")
    }
}

impl ScenarioSpec {
    fn new(
        name: &str,
        description: &str,
        run_round: impl Fn(&mut ScenarioContext<'_>) -> Result<RoundOutcome> + Sync + 'static,
    ) -> Self {
        Self {
            name: name.to_owned(),
            description: description.to_owned(),
            load: None,
            written_before: String::new(),
            figures: Vec::new(),
            is_single_round: false,
            has_one_round_by_default: false,
            run_round: Box::new(run_round),
        }
    }

    /// Runs a load on all members, preloading keys if needed.
    fn from_load(name: &str, description: &str, load: LoadConfig) -> Self {
        Self::from_load_with_target(name, description, load, |context| {
            Ok(context.servers.target_all_members())
        })
    }

    /// Like `from_load`, on the members that `target` selects.
    fn from_load_with_target(
        name: &str,
        description: &str,
        load: LoadConfig,
        target: impl Fn(&ScenarioContext<'_>) -> Result<TargetServers> + Sync + 'static,
    ) -> Self {
        let own = load.clone();
        let spec = Self::new(name, description, move |context| {
            let target = target(context)?;
            if own.needs_preloaded_keys() {
                load::preload_keys(own.keys, own.keys.count, &target)?;
            }
            Ok(RoundOutcome::from_run(context.measure_load(&own, &target)?))
        });
        Self {
            written_before: load.describe_preload(),
            load: Some(load),
            ..spec
        }
    }

    /// Uses the keys that the fixture preloaded.
    fn from_load_without_preload(name: &str, description: &str, load: LoadConfig) -> Self {
        let own = load.clone();
        let spec = Self::new(name, description, move |context| {
            let target = context.servers.target_all_members();
            Ok(RoundOutcome::from_run(context.measure_load(&own, &target)?))
        });
        Self {
            load: Some(load),
            ..spec
        }
    }

    fn with_figure(mut self, name: &str, description: &str, unit: &str) -> Self {
        self.figures.push(ScenarioMetricInfo {
            name: name.to_owned(),
            what: description.to_owned(),
            unit: unit.to_owned(),
        });
        self
    }

    fn single_round(mut self) -> Self {
        self.is_single_round = true;
        self
    }

    fn one_round_by_default(mut self) -> Self {
        self.has_one_round_by_default = true;
        self
    }

    fn with_preload_description(mut self, description: &str) -> Self {
        description.clone_into(&mut self.written_before);
        self
    }
}

impl ScenarioContext<'_> {
    /// Measures a load, and returns an error if any of its calls fails.
    pub(crate) fn measure_load(
        &self,
        load: &LoadConfig,
        target: &TargetServers,
    ) -> Result<RunResult> {
        ensure_no_failed_calls(measure::measure_load(load, target, self.times)?)
    }
}

pub(crate) fn ensure_no_failed_calls(run: RunResult) -> Result<RunResult> {
    if !run.refused.is_empty() {
        bail!(
            "benchmark calls failed (count by gRPC code: {:?}); server error: {:?}",
            run.refused,
            run.refusal
        );
    }
    Ok(run)
}

/// Enables authentication, and makes all connections to `target` use an unprivileged user.
fn with_authenticated_user(mut target: TargetServers) -> Result<TargetServers> {
    let token = api::enable_auth_with_bench_user(target.first_endpoint()?)?;
    for endpoint in &mut target.endpoints {
        endpoint.token = Some(token.clone());
    }
    Ok(target)
}

/// Sets a load's number of keys by suite size, and limits its connections in a smoke test.
fn scale_load_to_suite_size(load: LoadConfig, size: SuiteSize) -> LoadConfig {
    LoadConfig {
        connections: load.connections.min(size.pick(4, usize::MAX, usize::MAX)),
        keys: KeySpace::with_short_keys(size.pick(100, 10_000, 10_000), 256),
        ..load
    }
}

/// An open-loop put load. The fixed rate loads both servers equally, regardless of their capacity.
fn fixed_rate_puts(keys: KeySpace, per_second: f64) -> LoadConfig {
    LoadConfig {
        connections: 10,
        in_flight: 1000,
        keys,
        rate: Some(per_second),
        ..LoadConfig::new(LoadKind::Put)
    }
}

pub(crate) fn scenario_groups(suite: Suite, size: SuiteSize) -> Vec<ScenarioGroup> {
    match suite {
        Suite::Clientv3 => clientv3::scenario_groups(size),
        Suite::Lone => single_member::scenario_groups(size),
        Suite::Store => store::scenario_groups(size),
        Suite::Cluster => cluster::scenario_groups(size),
        Suite::Insight => insight::scenario_groups(size),
        Suite::Repair => repair::scenario_groups(size),
        Suite::Matrix => matrix::scenario_groups(size),
        Suite::Overload => overload::scenario_groups(),
        Suite::Backup => backup::scenario_groups(),
        Suite::Scale => scale::scenario_groups(size),
        Suite::Kubernetes => kubernetes::scenario_groups(size),
        Suite::Waits => waits::scenario_groups(),
        Suite::Objects => objects::scenario_groups(size),
        Suite::Features => features::scenario_groups(size),
        Suite::Gateway => gateway::scenario_groups(size),
    }
}

/// Selects scenarios from all suites by name. One `*` stands for any text, as in `matrix-2048-*` or `grpc-*-large`.
pub(crate) fn select_scenarios(names: &[String], size: SuiteSize) -> Result<Vec<ScenarioGroup>> {
    let mut all: Vec<ScenarioGroup> = Suite::value_variants()
        .iter()
        .flat_map(|suite| scenario_groups(*suite, size))
        .collect();
    let known: Vec<String> = all
        .iter()
        .flat_map(|group| group.scenarios.iter().map(|spec| spec.name.clone()))
        .collect();
    let is_match = |name: &String, known: &String| match name.split_once('*') {
        Some((start, end)) => known
            .strip_prefix(start)
            .is_some_and(|rest| rest.ends_with(end)),
        None => name == known,
    };
    let is_unknown = |name: &&String| !known.iter().any(|known| is_match(name, known));
    if let Some(unknown) = names.iter().find(is_unknown) {
        bail!(
            "unknown benchmark scenario {unknown}; available: {}",
            known.join(", ")
        );
    }
    for group in &mut all {
        let scenarios = &mut group.scenarios;
        scenarios.retain(|spec| names.iter().any(|name| is_match(name, &spec.name)));
    }
    all.retain(|group| !group.scenarios.is_empty());
    Ok(all)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::ValueEnum;

    use super::{Suite, SuiteSize, scenario_groups, select_scenarios};

    #[test]
    fn scenario_names_are_unique() {
        for size in SuiteSize::value_variants() {
            let mut seen = BTreeSet::new();
            for suite in Suite::value_variants() {
                for spec in scenario_groups(*suite, *size)
                    .iter()
                    .flat_map(|group| &group.scenarios)
                {
                    assert!(
                        seen.insert(spec.name.clone()),
                        "duplicate scenario name {}",
                        spec.name
                    );
                }
            }
        }
    }

    #[test]
    fn selects_scenarios_by_name_or_prefix() {
        let count = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            let groups = select_scenarios(&names, SuiteSize::Quick).unwrap();
            groups
                .iter()
                .map(|group| group.scenarios.len())
                .sum::<usize>()
        };
        assert_eq!(count(&["range", "put"]), 2);
        assert_eq!(count(&["matrix-*"]), 48, "every cell");
        assert_eq!(count(&["matrix-2048-*", "range"]), 13);
        assert_eq!(count(&["join-*-large"]), 4);
        let unknown = select_scenarios(&["pot".to_owned()], SuiteSize::Quick).map(|_| ());
        assert!(
            unknown
                .unwrap_err()
                .to_string()
                .starts_with("unknown benchmark scenario pot; available: clientv3-")
        );
    }
}
