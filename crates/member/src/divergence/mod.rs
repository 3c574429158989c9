//! Finds the log entry at which members diverged, and the member that is wrong.
//!
//! Apply records a digest of each entry's result in a [`Trail`]. The [`Audit`] compares spans of it with the
//! peers, bisects a span that differs, and lets the voters decide ([`tally`]). `docs/design/digest.md`
//! explains what the digest covers, and why healthy members never differ.

mod audit;
mod trail;
mod vote;

pub use audit::{Answer, Audit, Dispute, Finding, MAJORITY_WAIT_MAX};
pub use trail::{DIGEST_SCHEME, EntrySpan, SpanDigest, Sums, TRAIL_ENTRIES_MAX, Trail};
pub use vote::{Tally, tally};
