//! Scenarios with many leases: their memory, and put latency while they all expire.

use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use kvorum_proto::etcdserverpb::{LeaseGrantRequest, PutRequest, WatchCreateRequest};
use prost::Message;

use super::store::{declare_memory_figures, record_memory_figures};
use super::{ScenarioContext, ScenarioSpec, SuiteSize, ensure_no_failed_calls, fixed_rate_puts};
use crate::api;
use crate::drive::{LoadDriver, RequestPacing, StopCondition};
use crate::endpoint::ServerEndpoint;
use crate::fan_out::BackgroundWatchers;
use crate::keys::{KEY_BYTES_MIN, KeySpace};
use crate::measure::{self, RunDurations};
use crate::results::RoundOutcome;
use crate::target::TargetServers;
use crate::usage::MemoryUsage;
use crate::workload::{BenchWorkload, EncodedRequest, OperationProgress};

/// Leased keys are padded, so that a watcher can select only them.
const KEY_BYTES: usize = KEY_BYTES_MIN + 5;
/// Requests in flight while loading leases. etcd rejects requests once 5,000 are waiting to be applied.
const IN_FLIGHT: usize = 2000;

/// Time limit for deleting all keys after their leases expire.
const GONE_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) fn memory_scenario(size: SuiteSize) -> ScenarioSpec {
    const TTL: Duration = Duration::from_secs(3600);
    let leases = size.pick(50, 1_000_000, 1_000_000);
    let what = format!("{} leases with a key each", size.pick("50", "1 M", "1 M"));
    let run_round = move |context: &mut ScenarioContext<'_>| {
        let target = context.servers.target_all_members();
        grant_leases_with_keys(target.first_endpoint()?, leases, Instant::now() + TTL)?;
        // Let the server flush the last writes.
        std::thread::sleep(context.times.window);
        let memory = MemoryUsage::for_processes(&target.pids)?;
        Ok(record_memory_figures(RoundOutcome::default(), memory))
    };
    declare_memory_figures(ScenarioSpec::new("leases-memory", &what, run_round))
        .with_preload_description(&what)
        .single_round()
}

pub(super) fn mass_expiry_scenario(size: SuiteSize) -> ScenarioSpec {
    let leases = size.pick(50, 10_000, 100_000);
    let what =
        format!("{leases} leases with one key each expire within a second; 500 puts per second");
    let run_round = move |context: &mut ScenarioContext<'_>| {
        let (target, lead) = (
            context.servers.target_all_members(),
            time_until_expiry(context.size),
        );
        measure_mass_expiry(&target, leases, lead, 500.0, context.times)
    };
    ScenarioSpec::new("mass-expiry", &what, run_round)
        .with_figure(
            "gone",
            "time from the last expiry until all keys are deleted",
            "s",
        )
        .with_preload_description(&format!("{leases} leases with a key each"))
        .single_round()
}

/// Time from the first lease grant until the leases expire.
fn time_until_expiry(size: SuiteSize) -> Duration {
    size.pick(
        Duration::from_secs(10),
        Duration::from_secs(10),
        Duration::from_secs(45),
    )
}

/// Runs `rate` puts per second, first alone and then during the expiry. All grants must finish within `lead`.
pub(crate) fn measure_mass_expiry(
    target: &TargetServers,
    leases: u64,
    lead: Duration,
    rate: f64,
    times: RunDurations,
) -> Result<RoundOutcome> {
    let puts = fixed_rate_puts(KeySpace::with_short_keys(1000, 256), rate);
    let quiet = ensure_no_failed_calls(measure::measure_load(&puts, target, times)?)?;
    let due = Instant::now() + lead;
    grant_leases_with_keys(target.first_endpoint()?, leases, due)?;
    let leased_keys = WatchCreateRequest {
        key: "/bench/k".into(),
        range_end: "/bench/l".into(),
        ..WatchCreateRequest::default()
    };
    let mut watchers = BackgroundWatchers::open_one(target, leased_keys)?;
    let left = due.checked_duration_since(Instant::now());
    let times = RunDurations {
        warm_up: left.context(
            "cannot measure lease expiry: granting the leases took longer than their TTL",
        )?,
        window: times.window.max(Duration::from_secs(1)),
    };
    let (run, gone) = measure::measure_load_during(&puts, target, times, move |_| {
        let mut events = 0;
        while events < leases {
            events += watchers.poll_events()?;
            ensure!(
                Instant::now() < due + GONE_TIMEOUT,
                "the server deleted only {events} of {leases} leased keys within {GONE_TIMEOUT:?} after their leases expired"
            );
        }
        // TTLs are whole seconds, so the leases expire within the second before `due`.
        Ok(Instant::now().saturating_duration_since(due))
    })?;
    Ok(RoundOutcome::default()
        .with_phase("quiet", quiet)
        .with_phase("leases expire", ensure_no_failed_calls(run)?)
        .with_figure("gone", gone.as_secs_f64()))
}

fn grant_leases_with_keys(endpoint: &ServerEndpoint, leases: u64, due: Instant) -> Result<()> {
    for step in [LeaseSetupStep::Grant, LeaseSetupStep::Attach] {
        let workload = LeaseSetupWorkload {
            due,
            step,
            next: 0,
            message: Vec::new(),
        };
        let connection: (&ServerEndpoint, Box<dyn BenchWorkload>) = (endpoint, Box::new(workload));
        let driver = LoadDriver::open(vec![connection], IN_FLIGHT, RequestPacing::Closed)?;
        driver.run(StopCondition::Count(leases), &AtomicU64::new(0))?;
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LeaseSetupStep {
    Grant,
    Attach,
}

/// Grants leases with a common deadline, or attaches their keys. Not measured, so requests are encoded on
/// demand.
struct LeaseSetupWorkload {
    due: Instant,
    step: LeaseSetupStep,
    next: u64,
    message: Vec<u8>,
}

impl BenchWorkload for LeaseSetupWorkload {
    fn method_paths(&self) -> &'static [&'static str] {
        match self.step {
            LeaseSetupStep::Grant => &[api::LEASE_GRANT],
            LeaseSetupStep::Attach => &[api::PUT],
        }
    }

    fn request_bytes_max(&self) -> usize {
        2 * KEY_BYTES
    }

    fn next_request(&mut self) -> EncodedRequest<'_> {
        self.next += 1;
        let id = self.next as i64;
        let left = self.due.saturating_duration_since(Instant::now());
        self.message = match self.step {
            LeaseSetupStep::Grant => LeaseGrantRequest {
                id,
                ttl: left.as_secs() as i64,
            }
            .encode_to_vec(),
            LeaseSetupStep::Attach => {
                let keys = KeySpace {
                    key_bytes: KEY_BYTES,
                    ..KeySpace::with_short_keys(1, 1)
                };
                PutRequest {
                    key: keys.key(self.next).into(),
                    lease: id,
                    ..PutRequest::default()
                }
                .encode_to_vec()
            }
        };
        EncodedRequest {
            path: 0,
            number: self.next,
            message: &self.message,
        }
    }

    fn check_response(&mut self, _number: u64, _answer: &[u8]) -> Result<OperationProgress> {
        Ok(OperationProgress::Done)
    }
}
