//! Estimates the age of the oldest entry that a follower lacks. It falls while the follower catches up.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use kvorum_proto::ids::LogIndex;

/// Marks are at least the lag divided by this apart, so their number grows only with its logarithm.
const RESOLUTION: u32 = 64;

#[derive(Default)]
pub(super) struct LagTimer {
    acknowledged: LogIndex,
    /// The leader's last index at some moments. All are above `acknowledged`, and they ascend.
    marks: VecDeque<(LogIndex, Instant)>,
}

impl LagTimer {
    pub(super) fn on_heartbeat(&mut self, last: LogIndex, now: Instant) {
        let is_due = match self.marks.back() {
            Some((index, at)) => *index < last && now >= *at + self.lag(now) / RESOLUTION,
            None => self.acknowledged < last,
        };
        if is_due {
            assert!(
                self.acknowledged < last,
                "a mark must be above the acknowledged index"
            );
            self.marks.push_back((last, now));
        }
    }

    pub(super) fn on_acknowledged(&mut self, index: LogIndex) {
        self.acknowledged = self.acknowledged.max(index);
        while self.marks.pop_front_if(|it| it.0 <= index).is_some() {}
    }

    pub(super) fn lag(&self, now: Instant) -> Duration {
        let oldest = self.marks.front();
        oldest.map_or(Duration::ZERO, |(_, at)| now.saturating_duration_since(*at))
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Instant, LagTimer, LogIndex};

    #[test]
    fn long_lag_stays_accurate_with_bounded_memory() {
        const DAY: u64 = 86_400;
        let (mut timer, began) = (LagTimer::default(), Instant::now());
        let at = |second| began + Duration::from_secs(second);
        (1..=DAY).for_each(|second| timer.on_heartbeat(LogIndex(second), at(second)));
        assert!(timer.marks.len() < 1000, "{} marks", timer.marks.len());
        for has in [1, DAY / 4, DAY / 2, DAY] {
            timer.on_acknowledged(LogIndex(has));
            let lag = timer.lag(at(DAY)).as_secs();
            assert!(
                lag.abs_diff(DAY - has) <= (DAY - has) / 50,
                "{lag} s at {has}"
            );
        }
    }
}
