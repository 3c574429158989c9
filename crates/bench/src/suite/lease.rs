//! Measures put latency while many leases expire at once.

use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use kvorum_proto::etcdserverpb::{LeaseGrantRequest, PutRequest};
use prost::Message;

use super::{Size, Spec, Stage, accept, steady_puts};
use crate::api;
use crate::drive::{Driver, Extent, Pace};
use crate::endpoint::Endpoint;
use crate::fan_out::Audience;
use crate::keys::{KEY_BYTES_MIN, KeySpace};
use crate::measure::{self, Times};
use crate::results::Outcome;
use crate::target::Target;
use crate::workload::{Request, Step, Workload};

/// Leased keys are padded, so that a watcher can select only them.
const KEY_BYTES: usize = KEY_BYTES_MIN + 5;
const IN_FLIGHT: usize = 100;

/// Time limit for deleting all keys after their leases expire.
const GONE_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) fn mass_expiry(size: Size) -> Spec {
    let leases = size.pick(50, 10_000, 100_000);
    let what =
        format!("{leases} leases with one key each expire within a second; 500 puts per second");
    let run_round = move |context: &mut Stage<'_>| {
        let (target, lead) = (context.servers.target(), lead(context.size));
        expire(&target, leases, lead, 500.0, context.times)
    };
    Spec::new("mass-expiry", &what, run_round)
        .figure("gone", "time from the last expiry until all keys are deleted", "s")
        .written(&format!("{leases} leases with a key each"))
        .long()
}

/// Counted from the first grant.
fn lead(size: Size) -> Duration {
    size.pick(
        Duration::from_secs(10),
        Duration::from_secs(10),
        Duration::from_secs(45),
    )
}

/// Runs `rate` puts per second, first alone and then during the expiry. All grants must finish within `lead`.
pub(crate) fn expire(
    target: &Target,
    leases: u64,
    lead: Duration,
    rate: f64,
    times: Times,
) -> Result<Outcome> {
    let puts = steady_puts(KeySpace::short(1000, 256), rate);
    let quiet = accept(measure::run(&puts, target, times)?)?;
    let due = Instant::now() + lead;
    grant(target.first()?, leases, due)?;
    let mut watchers =
        Audience::of_range(target, 1, 1, (b"/bench/k".to_vec(), b"/bench/l".to_vec()))?;
    let left = due.checked_duration_since(Instant::now());
    let times = Times {
        warm_up: left.context("granting the leases took longer than their TTL")?,
        window: times.window.max(Duration::from_secs(1)),
    };
    let (run, gone) = measure::run_during(&puts, target, times, move |_| {
        let mut events = 0;
        while events < leases {
            events += watchers.take()?;
            ensure!(
                Instant::now() < due + GONE_TIMEOUT,
                "timed out: only {events} of {leases} leased keys were deleted"
            );
        }
        // TTLs are whole seconds, so the leases expire within the second before `due`.
        Ok(Instant::now().saturating_duration_since(due))
    })?;
    Ok(Outcome::default()
        .phase("quiet", quiet)
        .phase("leases expire", accept(run)?)
        .figure("gone", gone.as_secs_f64()))
}

fn grant(endpoint: &Endpoint, leases: u64, due: Instant) -> Result<()> {
    for step in [What::Grant, What::Attach] {
        let workload = Prepare {
            due,
            what: step,
            next: 0,
            message: Vec::new(),
        };
        let connection: (&Endpoint, Box<dyn Workload>) = (endpoint, Box::new(workload));
        let driver = Driver::open(vec![connection], IN_FLIGHT, Pace::Closed)?;
        driver.run(Extent::Count(leases), &AtomicU64::new(0))?;
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum What {
    Grant,
    Attach,
}

/// Grants leases with a common deadline, or attaches their keys. Not measured, so requests are encoded on
/// demand.
struct Prepare {
    due: Instant,
    what: What,
    next: u64,
    message: Vec<u8>,
}

impl Workload for Prepare {
    fn paths(&self) -> &'static [&'static str] {
        match self.what {
            What::Grant => &[api::LEASE_GRANT],
            What::Attach => &[api::PUT],
        }
    }

    fn request_bytes_max(&self) -> usize {
        2 * KEY_BYTES
    }

    fn next(&mut self) -> Request<'_> {
        self.next += 1;
        let id = self.next as i64;
        let left = self.due.saturating_duration_since(Instant::now());
        self.message = match self.what {
            What::Grant => LeaseGrantRequest {
                id,
                ttl: left.as_secs() as i64,
            }
            .encode_to_vec(),
            What::Attach => {
                let keys = KeySpace {
                    key_bytes: KEY_BYTES,
                    ..KeySpace::short(1, 1)
                };
                PutRequest {
                    key: keys.key(self.next).into(),
                    lease: id,
                    ..PutRequest::default()
                }
                .encode_to_vec()
            }
        };
        Request {
            path: 0,
            number: self.next,
            message: &self.message,
        }
    }

    fn check(&mut self, _number: u64, _answer: &[u8]) -> Result<Step> {
        Ok(Step::Done)
    }
}
