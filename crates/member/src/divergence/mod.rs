//! Finds the log entry at which members diverged, and the member that is wrong.
//!
//! Apply records a digest of each entry's result in a [`DigestHistory`]. The [`DivergenceAudit`] compares spans of it with the
//! peers, bisects a span that differs, and lets the voters decide ([`tally_votes`]). `docs/design/digest.md`
//! explains what the digest covers, and why healthy members never differ.
//!
//! The [`HashAudit`] finds wrong data that no entry depends on, by comparing the hash of all keys ([`judge_own_hash`]).

mod audit;
mod digest_history;
mod hash_audit;
mod hash_vote;
mod vote;

pub use audit::{
    DigestResponse, DisputeOutcome, DisputedEntry, DivergenceAudit, MAJORITY_WAIT_MAX,
};
pub use digest_history::{
    DIGEST_HISTORY_ENTRIES_MAX, DIGEST_SCHEME, DigestHistory, EntryChecksums, EntrySpan, SpanDigest,
};
pub use hash_audit::{HashAudit, HashFacts, HashRound, HashSource, voters_in_turn};
pub use hash_vote::{
    HashVerdict, HashVote, PeerHash, classify_peer_hash, judge_own_hash, revision_to_request,
};
pub use vote::{VoteResult, tally_votes};
