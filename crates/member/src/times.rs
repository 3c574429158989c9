//! Dates revisions, and vouches only for what it can prove.
//!
//! Log entries have no time, and a member that lags applies them late. So a member keeps two bounds for each revision.
//! The upper one is when it applied the entry. The lower one comes from a *commit probe*, which asks for a read index
//! once a second: entries beyond that index were committed after the probe began. That holds under any leader, also one
//! that runs etcd, and needs no other member's clock.
//!
//! Example: a member probes at second 10, is paused, and applies revision 8 at second 20. It knows that revision 7 was
//! current at 10, and 8 at 21. For second 15 it can only say "7 or 8".
//!
//! All times are whole seconds since 1970. Nothing here is saved or replicated.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_proto::ids::{LogIndex, Moment};

/// A member vouches for a time that is late by at most this many seconds.
pub const LATENESS_SECONDS_MAX: i64 = 2;

/// A member that writes every second remembers 36 hours, in 2 MiB.
const SPANS_MAX: usize = 1 << 17;
/// A probe whose answer takes more seconds than this proves nothing of use.
const PROBES_MAX: usize = 4;
/// Answered probes that wait for apply. A member that lags by more seconds cannot vouch for those entries anyway.
const FLOORS_MAX: usize = 16;
/// If the wall clock gains or loses more than this against the monotonic one, it was set, or the machine was suspended.
const CLOCK_STEP_MIN: Duration = Duration::from_secs(1);

/// When some entries were committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimeBounds {
    /// Not before this second; 0 if unknown.
    pub earliest: u32,
    /// Not after this second.
    pub latest: u32,
}

impl TimeBounds {
    /// The time, if the bounds are close enough to vouch for it.
    pub fn time(self) -> Option<u32> {
        let width = i64::from(self.latest) - i64::from(self.earliest);
        (self.earliest != 0 && width <= LATENESS_SECONDS_MAX).then_some(self.latest)
    }
}

/// Which revision was current at some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevisionBounds {
    /// This revision existed before that time.
    pub min: i64,
    /// No later revision existed [`LATENESS_SECONDS_MAX`] before that time.
    pub max: i64,
}

impl RevisionBounds {
    /// Holds for every time, because revision 1 is the empty store.
    pub const UNKNOWN: Self = Self {
        min: 1,
        max: i64::MAX,
    };

    /// What two members know together.
    fn narrow(self, other: Self) -> Self {
        Self {
            min: self.min.max(other.min),
            max: self.max.min(other.max),
        }
    }

    /// The revision that has no change from that time on, and all that are [`LATENESS_SECONDS_MAX`] older.
    pub fn revision(self) -> Option<i64> {
        (self.min >= self.max).then_some(self.min)
    }
}

/// What one member says about a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Testimony {
    /// Its bounds for that time.
    pub bounds: RevisionBounds,
    /// The `max` of its bounds for [`Self::LATER_SECONDS`] later: no later revision existed a second after the time.
    pub later_max: i64,
}

/// One member dates a revision before a time, and another well after it. So a clock was wrong, and no member can tell which.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contradiction {
    /// By each of the two clocks, this revision has no change from that time on.
    pub earlier: i64,
    /// By each of them, this revision has all changes that are [`LATENESS_SECONDS_MAX`] older than the time.
    pub later: i64,
}

impl Testimony {
    /// The second that this leaves keeps clocks that differ by less from contradicting each other.
    pub const LATER_SECONDS: i64 = LATENESS_SECONDS_MAX + 1;

    /// What members know together.
    ///
    /// # Errors
    /// They contradict each other.
    pub fn combine(all: &[Self]) -> Result<RevisionBounds, Contradiction> {
        let bounds = all.iter().map(|it| it.bounds);
        let bounds = bounds.fold(RevisionBounds::UNKNOWN, RevisionBounds::narrow);
        let deniers = all.iter().filter(|it| it.later_max < bounds.min);
        match deniers.map(|it| it.bounds.min).min() {
            None => Ok(bounds),
            Some(earlier) => Err(Contradiction {
                earlier,
                later: bounds.min,
            }),
        }
    }
}

/// The entries after `index` were committed in `second` or later.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Floor {
    index: LogIndex,
    second: u32,
}

/// The revisions after those of the previous span, up to `last`.
#[derive(Clone, Copy, Debug)]
struct Span {
    last: i64,
    times: TimeBounds,
}

/// See the module documentation. Does nothing until it has a clock.
#[derive(Debug, Default)]
pub struct RevisionTimes {
    /// The last readings of the monotonic clock and the wall clock.
    clocks: Option<(Moment, Duration)>,
    /// The current second. It waits while the wall clock is slightly behind it.
    second: u32,
    /// The numbers and start times of the recent probes.
    probes: VecDeque<(u64, u32)>,
    probe_count: u64,
    /// Holds for the next entry to apply.
    floor: Floor,
    /// Floors that hold only for later entries, in rising order.
    waiting: VecDeque<Floor>,
    applied: LogIndex,
    last_step: TimeBounds,
    /// All fields rise. The first span has no lower bound, and the last one ends at the current revision.
    spans: VecDeque<Span>,
}

impl RevisionTimes {
    /// The second in which a revision was committed, if this member can vouch for it.
    pub fn time_of(&self, revision: i64) -> Option<u32> {
        let at = self.spans.partition_point(|it| it.last < revision);
        self.spans.get(at)?.times.time()
    }

    /// Which revision was current at the start of `second`.
    pub fn revision_at(&self, second: i64) -> RevisionBounds {
        let last_of = |count: usize| Some(self.spans.get(count.checked_sub(1)?)?.last);
        let old = second.saturating_sub(LATENESS_SECONDS_MAX).max(1);
        let before = (self.spans).partition_point(|it| i64::from(it.times.latest) < second);
        let maybe_old = (self.spans).partition_point(|it| i64::from(it.times.earliest) < old);
        // Otherwise the cluster may have older revisions that this member has yet to apply.
        let has_all_old = i64::from(self.floor.second) >= old;
        let max = last_of(maybe_old).filter(|_| has_all_old);
        RevisionBounds {
            min: last_of(before).unwrap_or(RevisionBounds::UNKNOWN.min),
            max: max.unwrap_or(RevisionBounds::UNKNOWN.max),
        }
    }

    /// The bounds of the entries that the last step of apply has finished.
    pub fn last_step(&self) -> TimeBounds {
        self.last_step
    }

    /// Takes the time. Returns true if [`Self::on_applied`] must follow, because nothing is known any more.
    pub(crate) fn set_clock(&mut self, now: Moment, wall: Duration) -> bool {
        let is_steady = self.clocks.is_some_and(|(then, wall_then)| {
            wall.abs_diff(wall_then + now.since(then)) <= CLOCK_STEP_MIN
        });
        // Either side of a step may be the wrong one.
        if !is_steady {
            *self = Self {
                probe_count: self.probe_count,
                ..Self::default()
            };
        }
        self.clocks = Some((now, wall));
        self.second = (self.second).max(wall.as_secs().try_into().unwrap_or(u32::MAX));
        !is_steady
    }

    pub(crate) fn is_probe_due(&self) -> bool {
        self.probes.back().map_or(0, |(_, second)| *second) < self.second
    }

    /// Returns the probe's number, which no other probe of this process has.
    pub(crate) fn start_probe(&mut self) -> u64 {
        if self.probes.len() == PROBES_MAX {
            self.probes.pop_front();
        }
        self.probe_count += 1;
        self.probes.push_back((self.probe_count, self.second));
        self.probe_count
    }

    pub(crate) fn on_probe_answered(&mut self, number: u64, index: LogIndex) {
        // The answer may have been under way for long, so only the probe's start counts.
        if let Some(&(_, second)) = self.probes.iter().find(|(it, _)| *it == number) {
            self.add_floor(Floor { index, second });
        }
    }

    /// The claim that no entry after `index` is committed yet.
    pub(crate) fn floor_at(&self, index: LogIndex) -> Floor {
        let second = self.second;
        Floor { index, second }
    }

    pub(crate) fn add_floor(&mut self, floor: Floor) {
        if floor.second <= self.waiting.back().unwrap_or(&self.floor).second {
            return;
        }
        if self.waiting.len() == FLOORS_MAX {
            self.waiting.pop_front();
        }
        self.waiting.push_back(floor);
        self.raise_floor();
    }

    /// Dates all that a step of apply has added, by entries or by a snapshot.
    pub(crate) fn on_applied(&mut self, index: LogIndex, revision: i64) {
        let times = TimeBounds {
            earliest: self.floor.second,
            latest: self.second,
        };
        assert!(
            times.earliest <= times.latest,
            "an entry must not be applied before it is committed"
        );
        (self.applied, self.last_step) = (index, times);
        self.raise_floor();
        let covers = |it: TimeBounds| it.time() == Some(times.latest) || it == times;
        match self.spans.back_mut() {
            Some(span) if span.last >= revision => {}
            Some(span) if covers(span.times) => span.last = revision,
            _ => {
                if self.spans.len() == SPANS_MAX {
                    self.spans.pop_front();
                    // It now stands for all earlier revisions too.
                    self.spans[0].times.earliest = 0;
                }
                let last = revision;
                self.spans.push_back(Span { last, times });
            }
        }
    }

    fn raise_floor(&mut self) {
        while let Some(floor) = self.waiting.pop_front_if(|it| it.index <= self.applied) {
            self.floor = floor;
        }
    }
}
