//! The recorded requests, responses and watch events of a run.
//!
//! Checkers use only these types, so they cannot share a bug with the state machines.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kvorum_proto::ids::Moment;

/// A key-value pair as a client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyValuePair {
    /// The pair's key.
    pub key: Bytes,
    /// The value stored under the key.
    pub value: Bytes,
    /// Revision at which the key was last created.
    pub create_revision: i64,
    /// Revision of the newest write.
    pub mod_revision: i64,
    /// Number of writes since the key was created.
    pub version: i64,
    /// Attached lease; 0 means none.
    pub lease: i64,
}

/// A put or delete of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordedKeyChange {
    /// A put, with the key-value pair as written.
    Put(KeyValuePair),
    /// The key that was deleted.
    Delete(Bytes),
}

impl RecordedKeyChange {
    /// The key that changed.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Put(pair) => &pair.key,
            Self::Delete(key) => key,
        }
    }
}

/// A key range in etcd's encoding: an empty end means a single key, a zero byte means no upper bound.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySpan {
    /// The first key of the range.
    pub start: Bytes,
    /// The exclusive end of the range.
    pub end: Bytes,
}

impl KeySpan {
    /// The range that contains only `key`.
    #[must_use]
    pub fn single_key(key: impl Into<Bytes>) -> Self {
        Self {
            start: key.into(),
            end: Bytes::new(),
        }
    }

    /// The range that contains every key.
    #[must_use]
    pub fn all_keys() -> Self {
        Self {
            start: Bytes::from_static(&[0]),
            end: Bytes::from_static(&[0]),
        }
    }

    /// Whether `key` is in the range.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        if self.end.is_empty() {
            return key == self.start;
        }
        key >= &self.start[..] && (self.end == [0][..] || key < &self.end[..])
    }
}

/// A request from a simulated client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientRequest {
    /// Write one key.
    Put {
        /// The key to write.
        key: Bytes,
        /// The value to put. Unique within a run, so that a stored value identifies its request.
        value: Bytes,
        /// The lease to attach; 0 means none.
        lease: i64,
    },
    /// Delete keys.
    Delete(KeySpan),
    /// A transaction that writes keys if its conditions hold.
    Txn(ClientTxn),
    /// Read keys.
    Range {
        /// The keys to read.
        keys: KeySpan,
        /// The revision to read at; 0 means the newest.
        revision: i64,
        /// Read the member's local state, which may be stale.
        serializable: bool,
        /// Maximum number of pairs; 0 means no limit.
        limit: i64,
    },
    /// Create a lease.
    Grant {
        /// The lease ID, chosen by the client.
        lease: i64,
        /// Requested TTL.
        ttl_seconds: i64,
    },
    /// Revoke a lease.
    Revoke {
        /// The ID of the lease to revoke.
        lease: i64,
    },
    /// Renew a lease.
    KeepAlive {
        /// The ID of the lease to renew.
        lease: i64,
    },
    /// Ask for the remaining TTL of a lease.
    TimeToLive {
        /// The ID of the lease.
        lease: i64,
    },
    /// Discard history below a revision.
    Compact {
        /// The revision to compact to.
        revision: i64,
    },
}

/// Applies all writes if all conditions hold, and otherwise reads the keys of the conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientTxn {
    /// The conditions that must all hold for the transaction to succeed.
    pub conditions: Vec<TxnCondition>,
    /// The transaction's writes. Each key appears at most once. A deleted key needs a condition that implies
    /// it exists.
    pub writes: Vec<TxnWrite>,
}

/// A condition on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnCondition {
    /// The key to compare.
    pub key: Bytes,
    /// The revision the key must have.
    pub expected: ExpectedRevision,
}

/// The revision a condition compares against; 0 means the key does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedRevision {
    /// The key's `mod_revision`.
    Modified(i64),
    /// The key's `create_revision`.
    Created(i64),
}

/// One write of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnWrite {
    /// Writes one key within a transaction.
    Put {
        /// The key to write.
        key: Bytes,
        /// The value; unique over a run.
        value: Bytes,
        /// The lease to attach; 0 means none.
        lease: i64,
    },
    /// A delete of one key.
    Delete(Bytes),
}

/// A successful response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientResponse {
    /// Response to a put, delete, grant, revoke or compaction.
    Done {
        /// The revision in the response header.
        revision: i64,
        /// Keys deleted by a delete; 0 for everything else.
        deleted: i64,
        /// The granted TTL; 0 for other requests.
        ttl_seconds: i64,
    },
    /// Response to a transaction.
    Txn {
        /// The revision in the response header.
        revision: i64,
        /// Whether the conditions held, so that the writes were made.
        succeeded: bool,
        /// If the transaction failed, the current pair for each condition's key.
        found: Vec<Option<KeyValuePair>>,
    },
    /// Response to a read.
    Pairs {
        /// The revision in the response header.
        revision: i64,
        /// The key-value pairs that were read.
        pairs: Vec<KeyValuePair>,
        /// Number of keys in the range, ignoring the limit.
        count: i64,
    },
    /// Response to a keep-alive.
    KeptAlive {
        /// The renewed TTL; 0 means the lease does not exist.
        ttl_seconds: i64,
    },
    /// Response to a TTL request.
    TimeToLive {
        /// The remaining TTL; -1 means the lease does not exist.
        ttl_seconds: i64,
    },
}

impl ClientResponse {
    /// Returns the header's revision, or `None` for a keep-alive or TTL request, which is not ordered with writes.
    #[must_use]
    pub fn revision(&self) -> Option<i64> {
        match self {
            Self::Done { revision, .. }
            | Self::Txn { revision, .. }
            | Self::Pairs { revision, .. } => Some(*revision),
            Self::KeptAlive { .. } | Self::TimeToLive { .. } => None,
        }
    }
}

/// How a request ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestOutcome {
    /// The request succeeded.
    Replied(ClientResponse),
    /// The request was refused and had no effect.
    Refused(RefusalReason),
    /// No response arrived. The request may have taken effect, or may still do so.
    Unknown,
}

/// The errors that checkers distinguish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RefusalReason {
    /// The requested revision is compacted.
    Compacted,
    /// No lease has this id.
    NoLease,
    /// Any other error, with its message.
    Other(String),
}

/// A request with its timing and outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientOperation {
    /// The client that sent the request.
    pub client: u32,
    /// When the request was sent.
    pub invoked: Moment,
    /// When the response arrived, if it did.
    pub returned: Option<Moment>,
    /// The request that the client sent.
    pub request: ClientRequest,
    /// The response, error or timeout.
    pub outcome: RequestOutcome,
}

/// The messages one watcher received, across all its reconnects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatcherHistory {
    /// The watched range.
    pub keys: Option<KeySpan>,
    /// The first revision the watcher must receive.
    pub start_revision: i64,
    /// The event type to exclude.
    pub filter: WatchFilter,
    /// The messages that the watcher received, in order.
    pub messages: Vec<WatchMessage>,
}

/// The event type a watcher excludes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WatchFilter {
    /// The watcher receives all event types.
    #[default]
    AllEvents,
    /// Excludes put events.
    NoPuts,
    /// Excludes delete events.
    NoDeletes,
}

/// One message on a watch stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchMessage {
    /// Events of one or more revisions.
    Events(Vec<(i64, RecordedKeyChange)>),
    /// Revision, key and `prev_kv` of each event in the preceding message.
    PreviousValues(Vec<(i64, Bytes, Option<KeyValuePair>)>),
    /// A progress notification: all events up to this revision were delivered.
    Progress(i64),
    /// The watch was canceled because history is compacted to this revision.
    Compacted(i64),
}

/// A member's contents at one revision, read directly from its store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionSample {
    /// The ID of the sampled member.
    pub member: u64,
    /// The member's compaction revision.
    pub compacted: i64,
    /// The sampled revision; not before `compacted`.
    pub revision: i64,
    /// All key-value pairs at the sampled revision.
    pub pairs: Vec<KeyValuePair>,
}

/// The requests, watch messages and published changes of a simulation run.
#[derive(Clone, Debug, Default)]
pub struct RunHistory {
    /// All requests, in the order they were sent.
    pub operations: Vec<ClientOperation>,
    /// The history of every watcher.
    pub watchers: Vec<WatcherHistory>,
    /// Changes as the member published them, with the time of the first publication.
    pub published: BTreeMap<i64, (Moment, Vec<RecordedKeyChange>)>,
    /// The revisions that a learner published first without serving as a replica, each with the time at which a member
    /// with clients had it.
    pub withheld: BTreeMap<i64, Option<Moment>>,
    /// The revision to which a recovery from a lost quorum has jumped.
    pub recovered_at: Option<i64>,
    /// Time and size of each forward clock jump. Leases may expire that much earlier.
    pub clock_jumps: Vec<(Moment, Duration)>,
    /// Samples of each member's retained history, taken at the end of the run.
    pub revision_samples: Vec<RevisionSample>,
    /// The revision after recovery, when watchers have had time to catch up. `None` if the run failed
    /// earlier.
    pub final_revision: Option<i64>,
}
