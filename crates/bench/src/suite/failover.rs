//! Measures how a leader failure or shutdown affects clients.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::endpoint::Endpoint;
use crate::http2::{CallEnd, Connection, Event};
use crate::keys::KeySpace;
use crate::poller::Poller;
use crate::workload::{Put, Workload};

/// Time limit for one measurement.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Time between puts.
const PROBE_EVERY: Duration = Duration::from_millis(5);
const USER_EVERY: Duration = Duration::from_millis(2);

/// How long to keep writing before and after the leader gets SIGTERM.
const BEFORE: Duration = Duration::from_millis(500);
const AFTER: Duration = Duration::from_secs(4);

/// A connection and its outstanding puts.
struct Lane {
    address: SocketAddr,
    /// `None` after the connection has failed.
    connection: Option<Connection>,
    /// Send times by stream ID.
    waiting: BTreeMap<u32, Instant>,
    /// The server sent GOAWAY.
    is_closing: bool,
}

#[derive(Default)]
struct News {
    /// Send times of the newly acknowledged puts.
    acknowledged: Vec<Instant>,
    /// Puts that failed or have an unknown outcome.
    errors: Vec<String>,
    /// Puts the server did not process, which are safe to retry elsewhere.
    again: usize,
}

impl Lane {
    fn open(endpoint: &Endpoint, put: &Put) -> Result<Self> {
        Ok(Self {
            address: endpoint.address,
            connection: Some(Connection::open(endpoint, put.paths())?),
            waiting: BTreeMap::new(),
            is_closing: false,
        })
    }

    fn is_usable(&self) -> bool {
        self.connection.is_some() && !self.is_closing
    }

    fn put(&mut self, put: &mut Put, since: Instant) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        let request = put.next();
        let stream = connection.outbox.call(request.path, request.message);
        self.waiting.insert(stream, since);
        // The next read detects a broken connection.
        let _ = connection.flush();
    }

    fn receive(&mut self, put: &mut Put) -> Result<News> {
        let mut outcomes = News::default();
        let Some(connection) = &mut self.connection else {
            return Ok(outcomes);
        };
        let (waiting, is_closing) = (&mut self.waiting, &mut self.is_closing);
        let mut invalid = None;
        let received = connection.receive(|event, _| {
            match event {
                Event::Message { message, .. } => {
                    invalid = put.check(0, message).err();
                }
                Event::End { stream, end } => {
                    let since = waiting.remove(&stream);
                    match end {
                        CallEnd { code: 0, .. } => outcomes.acknowledged.extend(since),
                        failed => outcomes.errors.push(failed.to_string()),
                    }
                }
                Event::Goodbye { last_stream } => {
                    *is_closing = true;
                    // A graceful shutdown sends two GOAWAYs. The second identifies the unprocessed calls.
                    let unseen = waiting.split_off(&last_stream.saturating_add(1));
                    outcomes.again += unseen.len();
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

fn put() -> Put {
    Put::random(KeySpace::short(100, 256), 1)
}

/// Measures how soon any surviving member accepts a put.
pub(super) struct Probe {
    lanes: Vec<Lane>,
    poller: Poller,
    put: Put,
}

impl Probe {
    /// Connects before the failure, as real clients would have.
    pub(super) fn open(survivors: &[Endpoint]) -> Result<Self> {
        let (put, poller) = (put(), Poller::new()?);
        let mut connections = Vec::new();
        for endpoint in survivors {
            let lane = Lane::open(endpoint, &put)?;
            if let Some(connection) = &lane.connection {
                poller.add(connection.socket(), connections.len())?;
            }
            connections.push(lane);
        }
        Ok(Self { lanes: connections, poller, put })
    }

    /// Sends puts on every connection until one is acknowledged. Failed and stuck puts are ignored.
    pub(super) fn until_first_put(mut self) -> Result<Duration> {
        let started = Instant::now();
        let mut due = started;
        let mut ready = Vec::new();
        loop {
            let now = Instant::now();
            ensure!(now < started + TIMEOUT, "no put was acknowledged within {TIMEOUT:?}");
            if now >= due {
                due = now + PROBE_EVERY;
                for lane in &mut self.lanes {
                    lane.put(&mut self.put, now);
                }
            }
            self.poller
                .wait(due.saturating_duration_since(now), &mut ready)?;
            for index in &ready {
                let outcomes = self.lanes[*index].receive(&mut self.put)?;
                if !outcomes.acknowledged.is_empty() {
                    return Ok(started.elapsed());
                }
            }
            ensure!(
                self.lanes.iter().any(|lane| lane.connection.is_some()),
                "all connections broke"
            );
        }
    }
}

/// Writes steadily and fails over to the next endpoint. Like etcd's client, it only retries puts that no
/// server has processed.
pub(super) struct User {
    lanes: Vec<Lane>,
    put: Put,
}

#[derive(Debug)]
pub(super) struct Seen {
    /// Longest time between two acknowledged puts.
    pub(super) longest_gap: Duration,
    /// Puts that failed or whose outcome is not known.
    pub(super) errors: usize,
}

impl User {
    /// The first endpoint must be the member that will be stopped.
    pub(super) fn open(endpoints: &[Endpoint]) -> Result<Self> {
        let put = put();
        let connections = endpoints.iter().map(|one| Lane::open(one, &put));
        Ok(Self {
            lanes: connections.collect::<Result<_>>()?,
            put,
        })
    }

    /// Keeps writing before and after calling `disrupt`.
    pub(super) fn through(mut self, disrupt: impl FnOnce() -> Result<()>) -> Result<Seen> {
        let started = Instant::now();
        let mut disrupt = Some(disrupt);
        let (mut due, mut last) = (started, started);
        let mut impact = Seen {
            longest_gap: Duration::ZERO,
            errors: 0,
        };
        let mut to_send = 0;
        while last < started + BEFORE + AFTER {
            let now = Instant::now();
            ensure!(now < started + TIMEOUT, "timed out waiting for puts to resume: {impact:?}");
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
                self.put_somewhere(now)?;
            }
            for lane in &mut self.lanes {
                let outcomes = lane.receive(&mut self.put)?;
                to_send += outcomes.again;
                impact.errors += outcomes.errors.len();
                if !outcomes.acknowledged.is_empty() {
                    let now = Instant::now();
                    impact.longest_gap = impact.longest_gap.max(now - last);
                    last = now;
                }
            }
            // Poll often enough to time the gaps between responses.
            std::thread::sleep(USER_EVERY / 8);
        }
        Ok(impact)
    }

    fn put_somewhere(&mut self, now: Instant) -> Result<()> {
        let usable = self.lanes.iter_mut().find(|lane| lane.is_usable());
        let Some(lane) = usable else {
            let tried: Vec<_> = self.lanes.iter().map(|lane| lane.address).collect();
            anyhow::bail!("no usable connection to any of {tried:?}");
        };
        lane.put(&mut self.put, now);
        Ok(())
    }
}
