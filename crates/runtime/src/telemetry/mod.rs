//! Measurements of the running member, for metrics, logs and the dashboard.

pub mod elections;
pub(crate) mod forwarding;
pub(crate) mod heartbeats;
pub mod latency;
pub(crate) mod measure;
