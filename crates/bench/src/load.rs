//! Load parameters, and the per-thread jobs that generate the load.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::connect;
use crate::drive::{LoadDriver, RequestPacing, StopCondition};
use crate::endpoint::ServerEndpoint;
use crate::fan_out::{BackgroundWatchers, WatchFanOut};
use crate::json_load::{self, JsonWorkload};
use crate::keys::KeySpace;
use crate::tally::{MeasurementWindow, RunStats};
use crate::target::TargetServers;
use crate::workload::{
    BenchWorkload, CompareAndPutWorkload, KeepAliveWorkload, LeaseGrantWorkload, ListWorkload,
    MixedWorkload, PaginatedListWorkload, PointReadWorkload, PutWorkload, StmWorkload,
};

/// Connections used for preloading keys.
const FILL_CONNECTIONS: u64 = 4;
/// Per-connection limits on requests and bytes in flight while preloading.
const FILL_IN_FLIGHT_MAX: usize = 100;
const FILL_BYTES_MAX: usize = 8 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LoadKind {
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
pub(crate) struct LoadConfig {
    pub(crate) kind: LoadKind,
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
    /// Total number of watchers on all streams.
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
    /// Give each put its own value.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_distinct_values: bool,
}

/// One thread's share of a load.
pub(crate) type LoadJob = Box<dyn FnOnce(MeasurementWindow, &AtomicU64) -> Result<RunStats> + Send>;

impl LoadConfig {
    /// Returns the defaults for `kind`.
    pub(crate) fn new(kind: LoadKind) -> Self {
        let (connections, in_flight) = match kind {
            LoadKind::List | LoadKind::Page | LoadKind::Watch => (1, 1),
            LoadKind::PutWatched => (1, 10),
            LoadKind::Connect => (8, 1),
            _ => (100, 10),
        };
        Self {
            kind,
            connections,
            in_flight,
            threads: 1,
            keys: KeySpace::with_short_keys(10_000, 256),
            limit: if kind == LoadKind::Page { 500 } else { 0 },
            read_percent: 50,
            serializable: false,
            watchers: 1000,
            watch_streams: 10,
            leases: 10,
            rate: None,
            slice_seconds: None,
            is_json: false,
            has_distinct_values: false,
        }
    }

    /// One connection with one request in flight.
    pub(crate) fn sequential(kind: LoadKind) -> Self {
        Self {
            connections: 1,
            in_flight: 1,
            ..Self::new(kind)
        }
    }

    pub(crate) fn needs_preloaded_keys(&self) -> bool {
        matches!(
            self.kind,
            LoadKind::Range
                | LoadKind::Txn
                | LoadKind::Mixed
                | LoadKind::List
                | LoadKind::Page
                | LoadKind::Stm
        )
    }

    pub(crate) fn describe_preload(&self) -> String {
        match self.kind {
            _ if self.needs_preloaded_keys() => format!("{}, once", self.keys.describe()),
            LoadKind::KeepAlive => format!("{} leases", self.leases * self.connections as u64),
            _ => "nothing".to_owned(),
        }
    }

    /// Opens the connections and returns one job per thread.
    pub(crate) fn connect_and_build_jobs(&self, target: &TargetServers) -> Result<Vec<LoadJob>> {
        ensure!(
            self.keys.count > 0 && self.in_flight > 0,
            "--keys and --in-flight must be at least 1"
        );
        if self.kind == LoadKind::Connect {
            let job = |connection| -> Result<LoadJob> {
                let endpoint = target.endpoint_for_connection(connection)?.clone();
                Ok(Box::new(move |window, progress| {
                    connect::connect_repeatedly(&endpoint, window, progress)
                }))
            };
            return (0..self.connections).map(job).collect();
        }
        if self.is_json {
            let workload = match self.kind {
                LoadKind::Put => JsonWorkload::put(self.keys),
                LoadKind::Range => JsonWorkload::range(self.keys),
                LoadKind::List => JsonWorkload::list(self.keys),
                other => bail!("the {other:?} load does not support the JSON gateway"),
            };
            return Ok(vec![Box::new(json_load::connect_job(
                workload,
                self.connections,
                target,
            )?)]);
        }
        let put = |seed| PutWorkload::random_keys(self.keys, seed);
        if self.kind == LoadKind::Watch {
            let fan_out = WatchFanOut::open(target, self.connections, self.watchers, put(1))?;
            return Ok(vec![Box::new(move |window, progress| {
                fan_out.run(window, progress)
            })]);
        }
        let mut jobs: Vec<LoadJob> = Vec::new();
        if self.kind == LoadKind::PutWatched {
            let audience = BackgroundWatchers::open(target, self.watch_streams, self.watchers)?;
            jobs.push(Box::new(move |window, _| audience.count_events(window)));
        }
        let threads = self.threads.clamp(1, self.connections.max(1));
        for thread in 0..threads {
            let workloads: Result<Vec<_>> = (thread..self.connections)
                .step_by(threads)
                .map(|connection| {
                    let endpoint = target.endpoint_for_connection(connection)?;
                    Ok((endpoint, self.new_workload(endpoint, connection as u64)?))
                })
                .collect();
            let mut driver =
                LoadDriver::open(workloads?, self.in_flight, self.pacing_per_thread(threads)?)?;
            if let Some(seconds) = self.slice_seconds {
                driver.set_slice_length(
                    Duration::try_from_secs_f64(seconds)
                        .context("--slice-seconds is not a valid duration")?,
                )?;
            }
            jobs.push(Box::new(move |window, progress| {
                driver.run(StopCondition::Time(window), progress)
            }));
        }
        Ok(jobs)
    }

    fn pacing_per_thread(&self, threads: usize) -> Result<RequestPacing> {
        let Some(rate) = self.rate else {
            return Ok(RequestPacing::Closed);
        };
        ensure!(rate > 0.0, "--rate must be positive, got {rate}");
        Ok(RequestPacing::Open(Duration::try_from_secs_f64(
            threads as f64 / rate,
        )?))
    }

    fn new_workload(
        &self,
        endpoint: &ServerEndpoint,
        connection: u64,
    ) -> Result<Box<dyn BenchWorkload>> {
        let seed = connection + 1;
        let Self {
            keys,
            limit,
            serializable,
            ..
        } = *self;
        Ok(match self.kind {
            LoadKind::Put if self.has_distinct_values => {
                Box::new(PutWorkload::random_keys(keys, seed).with_distinct_values(keys, seed))
            }
            LoadKind::Put | LoadKind::Watch | LoadKind::PutWatched => {
                Box::new(PutWorkload::random_keys(keys, seed))
            }
            LoadKind::Churn => {
                let connections = self.connections as u64;
                Box::new(PutWorkload::churn(
                    keys,
                    seed,
                    keys.count + connection,
                    connections,
                ))
            }
            LoadKind::Range => Box::new(PointReadWorkload::new(keys, serializable, seed)),
            LoadKind::Txn => Box::new(CompareAndPutWorkload::new(keys, seed)),
            LoadKind::Mixed => Box::new(MixedWorkload::new(
                keys,
                self.read_percent,
                serializable,
                seed,
            )),
            LoadKind::List => Box::new(ListWorkload::new(keys, limit, serializable)),
            LoadKind::Page => Box::new(PaginatedListWorkload::new(
                keys,
                limit,
                serializable,
                connection,
            )),
            LoadKind::LeaseGrant => Box::new(LeaseGrantWorkload::new()),
            LoadKind::KeepAlive => {
                Box::new(KeepAliveWorkload::with_new_leases(endpoint, self.leases)?)
            }
            LoadKind::Stm => Box::new(StmWorkload::new(keys, seed)),
            LoadKind::Connect => {
                bail!("cannot build requests for the connect load, which only opens connections")
            }
        })
    }
}

/// Makes `puts` puts, cycling through the keys in order.
pub(crate) fn preload_keys(keys: KeySpace, puts: u64, target: &TargetServers) -> Result<()> {
    preload(keys, puts, target, |put, _| put)
}

/// Puts each key once, with its own value.
pub(crate) fn preload_distinct_values(keys: KeySpace, target: &TargetServers) -> Result<()> {
    preload(keys, keys.count, target, |put, seed| {
        put.with_distinct_values(keys, seed)
    })
}

fn preload(
    keys: KeySpace,
    puts: u64,
    target: &TargetServers,
    adapt: impl Fn(PutWorkload, u64) -> PutWorkload,
) -> Result<()> {
    let connections = FILL_CONNECTIONS.min(puts);
    let request_bytes = keys.key_bytes + keys.value_bytes;
    let in_flight = (FILL_BYTES_MAX / request_bytes).clamp(1, FILL_IN_FLIGHT_MAX);
    let put_count = Arc::new(AtomicU64::new(0));
    let mut workloads: Vec<(&ServerEndpoint, Box<dyn BenchWorkload>)> = Vec::new();
    for seed in 1..=connections {
        // Use one member, so that the write order is nearly the same in every run.
        let put = PutWorkload::sequential_keys(keys, Arc::clone(&put_count));
        workloads.push((target.first_endpoint()?, Box::new(adapt(put, seed))));
    }
    let driver = LoadDriver::open(workloads, in_flight, RequestPacing::Closed)?;
    driver.run(StopCondition::Count(puts), &AtomicU64::new(0))?;
    Ok(())
}
