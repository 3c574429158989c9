//! Schedules one kind of action: one at a time, with a growing delay after failures.

use std::time::Duration;

use kvorum_proto::ids::Moment;

const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Lane {
    running_since: Option<Moment>,
    not_before: Moment,
    retry_delay: Duration,
    retry_delay_max: Duration,
}

impl Default for Lane {
    fn default() -> Self {
        Self::with_retry_delay_max(RETRY_DELAY_MAX)
    }
}

impl Lane {
    pub(super) fn with_retry_delay_max(retry_delay_max: Duration) -> Self {
        Self {
            running_since: None,
            not_before: Moment::default(),
            retry_delay: Duration::ZERO,
            retry_delay_max,
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.running_since.is_some()
    }

    pub(super) fn is_failing(&self) -> bool {
        !self.retry_delay.is_zero()
    }

    pub(super) fn is_ready(&self, now: Moment) -> bool {
        !self.is_running() && self.not_before <= now
    }

    pub(super) fn start(&mut self, now: Moment) {
        self.running_since = Some(now);
    }

    /// Ends the running action, and returns how long it took.
    pub(super) fn finish(&mut self, now: Moment, succeeded: bool) -> Duration {
        self.retry_delay = match succeeded {
            true => Duration::ZERO,
            false => (self.retry_delay * 2).clamp(RETRY_DELAY_MIN, self.retry_delay_max),
        };
        self.not_before = now + self.retry_delay;
        now.since(
            self.running_since
                .take()
                .expect("an outcome must follow its action"),
        )
    }

    /// Shortens the current pause.
    pub(super) fn hasten_to(&mut self, moment: Moment) {
        self.not_before = self.not_before.min(moment);
    }

    pub(super) fn pause_until(&mut self, moment: Moment) {
        self.not_before = self.not_before.max(moment);
    }
}
