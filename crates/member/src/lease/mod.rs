//! Leases, split into replicated state and leader-local timers.
//!
//! [`LeaseTable`] is replicated: the leases, their TTLs and their attached keys. Only log entries change it.
//!
//! [`LeaseDeadlines`] tracks expiry. It learns of grants and revokes from applied entries and, on the leader,
//! proposes revokes through the log. Other members keep the list but run no timers.
//!
//! A lease lives at least its TTL after the last acknowledged keep-alive. It may expire late, because a new
//! leader resets TTLs, but never early.

mod attached_keys;
mod clock;
mod deadlines;
mod grants;
mod messages;
mod timer;

pub use deadlines::{
    CHECK_INTERVAL, EXPIRED_PER_CHECK_MAX, LeaseCounters, LeaseDeadlines, REVOKE_RETRY,
    REVOKES_IN_FLIGHT_MAX,
};
pub use grants::{LeaseTable, LeaseTableSize, StoredLease};
pub use messages::{LeadershipCheckId, LeaseInput, LeaseOutput, LeaseRequestToken, RestoredLease};

use std::time::Duration;

/// The maximum TTL of a lease.
pub const TTL_SECONDS_MAX: i64 = 9_000_000_000;

/// The minimum TTL: 1.5 election timeouts, rounded up, so that a lease survives a leader change.
pub fn ttl_seconds_min(election_timeout: Duration) -> i64 {
    let milliseconds = (election_timeout * 3 / 2).as_millis();
    i64::try_from(milliseconds.div_ceil(1_000)).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
