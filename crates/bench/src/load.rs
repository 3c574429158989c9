//! Load parameters, and the per-thread jobs that generate the load.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::connect;
use crate::drive::{Driver, Extent, Pace};
use crate::endpoint::Endpoint;
use crate::fan_out::{Audience, FanOut};
use crate::json_load::{self, JsonWorkload};
use crate::keys::KeySpace;
use crate::tally::{Tally, Window};
use crate::target::Target;
use crate::workload::{
    CompareAndPut, Grant, KeepAlive, List, Mixed, Page, Put, Range, Stm, Workload,
};

/// Connections used for preloading keys.
const FILL_CONNECTIONS: u64 = 4;
/// Per-connection limits on requests and bytes in flight while preloading.
const FILL_IN_FLIGHT_MAX: usize = 100;
const FILL_BYTES_MAX: usize = 8 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    /// Put random keys
    Put,
    /// Put keys: 90% overwrites, 10% new keys
    Churn,
    /// Read single random keys
    Range,
    /// Run transactions that put a key if it exists
    Txn,
    /// Mix puts and single-key reads on the same connections
    Mixed,
    /// Read many keys per request
    List,
    /// Read all keys with pagination
    Page,
    /// Deliver one put at a time to many watchers
    Watch,
    /// Put keys while watchers receive the events
    PutWatched,
    /// Grant leases
    LeaseGrant,
    /// Renew leases, with one stream per connection
    KeepAlive,
    /// Run read-modify-write transactions, retrying on conflict
    Stm,
    /// New connections, each closed as soon as the server has accepted it
    Connect,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(crate) kind: Kind,
    /// Connections; for watch: streams, each on its own connection.
    pub(crate) connections: usize,
    /// Requests in flight per connection.
    pub(crate) in_flight: usize,
    /// Threads of the generator, each with its share of the connections.
    pub(crate) threads: usize,
    /// The keys to read or write.
    pub(crate) keys: KeySpace,
    /// Keys per list or page; 0: all.
    pub(crate) limit: u64,
    /// Percentage of reads in a mixed load.
    pub(crate) read_percent: u64,
    pub(crate) serializable: bool,
    /// Total across all streams.
    pub(crate) watchers: usize,
    /// Number of watch streams for `PutWatched`.
    pub(crate) watch_streams: usize,
    /// Leases per connection.
    pub(crate) leases: u64,
    /// Requests per second for an open loop, or `None` for a closed loop.
    pub(crate) rate: Option<f64>,
    /// Length of the time slices to report, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) slice_seconds: Option<f64>,
    /// Use the JSON gateway instead of gRPC.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_json: bool,
    /// With `is_json`: use the v2 API instead of the gateway.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_v2: bool,
}

/// One thread's share of a load.
pub(crate) type Job = Box<dyn FnOnce(Window, &AtomicU64) -> Result<Tally> + Send>;

impl Load {
    /// Returns the defaults for `kind`.
    pub(crate) fn new(kind: Kind) -> Self {
        let (connections, in_flight) = match kind {
            Kind::List | Kind::Page | Kind::Watch => (1, 1),
            Kind::PutWatched => (1, 10),
            Kind::Connect => (8, 1),
            _ => (100, 10),
        };
        Self {
            kind,
            connections,
            in_flight,
            threads: 1,
            keys: KeySpace::short(10_000, 256),
            limit: if kind == Kind::Page { 500 } else { 0 },
            read_percent: 50,
            serializable: false,
            watchers: 1000,
            watch_streams: 10,
            leases: 10,
            rate: None,
            slice_seconds: None,
            is_json: false,
            is_v2: false,
        }
    }

    /// One connection with one request in flight.
    pub(crate) fn sequential(kind: Kind) -> Self {
        Self {
            connections: 1,
            in_flight: 1,
            ..Self::new(kind)
        }
    }

    pub(crate) fn needs_keys(&self) -> bool {
        matches!(
            self.kind,
            Kind::Range | Kind::Txn | Kind::Mixed | Kind::List | Kind::Page | Kind::Stm
        )
    }

    pub(crate) fn written_before(&self) -> String {
        match self.kind {
            _ if self.needs_keys() => format!("{}, once", self.keys.in_words()),
            Kind::KeepAlive => format!("{} leases", self.leases * self.connections as u64),
            _ => "nothing".to_owned(),
        }
    }

    /// Opens the connections and returns one job per thread.
    pub(crate) fn open(&self, target: &Target) -> Result<Vec<Job>> {
        ensure!(
            self.keys.count > 0 && self.in_flight > 0,
            "--keys and --in-flight must be at least 1"
        );
        if self.kind == Kind::Connect {
            let job = |connection| -> Result<Job> {
                let endpoint = target.of(connection)?.clone();
                Ok(Box::new(move |window, progress| {
                    connect::repeat(&endpoint, window, progress)
                }))
            };
            return (0..self.connections).map(job).collect();
        }
        if self.is_json {
            let workload = match self.kind {
                Kind::Put if self.is_v2 => JsonWorkload::v2_put(self.keys),
                Kind::List if self.is_v2 => JsonWorkload::v2_list(self.keys),
                Kind::Put => JsonWorkload::put(self.keys),
                Kind::Range => JsonWorkload::range(self.keys),
                Kind::List => JsonWorkload::list(self.keys),
                other => bail!("{other:?} has no JSON form"),
            };
            return Ok(vec![Box::new(json_load::open(
                workload,
                self.connections,
                target,
            )?)]);
        }
        let put = |seed| Put::random(self.keys, seed);
        if self.kind == Kind::Watch {
            let fan_out = FanOut::open(target, self.connections, self.watchers, put(1))?;
            return Ok(vec![Box::new(move |window, progress| {
                fan_out.run(window, progress)
            })]);
        }
        let mut jobs: Vec<Job> = Vec::new();
        if self.kind == Kind::PutWatched {
            let audience = Audience::open(target, self.watch_streams, self.watchers)?;
            jobs.push(Box::new(move |window, _| audience.listen(window)));
        }
        let threads = self.threads.clamp(1, self.connections.max(1));
        for thread in 0..threads {
            let workloads: Result<Vec<_>> = (thread..self.connections)
                .step_by(threads)
                .map(|connection| {
                    let endpoint = target.of(connection)?;
                    Ok((endpoint, self.workload(endpoint, connection as u64)?))
                })
                .collect();
            let mut driver = Driver::open(workloads?, self.in_flight, self.pace(threads)?)?;
            if let Some(seconds) = self.slice_seconds {
                driver.slice(Duration::try_from_secs_f64(seconds)?)?;
            }
            jobs.push(Box::new(move |window, progress| {
                driver.run(Extent::Time(window), progress)
            }));
        }
        Ok(jobs)
    }

    fn pace(&self, threads: usize) -> Result<Pace> {
        let Some(rate) = self.rate else {
            return Ok(Pace::Closed);
        };
        ensure!(rate > 0.0, "--rate must be positive, got {rate}");
        Ok(Pace::Open(Duration::try_from_secs_f64(
            threads as f64 / rate,
        )?))
    }

    fn workload(&self, endpoint: &Endpoint, connection: u64) -> Result<Box<dyn Workload>> {
        let seed = connection + 1;
        let Self {
            keys,
            limit,
            serializable,
            ..
        } = *self;
        Ok(match self.kind {
            Kind::Put | Kind::Watch | Kind::PutWatched => Box::new(Put::random(keys, seed)),
            Kind::Churn => {
                let connections = self.connections as u64;
                Box::new(Put::churn(keys, seed, keys.count + connection, connections))
            }
            Kind::Range => Box::new(Range::new(keys, serializable, seed)),
            Kind::Txn => Box::new(CompareAndPut::new(keys, seed)),
            Kind::Mixed => Box::new(Mixed::new(keys, self.read_percent, serializable, seed)),
            Kind::List => Box::new(List::new(keys, limit, serializable)),
            Kind::Page => Box::new(Page::new(keys, limit, serializable, connection)),
            Kind::LeaseGrant => Box::new(Grant::new()),
            Kind::KeepAlive => Box::new(KeepAlive::grant(endpoint, self.leases)?),
            Kind::Stm => Box::new(Stm::new(keys, seed)),
            Kind::Connect => bail!("this load sends no requests"),
        })
    }
}

/// Makes `puts` puts, cycling through the keys in order.
pub(crate) fn fill(keys: KeySpace, puts: u64, target: &Target) -> Result<()> {
    let connections = FILL_CONNECTIONS.min(puts);
    let request_bytes = keys.key_bytes + keys.value_bytes;
    let in_flight = (FILL_BYTES_MAX / request_bytes).clamp(1, FILL_IN_FLIGHT_MAX);
    let put_count = Arc::new(AtomicU64::new(0));
    let mut workloads: Vec<(&Endpoint, Box<dyn Workload>)> = Vec::new();
    for _ in 0..connections {
        // Use one member, so that the write order is nearly the same in every run.
        let put = Put::in_order(keys, Arc::clone(&put_count));
        workloads.push((target.first()?, Box::new(put)));
    }
    let driver = Driver::open(workloads, in_flight, Pace::Closed)?;
    driver.run(Extent::Count(puts), &AtomicU64::new(0))?;
    Ok(())
}
