//! Workloads choose each client's next request from the responses so far.
//!
//! They use only the client API. Every value is unique ([`UniqueValueGenerator`]), so a stored value identifies the request
//! that wrote it. To add a workload, add a module here and a [`WorkloadKind`].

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

use crate::history::{
    ClientOperation, ClientRequest, ClientResponse, ClientTxn, ExpectedRevision, KeySpan,
    RequestOutcome, TxnCondition, TxnWrite,
};
use crate::random::SimRng;
pub(crate) use registers::random_key_range;

/// Generates the requests of one client.
pub trait ClientWorkload {
    /// Returns the next request to send.
    fn next_request(
        &mut self,
        values: &mut UniqueValueGenerator,
        random: &mut SimRng,
    ) -> ClientRequest;
    /// Called when a request completes or times out.
    fn record_outcome(&mut self, operation: &ClientOperation);
}

/// The available workloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkloadKind {
    /// A workload with all kinds of reads and writes, including two-key transactions.
    Registers,
    /// A workload that increments counters with compare-and-swap.
    Counters,
    /// A workload that inserts and removes set elements and reads the whole set.
    Sets,
    /// A workload that appends to lists.
    Appends,
    /// A workload that contends for a lock with fencing tokens.
    Locks,
    /// A workload in which clients run a leader election.
    Elections,
    /// A workload that attaches keys to leases.
    Leases,
    /// A Kubernetes-like workload: conditional writes, paginated lists and frequent compaction.
    Kubernetes,
    /// A workload that writes values of 4 to 40 KiB.
    BigValues,
    /// A workload in which all clients contend for one key.
    HotKeys,
}

impl WorkloadKind {
    /// Every workload.
    pub const ALL: [WorkloadKind; 10] = [
        WorkloadKind::Registers,
        WorkloadKind::Counters,
        WorkloadKind::Sets,
        WorkloadKind::Appends,
        WorkloadKind::Locks,
        WorkloadKind::Elections,
        WorkloadKind::Leases,
        WorkloadKind::Kubernetes,
        WorkloadKind::BigValues,
        WorkloadKind::HotKeys,
    ];

    /// The workload's name in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            WorkloadKind::Registers => "registers",
            WorkloadKind::Counters => "counters",
            WorkloadKind::Sets => "sets",
            WorkloadKind::Appends => "appends",
            WorkloadKind::Locks => "locks",
            WorkloadKind::Elections => "elections",
            WorkloadKind::Leases => "leases",
            WorkloadKind::Kubernetes => "kubernetes",
            WorkloadKind::BigValues => "big values",
            WorkloadKind::HotKeys => "hot keys",
        }
    }

    /// Creates the workload state for one client.
    #[must_use]
    pub fn new_workload(self) -> Box<dyn ClientWorkload> {
        match self {
            WorkloadKind::Registers => Box::new(registers::RegisterWorkload::default()),
            WorkloadKind::Counters => Box::new(counters::CounterWorkload::default()),
            WorkloadKind::Sets => Box::new(sets::SetWorkload::default()),
            WorkloadKind::Appends => Box::new(appends::AppendWorkload::default()),
            WorkloadKind::Locks => Box::new(locks::LockWorkload::default()),
            WorkloadKind::Elections => Box::new(elections::ElectionWorkload::default()),
            WorkloadKind::Leases => Box::new(leases::LeaseWorkload::default()),
            WorkloadKind::Kubernetes => Box::new(kubernetes::KubernetesWorkload::default()),
            WorkloadKind::BigValues => Box::new(big_values::BigValueWorkload::default()),
            WorkloadKind::HotKeys => Box::new(hot_keys::HotKeyWorkload::default()),
        }
    }
}

/// Generates values and lease IDs that are unique across clients.
#[derive(Debug)]
pub struct UniqueValueGenerator {
    client: u32,
    values: u64,
    leases: i64,
    value_bytes: (u64, u64),
}

impl UniqueValueGenerator {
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

    /// Returns a string that is unique in the run, made of the client number and a counter.
    pub fn unique_name(&mut self) -> String {
        self.values += 1;
        format!("{}.{}", self.client, self.values)
    }

    /// Returns a unique value padded to a random length.
    pub fn random_value(&mut self, random: &mut SimRng) -> Bytes {
        let (low, high) = self.value_bytes;
        self.padded_value(random.between(low, high) as usize)
    }

    /// Returns a unique value of at least `bytes` bytes.
    pub fn padded_value(&mut self, bytes: usize) -> Bytes {
        let mut value = self.unique_name();
        value.push('.');
        let mut value = value.into_bytes();
        value.resize(bytes.max(value.len()), b'x');
        value.into()
    }

    /// Returns a unique value from which [`value_payload`] extracts `payload`.
    pub fn value_with_payload(&mut self, payload: &str) -> Bytes {
        format!("{}|{payload}", self.unique_name()).into()
    }

    /// Returns a grant request with an unused lease ID.
    pub fn grant_request(&mut self, random: &mut SimRng, ttl_max: u64) -> ClientRequest {
        self.leases += 1;
        ClientRequest::Grant {
            lease: self.leases,
            ttl_seconds: random.between(1, ttl_max) as i64,
        }
    }
}

/// Returns the text after a value's unique name, or an empty string if there is no payload.
#[must_use]
pub fn value_payload(value: &[u8]) -> &str {
    let text = std::str::from_utf8(value).unwrap_or_default();
    text.split_once('|').map_or("", |(_, what)| what)
}

fn put(key: impl Into<Bytes>, value: Bytes) -> ClientRequest {
    ClientRequest::Put {
        key: key.into(),
        value,
        lease: 0,
    }
}

/// A put that applies only if the key has the expected revision.
fn put_if(key: Bytes, expected: ExpectedRevision, value: Bytes, lease: i64) -> ClientRequest {
    let conditions = vec![TxnCondition {
        key: key.clone(),
        expected,
    }];
    let writes = vec![TxnWrite::Put { key, value, lease }];
    ClientRequest::Txn(ClientTxn { conditions, writes })
}

fn delete_if(key: Bytes, expected: ExpectedRevision) -> ClientRequest {
    let conditions = vec![TxnCondition {
        key: key.clone(),
        expected,
    }];
    let writes = vec![TxnWrite::Delete(key)];
    ClientRequest::Txn(ClientTxn { conditions, writes })
}

fn linearizable_read(keys: KeySpan) -> ClientRequest {
    ClientRequest::Range {
        keys,
        revision: 0,
        serializable: false,
        limit: 0,
    }
}

fn prefix_range(start: &'static str) -> KeySpan {
    let mut end = start.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    KeySpan {
        start: start.into(),
        end: end.into(),
    }
}

fn numbered_key(kind: char, number: u64) -> Bytes {
    format!("{kind}{number:02}").into()
}

/// Returns a transaction's revision and whether it succeeded.
fn txn_result(operation: &ClientOperation) -> Option<(i64, bool)> {
    match &operation.outcome {
        RequestOutcome::Replied(ClientResponse::Txn {
            revision,
            succeeded,
            ..
        }) => Some((*revision, *succeeded)),
        _ => None,
    }
}
