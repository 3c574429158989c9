//! Sends all writes of the Kubernetes load at their fixed rates, and keeps track of what was acknowledged.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use kvorum_proto::etcdserverpb::TxnResponse;
use kvorum_proto::etcdserverpb::response_op::Response;
use prost::Message as _;

use super::resources::WriteKind;
use super::{Phase, Run};
use crate::http2::{ConnectionEvent, GrpcConnection};
use crate::keys::XorshiftRng;
use crate::latency::LatencyHistogram;
use crate::poller::{Poller, PreciseTimerGuard};
use crate::results::TimeSeries;

/// Writes become due in batches, one per tick.
const TICK: Duration = Duration::from_millis(1);
/// How long the last writes may take.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);
const REQUEST_BYTES_MAX: usize = 4096;

#[derive(Clone, Copy)]
struct Write {
    number: usize,
    due: Instant,
    phase: Phase,
}

#[derive(Clone, Copy)]
struct KnownKey {
    /// Of the newest change that we know of.
    revision: i64,
    is_being_written: bool,
    /// A failed write may have changed the key, or may still do so.
    is_in_doubt: bool,
}

#[derive(Default)]
pub(super) struct WriteReport {
    pub(super) latencies: BTreeMap<Phase, LatencyHistogram>,
    /// When each failed write was due.
    pub(super) failures: Vec<Instant>,
    /// How many failed for each reason.
    pub(super) causes: BTreeMap<String, u64>,
    /// Writes that found their key older than it was acknowledged to be.
    pub(super) lost: u64,
    /// The highest latency of the writes of each second.
    slowest: Vec<Duration>,
    keys: Vec<KnownKey>,
}

impl WriteReport {
    /// Counts the keys whose final revision contradicts what was acknowledged.
    pub(super) fn count_missing(&self, revisions: &[i64]) -> u64 {
        let keys = self.keys.iter().zip(revisions);
        keys.filter(|(key, found)| key.contradicts(**found)).count() as u64
    }

    fn count_failure(&mut self, due: Instant, cause: &str) {
        self.failures.push(due);
        *self.causes.entry(cause.to_owned()).or_default() += 1;
    }

    pub(super) fn slowest_per_second(&self) -> TimeSeries {
        let points = self.slowest.iter().enumerate();
        TimeSeries {
            name: "slowest write".to_owned(),
            unit: "ms".to_owned(),
            points: points
                .map(|(at, it)| (at as f64, it.as_secs_f64() * 1e3))
                .collect(),
        }
    }
}

impl KnownKey {
    fn contradicts(self, found: i64) -> bool {
        found < self.revision || (found > self.revision && !self.is_in_doubt)
    }
}

struct Link {
    connection: GrpcConnection,
    calls: BTreeMap<u32, (Write, Option<TxnResponse>)>,
    /// The member is shutting down, and takes no new calls.
    is_draining: bool,
}

pub(super) struct Writer<'a> {
    run: &'a Run,
    new_connections: Receiver<GrpcConnection>,
    /// By their index in the poller. Closed ones leave a gap.
    links: Vec<Option<Link>>,
    next_link: usize,
    poller: Poller,
    waiting: VecDeque<Write>,
    /// How many writes of each kind have become due.
    sequences: [usize; 3],
    rng: XorshiftRng,
    report: WriteReport,
}

impl<'a> Writer<'a> {
    pub(super) fn new(
        run: &'a Run,
        revisions: Vec<i64>,
        new_connections: Receiver<GrpcConnection>,
    ) -> Result<Self> {
        let known = |revision| KnownKey {
            revision,
            is_being_written: false,
            is_in_doubt: false,
        };
        Ok(Self {
            run,
            new_connections,
            links: Vec::new(),
            next_link: 0,
            poller: Poller::new()?,
            waiting: VecDeque::new(),
            sequences: [0; 3],
            rng: XorshiftRng::new(2),
            report: WriteReport {
                keys: revisions.into_iter().map(known).collect(),
                ..WriteReport::default()
            },
        })
    }

    pub(super) fn run(mut self) -> Result<WriteReport> {
        let _on_time = PreciseTimerGuard::new()?;
        let (end, mut tick, mut ready) = (self.run.end(), self.run.began, Vec::new());
        while !self.run.is_over() && tick < end + DRAIN_TIMEOUT && (tick < end || !self.is_idle()) {
            self.poller
                .wait(tick.saturating_duration_since(Instant::now()), &mut ready)?;
            for index in &ready {
                self.receive(*index)?;
            }
            if tick <= Instant::now() {
                self.adopt_new_connections()?;
                while tick <= Instant::now() {
                    self.queue_writes_due_at(tick.min(end));
                    tick += TICK;
                }
                self.send();
            }
        }
        for index in 0..self.links.len() {
            self.close(index);
        }
        while let Some(write) = self.waiting.pop_front() {
            self.fail(write, "it was never sent");
        }
        Ok(self.report)
    }

    fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.links.iter().flatten().all(|it| it.calls.is_empty())
    }

    fn adopt_new_connections(&mut self) -> Result<()> {
        for connection in self.new_connections.try_iter() {
            self.poller
                .register(connection.socket(), self.links.len())?;
            self.links.push(Some(Link {
                connection,
                calls: BTreeMap::new(),
                is_draining: false,
            }));
        }
        Ok(())
    }

    fn queue_writes_due_at(&mut self, due: Instant) {
        let (resources, phase) = (self.run.resources, self.run.phase());
        let seconds = (due - self.run.began).as_secs_f64();
        for (kind, sequence) in WriteKind::ALL.into_iter().zip(&mut self.sequences) {
            while (*sequence as f64) < seconds * resources.per_second(kind) {
                let number = resources.number_of(kind, *sequence);
                *sequence += 1;
                match self.report.keys.get_mut(number) {
                    Some(key) if key.is_being_written => self
                        .report
                        .count_failure(due, "the previous write of its key is unanswered"),
                    key => {
                        key.into_iter().for_each(|it| it.is_being_written = true);
                        self.waiting.push_back(Write { number, due, phase });
                    }
                }
            }
        }
    }

    /// Spreads the waiting writes over the members, as far as those take them.
    fn send(&mut self) {
        let mut refusals = 0;
        while refusals < self.links.len()
            && let Some(write) = self.waiting.front().copied()
        {
            self.next_link = (self.next_link + 1) % self.links.len();
            let has_capacity = |it: &&mut Link| {
                !it.is_draining && it.connection.outbox.can_send(REQUEST_BYTES_MAX)
            };
            let Some(link) = self.links[self.next_link].as_mut().filter(has_capacity) else {
                refusals += 1;
                continue;
            };
            let (revision, lease) = match self.report.keys.get(write.number) {
                Some(key) => (key.revision, 0),
                None => (0, self.run.lease.load(Ordering::Relaxed)),
            };
            let txn =
                self.run
                    .resources
                    .compare_and_put(write.number, revision, lease, &mut self.rng);
            let stream = link
                .connection
                .outbox
                .start_unary_call(0, &txn.encode_to_vec());
            link.calls.insert(stream, (write, None));
            self.waiting.pop_front();
            refusals = 0;
        }
        for index in 0..self.links.len() {
            // What a full socket leaves over goes out with the next tick.
            if self.links[index]
                .as_mut()
                .is_some_and(|it| it.connection.flush().is_err())
            {
                self.close(index);
            }
        }
    }

    fn receive(&mut self, index: usize) -> Result<()> {
        let Some(Link {
            connection,
            calls,
            is_draining,
        }) = &mut self.links[index]
        else {
            return Ok(());
        };
        let (mut ended, mut unseen) = (Vec::new(), BTreeMap::new());
        let received = connection.receive_events(|event, _| {
            match event {
                ConnectionEvent::Message { stream, message } => {
                    let call = calls.get_mut(&stream).context("a response to no call")?;
                    call.1 = Some(TxnResponse::decode(message)?);
                }
                ConnectionEvent::End { stream, end } => {
                    ended.extend(calls.remove(&stream).map(|it| (it, end)));
                }
                ConnectionEvent::GoAway { last_stream } => {
                    *is_draining = true;
                    unseen.append(&mut calls.split_off(&(last_stream + 1)));
                }
            }
            Ok(())
        });
        // Like etcd's client, repeat only what no server has seen.
        self.waiting.extend(unseen.into_values().map(|it| it.0));
        for ((write, response), end) in ended {
            match response {
                Some(response) => self.finish(write, &response)?,
                None => self.fail(write, &end.text),
            }
        }
        if received.is_err() {
            self.close(index);
        }
        Ok(())
    }

    fn finish(&mut self, write: Write, response: &TxnResponse) -> Result<()> {
        let header = response
            .header
            .as_ref()
            .context("a response has no header")?;
        if let Some(key) = self.report.keys.get_mut(write.number) {
            if !response.succeeded {
                let found = match response
                    .responses
                    .first()
                    .and_then(|it| it.response.as_ref())
                {
                    Some(Response::ResponseRange(range)) => range.kvs.first(),
                    _ => None,
                };
                let found = found.map_or(0, |it| it.mod_revision);
                self.report.lost += u64::from(key.contradicts(found));
                key.revision = found;
                self.waiting.push_back(write);
                return Ok(());
            }
            *key = KnownKey {
                revision: header.revision,
                is_being_written: false,
                is_in_doubt: false,
            };
        }
        self.run
            .revision
            .fetch_max(header.revision, Ordering::Relaxed);
        let (latency, report) = (write.due.elapsed(), &mut self.report);
        report
            .latencies
            .entry(write.phase)
            .or_default()
            .record(latency);
        let second = (write.due - self.run.began).as_secs() as usize;
        report
            .slowest
            .resize(report.slowest.len().max(second + 1), Duration::ZERO);
        report.slowest[second] = report.slowest[second].max(latency);
        Ok(())
    }

    fn fail(&mut self, write: Write, cause: &str) {
        self.report.count_failure(write.due, cause);
        if let Some(key) = self.report.keys.get_mut(write.number) {
            (key.is_being_written, key.is_in_doubt) = (false, true);
        }
    }

    fn close(&mut self, index: usize) {
        for (write, _) in self.links[index]
            .take()
            .into_iter()
            .flat_map(|it| it.calls.into_values())
        {
            self.fail(write, "its connection broke");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::KnownKey;

    #[test]
    fn only_a_failed_write_excuses_a_newer_revision() {
        let verdicts = |is_in_doubt| {
            let key = KnownKey {
                revision: 5,
                is_being_written: false,
                is_in_doubt,
            };
            [4, 5, 6].map(|found| key.contradicts(found))
        };
        assert_eq!(verdicts(false), [true, false, true]);
        assert_eq!(verdicts(true), [true, false, false]);
    }
}
