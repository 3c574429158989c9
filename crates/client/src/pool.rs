//! The connection pool: one connection per endpoint, picked round-robin.
//!
//! Connections are opened in background tasks, so an endpoint that stays silent delays a call only by its
//! head start. Unreachable endpoints back off exponentially. If none is connected, a call waits for the first
//! that is, bounded only by the caller's timeout.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::config::Config;
use crate::connection::EndpointConnection;
use crate::endpoint::Endpoint;
use crate::error::Status;

/// Delay before an endpoint is dialed again. It doubles with each failure, up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// How long calls wait for a connection attempt before they also try the next endpoint.
const DIAL_HEAD_START: Duration = Duration::from_millis(100);
/// A server that keeps refusing does so more often than this. After an older refusal, it has fallen silent.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(2);

/// Connections to the client's endpoints, of which there is at least one.
pub(crate) struct ConnectionPool {
    endpoints: Vec<Arc<Endpoint>>,
    config: Arc<Config>,
    /// The state of each endpoint.
    slots: Mutex<Vec<EndpointState>>,
    dial_ended: Notify,
    /// Round-robin counter that picks the next endpoint, taken modulo the number of slots.
    next_slot: AtomicUsize,
    /// The last failure after which a call was repeated, and its time.
    refusal: Mutex<Option<(Instant, Status)>>,
}

#[derive(Clone, Default)]
struct EndpointState {
    connection: Option<EndpointConnection>,
    dialing_since: Option<Instant>,
    consecutive_failures: u32,
    backoff_until: Option<Instant>,
    /// Why the last connection attempt failed.
    failure: Option<String>,
}

/// A connection with its slot in the pool, so that it can be discarded if it fails.
pub(crate) struct PooledConnection {
    pub(crate) connection: EndpointConnection,
    slot: usize,
}

enum Choice {
    Use(PooledConnection),
    /// Choose again at this time, or as soon as a connection attempt ends.
    WaitUntil(Instant),
}

impl ConnectionPool {
    pub(crate) fn new(endpoints: Vec<Endpoint>, config: Config) -> Self {
        Self {
            slots: Mutex::new(vec![EndpointState::default(); endpoints.len()]),
            endpoints: endpoints.into_iter().map(Arc::new).collect(),
            config: Arc::new(config),
            dial_ended: Notify::new(),
            next_slot: AtomicUsize::new(0),
            refusal: Mutex::default(),
        }
    }

    pub(crate) fn comma_separated_endpoints(&self) -> String {
        let names: Vec<String> = self.endpoints.iter().map(ToString::to_string).collect();
        names.join(",")
    }

    pub(crate) fn len(&self) -> usize {
        self.endpoints.len()
    }

    /// Waits indefinitely for a connection. [`Self::connection_error`] tells why there is none.
    pub(crate) async fn get_connection(self: &Arc<Self>) -> PooledConnection {
        let first = self.next_slot.fetch_add(1, Ordering::Relaxed);
        loop {
            let dial_ended = self.dial_ended.notified();
            let (choice, to_dial) = choose_slot(&mut self.lock(), first, Instant::now());
            for slot in to_dial {
                let pool = Arc::clone(self);
                tokio::spawn(DialAttempt { pool, slot }.run());
            }
            match choice {
                Choice::Use(pooled) => return pooled,
                Choice::WaitUntil(time) => drop(timeout_at(time, dial_ended).await),
            }
        }
    }

    /// Explains why each endpoint is unreachable. Returns `None` if one is connected or none was tried.
    pub(crate) fn connection_error(&self) -> Option<String> {
        let mut reasons = Vec::new();
        for (endpoint, state) in self.endpoints.iter().zip(self.lock().iter_mut()) {
            if state.usable_connection().is_some() {
                return None;
            }
            let pending = "no response to the connection attempt";
            let reason = state.failure.as_deref();
            if let Some(reason) = reason.or(state.dialing_since.map(|_| pending)) {
                reasons.push(format!("connection error: {endpoint}: {reason}"));
            }
        }
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }

    /// Notes why a call is about to be repeated. The pool keeps this, because any clone's timeout may end the call.
    pub(crate) fn record_refusal(&self, status: Status) {
        let mut last = self.refusal.lock().unwrap_or_else(PoisonError::into_inner);
        *last = Some((Instant::now(), status));
    }

    /// Explains a timeout. Returns `None` if an endpoint was reached, but did not respond.
    pub(crate) fn timeout_reason(&self) -> Option<String> {
        let last = self.refusal.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = last.as_ref().filter(|it| it.0.elapsed() < REFUSAL_AGE_MAX);
        let refusal = recent.map(|(_, status)| status.to_string());
        // A refusal is followed by a new connection attempt, which explains less unless it has failed.
        let has_failed_dial = self.lock().iter().any(|it| it.failure.is_some());
        match has_failed_dial {
            true => self.connection_error().or(refusal),
            false => refusal.or_else(|| self.connection_error()),
        }
    }

    /// Waits until a connection attempt ends and leaves no endpoint connected.
    pub(crate) async fn wait_for_failed_dial(&self) {
        loop {
            self.dial_ended.notified().await;
            if self.connection_error().is_some() {
                return;
            }
        }
    }

    /// Removes a failed connection, so that the next call reconnects. Calls in flight continue if they can.
    pub(crate) fn discard_connection(&self, pooled: &PooledConnection) {
        self.lock()[pooled.slot]
            .connection
            .take_if(|current| current.is_same_connection(&pooled.connection));
    }

    fn lock(&self) -> MutexGuard<'_, Vec<EndpointState>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl EndpointState {
    fn usable_connection(&mut self) -> Option<&EndpointConnection> {
        self.connection
            .take_if(|connection| connection.is_retired());
        self.connection.as_ref()
    }

    fn record_attempt(&mut self, outcome: Result<EndpointConnection, String>, now: Instant) {
        // A success has the minimum backoff too, because the server may hang up right after it has spoken.
        let mut backoff = BACKOFF_MIN;
        match outcome {
            Ok(connection) => {
                self.connection = Some(connection);
                self.consecutive_failures = 0;
                self.failure = None;
            }
            Err(reason) => {
                backoff *= 1 << self.consecutive_failures.min(16);
                self.consecutive_failures = self.consecutive_failures.saturating_add(1);
                self.failure = Some(reason);
            }
        }
        self.backoff_until = Some(now + backoff.min(BACKOFF_MAX));
    }
}

/// Picks the first connected endpoint from slot `first` on. Also returns the slots before it that are due for
/// a connection attempt, which the caller must start.
fn choose_slot(slots: &mut [EndpointState], first: usize, now: Instant) -> (Choice, Vec<usize>) {
    let mut to_dial = Vec::new();
    let mut wake = now + BACKOFF_MAX;
    for step in 0..slots.len() {
        let slot = (first % slots.len() + step) % slots.len();
        let state = &mut slots[slot];
        if let Some(connection) = state.usable_connection().cloned() {
            return (Choice::Use(PooledConnection { connection, slot }), to_dial);
        }
        if let Some(until) = state.backoff_until.filter(|&until| until > now) {
            wake = wake.min(until);
            continue;
        }
        let since = *state.dialing_since.get_or_insert_with(|| {
            to_dial.push(slot);
            now
        });
        // An endpoint that has failed before gets no head start.
        if state.consecutive_failures == 0 && now < since + DIAL_HEAD_START {
            wake = wake.min(since + DIAL_HEAD_START);
            break;
        }
    }
    (Choice::WaitUntil(wake), to_dial)
}

/// Whether even a member that cannot serve is worth a connection: it still answers for its status and its own copy.
fn has_no_alternative(slots: &[EndpointState]) -> bool {
    slots.len() == 1 || slots.iter().all(|it| it.consecutive_failures > 0)
}

/// One connection attempt. It frees its slot on drop, because a client may outlive the runtime of the task.
struct DialAttempt {
    pool: Arc<ConnectionPool>,
    slot: usize,
}

impl DialAttempt {
    async fn run(self) {
        let pool = &self.pool;
        let insists = has_no_alternative(&pool.lock());
        let outcome =
            EndpointConnection::open(&pool.endpoints[self.slot], &pool.config, insists).await;
        pool.lock()[self.slot].record_attempt(outcome, Instant::now());
    }
}

impl Drop for DialAttempt {
    fn drop(&mut self) {
        self.pool.lock()[self.slot].dialing_since = None;
        self.pool.dial_ended.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dialed_slots(slots: &mut [EndpointState], now: Instant) -> Vec<usize> {
        choose_slot(slots, 0, now).1
    }

    #[test]
    fn next_endpoint_is_dialed_after_the_head_start_of_a_silent_one() {
        let (mut slots, start) = (vec![EndpointState::default(); 3], Instant::now());
        assert_eq!(dialed_slots(&mut slots, start), [0]);
        assert!(dialed_slots(&mut slots, start + DIAL_HEAD_START / 2).is_empty());
        assert_eq!(dialed_slots(&mut slots, start + DIAL_HEAD_START), [1]);
    }

    #[test]
    fn client_insists_on_its_only_endpoint_or_once_all_have_failed() {
        let mut slots = vec![EndpointState::default(); 2];
        assert!(has_no_alternative(&slots[..1]));
        for slot in 0..2 {
            assert!(!has_no_alternative(&slots));
            slots[slot].record_attempt(Err("refused".to_owned()), Instant::now());
        }
        assert!(has_no_alternative(&slots));
    }

    #[test]
    fn failed_endpoint_is_dialed_after_its_backoff_without_a_head_start() {
        let start = Instant::now();
        for (now, dialed) in [(start, &[1][..]), (start + BACKOFF_MIN, &[0, 1])] {
            let mut slots = vec![EndpointState::default(); 3];
            slots[0].record_attempt(Err("refused".to_owned()), start);
            assert_eq!(dialed_slots(&mut slots, now), dialed);
        }
    }
}
