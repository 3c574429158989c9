//! Measurements of the running member, for metrics, logs and the dashboard.

pub mod elections;
pub(crate) mod forwarding;
pub(crate) mod heartbeats;
mod lag_timer;
pub mod latency;
pub(crate) mod measure;
