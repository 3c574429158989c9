//! Benchmark scenarios, grouped by the servers and data they need.
//!
//! A scenario is a function that runs against prepared servers. It returns phases (a load under some
//! condition), figures (single values) and time series. [`crate::compare`] starts the servers and alternates
//! between them.

mod churn;
mod cluster;
mod failover;
mod gateway;
pub(crate) mod lease;
mod lone;
mod matrix;
mod store;
mod v2;

use std::time::Duration;

use anyhow::{Result, bail};
use clap::ValueEnum;

use crate::keys::KeySpace;
use crate::load::{self, Kind, Load};
use crate::measure::{self, Run, Times};
use crate::results::{Figure, Outcome};
use crate::servers::Servers;
use crate::target::Target;

/// A named set of scenarios.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Suite {
    /// One member: every request type
    Lone,
    /// One member with a large store: lists, memory, restart, snapshots, compaction, churn
    Store,
    /// Three members: puts, reads, fail-over, a new member
    Cluster,
    /// One member: connections × value sizes × shares of reads
    Matrix,
    /// One member: puts, ranges and lists through the JSON gateway
    Gateway,
    /// One member: writes and listings of the v2 API; compare with etcd 3.4
    V2,
}

/// Scales the duration and data volume of scenarios.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Size {
    /// Seconds per suite; only for testing this tool
    Smoke,
    /// Minutes per suite
    Quick,
    /// An hour or more per suite
    Full,
}

impl Size {
    /// Returns the argument that corresponds to this size.
    pub(crate) fn pick<T>(self, smoke: T, quick: T, full: T) -> T {
        match self {
            Self::Smoke => smoke,
            Self::Quick => quick,
            Self::Full => full,
        }
    }

    pub(crate) fn times(self) -> Times {
        let (warm_up, window) = self.pick((50, 200), (500, 2000), (2000, 10_000));
        Times {
            warm_up: Duration::from_millis(warm_up),
            window: Duration::from_millis(window),
        }
    }

    pub(crate) fn rounds(self) -> usize {
        self.pick(1, 2, 5)
    }
}

/// Scenarios that share a fixture.
pub(crate) struct Group {
    pub(crate) fixture: Fixture,
    pub(crate) scenarios: Vec<Spec>,
}

/// The servers and data a scenario starts with.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fixture {
    pub(crate) members: usize,
    /// Whether each round gets new servers, instead of reusing them for the whole group.
    pub(crate) is_fresh: bool,
    /// Keys to preload.
    pub(crate) keys: Option<KeySpace>,
    /// Extra server flags.
    pub(crate) flags: Vec<String>,
    /// Memory limit for each side's servers.
    pub(crate) memory_bytes: Option<u64>,
    /// Whether clients need TLS and a certificate.
    pub(crate) has_tls: bool,
}

pub(crate) struct Spec {
    pub(crate) name: String,
    pub(crate) what: String,
    pub(crate) load: Option<Load>,
    /// Describes the data the scenario itself preloads.
    pub(crate) written_before: String,
    pub(crate) figures: Vec<Figure>,
    /// Set for scenarios that take too long to repeat.
    pub(crate) is_long: bool,
    pub(crate) play: Play,
}

type Play = Box<dyn Fn(&mut Stage<'_>) -> Result<Outcome>>;

pub(crate) struct Stage<'a> {
    pub(crate) servers: &'a mut Servers,
    pub(crate) times: Times,
    pub(crate) size: Size,
}

impl Fixture {
    fn fresh(members: usize) -> Self {
        Self {
            members,
            is_fresh: true,
            ..Self::default()
        }
    }

    /// The servers are reused for all scenarios of the group.
    fn filled(members: usize, keys: KeySpace) -> Self {
        Self {
            members,
            keys: Some(keys),
            ..Self::default()
        }
    }

    fn flag(mut self, flag: &str) -> Self {
        self.flags.push(flag.to_owned());
        self
    }

    /// Raises the default quota of 2 GiB.
    fn large(self) -> Self {
        self.flag("--quota-backend-bytes=107374182400")
    }
}

impl Spec {
    fn new(
        name: &str,
        description: &str,
        run_round: impl Fn(&mut Stage<'_>) -> Result<Outcome> + 'static,
    ) -> Self {
        Self {
            name: name.to_owned(),
            what: description.to_owned(),
            load: None,
            written_before: String::new(),
            figures: Vec::new(),
            is_long: false,
            play: Box::new(run_round),
        }
    }

    /// Runs a load on all members, preloading keys if needed.
    fn load(name: &str, description: &str, load: Load) -> Self {
        Self::load_on(name, description, load, |context| Ok(context.servers.target()))
    }

    /// Like `from_load`, on the members that `target` selects.
    fn load_on(
        name: &str,
        description: &str,
        load: Load,
        target: impl Fn(&Stage<'_>) -> Result<Target> + 'static,
    ) -> Self {
        let own = load.clone();
        let spec = Self::new(name, description, move |context| {
            let target = target(context)?;
            if own.needs_keys() {
                load::fill(own.keys, own.keys.count, &target)?;
            }
            Ok(Outcome::of(context.run(&own, &target)?))
        });
        Self {
            written_before: load.written_before(),
            load: Some(load),
            ..spec
        }
    }

    /// Uses the keys that the fixture preloaded.
    fn load_on_fixture(name: &str, description: &str, load: Load) -> Self {
        let own = load.clone();
        let spec = Self::new(name, description, move |context| {
            let target = context.servers.target();
            Ok(Outcome::of(context.run(&own, &target)?))
        });
        Self {
            load: Some(load),
            ..spec
        }
    }

    fn figure(mut self, name: &str, description: &str, unit: &str) -> Self {
        self.figures.push(Figure {
            name: name.to_owned(),
            what: description.to_owned(),
            unit: unit.to_owned(),
        });
        self
    }

    fn long(mut self) -> Self {
        self.is_long = true;
        self
    }

    fn written(mut self, description: &str) -> Self {
        description.clone_into(&mut self.written_before);
        self
    }
}

impl Stage<'_> {
    /// Fails if any call fails.
    pub(crate) fn run(&self, load: &Load, target: &Target) -> Result<Run> {
        accept(measure::run(load, target, self.times)?)
    }
}

pub(crate) fn accept(run: Run) -> Result<Run> {
    if !run.refused.is_empty() {
        bail!("calls failed: {:?} {:?}", run.refused, run.refusal);
    }
    Ok(run)
}

/// A fixed rate puts the same load on both servers, regardless of their capacity.
fn steady_puts(keys: KeySpace, per_second: f64) -> Load {
    Load {
        connections: 10,
        in_flight: 1000,
        keys,
        rate: Some(per_second),
        ..Load::new(Kind::Put)
    }
}

pub(crate) fn groups(suite: Suite, size: Size) -> Vec<Group> {
    match suite {
        Suite::Lone => lone::groups(size),
        Suite::Store => store::groups(size),
        Suite::Cluster => cluster::groups(size),
        Suite::Matrix => matrix::groups(size),
        Suite::V2 => v2::groups(size),
        Suite::Gateway => gateway::groups(size),
    }
}

/// Selects scenarios from all suites by name or prefix (`matrix-2048-*`).
pub(crate) fn chosen(names: &[String], size: Size) -> Result<Vec<Group>> {
    let mut all: Vec<Group> = Suite::value_variants()
        .iter()
        .flat_map(|suite| groups(*suite, size))
        .collect();
    let known: Vec<String> = all
        .iter()
        .flat_map(|group| group.scenarios.iter().map(|spec| spec.name.clone()))
        .collect();
    let is_match = |name: &String, known: &String| match name.strip_suffix('*') {
        Some(start) => known.starts_with(start),
        None => name == known,
    };
    let is_unknown = |name: &&String| !known.iter().any(|known| is_match(name, known));
    if let Some(unknown) = names.iter().find(is_unknown) {
        bail!("unknown scenario {unknown}; available: {}", known.join(", "));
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

    use super::{Size, Suite, chosen, groups};

    #[test]
    fn scenarios_have_names_of_their_own() {
        for size in Size::value_variants() {
            let mut seen = BTreeSet::new();
            for suite in Suite::value_variants() {
                for spec in groups(*suite, *size)
                    .iter()
                    .flat_map(|group| &group.scenarios)
                {
                    assert!(seen.insert(spec.name.clone()), "duplicate scenario name {}", spec.name);
                }
            }
        }
    }

    #[test]
    fn scenarios_are_chosen_with_their_groups() {
        let count = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            let groups = chosen(&names, Size::Quick).unwrap();
            groups
                .iter()
                .map(|group| group.scenarios.len())
                .sum::<usize>()
        };
        assert_eq!(count(&["range", "put"]), 2);
        assert_eq!(count(&["matrix-*"]), 48, "every cell");
        assert_eq!(count(&["matrix-2048-*", "range"]), 13);
        let unknown = chosen(&["pot".to_owned()], Size::Quick).map(|_| ());
        assert!(
            unknown
                .unwrap_err()
                .to_string()
                .starts_with("unknown scenario pot; available: put")
        );
    }
}
