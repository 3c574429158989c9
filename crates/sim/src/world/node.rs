//! A member's host: its ID, disk, clock and process.

use std::time::Duration;

use kvorum_proto::ids::{MemberId, Moment};

use super::process::Process;
use crate::disk::{Disk, FaultCounts};
use crate::random::Random;

/// Index into the simulation's nodes. Never reused.
pub(super) type Place = usize;

/// Maximum clock drift, in parts per million.
pub const DRIFT_MAX_PPM: u64 = 1_000;
const MILLION: u128 = 1_000_000;

pub(super) struct Node {
    pub(super) id: MemberId,
    pub(super) disk: Disk,
    pub(super) process: Option<Process>,
    pub(super) clock: Clock,
    /// Whether it joins a cluster that exists, instead of founding one.
    pub(super) joins: bool,
    /// Whether its first start has been scheduled.
    pub(super) is_called: bool,
    /// Removed or wiped: it never starts again.
    pub(super) is_gone: bool,
    pub(super) paused_until: Moment,
    /// Disk and network are slow until this time.
    pub(super) slow_until: Moment,
    /// Apply is stalled until this time.
    pub(super) stalled_until: Moment,
    /// The next disk job hangs for this long.
    pub(super) hang: Option<Duration>,
    /// The disk's fault counts when coverage was last recorded.
    pub(super) noted: FaultCounts,
}

impl Node {
    /// `crash_random` decides which unsynced bytes survive a power loss.
    pub(super) fn new(id: MemberId, random: &Random, crash_random: &Random, joins: bool) -> Self {
        let mut random = random.split(&format!("member {}", id.0));
        Self {
            id,
            disk: Disk::new(crash_random.split(&format!("disk of member {}", id.0))),
            process: None,
            clock: Clock::draw(&mut random),
            joins,
            is_called: false,
            is_gone: false,
            paused_until: Moment::default(),
            slow_until: Moment::default(),
            stalled_until: Moment::default(),
            hang: None,
            noted: FaultCounts::default(),
        }
    }

    /// Whether the member is down, paused or slow.
    pub(super) fn is_impaired(&self, now: Moment) -> bool {
        self.process.is_none() || self.paused_until > now || self.slow_until > now
    }
}

/// A clock with a random offset and drift.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    ahead: Duration,
    parts: u64,
}

impl Clock {
    fn draw(random: &mut Random) -> Self {
        Self {
            ahead: Duration::from_millis(random.below(1_000_000)),
            parts: MILLION as u64 - DRIFT_MAX_PPM + random.below(2 * DRIFT_MAX_PPM + 1),
        }
    }

    pub(super) fn drifts(&self) -> bool {
        self.parts != MILLION as u64
    }

    pub(super) fn put_ahead(&mut self, by: Duration) {
        self.ahead += by;
    }

    /// Stops the clock for `length`, during which it must not be read. Returns false, and does nothing, if
    /// its offset is too small.
    pub(super) fn stand_still(&mut self, length: Duration) -> bool {
        let shown =
            Duration::from_nanos((length.as_nanos() * u128::from(self.parts) / MILLION) as u64);
        let left = self.ahead.checked_sub(shown);
        self.ahead = left.unwrap_or(self.ahead);
        left.is_some()
    }

    /// Converts simulation time to this clock's time.
    pub(super) fn shows(&self, now: Moment) -> Moment {
        let nanos = now.0.as_nanos() * u128::from(self.parts) / MILLION;
        Moment(self.ahead + Duration::from_nanos(nanos as u64))
    }

    /// Returns the simulation time by which this clock reaches `local`.
    pub(super) fn when(&self, local: Moment) -> Moment {
        let nanos = local.0.saturating_sub(self.ahead).as_nanos() * MILLION;
        let nanos = nanos.div_ceil(u128::from(self.parts)) + 1;
        Moment(Duration::from_nanos(
            u64::try_from(nanos).unwrap_or(u64::MAX),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_shows_at_that_time_what_was_waited_for() {
        for seed in 0..200 {
            let clock = Clock::draw(&mut Random::new(seed));
            let shown = clock.shows(Moment(Duration::from_nanos(seed * 7_919_333)));
            let when = clock.when(shown);
            assert!(clock.shows(when) >= shown, "{clock:?}");
            assert!(clock.when(Moment(Duration::MAX)) > when);
        }
    }
}
