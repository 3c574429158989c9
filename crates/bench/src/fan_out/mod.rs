//! Measures watch fan-out: one put delivered to many watchers.
//!
//! The next put starts once the previous one is acknowledged and every watcher has its event. Each event
//! counts as an operation, with latency measured from sending the put. A missing, duplicated or unexpected
//! event fails the run.

mod audience;
mod stream;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};

use crate::http2::{Connection, Event};
use crate::tally::{Tally, Window};
use crate::target::Target;
use crate::workload::{Put, Workload};
pub(crate) use audience::Audience;
use stream::{Answer, SILENCE_MAX, Streams, all_keys};

/// Streams with watchers, and a connection that puts.
pub(crate) struct FanOut {
    streams: Streams,
    /// Number of the last put seen, by stream and watch ID.
    rounds: Vec<Vec<u64>>,
    writer: Connection,
    put: Put,
    /// Watchers of all streams.
    watchers: usize,
}

struct Round {
    number: u64,
    since: Instant,
    events: usize,
    put_answered: bool,
}

impl FanOut {
    /// Spreads `watchers` watchers evenly over `streams` connections.
    pub(crate) fn open(target: &Target, streams: usize, watchers: usize, put: Put) -> Result<Self> {
        let streams = Streams::open(target, streams, watchers, all_keys())?;
        let writer = Connection::open(target.first()?, put.paths())?;
        streams.poller.add(writer.socket(), streams.all.len())?;
        let of_each = streams.all.iter().map(|stream| vec![0; stream.watchers()]);
        Ok(Self {
            rounds: of_each.collect(),
            streams,
            writer,
            put,
            watchers,
        })
    }

    /// Puts until the window ends. Returns one latency per event.
    pub(crate) fn run(mut self, window: Window, progress: &AtomicU64) -> Result<Tally> {
        let mut tally = Tally::default();
        let mut ready = Vec::new();
        let mut number = 0;
        while Instant::now() < window.until {
            number += 1;
            let mut round = self.begin(number)?;
            while round.events < self.watchers || !round.put_answered {
                self.streams.poller.wait(SILENCE_MAX, &mut ready)?;
                ensure!(
                    !ready.is_empty(),
                    "put {number}: timed out after receiving {} of {} events",
                    round.events,
                    self.watchers
                );
                let before = round.events;
                for index in &ready {
                    self.receive(*index, &mut round, window, &mut tally)?;
                }
                progress.fetch_add((round.events - before) as u64, Ordering::Relaxed);
            }
        }
        Ok(tally)
    }

    fn begin(&mut self, number: u64) -> Result<Round> {
        let request = self.put.next();
        self.writer.outbox.call(request.path, request.message);
        let since = Instant::now();
        ensure!(self.writer.flush()?, "cannot send a put: the socket buffer is full");
        Ok(Round {
            number,
            since,
            events: 0,
            put_answered: false,
        })
    }

    fn receive(
        &mut self,
        index: usize,
        round: &mut Round,
        window: Window,
        tally: &mut Tally,
    ) -> Result<()> {
        let Some(stream) = self.streams.all.get_mut(index) else {
            return self.receive_put(round);
        };
        let now = Instant::now();
        let rounds = &mut self.rounds[index];
        stream.connection.receive(|event, _| {
            let response = Answer::read(event)?;
            let last = rounds
                .get_mut(response.watch)
                .context("received an event for an unknown watcher")?;
            ensure!(response.events == 1, "expected one event per put, got {}", response.events);
            ensure!(
                *last + 1 == round.number,
                "watcher {} got the event of put {} after that of put {last}",
                response.watch,
                round.number
            );
            *last = round.number;
            round.events += 1;
            if window.holds(now) {
                tally.latencies.add(now - round.since);
            }
            Ok(())
        })?;
        self.streams.write(index)
    }

    fn receive_put(&mut self, round: &mut Round) -> Result<()> {
        let put = &mut self.put;
        self.writer.receive(|event, _| match event {
            Event::Message { message, .. } => {
                put.check(0, message)?;
                Ok(())
            }
            Event::End { end, .. } if end.code != 0 => bail!("a put {end}"),
            Event::End { .. } => {
                round.put_answered = true;
                Ok(())
            }
            Event::Goodbye { .. } => bail!("the server sent GOAWAY"),
        })?;
        // Sends ping acknowledgements and the remainder of a large put.
        self.writer.flush()?;
        Ok(())
    }
}
