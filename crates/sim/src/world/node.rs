//! A member's host: its ID, disk, clock and process.

use std::time::Duration;

use kvorum_proto::ids::{MemberId, Moment};

use super::process::MemberProcess;
use super::shortages::ResourceLimit;
use crate::disk::{Disk, FaultCounts};
use crate::random::SimRng;

/// Index into the simulation's nodes. Never reused.
pub(super) type NodeIndex = usize;

/// Maximum clock drift, in parts per million.
pub const DRIFT_MAX_PPM: u64 = 1_000;
const MILLION: u128 = 1_000_000;

pub(super) struct SimNode {
    pub(super) id: MemberId,
    pub(super) disk: Disk,
    pub(super) process: Option<MemberProcess>,
    pub(super) clock: DriftingClock,
    /// Whether the member joins an existing cluster instead of founding one.
    pub(super) joins: bool,
    /// Whether the member's first start has been scheduled.
    pub(super) is_launched: bool,
    /// Whether the member was removed or wiped, and so never starts again.
    pub(super) is_gone: bool,
    pub(super) paused_until: Moment,
    /// Disk and network are slow until this time.
    pub(super) slow_until: Moment,
    /// Until then, its appends wait on the link, while its other messages pass.
    pub(super) saturated_until: Moment,
    /// The member applies no log entries until this time.
    pub(super) stalled_until: Moment,
    /// No disk job starts before this time.
    pub(super) disk_hung_until: Moment,
    /// No job on the segments or the manifest starts before this time, while the WAL has a disk of its own.
    pub(super) data_disk_hung_until: Moment,
    /// No job on the WAL starts before this time, while the data disk works.
    pub(super) wal_disk_hung_until: Moment,
    /// When a fault last held up the member or its messages.
    pub(super) troubled_until: Moment,
    /// Whether the disk has ever been nearly full, so that the WAL may have dropped files that a follower needs.
    pub(super) was_low_on_space: bool,
    /// Outlasts restarts, like a full disk.
    pub(super) limit: Option<ResourceLimit>,
    /// Whether the member has ever reached such a limit.
    pub(super) was_short: bool,
    /// The next disk job hangs for this long.
    pub(super) hang: Option<Duration>,
    /// The disk's fault counts when coverage was last recorded.
    pub(super) recorded_faults: FaultCounts,
}

impl SimNode {
    /// `crash_random` decides which unsynced bytes survive a power loss.
    pub(super) fn new(id: MemberId, random: &SimRng, crash_random: &SimRng, joins: bool) -> Self {
        let mut random = random.derive_rng(&format!("member {}", id.0));
        Self {
            id,
            disk: Disk::new(crash_random.derive_rng(&format!("disk of member {}", id.0))),
            process: None,
            clock: DriftingClock::random(&mut random),
            joins,
            is_launched: false,
            is_gone: false,
            paused_until: Moment::default(),
            slow_until: Moment::default(),
            saturated_until: Moment::default(),
            stalled_until: Moment::default(),
            disk_hung_until: Moment::default(),
            data_disk_hung_until: Moment::default(),
            wal_disk_hung_until: Moment::default(),
            troubled_until: Moment::default(),
            was_low_on_space: false,
            limit: None,
            was_short: false,
            hang: None,
            recorded_faults: FaultCounts::default(),
        }
    }

    /// Whether the member is down, paused or slow.
    pub(super) fn is_impaired(&self, now: Moment) -> bool {
        self.process.is_none() || self.paused_until > now || self.slow_until > now
    }
}

/// A clock with a random offset and drift.
#[derive(Clone, Copy, Debug)]
pub(super) struct DriftingClock {
    offset: Duration,
    rate_ppm: u64,
}

impl DriftingClock {
    fn random(random: &mut SimRng) -> Self {
        Self {
            offset: Duration::from_millis(random.below(1_000_000)),
            rate_ppm: MILLION as u64 - DRIFT_MAX_PPM + random.below(2 * DRIFT_MAX_PPM + 1),
        }
    }

    pub(super) fn is_drifting(&self) -> bool {
        self.rate_ppm != MILLION as u64
    }

    pub(super) fn jump_forward(&mut self, by: Duration) {
        self.offset += by;
    }

    /// Stops the clock for `length`, during which it must not be read. Returns false, and does nothing, if
    /// its offset is too small.
    pub(super) fn pause_for(&mut self, length: Duration) -> bool {
        let shown =
            Duration::from_nanos((length.as_nanos() * u128::from(self.rate_ppm) / MILLION) as u64);
        let left = self.offset.checked_sub(shown);
        self.offset = left.unwrap_or(self.offset);
        left.is_some()
    }

    /// Converts simulation time to this clock's time.
    pub(super) fn to_local_time(self, now: Moment) -> Moment {
        let nanos = now.0.as_nanos() * u128::from(self.rate_ppm) / MILLION;
        Moment(self.offset + Duration::from_nanos(nanos as u64))
    }

    /// Returns the simulation time by which this clock reaches `local`.
    pub(super) fn to_simulation_time(self, local: Moment) -> Moment {
        let nanos = local.0.saturating_sub(self.offset).as_nanos() * MILLION;
        let nanos = nanos.div_ceil(u128::from(self.rate_ppm)) + 1;
        Moment(Duration::from_nanos(
            u64::try_from(nanos).unwrap_or(u64::MAX),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_conversion_never_makes_a_deadline_early() {
        for seed in 0..200 {
            let clock = DriftingClock::random(&mut SimRng::new(seed));
            let shown = clock.to_local_time(Moment(Duration::from_nanos(seed * 7_919_333)));
            let when = clock.to_simulation_time(shown);
            assert!(clock.to_local_time(when) >= shown, "{clock:?}");
            assert!(clock.to_simulation_time(Moment(Duration::MAX)) > when);
        }
    }
}
