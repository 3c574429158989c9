//! Gives applied entries their times, and says how much earlier they may have been written.

use std::time::Duration;

use kvorum_proto::ids::Moment;

use crate::name::WallTime;

/// After a larger step back, stamps follow the clock. Otherwise a clock that was once years ahead would freeze them.
pub(crate) const CLOCK_STEP_MAX: Duration = Duration::from_hours(1);
/// For how long a step forward is doubted.
const CLOCK_DOUBT_TIME: Duration = Duration::from_hours(1);
/// Smaller differences between clocks are not worth a warning.
pub(crate) const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);
/// A member that was up to date this recently applies entries on time. It confirms that every second.
const ON_TIME: Duration = Duration::from_millis(2_500);

/// The current time on both clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// For intervals.
    pub moment: Moment,
    /// For stamps.
    pub wall: WallTime,
}

impl Now {
    /// What the wall clock would show if it had not been set since `earlier`.
    fn wall_by(self, earlier: Self) -> WallTime {
        WallTime(earlier.wall.0 + self.moment.since(earlier.moment).as_millis() as u64)
    }
}

/// The times of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// When the member applied it.
    pub time: WallTime,
    /// The earliest time at which it may have been written. Lower if the member was behind, or its clock was set.
    pub earliest: WallTime,
}

#[derive(Debug, Default)]
pub(crate) struct Stamper {
    last: WallTime,
    /// The last reading of the wall clock that did not follow a recent step forward.
    trusted: Option<Now>,
}

impl Stamper {
    /// Stamps what is applied `now`. The member had all writes from before `up_to_date`.
    pub(crate) fn stamp(&mut self, now: Now, up_to_date: Option<Now>) -> Stamp {
        self.last = stamp_after(self.last, now.wall);
        let before_step = self.trusted.filter(|it| {
            now.wall.since(now.wall_by(*it)) > CLOCK_TOLERANCE
                && now.moment.since(it.moment) < CLOCK_DOUBT_TIME
        });
        let trusted = *self.trusted.insert(before_step.unwrap_or(now));
        let clock = now.wall_by(trusted);
        let earliest = match up_to_date {
            Some(read) if now.moment.since(read.moment) <= ON_TIME => clock,
            Some(read) => read.wall.min(clock),
            None => WallTime(0),
        };
        Stamp {
            time: self.last,
            earliest,
        }
    }

    /// Takes the end of the chain that this process continues.
    pub(crate) fn continue_from(&mut self, time: WallTime) {
        self.last = self.last.max(time);
    }
}

/// Holds the stamp while the clock is behind it. An earlier stamp would put a write into restores to times before it.
pub(crate) fn stamp_after(previous: WallTime, clock: WallTime) -> WallTime {
    match previous.since(clock) <= CLOCK_STEP_MAX {
        true => previous.max(clock),
        false => clock,
    }
}
