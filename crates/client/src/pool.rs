//! The connection pool: one connection per endpoint, picked round-robin.
//!
//! Unreachable endpoints back off exponentially. If all are backing off, a call waits for the earliest one,
//! bounded only by the caller's timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::connection::{ConnectionOptions, EndpointConnection};
use crate::endpoint::Endpoint;

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Connections to the client's endpoints, of which there is at least one.
pub(crate) struct ConnectionPool {
    slots: Vec<EndpointSlot>,
    limits: Arc<ConnectionOptions>,
    /// Round-robin counter that picks the next endpoint, taken modulo the number of slots.
    next_slot: AtomicUsize,
}

struct EndpointSlot {
    endpoint: Arc<Endpoint>,
    /// The endpoint's state, locked while connecting, so that concurrent calls share one connection.
    state: Mutex<EndpointState>,
}

#[derive(Default)]
struct EndpointState {
    connection: Option<EndpointConnection>,
    consecutive_failures: u32,
    backoff_until: Option<Instant>,
    /// Why the last connection attempt failed.
    reason: String,
}

/// A connection with its slot in the pool, so that it can be discarded if it fails.
pub(crate) struct PooledConnection {
    pub(crate) connection: EndpointConnection,
    slot: usize,
}

/// The endpoint is unreachable and is not retried before `until`.
struct Backoff {
    until: Instant,
    reason: String,
}

impl ConnectionPool {
    pub(crate) fn new(endpoints: Vec<Endpoint>, limits: ConnectionOptions) -> Self {
        let slot = |endpoint| EndpointSlot {
            endpoint: Arc::new(endpoint),
            state: Mutex::default(),
        };
        Self {
            slots: endpoints.into_iter().map(slot).collect(),
            limits: Arc::new(limits),
            next_slot: AtomicUsize::new(0),
        }
    }

    pub(crate) fn comma_separated_endpoints(&self) -> String {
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
    pub(crate) async fn get_connection(&self, last_error: &mut Option<String>) -> PooledConnection {
        loop {
            let first = self.next_slot.fetch_add(1, Ordering::Relaxed);
            let mut wake = None;
            for step in 0..self.slots.len() {
                let slot = first.wrapping_add(step) % self.slots.len();
                match self.reuse_or_open_connection(slot).await {
                    Ok(connection) => {
                        *last_error = None;
                        return PooledConnection { connection, slot };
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

    async fn reuse_or_open_connection(&self, index: usize) -> Result<EndpointConnection, Backoff> {
        let slot = &self.slots[index];
        let mut state = slot.state.lock().await;
        if let Some(connection) = &state.connection {
            return Ok(connection.clone());
        }
        if let Some(until) = state.backoff_until.filter(|&until| until > Instant::now()) {
            let reason = state.reason.clone();
            return Err(Backoff { until, reason });
        }
        match EndpointConnection::open(&slot.endpoint, &self.limits).await {
            Ok(connection) => {
                *state = EndpointState {
                    connection: Some(connection.clone()),
                    ..EndpointState::default()
                };
                Ok(connection)
            }
            Err(reason) => {
                let backoff = BACKOFF_MIN
                    .saturating_mul(1 << state.consecutive_failures.min(16))
                    .min(BACKOFF_MAX);
                let until = Instant::now() + backoff;
                state.consecutive_failures = state.consecutive_failures.saturating_add(1);
                state.backoff_until = Some(until);
                state.reason = format!("connection error: {}: {reason}", slot.endpoint);
                let reason = state.reason.clone();
                Err(Backoff { until, reason })
            }
        }
    }

    /// Removes a failed connection, so that the next call reconnects. Calls in flight continue if they can.
    pub(crate) async fn discard_connection(&self, pooled: &PooledConnection) {
        let mut state = self.slots[pooled.slot].state.lock().await;
        if state
            .connection
            .as_ref()
            .is_some_and(|current| current.is_same_connection(&pooled.connection))
        {
            state.connection = None;
        }
    }
}
