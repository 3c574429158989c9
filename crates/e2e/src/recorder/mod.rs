//! Records a workload during fault injection and checks the resulting history.
//!
//! Workers continuously put, read, compare-and-swap, compact and use leases, recording each request and
//! response. A write without a response may or may not have been applied. A watcher on all keys resumes after
//! each fault, so its events form the store's complete history, against which the workers' observations are
//! checked. In a cluster there is one watcher per member, and workers and watchers fail over to the next
//! member.
//!
//! Each violation is reported under one of these names:
//!
//! | violation | broken rule |
//! |---|---|
//! | lost write | every acknowledged write is in the history at its revision, complete and with its lease |
//! | phantom write | every revision matches one write sent by a worker, or deletes exactly the keys of one lease |
//! | revision regression | no worker sees the revision decrease |
//! | event gap or duplicate | the watcher sees each revision once, in order and without gaps |
//! | watcher mismatch | all watchers see the same events |
//! | stale response | no write, swap or linearizable read returns a revision older than one observed before it was sent |
//! | wrong read | every read, even a serializable one, matches the history at its revision |
//! | wrong comparison | every swap succeeds or fails as the preceding history requires |
//! | early expiry | a lease lives for its full TTL after the last acknowledged keep-alive |
//! | incomplete revoke | after an acknowledged revoke, the lease and its keys never reappear |
//! | late expiry | an abandoned lease expires within a bounded time, even across restarts |
//! | wrong lease list | at the end, the server lists exactly the live leases |
//! | wrong lease keys | at the end, each lease has the keys that the history attached to it |
//!
//! A history without stale responses, wrong reads and lost writes is linearizable.
//!
//! Timing is conservative: a TTL counts from when the keep-alive was *sent*, and an expiry from when its
//! event *arrived*.

mod check;
mod lease_check;
mod load;
#[cfg(test)]
mod tests;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use check::find_violations;
pub use load::{Connector, RecordingWorkload, WorkloadValueSize};

/// Keys from this one on are neither read nor watched. They must not change during a recording.
pub const UNRECORDED_PREFIX: &str = "~";
/// Default number of kills per crash scenario.
pub const KILLS: u32 = 8;
/// How long a lease may outlive its TTL. Covers the election timeout that a new leader adds, the 500 ms
/// expiry scan and a busy machine.
pub const LEASE_EXPIRY_GRACE: Duration = Duration::from_secs(10);

/// The condition of a compare-and-swap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CasCondition {
    /// The key being compared.
    pub key: String,
    /// Expected mod revision; 0 if the key must not exist.
    pub changed_at: i64,
}

/// A put or delete of one key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PutOrDelete {
    /// The key that is written or deleted.
    pub key: String,
    /// The new value, or none for a delete.
    pub value: Option<String>,
    /// The lease to attach the key to, or 0.
    pub lease: i64,
}

/// A value and the lease of its key, or 0.
pub type ValueAndLease = (String, i64);

/// A request and its outcome. Times are relative to the start of the workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordedOperation {
    /// A put or a transaction.
    Write {
        /// The condition, if this is a compare-and-swap.
        condition: Option<CasCondition>,
        /// The puts and deletes that the write request contains.
        changes: Vec<PutOrDelete>,
        /// The highest revision observed by any client before the request was sent, or 0.
        floor: i64,
        /// The response's revision, or `None` if there was no response.
        revision: Option<i64>,
    },
    /// A compare-and-swap whose condition did not hold.
    FailedCas {
        /// The compare-and-swap condition that did not hold.
        condition: CasCondition,
        /// The highest revision observed before the request was sent.
        floor: i64,
        /// The response's revision.
        revision: i64,
    },
    /// A read of all keys.
    Read {
        /// The response's revision.
        revision: i64,
        /// The highest revision observed before the request was sent. `None` for serializable reads, which
        /// may be stale.
        floor: Option<i64>,
        /// The keys that the read returned, with their values and leases.
        state: BTreeMap<String, ValueAndLease>,
    },
    /// A lease grant.
    Grant {
        /// Lease ID.
        lease: i64,
        /// When the request was sent.
        sent: Duration,
        /// The granted TTL, or `None` if there was no response.
        ttl: Option<Duration>,
    },
    /// A keep-alive, or a put that failed because the lease did not exist.
    Renew {
        /// Lease ID.
        lease: i64,
        /// When the request was sent.
        sent: Duration,
        /// When the response arrived or the request failed.
        completed: Duration,
        /// Whether the keep-alive renewed the lease.
        outcome: KeepAliveOutcome,
    },
    /// A lease revocation.
    Revoke {
        /// Lease ID.
        lease: i64,
        /// The response's revision, or `None` if there was no response.
        revision: Option<i64>,
    },
}

/// The result of a keep-alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeepAliveOutcome {
    /// The lease was renewed with this TTL.
    Alive(Duration),
    /// There is no such lease.
    Gone,
    /// The keep-alive got no response.
    Unknown,
}

/// A watch event with its arrival time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedEvent {
    /// Revision of the change.
    pub revision: i64,
    /// When the event arrived at the watcher.
    pub at: Duration,
    /// The put or delete that the watch event reports. A delete has no lease.
    pub change: PutOrDelete,
}

/// The leases that exist at the end of the workload.
#[derive(Clone, Debug, Default)]
pub struct FinalLeaseState {
    /// Each lease and its keys.
    pub leases: BTreeMap<i64, BTreeSet<String>>,
    /// When the leases were listed.
    pub at: Duration,
    /// Upper bound on the time at which the server last became ready.
    pub last_start: Duration,
}

/// Everything recorded during a workload.
#[derive(Clone, Debug, Default)]
pub struct RecordedHistory {
    /// The number of writes to the store before the recording began.
    pub earlier_writes: i64,
    /// Each worker's operations, in request order.
    pub workers: Vec<Vec<RecordedOperation>>,
    /// The first watcher's events, in arrival order.
    pub events: Vec<RecordedEvent>,
    /// The events of each other watcher.
    pub other_watchers: Vec<Vec<RecordedEvent>>,
    /// The leases at the end of the workload.
    pub final_state: FinalLeaseState,
    /// Errors that kept the workload from completing.
    pub errors: Vec<String>,
}

impl RecordedHistory {
    /// The store's revision when the recording began. An empty store is at revision 1.
    fn first_revision(&self) -> i64 {
        1 + self.earlier_writes
    }

    fn all_operations(&self) -> impl Iterator<Item = &RecordedOperation> {
        self.workers.iter().flatten()
    }
}
