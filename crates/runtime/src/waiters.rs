//! Requests waiting on the core thread, and their deadlines.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::sync::Arc;
use std::time::Instant;

use crate::errors::status;
use kvorum_member::apply::{RequestError, Response};
use kvorum_member::lease;
use kvorum_proto::ids::Moment;

use kvorum_transport::{Credit, ReplySink};

/// Receives the result of a proposal.
pub(super) enum Waiter {
    /// A client; the response is encoded for it.
    Client(ReplySink),
    /// A callback within the server.
    Inside(Box<dyn FnOnce(Result<Response, RequestError>) + Send>),
}

impl Waiter {
    pub(super) fn refuse(self, error: RequestError) {
        match self {
            Self::Client(reply) => reply.send(Err(status(error))),
            Self::Inside(callback) => callback(Err(error)),
        }
    }
}

pub(super) struct Proposed {
    pub(super) waiter: Waiter,
    /// The request type label for the metrics.
    pub(super) kind: &'static str,
    pub(super) since: Instant,
}

/// Receives the result of a read index request.
pub(super) type ReadWaiter = Box<dyn FnOnce(Result<(), RequestError>) + Send>;

/// The result of a keep-alive or time-to-live request.
pub type LeaseAnswer = Result<lease::Output, RequestError>;

/// Receives the result of a lease request.
pub enum LeaseWaiter {
    /// A client's keep-alive stream.
    Stream {
        /// The stream.
        stream: Arc<dyn LeaseStream>,
        /// The request's sequence number within the stream.
        number: u64,
        /// Flow control credit, released with the response.
        credit: Credit,
    },
    /// A one-off callback.
    Other(Box<dyn FnOnce(LeaseAnswer) + Send>),
}

/// Receives the results for a keep-alive stream, without an allocation per request.
pub trait LeaseStream: Send + Sync {
    /// Handles the result of the request with this sequence number.
    fn answer(self: Arc<Self>, number: u64, result: LeaseAnswer);
}

impl LeaseWaiter {
    pub(crate) fn take(self, result: LeaseAnswer) {
        match self {
            Self::Stream {
                stream,
                number,
                credit,
            } => {
                drop(credit);
                stream.answer(number, result);
            }
            Self::Other(callback) => callback(result),
        }
    }
}

/// A fast hasher for sequential, server-generated ids. Clients cannot choose them to force collisions.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NumberHasher(u64);

impl Hasher for NumberHasher {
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

pub(super) type NumberMap<K, W> = HashMap<K, W, BuildHasherDefault<NumberHasher>>;

/// Waiters by key. All have the same timeout, so they expire in arrival order unless their deadline is
/// canceled.
pub(super) struct Waiters<K, W> {
    waiting: NumberMap<K, W>,
    kept: NumberMap<K, W>,
    ends: VecDeque<(Moment, K)>,
}

impl<K: Copy + Eq + Hash, W> Default for Waiters<K, W> {
    fn default() -> Self {
        Self {
            waiting: NumberMap::default(),
            kept: NumberMap::default(),
            ends: VecDeque::new(),
        }
    }
}

impl<K: Copy + Eq + Hash, W> Waiters<K, W> {
    pub(super) fn add(&mut self, key: K, waiter: W, deadline: Moment) {
        self.waiting.insert(key, waiter);
        self.ends.push_back((deadline, key));
    }

    pub(super) fn take(&mut self, key: K) -> Option<W> {
        let waiter = self.waiting.remove(&key);
        if waiter.is_some() || self.kept.is_empty() {
            return waiter;
        }
        self.kept.remove(&key)
    }

    /// For a waiter whose response is certain to come.
    pub(super) fn keep(&mut self, key: K) {
        if let Some(waiter) = self.waiting.remove(&key) {
            self.kept.insert(key, waiter);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.kept.len()
    }

    pub(super) fn next_end(&self) -> Option<Moment> {
        self.ends.front().map(|(deadline, _)| *deadline)
    }

    pub(super) fn expired(&mut self, now: Moment) -> Vec<W> {
        let mut expired = Vec::new();
        while let Some((deadline, key)) = self.ends.front().copied()
            && (deadline <= now || !self.waiting.contains_key(&key))
        {
            self.ends.pop_front();
            expired.extend(self.waiting.remove(&key));
        }
        expired
    }

    pub(super) fn drain(&mut self) -> Vec<W> {
        self.ends.clear();
        let all = self.waiting.drain().chain(self.kept.drain());
        all.map(|(_, waiter)| waiter).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kvorum_proto::ids::Moment;

    use super::Waiters;

    fn at(seconds: u64) -> Moment {
        Moment(Duration::from_secs(seconds))
    }

    #[test]
    fn who_was_answered_does_not_expire() {
        let mut waiters = Waiters::default();
        waiters.add(1, "first", at(1));
        waiters.add(2, "second", at(2));
        waiters.add(3, "third", at(3));
        assert_eq!(waiters.take(1), Some("first"));
        assert_eq!(waiters.expired(at(2)), ["second"]);
        assert_eq!(waiters.take(2), None);
        assert_eq!(waiters.next_end(), Some(at(3)));
        assert_eq!(waiters.drain(), ["third"]);
        assert_eq!(waiters.len(), 0);
    }

    #[test]
    fn who_is_kept_waits_until_the_answer_comes() {
        let mut waiters = Waiters::default();
        waiters.add(1, "kept", at(1));
        waiters.add(2, "kept, too", at(1));
        waiters.keep(1);
        waiters.keep(2);
        waiters.keep(3);
        assert_eq!(waiters.expired(at(9)), Vec::<&str>::new());
        assert_eq!(waiters.next_end(), None);
        assert_eq!(waiters.len(), 2);
        assert_eq!(waiters.take(1), Some("kept"));
        assert_eq!(waiters.drain(), ["kept, too"]);
    }
}
