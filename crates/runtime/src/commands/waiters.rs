//! Requests waiting on the core thread, and their deadlines.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use crate::errors::to_grpc_status;
use kvorum_member::apply::{ApplyResponse, RequestError};
use kvorum_member::lease;
use kvorum_proto::ids::Moment;

use kvorum_transport::{ReplySink, RequestPermit};

/// Receives the result of a proposal.
pub(crate) enum ProposalWaiter {
    /// A gRPC client, which receives the proposal's encoded response.
    Client(ReplySink),
    /// A callback within the server that receives the proposal's result.
    Internal {
        callback: Box<dyn FnOnce(Result<ApplyResponse, RequestError>) + Send>,
        /// The address of the client whose call makes this request.
        client: Option<IpAddr>,
    },
}

impl ProposalWaiter {
    pub(crate) fn internal(
        callback: impl FnOnce(Result<ApplyResponse, RequestError>) + Send + 'static,
    ) -> Self {
        let (callback, client) = (Box::new(callback), None);
        Self::Internal { callback, client }
    }

    pub(crate) fn has_client(&self) -> bool {
        !matches!(self, Self::Internal { client: None, .. })
    }

    pub(crate) fn client_ip(&self) -> Option<IpAddr> {
        match self {
            Self::Client(reply) => reply.client_ip(),
            Self::Internal { client, .. } => *client,
        }
    }

    pub(crate) fn send_error(self, error: RequestError) {
        match self {
            Self::Client(reply) => reply.send(Err(to_grpc_status(error))),
            Self::Internal { callback, .. } => callback(Err(error)),
        }
    }
}

pub(crate) struct PendingProposal {
    pub(crate) waiter: ProposalWaiter,
    /// The request type label for the metrics.
    pub(crate) kind: &'static str,
    pub(crate) received_at: Instant,
}

/// Receives the result of a read index request.
pub(crate) type ReadIndexCallback = Box<dyn FnOnce(Result<(), RequestError>) + Send>;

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
pub(crate) struct SequentialIdHasher(u64);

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

pub(crate) type SequentialIdMap<K, W> = HashMap<K, W, BuildHasherDefault<SequentialIdHasher>>;

/// Pending requests by key. All have the same timeout, so they expire in arrival order unless their deadline
/// is canceled.
///
/// Most requests also finish in arrival order, so only those that were overtaken go into a hash table.
pub(crate) struct ExpiringWaiters<K, W> {
    /// The newest requests, in arrival order, with their deadlines.
    in_order: VecDeque<(Moment, K, W)>,
    overtaken: SequentialIdMap<K, W>,
    /// The deadlines of `overtaken`, and of some requests that have left it since.
    deadlines: VecDeque<(Moment, K)>,
    without_deadline: SequentialIdMap<K, W>,
}

impl<K: Copy + Eq + Hash, W> Default for ExpiringWaiters<K, W> {
    fn default() -> Self {
        Self {
            in_order: VecDeque::new(),
            overtaken: SequentialIdMap::default(),
            deadlines: VecDeque::new(),
            without_deadline: SequentialIdMap::default(),
        }
    }
}

impl<K: Copy + Eq + Hash, W> ExpiringWaiters<K, W> {
    pub(crate) fn add(&mut self, key: K, waiter: W, deadline: Moment) {
        // Expiry looks only at the front of the queue.
        assert!(
            self.in_order
                .back()
                .is_none_or(|(last, ..)| *last <= deadline),
            "requests must be added in the order of their deadlines"
        );
        self.in_order.push_back((deadline, key, waiter));
    }

    pub(crate) fn take(&mut self, key: K) -> Option<W> {
        if let Some((_, _, waiter)) = self.in_order.pop_front_if(|(_, next, _)| *next == key) {
            return Some(waiter);
        }
        let known = self.overtaken.remove(&key);
        known
            .or_else(|| self.without_deadline.remove(&key))
            .or_else(|| self.overtake_until(key))
    }

    fn overtake_until(&mut self, key: K) -> Option<W> {
        loop {
            let (deadline, next, waiter) = self.in_order.pop_front()?;
            if next == key {
                return Some(waiter);
            }
            // This request is older and still waits. It moves into the table, so that no later search passes it again.
            self.overtaken.insert(next, waiter);
            self.deadlines.push_back((deadline, next));
        }
    }

    /// Exempts a waiter from timing out, because its response is certain to come.
    pub(crate) fn cancel_deadline(&mut self, key: K) {
        if let Some(waiter) = self.take(key) {
            self.without_deadline.insert(key, waiter);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.in_order.len() + self.overtaken.len() + self.without_deadline.len()
    }

    pub(crate) fn next_deadline(&self) -> Option<Moment> {
        let overtaken = self.deadlines.front().map(|(deadline, _)| *deadline);
        // Overtaken requests are older than all that are still in order, so their deadline comes first.
        overtaken.or_else(|| self.in_order.front().map(|(deadline, ..)| *deadline))
    }

    pub(crate) fn take_expired(&mut self, now: Moment) -> Vec<W> {
        let mut expired = Vec::new();
        // The deadlines of requests that have been answered are dropped too, or they would wake the core thread for
        // nothing.
        while let Some((deadline, key)) = self.deadlines.front().copied()
            && (deadline <= now || !self.overtaken.contains_key(&key))
        {
            self.deadlines.pop_front();
            expired.extend(self.overtaken.remove(&key));
        }
        while let Some((.., waiter)) = self.in_order.pop_front_if(|(due, ..)| *due <= now) {
            expired.push(waiter);
        }
        expired
    }

    pub(crate) fn drain(&mut self) -> Vec<W> {
        self.deadlines.clear();
        let older = self.overtaken.drain().chain(self.without_deadline.drain());
        let newer = self.in_order.drain(..).map(|(.., waiter)| waiter);
        older.map(|(_, waiter)| waiter).chain(newer).collect()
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
    fn overtaken_waiters_can_complete_or_expire_in_order() {
        let mut waiters = ExpiringWaiters::default();
        for key in 1..=5 {
            waiters.add(key, key, at_second(key));
        }
        assert_eq!((waiters.take(3), waiters.take(2)), (Some(3), Some(2)));
        assert_eq!(waiters.next_deadline(), Some(at_second(1)));
        assert_eq!(waiters.take_expired(at_second(4)), [1, 4]);
        assert_eq!((waiters.len(), waiters.take(5)), (1, Some(5)));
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
