//! Limits the CPU share of long-running work while clients are writing.
//!
//! A lower priority is not enough: the scheduler often lets such a thread finish a slice of several
//! milliseconds, and its output is sent by normal-priority threads. So the work runs in small steps and
//! sleeps after each one if an entry was applied recently.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_metrics::Metrics;

/// How long background work sleeps, as a multiple of the preceding step's duration.
const SLEEP_FACTOR: u32 = 4;
/// A very long step has mostly waited for a disk, and the reader of its output must not time out in the pause.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// Clients count as writing if an entry was applied within this time.
const RECENT_WRITE_WINDOW: Duration = Duration::from_millis(20);

/// Throttles long-running work between its steps.
pub struct YieldToWrites {
    metrics: Arc<Metrics>,
    /// The applied index according to the metrics.
    applied: f64,
    last_write_at: Option<Instant>,
    step_started_at: Instant,
}

impl YieldToWrites {
    /// Creates the throttle and starts timing the first step of background work.
    pub fn new(metrics: &Arc<Metrics>) -> Self {
        Self {
            metrics: Arc::clone(metrics),
            applied: metrics.proposals_applied.value(),
            last_write_at: None,
            step_started_at: Instant::now(),
        }
    }

    /// Call after each step of background work. Returns whether it slept.
    pub fn sleep_if_writes_active(&mut self) -> bool {
        self.sleep_at_least_if_writes_active(Duration::ZERO)
    }

    /// Like [`Self::sleep_if_writes_active`], for work that also has a rate limit.
    pub fn sleep_at_least_if_writes_active(&mut self, minimum: Duration) -> bool {
        let now = Instant::now();
        let delay = self.compute_sleep_duration(self.metrics.proposals_applied.value(), now);
        if !delay.is_zero() {
            std::thread::sleep(delay.max(minimum));
        }
        self.restart_step();
        !delay.is_zero()
    }

    /// Call after a wait, which is not work that calls for a pause.
    pub fn restart_step(&mut self) {
        self.step_started_at = Instant::now();
    }

    /// The next pause is in proportion to the time since then.
    #[must_use]
    pub fn step_started_at(&self) -> Instant {
        self.step_started_at
    }

    fn compute_sleep_duration(&mut self, applied: f64, now: Instant) -> Duration {
        if applied != self.applied {
            self.applied = applied;
            self.last_write_at = Some(now);
        }
        let is_writing = self
            .last_write_at
            .is_some_and(|since| now - since <= RECENT_WRITE_WINDOW);
        if is_writing {
            ((now - self.step_started_at) * SLEEP_FACTOR).min(SLEEP_MAX)
        } else {
            Duration::ZERO
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_work_sleeps_only_during_writes() {
        let mut throttle = YieldToWrites::new(&Arc::new(Metrics::new(false)));
        let (started, step) = (throttle.step_started_at, Duration::from_micros(100));
        assert_eq!(
            throttle.compute_sleep_duration(0.0, started + step),
            Duration::ZERO
        );
        assert_eq!(
            throttle.compute_sleep_duration(1.0, started + step),
            step * SLEEP_FACTOR
        );
        assert_eq!(
            throttle.compute_sleep_duration(1.0, started + step * 2),
            step * 2 * SLEEP_FACTOR
        );
        let later = started + step * 2 + RECENT_WRITE_WINDOW;
        assert_eq!(throttle.compute_sleep_duration(1.0, later), Duration::ZERO);
        let stalled = started + 10 * SLEEP_MAX;
        assert_eq!(throttle.compute_sleep_duration(2.0, stalled), SLEEP_MAX);
    }
}
