//! Workloads choose each client's next request from the responses so far.
//!
//! They use only the client API. Every value is unique ([`Pen`]), so a stored value identifies the request
//! that wrote it. To add a workload, add a module here and a [`Kind`].

pub(crate) mod appends;
mod big_values;
pub(crate) mod counters;
pub(crate) mod elections;
mod hot_keys;
mod kubernetes;
mod leases;
pub(crate) mod locks;
mod registers;
pub(crate) mod sets;

use bytes::Bytes;

use crate::history::{Condition, Holds, Keys, Operation, Outcome, Reply, Request, Txn, Write};
use crate::random::Random;
pub(crate) use registers::some_keys;

/// Generates the requests of one client.
pub trait Workload {
    /// Returns the next request to send.
    fn next(&mut self, values: &mut Pen, random: &mut Random) -> Request;
    /// Called when a request completes or times out.
    fn learn(&mut self, operation: &Operation);
}

/// The available workloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// All kinds of reads and writes, including two-key transactions.
    Registers,
    /// Compare-and-swap increments.
    Counters,
    /// Inserts, removals and reads of the whole set.
    Sets,
    /// Append-only lists.
    Appends,
    /// A lock with fencing tokens.
    Locks,
    /// Leader election.
    Elections,
    /// Keys that live as long as their lease.
    Leases,
    /// Conditional writes, paginated lists and frequent compaction.
    Kubernetes,
    /// Values of 4 to 40 KiB.
    BigValues,
    /// Contention on a single key.
    HotKeys,
}

impl Kind {
    /// Every workload.
    pub const ALL: [Kind; 10] = [
        Kind::Registers,
        Kind::Counters,
        Kind::Sets,
        Kind::Appends,
        Kind::Locks,
        Kind::Elections,
        Kind::Leases,
        Kind::Kubernetes,
        Kind::BigValues,
        Kind::HotKeys,
    ];

    /// The name used in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Kind::Registers => "registers",
            Kind::Counters => "counters",
            Kind::Sets => "sets",
            Kind::Appends => "appends",
            Kind::Locks => "locks",
            Kind::Elections => "elections",
            Kind::Leases => "leases",
            Kind::Kubernetes => "kubernetes",
            Kind::BigValues => "big values",
            Kind::HotKeys => "hot keys",
        }
    }

    /// Creates the workload state for one client.
    #[must_use]
    pub fn begin(self) -> Box<dyn Workload> {
        match self {
            Kind::Registers => Box::new(registers::Registers::default()),
            Kind::Counters => Box::new(counters::Counters::default()),
            Kind::Sets => Box::new(sets::Sets::default()),
            Kind::Appends => Box::new(appends::Appends::default()),
            Kind::Locks => Box::new(locks::Locks::default()),
            Kind::Elections => Box::new(elections::Elections::default()),
            Kind::Leases => Box::new(leases::Leases::default()),
            Kind::Kubernetes => Box::new(kubernetes::Kubernetes::default()),
            Kind::BigValues => Box::new(big_values::BigValues),
            Kind::HotKeys => Box::new(hot_keys::HotKeys::default()),
        }
    }
}

/// Generates values and lease IDs that are unique across clients.
#[derive(Debug)]
pub struct Pen {
    client: u32,
    values: u64,
    leases: i64,
    value_bytes: (u64, u64),
}

impl Pen {
    /// `value_bytes` is the minimum and maximum length of padded values.
    #[must_use]
    pub fn new(client: u32, value_bytes: (u64, u64)) -> Self {
        Self {
            client,
            values: 0,
            leases: 1 + i64::from(client) * 1_000_000,
            value_bytes,
        }
    }

    /// Returns a new unique name.
    pub fn name(&mut self) -> String {
        self.values += 1;
        format!("{}.{}", self.client, self.values)
    }

    /// Returns a unique value padded to a random length.
    pub fn value(&mut self, random: &mut Random) -> Bytes {
        let (low, high) = self.value_bytes;
        self.value_of(random.between(low, high) as usize)
    }

    /// Returns a unique value of at least `bytes` bytes.
    pub fn value_of(&mut self, bytes: usize) -> Bytes {
        let mut value = self.name();
        value.push('.');
        while value.len() < bytes {
            value.push('x');
        }
        value.into()
    }

    /// Returns a unique value from which [`said`] extracts `payload`.
    pub fn saying(&mut self, payload: &str) -> Bytes {
        format!("{}|{payload}", self.name()).into()
    }

    /// Returns a grant request with an unused lease ID.
    pub fn grant(&mut self, random: &mut Random, ttl_max: u64) -> Request {
        self.leases += 1;
        Request::Grant {
            lease: self.leases,
            ttl_seconds: random.between(1, ttl_max) as i64,
        }
    }
}

/// Returns the text after a value's unique name, or an empty string if there is no payload.
#[must_use]
pub fn said(value: &[u8]) -> &str {
    let text = std::str::from_utf8(value).unwrap_or_default();
    text.split_once('|').map_or("", |(_, what)| what)
}

fn put(key: impl Into<Bytes>, value: Bytes) -> Request {
    Request::Put {
        key: key.into(),
        value,
        lease: 0,
    }
}

/// A put that applies only if the key has the expected revision.
fn put_if(key: Bytes, expected: Holds, value: Bytes, lease: i64) -> Request {
    let conditions = vec![Condition {
        key: key.clone(),
        holds: expected,
    }];
    let writes = vec![Write::Put { key, value, lease }];
    Request::Txn(Txn { conditions, writes })
}

fn delete_if(key: Bytes, expected: Holds) -> Request {
    let conditions = vec![Condition {
        key: key.clone(),
        holds: expected,
    }];
    let writes = vec![Write::Delete(key)];
    Request::Txn(Txn { conditions, writes })
}

fn read(keys: Keys) -> Request {
    Request::Range {
        keys,
        revision: 0,
        serializable: false,
        limit: 0,
    }
}

fn prefix(start: &'static str) -> Keys {
    let mut end = start.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    Keys {
        start: start.into(),
        end: end.into(),
    }
}

fn numbered(kind: char, number: u64) -> Bytes {
    format!("{kind}{number:02}").into()
}

/// Returns a transaction's revision and whether it succeeded.
fn made(operation: &Operation) -> Option<(i64, bool)> {
    match &operation.outcome {
        Outcome::Replied(Reply::Txn {
            revision,
            succeeded,
            ..
        }) => Some((*revision, *succeeded)),
        _ => None,
    }
}
