//! The event loop of one load generator thread.
//!
//! **Closed loop:** each response triggers the next request. Latency runs from request to response, and is
//! recorded if the response falls in the measurement window. A stalled server gets fewer requests, so this
//! measures capacity, not latency under steady load.
//!
//! **Open loop:** requests are due at fixed times. Latency runs from the due time, including any queueing,
//! and is recorded if the due time falls in the window. This avoids coordinated omission. Requests still
//! unanswered after the drain timeout are reported.

mod due;
mod lane;
mod waiting;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::endpoint::Endpoint;
use crate::latency::Latencies;
use crate::poller::{OnTime, Poller};
use crate::tally::{Tally, Window};
use crate::workload::Workload;
use due::Due;
use lane::Lane;

/// Time to wait for outstanding responses after the run, so that they do not affect the next one.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum poll timeout, so that the end of the run is noticed.
const WAIT_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Pace {
    /// Each response triggers a request.
    Closed,
    /// One request per interval, across all connections of the thread.
    Open(Duration),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Extent {
    /// At the end of a window.
    Time(Window),
    /// After this many requests, all of which must succeed.
    Count(u64),
}

/// The connections of one thread.
pub(crate) struct Driver {
    lanes: Vec<Lane>,
    poller: Poller,
    pace: Pace,
    slice: Option<Duration>,
}

impl Driver {
    /// Opens one connection per endpoint and workload pair, each with up to `in_flight` outstanding requests.
    pub(crate) fn open(
        workloads: Vec<(&Endpoint, Box<dyn Workload>)>,
        in_flight: usize,
        pace: Pace,
    ) -> Result<Self> {
        let poller = Poller::new()?;
        let mut connections = Vec::new();
        for (endpoint, workload) in workloads {
            let connection = Lane::open(endpoint, workload, in_flight)?;
            connection.register(&poller, connections.len())?;
            connections.push(connection);
        }
        ensure!(!connections.is_empty(), "at least one connection is needed");
        Ok(Self {
            lanes: connections,
            poller,
            pace,
            slice: None,
        })
    }

    /// Also records latencies per time slice of this length.
    pub(crate) fn slice(&mut self, length: Duration) -> Result<()> {
        ensure!(!length.is_zero(), "slice length must be positive");
        self.slice = Some(length);
        Ok(())
    }

    /// Runs until the stop condition is met, adding completed operations to `progress`.
    pub(crate) fn run(mut self, stop: Extent, progress: &AtomicU64) -> Result<Tally> {
        let _on_time = match self.pace {
            Pace::Open(_) => Some(OnTime::begin()?),
            Pace::Closed => None,
        };
        let mut state = Turn::new(stop, self.pace);
        state.slice = self.slice;
        let mut due = Due::from(self.pace, Instant::now());
        let mut ready = Vec::new();
        if matches!(self.pace, Pace::Closed) {
            for connection in &mut self.lanes {
                connection.want(connection.in_flight_max, state.now);
            }
        }
        let all: Vec<usize> = (0..self.lanes.len()).collect();
        self.send(&all, &mut state)?;
        while !self.is_done(&state) {
            self.poller
                .wait(due.wait(state.now).min(WAIT_MAX), &mut ready)?;
            state.now = Instant::now();
            state.answers = 0;
            for index in &ready {
                self.lanes[*index].receive(&mut state)?;
            }
            while let Some(since) = due.next(state.last_due()) {
                let index = due.place(self.lanes.len());
                self.lanes[index].want(1, since);
                ready.push(index);
            }
            self.send(&ready, &mut state)?;
            progress.fetch_add(state.answers, Ordering::Relaxed);
        }
        let late = |connection: &Lane| if state.closed { 0 } else { connection.wanted() };
        let waiting = |connection: &Lane| connection.waiting() + late(connection);
        state.tally.unanswered = self.lanes.iter().map(|connection| waiting(connection) as u64).sum();
        if let Extent::Count(count) = stop {
            let tally = &state.tally;
            ensure!(
                tally.latencies.total() == count,
                "{} of {count} requests succeeded; refused: {:?}",
                tally.latencies.total(),
                tally.refusal
            );
        }
        Ok(state.tally)
    }

    fn send(&mut self, indexes: &[usize], state: &mut Turn) -> Result<()> {
        for index in indexes {
            self.lanes[*index].send(*index, &self.poller, state)?;
        }
        Ok(())
    }

    fn is_done(&self, state: &Turn) -> bool {
        if state.more_wanted() {
            return false;
        }
        let idle = |connection: &Lane| connection.waiting() == 0 && (connection.wanted() == 0 || state.closed);
        match state.extent {
            Extent::Time(window) if state.now >= window.until + DRAIN_TIMEOUT => true,
            _ => self.lanes.iter().all(idle),
        }
    }
}

/// State shared by the connections of one thread.
struct Turn {
    now: Instant,
    extent: Extent,
    closed: bool,
    slice: Option<Duration>,
    made: u64,
    answers: u64,
    tally: Tally,
}

impl Turn {
    fn new(stop: Extent, pace: Pace) -> Self {
        Self {
            now: Instant::now(),
            extent: stop,
            closed: matches!(pace, Pace::Closed),
            slice: None,
            made: 0,
            answers: 0,
            tally: Tally::default(),
        }
    }

    fn more_wanted(&self) -> bool {
        match self.extent {
            Extent::Time(window) => self.now < window.until,
            Extent::Count(count) => self.made < count,
        }
    }

    /// Open-loop requests due by this time must be sent.
    fn last_due(&self) -> Instant {
        match self.extent {
            Extent::Time(window) => self.now.min(window.until),
            Extent::Count(_) => self.now,
        }
    }

    fn answered(&mut self, since: Instant) {
        self.answers += 1;
        let Extent::Time(window) = self.extent else {
            return self.tally.latencies.add(self.now - since);
        };
        let moment = if self.closed { self.now } else { since };
        if !window.holds(moment) {
            return;
        }
        self.tally.latencies.add(self.now - since);
        if let Some(length) = self.slice {
            let index = (moment - window.from).div_duration_f64(length) as usize;
            let slices = &mut self.tally.slices;
            if slices.len() <= index {
                slices.resize_with(index + 1, Latencies::default);
            }
            slices[index].add(self.now - since);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::due::Due;
    use super::{Extent, Pace, Turn};
    use crate::tally::Window;

    const SECOND: Duration = Duration::from_secs(1);
    const MILLISECOND: Duration = Duration::from_millis(1);

    /// Simulates one second with one request in flight. The server responds in 1 ms, but stalls from 300 to
    /// 700 ms.
    fn a_second_with_a_stall(pace: Pace) -> Turn {
        let start = Instant::now();
        let window = Window {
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
        let mut state = Turn::new(Extent::Time(window), pace);
        let mut due = Due::from(pace, start);
        let mut free = start;
        loop {
            let since = match pace {
                Pace::Closed => free,
                Pace::Open(_) => due.next(window.until).unwrap(),
            };
            if since >= window.until {
                return state;
            }
            free = response(since.max(free));
            state.now = free;
            state.answered(since);
        }
    }

    #[test]
    fn an_open_loop_tells_of_every_request_that_was_due_in_a_stall() {
        let found = a_second_with_a_stall(Pace::Open(2 * MILLISECOND)).tally;
        // Of 500 requests, those due during the stall or while its backlog drained were delayed.
        assert_eq!(found.latencies.total(), 500);
        let found = found.latencies.percentiles();
        assert!(found.p50 > 50_000.0, "{found:?}");
        assert!(found.p99 > 380_000.0, "{found:?}");
    }

    #[test]
    fn a_closed_loop_asks_less_while_the_server_stalls() {
        let found = a_second_with_a_stall(Pace::Closed).tally;
        let found = found.latencies.percentiles();
        assert!(found.p99 < 1_100.0, "{found:?}");
        assert!(found.max > 390_000.0, "{found:?}");
    }
}
