//! Decides when to compact automatically, and up to which revision.
//!
//! There are two modes:
//!
//! - `periodic` samples the current revision every tenth of the retention period (at most six minutes apart)
//!   and keeps one period of samples. After the first full period it compacts to the oldest sample, then
//!   repeats every period or every hour, whichever is shorter. Failures are retried at the next sample. With
//!   a period of 24 h, compaction starts after a day and runs hourly, up to the revision of 24 h 6 min ago.
//! - `revision` runs every five minutes and keeps a fixed number of revisions.
//!
//! Every member samples, so a new leader has the history it needs. Only the leader proposes compactions,
//! which go through the log like a client's.
//!
//! # Invariants
//!
//! - At most one compaction is in flight: there is no deadline from the [`AutoCompaction::poll_revision_to_compact`] that returns
//!   it until [`AutoCompaction::on_compaction_finished`].
//! - No revision is compacted twice, and none that was current less than a period ago.
//!
//! Source: etcd v3.7.1 `server/etcdserver/api/v3compactor/periodic.go` and `revision.go`.

use std::collections::VecDeque;
use std::time::Duration;

pub use kvorum_proto::Retention;
use kvorum_proto::ids::Moment;

/// Maximum interval between periodic compactions.
const COMPACT_INTERVAL_MAX: Duration = Duration::from_secs(60 * 60);
const SAMPLES_PER_COMPACTION: u32 = 10;
/// Keeps a tiny retention period from causing a busy loop.
const INTERVAL_MIN: Duration = Duration::from_millis(1);
/// Interval between compactions in `revision` mode.
const REVISION_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// How often the current revision is sampled. Also the retry delay after a failed compaction.
#[must_use]
pub fn sample_interval(retention: Retention) -> Duration {
    match retention {
        Retention::Time(period) => {
            (period.min(COMPACT_INTERVAL_MAX) / SAMPLES_PER_COMPACTION).max(INTERVAL_MIN)
        }
        Retention::Revisions(_) => REVISION_INTERVAL,
    }
}

fn samples_per_period(retention: Retention) -> usize {
    match retention {
        Retention::Time(period) => {
            let intervals = period.as_nanos() / sample_interval(retention).as_nanos().max(1);
            usize::try_from(intervals).map_or(usize::MAX, |count| count.saturating_add(1))
        }
        Retention::Revisions(_) => 1,
    }
}

/// Schedules automatic compactions; see the module documentation.
#[derive(Debug)]
pub struct AutoCompaction {
    retention: Retention,
    /// One revision per sampling interval, oldest first.
    sampled_revisions: VecDeque<i64>,
    /// When to check next whether a compaction is due; `None` while one is in flight.
    next_check: Option<Moment>,
    /// The last revision that was compacted; 0 for none.
    compacted: i64,
    /// The time of the last compaction; initially the start time.
    last_compaction_at: Moment,
    /// Minimum time from the last compaction to the next.
    delay: Duration,
}

impl AutoCompaction {
    /// Creates the compaction schedule, with `revision` as the first sample of the current revision.
    #[must_use]
    pub fn new(retention: Retention, now: Moment, revision: i64) -> Self {
        let pause = match retention {
            Retention::Time(period) => period,
            Retention::Revisions(_) => Duration::ZERO,
        };
        let mut machine = Self {
            retention,
            sampled_revisions: VecDeque::new(),
            next_check: None,
            compacted: 0,
            last_compaction_at: now,
            delay: pause,
        };
        machine.sample_revision_and_schedule_check(now, revision);
        machine
    }

    /// When to call [`poll_revision_to_compact`](Self::poll_revision_to_compact); `None` while a compaction is in flight.
    #[must_use]
    pub fn deadline(&self) -> Option<Moment> {
        self.next_check
    }

    /// Returns the revision to compact to, if one is due. The caller must then call
    /// [`Self::on_compaction_finished`].
    ///
    /// `revision` is the current one. Nothing happens before the deadline.
    pub fn poll_revision_to_compact(
        &mut self,
        now: Moment,
        revision: i64,
        is_leader: bool,
    ) -> Option<i64> {
        if self.next_check.is_none_or(|next| now < next) {
            return None;
        }
        let target = is_leader
            .then(|| self.target_revision_if_due(now, revision))
            .flatten();
        match target {
            Some(_) => self.next_check = None,
            None => self.sample_revision_and_schedule_check(now, revision),
        }
        target
    }

    /// Reports the result of compacting to `compacted`. "Already compacted" counts as success. `revision` is
    /// the current revision.
    pub fn on_compaction_finished(
        &mut self,
        now: Moment,
        compacted: i64,
        succeeded: bool,
        revision: i64,
    ) {
        if succeeded {
            self.compacted = compacted;
            self.last_compaction_at = now;
        }
        self.sample_revision_and_schedule_check(now, revision);
    }

    fn target_revision_if_due(&mut self, now: Moment, revision: i64) -> Option<i64> {
        let target = match self.retention {
            Retention::Time(_) => self.sampled_revisions.front().copied().unwrap_or_default(),
            Retention::Revisions(kept) => revision.saturating_sub_unsigned(kept).max(0),
        };
        let waited = now.since(self.last_compaction_at) >= self.delay;
        if !waited || target <= 0 || target == self.compacted {
            return None;
        }
        // Only the first compaction has to wait a whole period, for the samples to reach that age.
        if let Retention::Time(period) = self.retention {
            self.delay = period.min(COMPACT_INTERVAL_MAX);
        }
        Some(target)
    }

    fn sample_revision_and_schedule_check(&mut self, now: Moment, revision: i64) {
        self.sampled_revisions.push_back(revision);
        if self.sampled_revisions.len() > samples_per_period(self.retention) {
            self.sampled_revisions.pop_front();
        }
        assert!(
            self.sampled_revisions.len() <= samples_per_period(self.retention),
            "no more samples may be kept than one period needs"
        );
        self.next_check = Some(now + sample_interval(self.retention));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60;
    const HOUR: u64 = 60 * MINUTE;

    fn at_second(seconds: u64) -> Moment {
        Moment(Duration::from_secs(seconds))
    }

    /// Returns the time and revision of each compaction. The current revision is the time in seconds plus
    /// one.
    fn simulate_compactions(
        retention: Retention,
        seconds: u64,
        is_leader_at: impl Fn(u64) -> bool,
        succeeds_at: impl Fn(u64) -> bool,
    ) -> Vec<(u64, i64)> {
        let revision = |moment: Moment| moment.0.as_secs() as i64 + 1;
        let mut machine = AutoCompaction::new(retention, at_second(0), 1);
        let mut compactions = Vec::new();
        while let Some(now) = machine
            .deadline()
            .filter(|next| *next <= at_second(seconds))
        {
            let time = now.0.as_secs();
            if let Some(target) =
                machine.poll_revision_to_compact(now, revision(now), is_leader_at(time))
            {
                assert_eq!(
                    machine.deadline(),
                    None,
                    "only one compaction may be in flight"
                );
                compactions.push((time, target));
                machine.on_compaction_finished(now, target, succeeds_at(time), revision(now));
            }
        }
        compactions
    }

    fn assert_compactions(retention: Retention, seconds: u64, expected: &[(u64, i64)]) {
        assert_eq!(
            simulate_compactions(retention, seconds, |_| true, |_| true),
            expected
        );
    }

    #[test]
    fn short_retention_compacts_once_per_period() {
        let ten_minutes = Retention::Time(Duration::from_secs(10 * MINUTE));
        let expected = [(600, 1), (1200, 541), (1800, 1141)];
        assert_compactions(ten_minutes, 30 * MINUTE, &expected);
    }

    #[test]
    fn long_retention_compacts_hourly_after_first_period() {
        let day = Retention::Time(Duration::from_secs(24 * HOUR));
        let expected = [
            (24 * HOUR, 1),
            (25 * HOUR, 1 + 54 * MINUTE as i64),
            (26 * HOUR, 1 + 114 * MINUTE as i64),
        ];
        assert_compactions(day, 26 * HOUR, &expected);
        assert_eq!(sample_interval(day), Duration::from_secs(6 * MINUTE));
    }

    #[test]
    fn one_hour_retention_compacts_hourly() {
        let hour = Retention::Time(Duration::from_secs(HOUR));
        assert_compactions(
            hour,
            2 * HOUR,
            &[(HOUR, 1), (2 * HOUR, 1 + 54 * MINUTE as i64)],
        );
    }

    #[test]
    fn ninety_minute_retention_first_compacts_after_90_minutes_then_hourly() {
        // A retention of 90 minutes holds 15 revision samples, 6 minutes apart.
        let long = Retention::Time(Duration::from_secs(90 * MINUTE));
        let expected = [(90 * MINUTE, 1), (150 * MINUTE, 1 + 54 * MINUTE as i64)];
        assert_compactions(long, 150 * MINUTE, &expected);
    }

    #[test]
    fn revision_mode_compacts_every_five_minutes() {
        let thousand = Retention::Revisions(1000);
        // After 15 minutes the revision is only 901, so there is nothing to compact yet.
        assert_compactions(thousand, 25 * MINUTE, &[(1200, 201), (1500, 501)]);
        assert_compactions(Retention::Revisions(u64::MAX), HOUR, &[]);
    }

    #[test]
    fn failed_compaction_is_retried_after_one_interval() {
        let fails_until_720 = |time| time > 720;
        let ten_minutes = Retention::Time(Duration::from_secs(10 * MINUTE));
        let found = simulate_compactions(ten_minutes, 1400, |_| true, fails_until_720);
        // Sampling continues, so each retry targets the revision that is one period old by then.
        assert_eq!(
            found,
            [(600, 1), (660, 1), (720, 61), (780, 121), (1380, 721)]
        );
        let found =
            simulate_compactions(Retention::Revisions(100), 900, |_| true, |time| time > 300);
        assert_eq!(found, [(300, 201), (600, 501), (900, 801)]);
    }

    #[test]
    fn new_leader_compacts_immediately_when_due() {
        let leads_from_45_minutes = |time| time >= 45 * MINUTE;
        let ten_minutes = Retention::Time(Duration::from_secs(10 * MINUTE));
        let found = simulate_compactions(ten_minutes, 46 * MINUTE, leads_from_45_minutes, |_| true);
        assert_eq!(found, [(45 * MINUTE, 1 + 34 * MINUTE as i64)]);
        let found = simulate_compactions(
            Retention::Revisions(1),
            50 * MINUTE,
            leads_from_45_minutes,
            |_| true,
        );
        assert_eq!(found.len(), 2);
    }

    #[test]
    fn unchanged_revision_is_compacted_only_once() {
        for retention in [
            Retention::Time(Duration::from_secs(10)),
            Retention::Revisions(5),
        ] {
            let mut machine = AutoCompaction::new(retention, at_second(0), 10);
            let mut requested = Vec::new();
            for _ in 0..100 {
                let now = machine.deadline().expect("no compaction is in flight");
                if let Some(revision) = machine.poll_revision_to_compact(now, 10, true) {
                    requested.push(revision);
                    machine.on_compaction_finished(now, revision, true, 10);
                }
            }
            assert_eq!(requested.len(), 1, "{retention:?}");
        }
    }

    #[test]
    fn tiny_compaction_retention_does_not_cause_busy_loop() {
        assert_eq!(
            sample_interval(Retention::Time(Duration::from_nanos(1))),
            INTERVAL_MIN
        );
        let mut machine =
            AutoCompaction::new(Retention::Time(Duration::from_nanos(1)), at_second(0), 7);
        let now = machine.deadline().expect("no compaction is in flight");
        assert_eq!(machine.poll_revision_to_compact(now, 9, true), Some(7));
    }
}
