//! Measures how a leader failure or shutdown affects clients.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::endpoint::ServerEndpoint;
use crate::http2::{CallStatus, ConnectionEvent, GrpcConnection};
use crate::keys::KeySpace;
use crate::poller::Poller;
use crate::workload::{BenchWorkload, PutWorkload};

/// Time limit for one failover measurement.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Interval between the puts that probe for recovery.
const PROBE_EVERY: Duration = Duration::from_millis(5);
const USER_EVERY: Duration = Duration::from_millis(2);

/// How long to keep writing before and after the leader gets SIGTERM.
const BEFORE: Duration = Duration::from_millis(500);
const AFTER: Duration = Duration::from_secs(4);

/// A connection and its outstanding puts.
struct PutConnection {
    address: SocketAddr,
    /// The gRPC connection; `None` after it has failed.
    connection: Option<GrpcConnection>,
    /// Send times of the outstanding puts, by stream ID.
    waiting: BTreeMap<u32, Instant>,
    /// The server sent GOAWAY, or the client has left it.
    is_closing: bool,
}

#[derive(Default)]
struct PutOutcomes {
    /// Send times of the newly acknowledged puts.
    acknowledged: Vec<Instant>,
    /// Puts that failed or have an unknown outcome.
    errors: Vec<String>,
    /// Puts the server did not process, which are safe to retry elsewhere.
    retryable: usize,
}

impl PutConnection {
    fn open(endpoint: &ServerEndpoint, put: &PutWorkload) -> Result<Self> {
        Ok(Self {
            address: endpoint.address,
            connection: Some(GrpcConnection::open(endpoint, put.method_paths())?),
            waiting: BTreeMap::new(),
            is_closing: false,
        })
    }

    fn is_usable(&self) -> bool {
        self.connection.is_some() && !self.is_closing
    }

    fn send_put(&mut self, put: &mut PutWorkload, since: Instant) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        let request = put.next_request();
        let stream = connection
            .outbox
            .start_unary_call(request.path, request.message);
        self.waiting.insert(stream, since);
        // The next read detects a broken connection.
        let _ = connection.flush();
    }

    fn receive_outcomes(&mut self, put: &mut PutWorkload) -> Result<PutOutcomes> {
        let mut outcomes = PutOutcomes::default();
        let Some(connection) = &mut self.connection else {
            return Ok(outcomes);
        };
        let (waiting, is_closing) = (&mut self.waiting, &mut self.is_closing);
        let mut invalid = None;
        let received = connection.receive_events(|event, _| {
            match event {
                ConnectionEvent::Message { message, .. } => {
                    invalid = put.check_response(0, message).err();
                }
                ConnectionEvent::End { stream, end } => {
                    let since = waiting.remove(&stream);
                    match end {
                        CallStatus { code: 0, .. } => outcomes.acknowledged.extend(since),
                        failed => outcomes.errors.push(failed.to_string()),
                    }
                }
                ConnectionEvent::GoAway { last_stream } => {
                    *is_closing = true;
                    // A graceful shutdown sends two GOAWAYs. The second identifies the unprocessed calls.
                    let unseen = waiting.split_off(&last_stream.saturating_add(1));
                    outcomes.retryable += unseen.len();
                }
            }
            Ok(())
        });
        if let Some(invalid) = invalid {
            return Err(invalid);
        }
        let _ = connection.flush();
        if let Err(error) = received {
            let lost = std::mem::take(&mut self.waiting).len();
            outcomes.errors.extend(vec![format!("{error:#}"); lost]);
            self.connection = None;
        }
        Ok(outcomes)
    }
}

fn put_workload() -> PutWorkload {
    PutWorkload::random_keys(KeySpace::with_short_keys(100, 256), 1)
}

/// Measures how soon any surviving member accepts a put.
pub(super) struct RecoveryProbe {
    connections: Vec<PutConnection>,
    poller: Poller,
    put: PutWorkload,
}

impl RecoveryProbe {
    /// Connects to the surviving members before the leader fails, as real clients would have.
    pub(super) fn open(survivors: &[ServerEndpoint]) -> Result<Self> {
        let (put, poller) = (put_workload(), Poller::new()?);
        let mut connections = Vec::new();
        for endpoint in survivors {
            let lane = PutConnection::open(endpoint, &put)?;
            if let Some(connection) = &lane.connection {
                poller.register(connection.socket(), connections.len())?;
            }
            connections.push(lane);
        }
        Ok(Self {
            connections,
            poller,
            put,
        })
    }

    /// Sends puts on every connection until one is acknowledged. Failed and stuck puts are ignored.
    pub(super) fn time_to_first_put(mut self) -> Result<Duration> {
        let started = Instant::now();
        let mut due = started;
        let mut ready = Vec::new();
        loop {
            let now = Instant::now();
            ensure!(
                now < started + TIMEOUT,
                "no surviving member acknowledged a put within {TIMEOUT:?} after the leader was killed"
            );
            if now >= due {
                due = now + PROBE_EVERY;
                for lane in &mut self.connections {
                    lane.send_put(&mut self.put, now);
                }
            }
            self.poller
                .wait(due.saturating_duration_since(now), &mut ready)?;
            for index in &ready {
                let outcomes = self.connections[*index].receive_outcomes(&mut self.put)?;
                if !outcomes.acknowledged.is_empty() {
                    return Ok(started.elapsed());
                }
            }
            ensure!(
                self.connections
                    .iter()
                    .any(|lane| lane.connection.is_some()),
                "lost the connections to all surviving members after the leader was killed"
            );
        }
    }
}

/// Writes steadily and fails over to the next endpoint. Like etcd's client, it only retries puts that no
/// server has processed.
pub(super) struct FailoverClient {
    connections: Vec<PutConnection>,
    put: PutWorkload,
    leaves_after_error: bool,
}

#[derive(Debug)]
pub(super) struct FailoverImpact {
    /// Longest time between two acknowledged puts.
    pub(super) longest_gap: Duration,
    /// Puts that failed or whose outcome is not known.
    pub(super) errors: usize,
}

impl FailoverClient {
    /// The first endpoint must be the member that will be stopped.
    pub(super) fn open(endpoints: &[ServerEndpoint]) -> Result<Self> {
        let put = put_workload();
        let connections = endpoints.iter().map(|one| PutConnection::open(one, &put));
        Ok(Self {
            connections: connections.collect::<Result<_>>()?,
            put,
            leaves_after_error: false,
        })
    }

    /// Also fails over when a put on the first endpoint fails.
    pub(super) fn leaving_after_error(mut self) -> Self {
        self.leaves_after_error = true;
        self
    }

    /// Keeps writing before and after calling `disrupt`. Returns the longest gap between acknowledged puts,
    /// and the errors.
    pub(super) fn measure_disruption(
        mut self,
        disrupt: impl FnOnce() -> Result<()>,
    ) -> Result<FailoverImpact> {
        let started = Instant::now();
        let mut disrupt = Some(disrupt);
        let (mut due, mut last) = (started, started);
        let mut impact = FailoverImpact {
            longest_gap: Duration::ZERO,
            errors: 0,
        };
        let mut to_send = 0;
        while last < started + BEFORE + AFTER {
            let now = Instant::now();
            ensure!(
                now < started + TIMEOUT,
                "timed out waiting for puts to resume after the leader was stopped: {impact:?}"
            );
            if now >= started + BEFORE
                && let Some(disrupt) = disrupt.take()
            {
                disrupt()?;
            }
            if now >= due {
                due += USER_EVERY;
                to_send += 1;
            }
            for _ in 0..std::mem::take(&mut to_send) {
                self.put_on_first_usable_connection(now)?;
            }
            for lane in &mut self.connections {
                let outcomes = lane.receive_outcomes(&mut self.put)?;
                to_send += outcomes.retryable;
                impact.errors += outcomes.errors.len();
                if !outcomes.acknowledged.is_empty() {
                    let now = Instant::now();
                    impact.longest_gap = impact.longest_gap.max(now - last);
                    last = now;
                }
            }
            self.connections[0].is_closing |= self.leaves_after_error && impact.errors > 0;
            // Poll often enough to time the gaps between responses.
            std::thread::sleep(USER_EVERY / 8);
        }
        Ok(impact)
    }

    fn put_on_first_usable_connection(&mut self, now: Instant) -> Result<()> {
        let usable = self.connections.iter_mut().find(|lane| lane.is_usable());
        let Some(lane) = usable else {
            let tried: Vec<_> = self.connections.iter().map(|lane| lane.address).collect();
            anyhow::bail!("cannot send a put: no usable connection to any of {tried:?}");
        };
        lane.send_put(&mut self.put, now);
        Ok(())
    }
}
