//! The connection pool: one connection per endpoint, picked round-robin.
//!
//! Unreachable endpoints back off exponentially. If all are backing off, a call waits for the earliest one,
//! bounded only by the caller's timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::connection::{Connection, Limits};
use crate::endpoint::Endpoint;

const REST_MIN: Duration = Duration::from_millis(50);
const REST_MAX: Duration = Duration::from_secs(2);

/// Has at least one endpoint.
pub(crate) struct Pool {
    slots: Vec<Slot>,
    limits: Arc<Limits>,
    /// Round-robin counter, taken modulo the number of slots.
    turn: AtomicUsize,
}

struct Slot {
    endpoint: Arc<Endpoint>,
    /// Held while connecting, so that concurrent calls share one connection.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    connection: Option<Connection>,
    failures: u32,
    rests_until: Option<Instant>,
    /// Why the last attempt failed.
    reason: String,
}

/// A connection with its slot, so that it can be discarded if it fails.
pub(crate) struct Lent {
    pub(crate) connection: Connection,
    slot: usize,
}

/// The endpoint is unreachable and is not retried before `until`.
struct Resting {
    until: Instant,
    reason: String,
}

impl Pool {
    pub(crate) fn new(endpoints: Vec<Endpoint>, limits: Limits) -> Self {
        let slot = |endpoint| Slot {
            endpoint: Arc::new(endpoint),
            state: Mutex::default(),
        };
        Self {
            slots: endpoints.into_iter().map(slot).collect(),
            limits: Arc::new(limits),
            turn: AtomicUsize::new(0),
        }
    }

    pub(crate) fn names(&self) -> String {
        let names: Vec<String> = self
            .slots
            .iter()
            .map(|slot| slot.endpoint.to_string())
            .collect();
        names.join(",")
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Waits indefinitely for a connection. `last_error` is kept up to date, so that the caller can report it
    /// after dropping this future.
    pub(crate) async fn lend(&self, last_error: &mut Option<String>) -> Lent {
        loop {
            let first = self.turn.fetch_add(1, Ordering::Relaxed);
            let mut wake = None;
            for step in 0..self.slots.len() {
                let slot = first.wrapping_add(step) % self.slots.len();
                match self.connect(slot).await {
                    Ok(connection) => {
                        *last_error = None;
                        return Lent { connection, slot };
                    }
                    Err(backoff) => {
                        let earliest = wake.unwrap_or(backoff.until);
                        wake = Some(backoff.until.min(earliest));
                        *last_error = Some(backoff.reason);
                    }
                }
            }
            sleep_until(wake.unwrap_or_else(Instant::now)).await;
        }
    }

    async fn connect(&self, index: usize) -> Result<Connection, Resting> {
        let slot = &self.slots[index];
        let mut state = slot.state.lock().await;
        if let Some(connection) = &state.connection {
            return Ok(connection.clone());
        }
        if let Some(until) = state.rests_until.filter(|&until| until > Instant::now()) {
            let reason = state.reason.clone();
            return Err(Resting { until, reason });
        }
        match Connection::open(&slot.endpoint, &self.limits).await {
            Ok(connection) => {
                *state = State {
                    connection: Some(connection.clone()),
                    ..State::default()
                };
                Ok(connection)
            }
            Err(reason) => {
                let backoff = REST_MIN
                    .saturating_mul(1 << state.failures.min(16))
                    .min(REST_MAX);
                let until = Instant::now() + backoff;
                state.failures = state.failures.saturating_add(1);
                state.rests_until = Some(until);
                state.reason = format!("connection error: {}: {reason}", slot.endpoint);
                let reason = state.reason.clone();
                Err(Resting { until, reason })
            }
        }
    }

    /// Removes a failed connection, so that the next call reconnects. Calls in flight continue if they can.
    pub(crate) async fn discard(&self, pooled: &Lent) {
        let mut state = self.slots[pooled.slot].state.lock().await;
        if state
            .connection
            .as_ref()
            .is_some_and(|current| current.is_same(&pooled.connection))
        {
            state.connection = None;
        }
    }
}
