//! Divides the memory limit between its uses.

use kvorum_config::Config;
use kvorum_member::consensus::{CATCH_UP_BYTES_MAX, UNAPPLIED_BYTES_MAX};
use kvorum_transport::BudgetLimits;

use super::system;

/// More large requests in progress would only lengthen the queue that small writes wait in.
const REQUEST_BYTES_MAX: u64 = 32 << 20;

/// Writes above this size stop first, so that a flood of them does not hold up small ones.
const SMALL_WRITE_BYTES_MAX: u64 = 16 << 10;

/// A member's memory limit and its shares.
#[derive(Clone, Copy, Debug)]
pub struct MemoryPlan {
    pub(super) limit_bytes: Option<u64>,

    pub(super) workers: usize,
}

impl MemoryPlan {
    /// Takes the limit from the flags, or else from the operating system.
    #[must_use]
    pub fn new(config: &Config) -> Self {
        let limit_bytes = config.kvorum_memory_limit.or_else(system::limit_bytes);
        Self {
            limit_bytes: limit_bytes.filter(|bytes| *bytes > 0),

            workers: config.worker_threads(),
        }
    }

    pub(super) fn percent(&self, percent: u64) -> u64 {
        self.limit_bytes
            .map_or(u64::MAX, |bytes| bytes / 100 * percent)
    }

    pub(super) fn client_limits(&self) -> BudgetLimits {
        BudgetLimits {
            // One client may use half, so with two threads a long read never blocks everybody.
            threads: self.workers.max(2),
            read_bytes: self.percent(20) as usize,
            // A write is copied several times on its way through the log, and small writes queue behind it.
            request_bytes: self.percent(1).min(REQUEST_BYTES_MAX) as usize,
            waiting_request_bytes: self.percent(15) as usize,
            unsent_bytes: self.percent(20) as usize,
            ..BudgetLimits::default()
        }
    }

    /// Leaves space for the large requests of seven members, so that they wait there instead of being refused here.
    pub(crate) fn unapplied_bytes_max(&self, request_bytes_max: u64) -> u64 {
        let overshoot = request_bytes_max.saturating_mul(7);
        self.percent(15)
            .saturating_add(overshoot)
            .min(UNAPPLIED_BYTES_MAX)
    }

    pub(crate) fn catch_up_bytes_max(&self) -> u64 {
        self.percent(12).min(CATCH_UP_BYTES_MAX)
    }

    /// The most data that one write may add while the process uses `used_bytes`.
    pub(super) fn write_bytes_max(&self, used_bytes: u64) -> u64 {
        match used_bytes {
            used if used >= self.percent(90) => 0,
            used if used >= self.percent(80) => SMALL_WRITE_BYTES_MAX,
            _ => u64::MAX,
        }
    }
}
