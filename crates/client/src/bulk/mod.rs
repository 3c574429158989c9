//! Writes more keys than fit into one transaction, for [`UndoPlan`](crate::UndoPlan) and `etcdctl import`. Not a stable API.
//!
//! No server tells its limits on requests. So a batch that it finds too large is halved, down to a plain put.
//! [`check`] looks for the refusals that this cannot cure, before anything is written.

mod preflight;
mod queue;
mod send;
mod space;

pub use preflight::check;
pub use queue::{KeyWrite, WriteQueue};
pub use send::{BulkError, Oversized, WriteOutcome, send_front, write_front};
