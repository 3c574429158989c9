//! Measures watch fan-out: one put delivered to many watchers.
//!
//! The next put starts once the previous one is acknowledged and every watcher has its event. Each event
//! counts as an operation, with latency measured from sending the put. A missing, duplicated or unexpected
//! event fails the run.

mod background;
mod stream;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};

use crate::http2::{ConnectionEvent, GrpcConnection};
use crate::tally::{MeasurementWindow, RunStats};
use crate::target::TargetServers;
use crate::workload::{BenchWorkload, PutWorkload};
pub(crate) use background::BackgroundWatchers;
use stream::{IDLE_TIMEOUT, WatchConnections, WatchResponseSummary, watch_all_keys};

/// The connections of the fan-out benchmark: watch streams, and one that sends the puts.
pub(crate) struct WatchFanOut {
    streams: WatchConnections,
    /// Number of the last put seen, by stream and watch ID.
    rounds: Vec<Vec<u64>>,
    writer: GrpcConnection,
    put: PutWorkload,
    /// Total number of watchers on all streams.
    watchers: usize,
}

struct PendingPut {
    number: u64,
    since: Instant,
    events: usize,
    put_answered: bool,
}

impl WatchFanOut {
    /// Spreads `watchers` watchers evenly over `streams` connections.
    pub(crate) fn open(
        target: &TargetServers,
        streams: usize,
        watchers: usize,
        put: PutWorkload,
    ) -> Result<Self> {
        let streams = WatchConnections::open(target, streams, watchers, watch_all_keys())?;
        let writer = GrpcConnection::open(target.first_endpoint()?, put.method_paths())?;
        streams
            .poller
            .register(writer.socket(), streams.all.len())?;
        let of_each = streams
            .all
            .iter()
            .map(|stream| vec![0; stream.watcher_count()]);
        Ok(Self {
            rounds: of_each.collect(),
            streams,
            writer,
            put,
            watchers,
        })
    }

    /// Sends puts until the measurement window ends. Returns one latency per watch event.
    pub(crate) fn run(
        mut self,
        window: MeasurementWindow,
        progress: &AtomicU64,
    ) -> Result<RunStats> {
        let mut tally = RunStats::default();
        let mut ready = Vec::new();
        let mut number = 0;
        while Instant::now() < window.until {
            number += 1;
            let mut round = self.send_put(number)?;
            while round.events < self.watchers || !round.put_answered {
                self.streams.poller.wait(IDLE_TIMEOUT, &mut ready)?;
                ensure!(
                    !ready.is_empty(),
                    "timed out waiting for the response and watch events of put number {number}: received {} of {} events",
                    round.events,
                    self.watchers
                );
                let before = round.events;
                for index in &ready {
                    self.receive_on_connection(*index, &mut round, window, &mut tally)?;
                }
                progress.fetch_add((round.events - before) as u64, Ordering::Relaxed);
            }
        }
        Ok(tally)
    }

    fn send_put(&mut self, number: u64) -> Result<PendingPut> {
        let request = self.put.next_request();
        self.writer
            .outbox
            .start_unary_call(request.path, request.message);
        let since = Instant::now();
        ensure!(
            self.writer.flush()?,
            "cannot send the watch benchmark's put: the socket's send buffer is full; try a smaller --value-bytes"
        );
        Ok(PendingPut {
            number,
            since,
            events: 0,
            put_answered: false,
        })
    }

    fn receive_on_connection(
        &mut self,
        index: usize,
        round: &mut PendingPut,
        window: MeasurementWindow,
        tally: &mut RunStats,
    ) -> Result<()> {
        let Some(stream) = self.streams.all.get_mut(index) else {
            return self.receive_put_response(round);
        };
        let now = Instant::now();
        let rounds = &mut self.rounds[index];
        stream.connection.receive_events(|event, _| {
            let response = WatchResponseSummary::parse(event)?;
            let last = rounds
                .get_mut(response.watch)
                .context("the server sent an event for a watch ID that the benchmark did not create")?;
            ensure!(
                response.events == 1,
                "the server sent a watcher {} events for one put, expected 1",
                response.events
            );
            ensure!(
                *last + 1 == round.number,
                "missing or duplicated watch event: watcher {} got an event during put number {}, and its previous one during put number {last}",
                response.watch,
                round.number
            );
            *last = round.number;
            round.events += 1;
            if window.contains(now) {
                tally.latencies.record(now - round.since);
            }
            Ok(())
        })?;
        self.streams.flush_stream(index)
    }

    fn receive_put_response(&mut self, round: &mut PendingPut) -> Result<()> {
        let put = &mut self.put;
        self.writer.receive_events(|event, _| match event {
            ConnectionEvent::Message { message, .. } => {
                put.check_response(0, message)?;
                Ok(())
            }
            ConnectionEvent::End { end, .. } if end.code != 0 => {
                bail!("the watch benchmark's put request {end}")
            }
            ConnectionEvent::End { .. } => {
                round.put_answered = true;
                Ok(())
            }
            ConnectionEvent::GoAway { .. } => {
                bail!("the server is closing the connection during the benchmark (HTTP/2 GOAWAY)")
            }
        })?;
        // Sends ping acknowledgements and the remainder of a large put.
        self.writer.flush()?;
        Ok(())
    }
}
