//! The event loop of one load generator thread.
//!
//! **Closed loop:** each response triggers the next request. Latency runs from request to response, and is
//! recorded if the response falls in the measurement window. A stalled server gets fewer requests, so this
//! measures capacity, not latency under steady load.
//!
//! **Open loop:** requests are due at fixed times. Latency runs from the due time, including any queueing,
//! and is recorded if the due time falls in the window. This avoids coordinated omission. Requests still
//! unanswered after the drain timeout are reported.

mod in_flight;
mod load_connection;
mod schedule;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::endpoint::ServerEndpoint;
use crate::latency::LatencyHistogram;
use crate::poller::{Poller, PreciseTimerGuard};
use crate::tally::{MeasurementWindow, RunStats};
use crate::workload::BenchWorkload;
use load_connection::LoadConnection;
use schedule::SendSchedule;

/// Time to wait for outstanding responses after the run, so that they do not affect the next one.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum poll timeout, so that the end of the run is noticed.
const WAIT_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub(crate) enum RequestPacing {
    /// Closed loop: each response triggers the next request.
    Closed,
    /// Open loop: one request per interval, across all connections of the thread.
    Open(Duration),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum StopCondition {
    /// Stops at the end of the measurement window.
    Time(MeasurementWindow),
    /// Stops after this many requests, all of which must succeed.
    Count(u64),
}

/// Drives the connections of one load generator thread.
pub(crate) struct LoadDriver {
    connections: Vec<LoadConnection>,
    poller: Poller,
    pace: RequestPacing,
    slice: Option<Duration>,
}

impl LoadDriver {
    /// Opens one connection per endpoint and workload pair, each with up to `in_flight` outstanding requests.
    pub(crate) fn open(
        workloads: Vec<(&ServerEndpoint, Box<dyn BenchWorkload>)>,
        in_flight: usize,
        pace: RequestPacing,
    ) -> Result<Self> {
        let poller = Poller::new()?;
        let mut connections = Vec::new();
        for (endpoint, workload) in workloads {
            let connection = LoadConnection::open(endpoint, workload, in_flight)?;
            connection.register(&poller, connections.len())?;
            connections.push(connection);
        }
        ensure!(
            !connections.is_empty(),
            "cannot generate load without connections: --connections and --keys must be at least 1"
        );
        Ok(Self {
            connections,
            poller,
            pace,
            slice: None,
        })
    }

    /// Also records latencies per time slice of this length.
    pub(crate) fn set_slice_length(&mut self, length: Duration) -> Result<()> {
        ensure!(!length.is_zero(), "--slice-seconds must be positive");
        self.slice = Some(length);
        Ok(())
    }

    /// Runs until the stop condition is met, adding completed operations to `progress`.
    pub(crate) fn run(mut self, stop: StopCondition, progress: &AtomicU64) -> Result<RunStats> {
        let _on_time = match self.pace {
            RequestPacing::Open(_) => Some(PreciseTimerGuard::new()?),
            RequestPacing::Closed => None,
        };
        let mut state = DriverState::new(stop, self.pace);
        state.slice = self.slice;
        let mut due = SendSchedule::new(self.pace, Instant::now());
        let mut ready = Vec::new();
        if matches!(self.pace, RequestPacing::Closed) {
            for connection in &mut self.connections {
                connection.queue_requests(connection.in_flight_max, state.now);
            }
        }
        let all: Vec<usize> = (0..self.connections.len()).collect();
        self.send_queued(&all, &mut state)?;
        while !self.is_done(&state) {
            self.poller
                .wait(due.time_until_next(state.now).min(WAIT_MAX), &mut ready)?;
            state.now = Instant::now();
            state.operations_completed = 0;
            for index in &ready {
                self.connections[*index].receive_responses(&mut state)?;
            }
            while let Some(since) = due.pop_due(state.send_cutoff()) {
                let index = due.next_connection_index(self.connections.len());
                self.connections[index].queue_requests(1, since);
                ready.push(index);
            }
            self.send_queued(&ready, &mut state)?;
            progress.fetch_add(state.operations_completed, Ordering::Relaxed);
        }
        let late = |connection: &LoadConnection| {
            if state.is_closed_loop {
                0
            } else {
                connection.queued_count()
            }
        };
        let waiting = |connection: &LoadConnection| connection.in_flight_count() + late(connection);
        state.tally.unanswered = self
            .connections
            .iter()
            .map(|connection| waiting(connection) as u64)
            .sum();
        if let StopCondition::Count(count) = stop {
            let tally = &state.tally;
            ensure!(
                tally.latencies.sample_count() == count,
                "cannot load the benchmark data: only {} of {count} requests succeeded; server error: {:?}",
                tally.latencies.sample_count(),
                tally.refusal
            );
        }
        Ok(state.tally)
    }

    fn send_queued(&mut self, indexes: &[usize], state: &mut DriverState) -> Result<()> {
        for index in indexes {
            self.connections[*index].send_queued(*index, &self.poller, state)?;
        }
        Ok(())
    }

    fn is_done(&self, state: &DriverState) -> bool {
        if state.should_start_more_operations() {
            return false;
        }
        let idle = |connection: &LoadConnection| {
            connection.in_flight_count() == 0
                && (connection.queued_count() == 0 || state.is_closed_loop)
        };
        match state.stop {
            StopCondition::Time(window) if state.now >= window.until + DRAIN_TIMEOUT => true,
            _ => self.connections.iter().all(idle),
        }
    }
}

/// State shared by the connections of one thread.
struct DriverState {
    now: Instant,
    stop: StopCondition,
    is_closed_loop: bool,
    slice: Option<Duration>,
    operations_started: u64,
    operations_completed: u64,
    tally: RunStats,
}

impl DriverState {
    fn new(stop: StopCondition, pace: RequestPacing) -> Self {
        Self {
            now: Instant::now(),
            stop,
            is_closed_loop: matches!(pace, RequestPacing::Closed),
            slice: None,
            operations_started: 0,
            operations_completed: 0,
            tally: RunStats::default(),
        }
    }

    fn should_start_more_operations(&self) -> bool {
        match self.stop {
            StopCondition::Time(window) => self.now < window.until,
            StopCondition::Count(count) => self.operations_started < count,
        }
    }

    /// Open-loop requests due by this time must be sent.
    fn send_cutoff(&self) -> Instant {
        match self.stop {
            StopCondition::Time(window) => self.now.min(window.until),
            StopCondition::Count(_) => self.now,
        }
    }

    fn record_completion(&mut self, since: Instant) {
        self.operations_completed += 1;
        let StopCondition::Time(window) = self.stop else {
            return self.tally.latencies.record(self.now - since);
        };
        let moment = if self.is_closed_loop { self.now } else { since };
        if !window.contains(moment) {
            return;
        }
        self.tally.latencies.record(self.now - since);
        if let Some(length) = self.slice {
            let index = (moment - window.from).div_duration_f64(length) as usize;
            let slices = &mut self.tally.slices;
            if slices.len() <= index {
                slices.resize_with(index + 1, LatencyHistogram::default);
            }
            slices[index].record(self.now - since);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::schedule::SendSchedule;
    use super::{DriverState, RequestPacing, StopCondition};
    use crate::tally::MeasurementWindow;

    const SECOND: Duration = Duration::from_secs(1);
    const MILLISECOND: Duration = Duration::from_millis(1);

    /// Simulates one second with one request in flight. The server responds in 1 ms, but stalls from 300 to
    /// 700 ms.
    fn simulate_stalling_server(pace: RequestPacing) -> DriverState {
        let start = Instant::now();
        let window = MeasurementWindow {
            from: start,
            until: start + SECOND,
        };
        let (stalls, resumes) = (start + 300 * MILLISECOND, start + 700 * MILLISECOND);
        let response = |sent: Instant| {
            let answered = sent + MILLISECOND;
            let late = answered > stalls && answered < resumes;
            if late {
                resumes + MILLISECOND
            } else {
                answered
            }
        };
        let mut state = DriverState::new(StopCondition::Time(window), pace);
        let mut due = SendSchedule::new(pace, start);
        let mut free = start;
        loop {
            let since = match pace {
                RequestPacing::Closed => free,
                RequestPacing::Open(_) => due.pop_due(window.until).unwrap(),
            };
            if since >= window.until {
                return state;
            }
            free = response(since.max(free));
            state.now = free;
            state.record_completion(since);
        }
    }

    #[test]
    fn open_loop_latency_includes_queueing_during_stall() {
        let found = simulate_stalling_server(RequestPacing::Open(2 * MILLISECOND)).tally;
        // Of 500 requests, those due during the stall or while its backlog drained were delayed.
        assert_eq!(found.latencies.sample_count(), 500);
        let found = found.latencies.percentiles();
        assert!(found.p50 > 50_000.0, "{found:?}");
        assert!(found.p99 > 380_000.0, "{found:?}");
    }

    #[test]
    fn closed_loop_shows_a_stall_in_max_latency_but_not_in_p99() {
        let found = simulate_stalling_server(RequestPacing::Closed).tally;
        let found = found.latencies.percentiles();
        assert!(found.p99 < 1_100.0, "{found:?}");
        assert!(found.max > 390_000.0, "{found:?}");
    }
}
