//! Runs the Go program `crates/e2e/clients/go/load`, and measures the servers meanwhile.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::api;
use crate::endpoint::ServerEndpoint;
use crate::floor::grpc::BareCluster;
use crate::latency::LatencyHistogram;
use crate::load::LoadJob;
use crate::measure::{self, RunDurations, RunResult};
use crate::servers::LocalCluster;
use crate::suite::ScenarioContext;
use crate::tally::{MeasurementWindow, RunStats};
use crate::usage::ThreadCpuTimes;

const STATUS_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct GoLoadResult {
    pub(super) run: RunResult,
    /// The leader's CPU time per operation.
    pub(super) leader_cpu_us: f64,
    pub(super) through_leader: LatencyHistogram,
    pub(super) through_followers: LatencyHistogram,
    pub(super) lost_leases: u64,
}

#[derive(Deserialize)]
struct GeneratorReport {
    /// By the ID of the member that answered.
    latencies_ns: BTreeMap<u64, Vec<u64>>,
    #[serde(default)]
    lost_leases: u64,
}

/// Sends the founding members the load that the space-separated `flags` describe.
pub(super) fn measure_go_load(context: &ScenarioContext<'_>, flags: &str) -> Result<GoLoadResult> {
    let members = context.servers.target_all_members();
    let founders = &members.endpoints[..context.servers.setup.members];
    let (result, ()) = measure_go_load_during(context, founders, flags, |_| Ok(()))?;
    Ok(result)
}

/// Sends the load to `endpoints` while `background` runs, which is given the measurement window.
pub(super) fn measure_go_load_during<T: Send>(
    context: &ScenarioContext<'_>,
    endpoints: &[ServerEndpoint],
    flags: &str,
    background: impl FnOnce(MeasurementWindow) -> Result<T> + Send,
) -> Result<(GoLoadResult, T)> {
    let servers = &*context.servers;
    let members = servers.target_all_members();
    let leader = servers.wait_for_leader()?;
    let before = api::status(&members.endpoints[leader], STATUS_TIMEOUT)?;
    let mut generator = spawn_generator(servers, endpoints, flags)?;
    let result = drive_generator(
        &mut generator,
        &members.pids,
        members.pids[leader],
        before.leader,
        context.times,
        background,
    );
    generator.kill()?;
    generator.wait()?;
    let result = result?;
    let after = api::status(&members.endpoints[leader], STATUS_TIMEOUT)?;
    ensure!(
        after.raft_term == before.raft_term,
        "an election disturbed the measurement"
    );
    Ok(result)
}

/// Sends the load to a bare cluster instead of the servers.
pub(super) fn measure_go_load_on_floor(
    context: &ScenarioContext<'_>,
    flags: &str,
) -> Result<GoLoadResult> {
    let floor = BareCluster::start(context.servers.directory())?;
    let endpoints: Vec<_> = floor
        .addresses()
        .into_iter()
        .map(ServerEndpoint::from)
        .collect();
    let pids = floor.pids();
    let mut generator = spawn_generator(context.servers, &endpoints, flags)?;
    let result = drive_generator(&mut generator, &pids, pids[0], 0, context.times, |_| Ok(()));
    generator.kill()?;
    generator.wait()?;
    Ok(result?.0)
}

fn spawn_generator(
    servers: &LocalCluster,
    endpoints: &[ServerEndpoint],
    flags: &str,
) -> Result<Child> {
    let program = servers.setup.go_programs.join("load");
    Command::new(&program)
        .args(["--endpoints", &join_addresses(endpoints)])
        .args(servers.certificate_flags())
        .args(flags.split(' '))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| {
            format!(
                "cannot run {}, which `cargo xtask peers` builds",
                program.display()
            )
        })
}

pub(super) fn join_addresses(endpoints: &[ServerEndpoint]) -> String {
    let addresses = endpoints.iter().map(|endpoint| endpoint.authority.as_str());
    addresses.collect::<Vec<_>>().join(",")
}

fn drive_generator<T: Send>(
    generator: &mut Child,
    pids: &[u32],
    leader_pid: u32,
    leader_id: u64,
    times: RunDurations,
    background: impl FnOnce(MeasurementWindow) -> Result<T> + Send,
) -> Result<(GoLoadResult, T)> {
    let mut input = generator
        .stdin
        .as_ref()
        .context("the generator has no input")?;
    let output = generator
        .stdout
        .take()
        .context("the generator has no output")?;
    let mut lines = BufReader::new(output).lines();
    let mut read_line = move || {
        anyhow::Ok(
            lines
                .next()
                .context("the clientv3 generator failed; see standard error")??,
        )
    };
    ensure!(
        read_line()? == "ready",
        "the clientv3 generator did not report that it is ready"
    );
    let (sender, receiver) = mpsc::channel();
    let collect: LoadJob = Box::new(move |_, _| {
        let report: GeneratorReport = serde_json::from_str(&read_line()?)?;
        let latencies = report.histogram(|_| true);
        sender.send(report)?;
        Ok(RunStats {
            latencies,
            ..RunStats::default()
        })
    });
    let sampled = [generator.id(), leader_pid];
    let start_and_observe = |window: MeasurementWindow| {
        let [from, until] = [window.from, window.until].map(|at| time_until(at).as_nanos());
        writeln!(input, "{from} {until}")?;
        std::thread::scope(|scope| {
            let cpu_ns = scope.spawn(|| cpu_ns_during(window, sampled));
            let observed = background(window)?;
            let cpu_ns = cpu_ns
                .join()
                .ok()
                .context("a benchmark thread panicked")??;
            Ok((cpu_ns, observed))
        })
    };
    let (mut run, (cpu_ns, observed)) =
        measure::measure_jobs(vec![collect], pids, None, times, start_and_observe)?;
    let [generator_cpu_us, leader_cpu_us] =
        cpu_ns.map(|used| used as f64 / 1e3 / run.operations.max(1) as f64);
    run.generator_cpu_us = generator_cpu_us;
    let report = receiver.recv()?;
    let result = GoLoadResult {
        run,
        leader_cpu_us,
        through_leader: report.histogram(|member| member == leader_id),
        through_followers: report.histogram(|member| member != leader_id),
        lost_leases: report.lost_leases,
    };
    Ok((result, observed))
}

impl GeneratorReport {
    fn histogram(&self, includes_member: impl Fn(u64) -> bool) -> LatencyHistogram {
        let mut histogram = LatencyHistogram::default();
        let members = self
            .latencies_ns
            .iter()
            .filter(|(id, _)| includes_member(**id));
        for latency in members.flat_map(|(_, latencies)| latencies) {
            histogram.record(Duration::from_nanos(*latency));
        }
        histogram
    }
}

fn cpu_ns_during(window: MeasurementWindow, pids: [u32; 2]) -> Result<[u64; 2]> {
    let sample_at = |moment| {
        std::thread::sleep(time_until(moment));
        let [first, second] = pids.map(|pid| ThreadCpuTimes::for_processes(&[pid]));
        anyhow::Ok([first?, second?])
    };
    let (before, after) = (sample_at(window.from)?, sample_at(window.until)?);
    Ok([0, 1].map(|index| after[index].nanos_since(&before[index])))
}

pub(super) fn time_until(moment: Instant) -> Duration {
    moment.saturating_duration_since(Instant::now())
}
