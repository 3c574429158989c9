//! Requests waiting on the core thread, and their deadlines.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::sync::Arc;
use std::time::Instant;

use crate::errors::to_grpc_status;
use kvorum_member::apply::{ApplyResponse, RequestError};
use kvorum_member::lease;
use kvorum_proto::ids::Moment;

use kvorum_transport::{ReplySink, RequestPermit};

/// Receives the result of a proposal.
pub(super) enum ProposalWaiter {
    /// A gRPC client, which receives the proposal's encoded response.
    Client(ReplySink),
    /// A callback within the server that receives the proposal's result.
    Internal(Box<dyn FnOnce(Result<ApplyResponse, RequestError>) + Send>),
}

impl ProposalWaiter {
    pub(super) fn send_error(self, error: RequestError) {
        match self {
            Self::Client(reply) => reply.send(Err(to_grpc_status(error))),
            Self::Internal(callback) => callback(Err(error)),
        }
    }
}

pub(super) struct PendingProposal {
    pub(super) waiter: ProposalWaiter,
    /// The request type label for the metrics.
    pub(super) kind: &'static str,
    pub(super) received_at: Instant,
}

/// Receives the result of a read index request.
pub(super) type ReadIndexCallback = Box<dyn FnOnce(Result<(), RequestError>) + Send>;

/// The result of a keep-alive or time-to-live request.
pub type LeaseResult = Result<lease::LeaseOutput, RequestError>;

/// Receives the result of a lease request.
pub enum LeaseWaiter {
    /// A client's keep-alive stream.
    Stream {
        /// The keep-alive stream that receives the result.
        stream: Arc<dyn LeaseResultSink>,
        /// The request's sequence number within its keep-alive stream.
        number: u64,
        /// Flow control credit, released with the response.
        credit: RequestPermit,
    },
    /// A one-off callback that receives the lease request's result.
    Callback(Box<dyn FnOnce(LeaseResult) + Send>),
}

/// Receives the results for a keep-alive stream, without an allocation per request.
pub trait LeaseResultSink: Send + Sync {
    /// Handles the result of the keep-alive request with this sequence number.
    fn on_keep_alive_result(self: Arc<Self>, number: u64, result: LeaseResult);
}

impl LeaseWaiter {
    pub(crate) fn deliver_result(self, result: LeaseResult) {
        match self {
            Self::Stream {
                stream,
                number,
                credit,
            } => {
                drop(credit);
                stream.on_keep_alive_result(number, result);
            }
            Self::Callback(callback) => callback(result),
        }
    }
}

/// A fast hasher for sequential, server-generated ids. Clients cannot choose them to force collisions.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SequentialIdHasher(u64);

impl Hasher for SequentialIdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        // Fibonacci hashing spreads adjacent ids over all bits. The table uses both the high and the low
        // bits.
        self.0 = (self.0 ^ number)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            .rotate_left(32);
    }
}

pub(super) type SequentialIdMap<K, W> = HashMap<K, W, BuildHasherDefault<SequentialIdHasher>>;

/// Pending requests by key. All have the same timeout, so they expire in arrival order unless their deadline
/// is canceled.
pub(super) struct ExpiringWaiters<K, W> {
    waiting: SequentialIdMap<K, W>,
    without_deadline: SequentialIdMap<K, W>,
    deadlines: VecDeque<(Moment, K)>,
}

impl<K: Copy + Eq + Hash, W> Default for ExpiringWaiters<K, W> {
    fn default() -> Self {
        Self {
            waiting: SequentialIdMap::default(),
            without_deadline: SequentialIdMap::default(),
            deadlines: VecDeque::new(),
        }
    }
}

impl<K: Copy + Eq + Hash, W> ExpiringWaiters<K, W> {
    pub(super) fn add(&mut self, key: K, waiter: W, deadline: Moment) {
        self.waiting.insert(key, waiter);
        self.deadlines.push_back((deadline, key));
    }

    pub(super) fn take(&mut self, key: K) -> Option<W> {
        let waiter = self.waiting.remove(&key);
        if waiter.is_some() || self.without_deadline.is_empty() {
            return waiter;
        }
        self.without_deadline.remove(&key)
    }

    /// Exempts a waiter from timing out, because its response is certain to come.
    pub(super) fn cancel_deadline(&mut self, key: K) {
        if let Some(waiter) = self.waiting.remove(&key) {
            self.without_deadline.insert(key, waiter);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.without_deadline.len()
    }

    pub(super) fn next_deadline(&self) -> Option<Moment> {
        self.deadlines.front().map(|(deadline, _)| *deadline)
    }

    pub(super) fn take_expired(&mut self, now: Moment) -> Vec<W> {
        let mut expired = Vec::new();
        while let Some((deadline, key)) = self.deadlines.front().copied()
            && (deadline <= now || !self.waiting.contains_key(&key))
        {
            self.deadlines.pop_front();
            expired.extend(self.waiting.remove(&key));
        }
        expired
    }

    pub(super) fn drain(&mut self) -> Vec<W> {
        self.deadlines.clear();
        let all = self.waiting.drain().chain(self.without_deadline.drain());
        all.map(|(_, waiter)| waiter).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kvorum_proto::ids::Moment;

    use super::ExpiringWaiters;

    fn at_second(seconds: u64) -> Moment {
        Moment(Duration::from_secs(seconds))
    }

    #[test]
    fn completed_waiter_does_not_expire() {
        let mut waiters = ExpiringWaiters::default();
        waiters.add(1, "first", at_second(1));
        waiters.add(2, "second", at_second(2));
        waiters.add(3, "third", at_second(3));
        assert_eq!(waiters.take(1), Some("first"));
        assert_eq!(waiters.take_expired(at_second(2)), ["second"]);
        assert_eq!(waiters.take(2), None);
        assert_eq!(waiters.next_deadline(), Some(at_second(3)));
        assert_eq!(waiters.drain(), ["third"]);
        assert_eq!(waiters.len(), 0);
    }

    #[test]
    fn waiter_with_canceled_deadline_never_expires() {
        let mut waiters = ExpiringWaiters::default();
        waiters.add(1, "kept", at_second(1));
        waiters.add(2, "kept, too", at_second(1));
        waiters.cancel_deadline(1);
        waiters.cancel_deadline(2);
        waiters.cancel_deadline(3);
        assert_eq!(waiters.take_expired(at_second(9)), Vec::<&str>::new());
        assert_eq!(waiters.next_deadline(), None);
        assert_eq!(waiters.len(), 2);
        assert_eq!(waiters.take(1), Some("kept"));
        assert_eq!(waiters.drain(), ["kept, too"]);
    }
}
