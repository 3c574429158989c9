//! Runs scenarios, alternating between the servers (A B A B). Each round starts new servers, unless
//! preloading them takes too long. With `--together` both run at once, so that the machine's drift affects them alike.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::load;
use crate::measure::{RunDurations, RunResult};
use crate::results::{
    self, BenchmarkResults, ComparedServer, RoundOutcome, RoundRecord, ScenarioInfo,
};
use crate::servers::{self, LocalCluster, LocalClusterConfig};
use crate::suite::{
    OverloadSettings, ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize,
};
use crate::usage::{self, MachineInfo};

pub(crate) struct ComparisonPlan {
    /// One or two server binaries with their labels.
    pub(crate) sides: Vec<(PathBuf, String)>,
    pub(crate) flags: Vec<String>,
    pub(crate) size: SuiteSize,
    /// `None` leaves the number to the size and the scenario.
    pub(crate) rounds: Option<usize>,
    /// Whether both sides run each round at the same time.
    pub(crate) is_simultaneous: bool,
    pub(crate) times: RunDurations,
    pub(crate) overload: OverloadSettings,
    /// Official etcd, with its tools next to it.
    pub(crate) etcd: PathBuf,
    /// How many times the Kubernetes load goes through its faults.
    pub(crate) passes: u32,
    /// The directory of the Go programs `load` and `slowdisk`.
    pub(crate) go_programs: PathBuf,
    /// Parent of the data directories.
    pub(crate) directory: PathBuf,
    /// Base name of the output files.
    pub(crate) name: String,
    pub(crate) title: String,
    pub(crate) notes: Vec<String>,
}

/// Runs all scenario groups and prints progress to stderr. A failed round is recorded and does not stop the
/// others.
pub(crate) fn run_comparison(
    plan: &ComparisonPlan,
    groups: &[ScenarioGroup],
) -> Result<BenchmarkResults> {
    let rounds_max = plan.rounds.unwrap_or(plan.size.default_rounds());
    ensure!(rounds_max > 0, "--rounds must be at least 1");
    ensure!(
        (1..=2).contains(&plan.sides.len()),
        "--a and --b must name one or two server binaries to benchmark, got {}",
        plan.sides.len()
    );
    ensure!(
        !plan.is_simultaneous || plan.sides.len() == 2,
        "--together needs two servers"
    );
    let sides = plan.sides.iter().map(|(binary, name)| {
        Ok(ComparedServer {
            name: name.clone(),
            version: servers::version_output(binary)?,
        })
    });
    let mut results = BenchmarkResults {
        name: plan.name.clone(),
        title: plan.title.clone(),
        notes: plan.notes.clone(),
        command: results::command_line(),
        commit: results::git_commit(),
        machine: MachineInfo::detect(),
        sides: sides.collect::<Result<_>>()?,
        flags: plan.flags.clone(),
        rounds: rounds_max,
        is_simultaneous: plan.is_simultaneous,
        warm_up_seconds: plan.times.warm_up.as_secs_f64(),
        seconds: plan.times.window.as_secs_f64(),
        scenarios: Vec::new(),
        turns: Vec::new(),
    };
    for group in groups {
        let mut runners: Vec<_> = plan
            .sides
            .iter()
            .map(|(binary, _)| GroupRunner {
                plan,
                fixture: &group.fixture,
                binary,
                running: None,
            })
            .collect();
        for spec in &group.scenarios {
            results
                .scenarios
                .push(describe_scenario(spec, &group.fixture));
            let is_once =
                spec.is_single_round || spec.has_one_round_by_default && plan.rounds.is_none();
            let rounds = if is_once { 1 } else { rounds_max };
            for round in 1..=rounds {
                let outcomes = match runners.as_mut_slice() {
                    [a, b] if plan.is_simultaneous => run_together(a, b, spec),
                    all => all.iter_mut().map(|it| it.run_alone(spec)).collect(),
                };
                for (side, outcome) in ['a', 'b'].into_iter().zip(outcomes) {
                    print_round_result(&spec.name, side, &outcome)?;
                    results.turns.push(RoundRecord {
                        scenario: spec.name.clone(),
                        side,
                        round,
                        outcome,
                    });
                }
            }
        }
    }
    Ok(results)
}

fn describe_scenario(spec: &ScenarioSpec, fixture: &ScenarioClusterSpec) -> ScenarioInfo {
    let often = if fixture.is_fresh {
        "in each round"
    } else {
        "once"
    };
    let filled = fixture
        .keys
        .map(|keys| format!("{}, {often}", keys.describe()));
    let own = Some(spec.written_before.clone()).filter(|own| !own.is_empty());
    let parts: Vec<String> = filled.into_iter().chain(own).collect();
    ScenarioInfo {
        name: spec.name.clone(),
        what: spec.description.clone(),
        members: fixture.members,
        is_fresh: fixture.is_fresh,
        written_before: if fixture.prepare.is_some() {
            format!("the row's input, {often}")
        } else if parts.is_empty() {
            "nothing".to_owned()
        } else {
            parts.join("; ")
        },
        load: spec.load.clone(),
        figures: spec.figures.clone(),
    }
}

/// Starts the round on both sides once both have their servers.
fn run_together(
    a: &mut GroupRunner<'_>,
    b: &mut GroupRunner<'_>,
    spec: &ScenarioSpec,
) -> Vec<RoundOutcome> {
    let (servers_a, servers_b) = (a.take_servers(), b.take_servers());
    std::thread::scope(|scope| {
        let second = scope.spawn(move || b.run_round(servers_b, spec));
        let first = a.run_round(servers_a, spec);
        vec![first, second.join().expect("a round does not panic")]
    })
}

/// Owns the running servers of one compared binary for one scenario group.
struct GroupRunner<'a> {
    plan: &'a ComparisonPlan,
    fixture: &'a ScenarioClusterSpec,
    binary: &'a Path,
    running: Option<LocalCluster>,
}

impl GroupRunner<'_> {
    fn run_alone(&mut self, spec: &ScenarioSpec) -> RoundOutcome {
        let servers = self.take_servers();
        self.run_round(servers, spec)
    }

    /// Returns the servers of the previous round, or starts new ones.
    fn take_servers(&mut self) -> Result<LocalCluster> {
        // Flush the writes of earlier rounds, so that they do not slow this one.
        rustix::fs::sync();
        match self.running.take() {
            Some(servers) => Ok(servers),
            None => self.start_and_preload(),
        }
    }

    fn run_round(&mut self, servers: Result<LocalCluster>, spec: &ScenarioSpec) -> RoundOutcome {
        let result = servers.and_then(|servers| self.try_run_round(servers, spec));
        result.unwrap_or_else(|error| RoundOutcome {
            failure: Some(format!("{error:#}")),
            ..RoundOutcome::default()
        })
    }

    /// A failed round leaves the servers in an unknown state, so they are not kept.
    fn try_run_round(
        &mut self,
        mut servers: LocalCluster,
        spec: &ScenarioSpec,
    ) -> Result<RoundOutcome> {
        let outcome = (spec.run_round)(&mut ScenarioContext {
            servers: &mut servers,
            times: self.plan.times,
            size: self.plan.size,
            overload: &self.plan.overload,
            etcd: &self.plan.etcd,
            passes: self.plan.passes,
        })?;
        if !self.fixture.is_fresh {
            self.running = Some(servers);
        }
        Ok(outcome)
    }

    fn start_and_preload(&self) -> Result<LocalCluster> {
        let mut flags = self.fixture.flags.clone();
        flags.extend(self.plan.flags.iter().cloned());
        let mut binary = self.binary;
        if self.fixture.needs_v2 {
            flags.push("--enable-v2".to_owned());
            if !servers::is_kvorum(binary)? {
                binary = self.plan.overload.v2_etcd.as_path();
            }
        }
        let environment = match self.fixture.has_memory_watchdog {
            true => self.plan.overload.server_environment(),
            false => Vec::new(),
        };
        let mut servers = LocalCluster::start(LocalClusterConfig {
            binary: binary.to_owned(),
            environment,
            parent: self.plan.directory.clone(),
            members: self.fixture.members,
            flags,
            memory_bytes: self.fixture.memory_bytes,
            has_tls: self.fixture.has_tls,
            delays: self.fixture.delays,
            link_bytes_per_second: None,
            go_programs: self.plan.go_programs.clone(),
        })?;
        let target = servers.target_all_members();
        if let Some(keys) = self.fixture.keys {
            load::preload_keys(keys, keys.count, &target)?;
        }
        if let Some(prepare) = &self.fixture.prepare {
            prepare(&mut servers)?;
        }
        if self.fixture.keys.is_some() || self.fixture.prepare.is_some() {
            usage::wait_for_background_writes(|| usage::disk_bytes_written(&target.pids));
            rustix::fs::sync();
        }
        Ok(servers)
    }
}

fn print_round_result(scenario: &str, side: char, outcome: &RoundOutcome) -> Result<()> {
    let mut output = std::io::stderr();
    if let Some(failure) = &outcome.failure {
        writeln!(
            output,
            "{scenario:<26} {side} benchmark round failed: {failure}"
        )?;
    }
    for phase in &outcome.phases {
        let RunResult {
            per_second,
            latency_us,
            ..
        } = phase.run;
        let cpu = phase.run.server.map_or(0.0, |server| server.cpu_us);
        writeln!(
            output,
            "{scenario:<26} {side} {per_second:>10.0}/s  p50 {:>9.1} us  p99 {:>9.1} us  server {cpu:>8.2} us/op  \
             generator {:>6.2} us/op  {}",
            latency_us.p50, latency_us.p99, phase.run.generator_cpu_us, phase.name
        )?;
    }
    for (name, number) in &outcome.figures {
        writeln!(output, "{scenario:<26} {side} {name} {number:.3}")?;
    }
    Ok(())
}
