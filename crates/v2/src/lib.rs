//! etcd's v2 HTTP API (`--enable-v2`), as a layer over v3 keys.
//!
//! ```text
//! request ─► service ─► keys ─► writer ── transaction ──► member
//!                        ├─ reads on a view ◄───────────────┤
//!                        └─ watchers ◄── feed ◄── v3 watch ─┘
//! ```
//!
//! [`kvorum_v2_store`] has the rules and the data layout; `docs/design/v2.md` has the reasons.

mod auth;
mod clock;
mod compaction;
mod counters;
mod expiry;
mod feed;
mod form;
pub mod fuzzing;
mod import;
mod json;
mod keys;
mod listing;
mod members;
mod responses;
mod service;
mod state;
mod stats;
mod txn;
mod watchers;
mod write_plan;
mod writer;

pub use service::V2Service;
