//! The replicated state of a member, and how log entries change it.
//!
//! [`Apply`] consumes committed entries in order and returns [`ApplyEffect`]s. The same entries produce the same
//! state on every member, however they are batched: nothing here depends on clocks, configuration, leadership
//! or database size. Members differ only in whether a client waits for the reply; if none does, ranges inside
//! transactions are skipped.
//!
//! # Applying a request
//!
//! ```text
//! entry ─► decode ─► alarms ─► permissions ─► checks against the state ─► writes ─► events, reply
//! ```
//!
//! There is no rollback, so all checks run before the first write. A rejection is a replicated result like
//! any other. An entry that no correct member could have proposed (undecodable bytes, an unknown request)
//! stops the process, because skipping it could make members diverge.
//!
//! # Large requests
//!
//! One input does a bounded amount of work, a *slice* ([`Apply::set_slice_cost`]), so the thread can serve Raft and
//! leases in between. A slice ends between two entries, or within a large delete, comparison or revoke. Such an entry
//! has no effects until its last slice. Large reads do not run here at all: the response carries their view
//! ([`ApplyResponse::has_pending_reads`]).
//!
//! # Invariants
//!
//! * entries are applied exactly once, without a gap
//! * one request changes the store revision by at most one
//! * a key is attached to a lease if and only if its latest record refers to it and the lease exists
//! * a reply is sent only after the view it depends on is published

mod alarm;
mod auth;
mod checkpoint;
mod cluster;
mod compaction;
mod cost;
mod delete_range;
mod digest;
mod effect;
mod entry_digest;
mod journal;
mod lazy_response;
mod learner_limit;
mod lease;
mod machine;
mod no_response;
mod preceding_writes;
mod prefetch;
mod put;
mod recorder;
mod reply_budget;
mod request_cost;
mod response;
mod sliced_txn;
mod sliced_write;
mod state;
mod trial;
mod txn;
mod v2;
mod wire;
mod writer;

#[cfg(test)]
mod tests;

pub use alarm::check_alarms;
pub use digest::StateDigest;
pub use effect::ApplyEffect;
pub use journal::JournalEntry;
pub use lazy_response::ResponseChunks;
pub use machine::{Apply, ApplyInput, LocalIdentity, MEMBER_BITS};
pub use recorder::AppliedEntry;
pub use request_cost::read_txn_cost;
pub use response::{
    ApplyResponse, AuthResult, DeleteRangeResult, PutResult, RangeResult, TxnOpResult, TxnResult,
};
pub use txn::read_txn;

pub use crate::read_view::{ClusterState, ReadView};
pub use crate::request_error::RequestError;
pub use wire::encode_header;
