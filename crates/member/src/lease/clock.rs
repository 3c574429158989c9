//! The time that counts against leases.
//!
//! A holder cannot keep its lease while the leader answers no keep-alives, so that time must not count. This
//! clock only ever falls behind the real one, which makes leases end later, never earlier.

use std::time::Duration;

use kvorum_proto::ids::Moment;

/// Real time minus the periods in which leases could not be renewed.
#[derive(Debug, Default)]
pub(super) struct LeaseClock {
    now: Moment,
    excluded: Duration,
}

impl LeaseClock {
    /// Returns the lease time at `real`. The clock stops at `limit`, and later continues from there.
    pub(super) fn advance(&mut self, real: Moment, limit: Moment) -> Moment {
        let unlimited = Moment(real.0.saturating_sub(self.excluded));
        // The time beyond the limit is excluded for good, so that the clock does not jump when the limit is lifted.
        self.exclude(unlimited.since(limit));
        // `exclude` may have moved the result back, and a lease that has expired must stay expired.
        self.now = self.now.max(unlimited.min(limit));
        self.now
    }

    pub(super) fn exclude(&mut self, period: Duration) {
        self.excluded += period;
    }

    /// When the clock shows `moment`, unless it stops before.
    pub(super) fn to_real_time(&self, moment: Moment) -> Moment {
        moment + self.excluded
    }
}
