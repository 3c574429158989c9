//! The store of a Kubernetes cluster with 100,000 nodes, through a member's absence, its replacement and the death
//! of the leader. `--scale` multiplies all keys and rates.
//!
//! A run makes one or more *passes* through these faults.
//! A pass has 15 *cycles*, of a minute each in full, with one compaction per cycle. The [`writer`] and the [`readers`]
//! use the members that are in service, as behind a load balancer. The [`operator`] causes the faults.

mod growth;
mod operator;
mod readers;
mod resources;
mod upkeep;
mod writer;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};

use super::{ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec, SuiteSize};
use crate::api;
use crate::endpoint::ServerEndpoint;
use crate::results::RoundOutcome;
use operator::{Operator, OperatorReport};
use resources::Resources;
use writer::{WriteReport, Writer};

const MEMBERS: usize = 3;
/// With several passes, no fault strikes this member, because a restart would hide a leak.
const SPARED_MEMBER: usize = MEMBERS - 1;
const CYCLES_PER_PASS: f64 = 15.0;
const MEMORY_BYTES: u64 = 2 << 30;
/// How often waiting threads look for a change.
const POLL: Duration = Duration::from_millis(20);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

const FIGURES: [(&str, &str, &str); 22] = [
    ("lost", "acknowledged writes that were lost", ""),
    ("missed", "revisions that a watcher missed", ""),
    ("kills", "members that died, as by the memory limit", ""),
    (
        "failed_at_kill",
        "failed writes within 1 s of the leader's kill",
        "",
    ),
    ("failed_elsewhere", "other failed writes", ""),
    ("snapshots", "snapshots received", ""),
    (
        "cpu",
        "CPU per write and member before the first fault, with reads",
        "µs",
    ),
    ("p99", "p99 of writes in the quiet phase", "ms"),
    (
        "p99_compaction",
        "p99 during a compaction, relative to that",
        "×",
    ),
    (
        "p99_catch_up",
        "p99 while the absent member catches up, relative to that",
        "×",
    ),
    (
        "p99_transfer",
        "p99 while the wiped member is filled, relative to that",
        "×",
    ),
    (
        "catch_up",
        "start of the absent member to its first read",
        "s",
    ),
    (
        "transfer",
        "start of the wiped member to its first read",
        "s",
    ),
    ("memory", "highest anonymous memory of a member", "MB"),
    ("disk", "largest data directory", "MB"),
    (
        "memory_growth",
        "peak memory in the last cycle, relative to the fourth",
        "×",
    ),
    (
        "disk_growth",
        "peak disk use in the last cycle, relative to the fourth",
        "×",
    ),
    (
        "memory_trend",
        "mean memory in the last third, relative to the one before",
        "×",
    ),
    (
        "spared_memory_trend",
        "the same for the member that never restarts",
        "×",
    ),
    ("disk_trend", "the same for disk use", "×"),
    (
        "spared_memory",
        "highest anonymous memory of the member that never restarts",
        "MB",
    ),
    ("idle", "idle CPU time of the machine", "%"),
];

pub(super) fn scenario_groups(size: SuiteSize) -> Vec<ScenarioGroup> {
    let description = "Kubernetes through faults";
    let scenario = ScenarioSpec::new("kubernetes-faults", description, run_round).single_round();
    let scenario = FIGURES.iter().fold(scenario, |spec, (name, what, unit)| {
        spec.with_figure(name, what, unit)
    });
    let fixture = ScenarioClusterSpec {
        has_tls: true,
        // A smoke test needs no cgroups.
        memory_bytes: size.pick(None, Some(MEMORY_BYTES), Some(MEMORY_BYTES)),
        ..ScenarioClusterSpec::empty_each_round(MEMBERS).with_large_quota()
    };
    vec![ScenarioGroup {
        fixture,
        scenarios: vec![scenario],
    }]
}

/// What the cluster is going through when a write is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Quiet,
    Compaction,
    Absence,
    CatchUp,
    Transfer,
    Election,
}

#[derive(Clone)]
struct ServingMember {
    endpoint: ServerEndpoint,
    pid: u32,
    directory: PathBuf,
}

/// What the threads of a run share.
struct Run {
    began: Instant,
    cycle: Duration,
    passes: u32,
    resources: Resources,
    serving: Mutex<[Option<ServingMember>; MEMBERS]>,
    fault: Mutex<Option<Phase>>,
    is_compacting: AtomicBool,
    /// The lease for new events.
    lease: AtomicI64,
    /// That of the newest acknowledged write.
    revision: AtomicI64,
    is_over: AtomicBool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Run {
    fn time_of(&self, cycles: f64) -> Instant {
        self.began + self.cycle.mul_f64(cycles)
    }

    fn cycles(&self) -> f64 {
        CYCLES_PER_PASS * f64::from(self.passes)
    }

    fn end(&self) -> Instant {
        self.time_of(self.cycles())
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Returns false if the run ends first.
    fn sleep_until(&self, moment: Instant) -> bool {
        while !self.is_over() {
            match moment.checked_duration_since(Instant::now()) {
                Some(left) => std::thread::sleep(left.min(POLL * 5)),
                None => return true,
            }
        }
        false
    }

    fn phase(&self) -> Phase {
        let usual = match self.is_compacting.load(Ordering::Relaxed) {
            true => Phase::Compaction,
            false => Phase::Quiet,
        };
        lock(&self.fault).unwrap_or(usual)
    }

    /// The member `preferred`, or the next one that is in service.
    fn endpoint_near(&self, preferred: usize) -> Result<ServerEndpoint> {
        let serving = lock(&self.serving);
        let mut members =
            (0..MEMBERS).filter_map(|it| serving[(preferred + it) % MEMBERS].as_ref());
        Ok(members
            .next()
            .context("no member is in service")?
            .endpoint
            .clone())
    }
}

fn run_round(context: &mut ScenarioContext<'_>) -> Result<RoundOutcome> {
    let resources = Resources::at_scale(context.overload.scale);
    let cycle = Duration::from_secs_f64(context.size.pick(1.0, 12.0, 60.0));
    let first = context
        .servers
        .target_member(context.servers.wait_for_leader()?);
    let first = first.first_endpoint()?;
    resources.create(first)?;
    let revisions = resources.read_revisions(first)?;
    let (_, revision) = api::key_count_and_revision(first)?;
    let run = Run {
        lease: upkeep::grant_event_lease(first, cycle)?.into(),
        began: Instant::now(),
        cycle,
        passes: context.passes,
        resources,
        serving: Mutex::default(),
        fault: Mutex::default(),
        is_compacting: false.into(),
        revision: revision.into(),
        is_over: false.into(),
    };
    // A smoke test ends before anything can settle.
    let must_settle = context.size != SuiteSize::Smoke;
    let (connections, new_connections) = mpsc::channel();
    let operator = Operator::new(context.servers, &run, connections)?;
    let writer = Writer::new(&run, revisions, new_connections)?;
    let run = &run;
    std::thread::scope(|scope| {
        let watchers =
            [0, 1, 2].map(|member| scope.spawn(move || readers::watch(run, member, revision)));
        let listers =
            [0, 1, 2].map(|member| scope.spawn(move || readers::list_in_pages(run, member)));
        let compactor = scope.spawn(|| upkeep::compact(run, revision));
        let granter = scope.spawn(|| upkeep::grant_leases(run));
        let sampler = scope.spawn(|| upkeep::sample_usage(run));
        // After a failure the other threads must not run to the end.
        let abort = || run.is_over.store(true, Ordering::Relaxed);
        let writer = scope.spawn(move || writer.run().inspect_err(|_| abort()));
        let operated = operator.cause_faults().inspect_err(|_| abort());
        let written = join(writer);
        run.is_over.store(true, Ordering::Relaxed);
        let passes = (run.began.elapsed().div_duration_f64(cycle) / CYCLES_PER_PASS) as u32;
        let mut outcome = join(sampler)?.into_outcome(cycle, passes.min(run.passes));
        outcome.failure = growth::describe_growth(&outcome).filter(|_| must_settle);
        let written = note_failure(&mut outcome, written);
        let operated = note_failure(&mut outcome, operated);
        for thread in listers.into_iter().chain([compactor, granter]) {
            note_failure(&mut outcome, join(thread));
        }
        let missed = watchers.map(join).into_iter().sum::<Result<u64>>();
        if let Some(missed) = note_failure(&mut outcome, missed) {
            outcome = outcome.with_figure("missed", missed as f64);
        }
        let Some(written) = written else {
            return Ok(outcome);
        };
        for (cause, count) in &written.causes {
            eprintln!("{count} writes failed: {cause}");
        }
        outcome = with_latencies(outcome, &written);
        let Some(operated) = operated else {
            return Ok(outcome);
        };
        if let Some(lost) = note_failure(&mut outcome, count_lost(run, &written)) {
            outcome = outcome.with_figure("lost", lost as f64);
        }
        Ok(with_results(outcome, run, &operated, &written))
    })
}

/// An error fails the round, but keeps what a long run has measured.
fn note_failure<T>(outcome: &mut RoundOutcome, result: Result<T>) -> Option<T> {
    if let Err(error) = &result {
        let earlier = outcome.failure.take().map(|it| it + "; ");
        outcome.failure = Some(format!("{}{error:#}", earlier.unwrap_or_default()));
    }
    result.ok()
}

fn count_lost(run: &Run, written: &WriteReport) -> Result<u64> {
    let mut lost = written.lost;
    for member in 0..MEMBERS {
        lost += written.count_missing(&run.resources.read_revisions(&run.endpoint_near(member)?)?);
    }
    Ok(lost)
}

fn join<T>(thread: ScopedJoinHandle<'_, Result<T>>) -> Result<T> {
    thread
        .join()
        .map_err(|_| anyhow!("a benchmark thread panicked"))?
}

fn with_latencies(mut outcome: RoundOutcome, written: &WriteReport) -> RoundOutcome {
    let p99 = |phase| Some(written.latencies.get(&phase)?.percentiles().p99 / 1e3);
    if let Some(quiet) = p99(Phase::Quiet) {
        outcome = outcome.with_figure("p99", quiet);
        for (name, phase) in [
            ("p99_compaction", Phase::Compaction),
            ("p99_catch_up", Phase::CatchUp),
            ("p99_transfer", Phase::Transfer),
        ] {
            outcome
                .figures
                .extend(p99(phase).map(|it| (name.to_owned(), it / quiet)));
        }
    }
    outcome.series.push(written.slowest_per_second());
    outcome
}

fn with_results(
    outcome: RoundOutcome,
    run: &Run,
    operated: &OperatorReport,
    written: &WriteReport,
) -> RoundOutcome {
    let is_near_kill = |due: &&Instant| {
        let mut kills = operated.killed_at.iter().copied();
        kills.any(|kill| kill.max(**due) - kill.min(**due) <= Duration::from_secs(1))
    };
    let near_kill = written.failures.iter().filter(is_near_kill).count();
    let writes = run.resources.writes_per_second() * operated.before_faults.as_secs_f64();
    outcome
        .with_figure("kills", operated.deaths.into())
        .with_figure("failed_at_kill", near_kill as f64)
        .with_figure(
            "failed_elsewhere",
            (written.failures.len() - near_kill) as f64,
        )
        .with_figure("idle", operated.idle_percent)
        .with_figure("snapshots", operated.snapshots)
        .with_figure(
            "cpu",
            operated.cpu_us_before_faults as f64 / writes / MEMBERS as f64,
        )
        .with_figure("catch_up", operated.catch_up.as_secs_f64())
        .with_figure("transfer", operated.transfer.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::{RoundOutcome, anyhow, note_failure};

    #[test]
    fn failures_add_up_and_keep_the_figures() {
        let mut outcome = RoundOutcome::default().with_figure("disk", 7.0);
        let results = [Err(anyhow!("first")), Ok(1), Err(anyhow!("second"))];
        let values = results.map(|it| note_failure(&mut outcome, it));
        assert_eq!(values, [None, Some(1), None]);
        assert_eq!(outcome.failure.as_deref(), Some("first; second"));
        assert_eq!(outcome.figures["disk"], 7.0);
    }
}
