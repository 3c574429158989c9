//! Limits the CPU share of long-running work while clients are writing.
//!
//! A lower priority is not enough: the scheduler often lets such a thread finish a slice of several
//! milliseconds, and its output is sent by normal-priority threads. So the work runs in small steps and
//! sleeps after each one if an entry was applied recently.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_metrics::Metrics;

/// Sleep time as a multiple of the preceding step's duration.
const REST: u32 = 4;
/// Clients count as writing if an entry was applied within this time.
const WRITING: Duration = Duration::from_millis(20);

/// Throttles long-running work between its steps.
pub struct YieldToWrites {
    metrics: Arc<Metrics>,
    /// The applied index according to the metrics.
    applied: f64,
    since: Option<Instant>,
    began: Instant,
}

impl YieldToWrites {
    /// Starts timing the first step.
    pub fn new(metrics: &Arc<Metrics>) -> Self {
        Self {
            metrics: Arc::clone(metrics),
            applied: metrics.proposals_applied.value(),
            since: None,
            began: Instant::now(),
        }
    }

    /// Call after each step. Returns whether it slept.
    pub fn rest(&mut self) -> bool {
        let now = Instant::now();
        let delay = self.rest_after(self.metrics.proposals_applied.value(), now);
        if !delay.is_zero() {
            std::thread::sleep(delay);
        }
        self.began = Instant::now();
        !delay.is_zero()
    }

    fn rest_after(&mut self, applied: f64, now: Instant) -> Duration {
        if applied != self.applied {
            self.applied = applied;
            self.since = Some(now);
        }
        let is_writing = self.since.is_some_and(|since| now - since <= WRITING);
        if is_writing {
            (now - self.began) * REST
        } else {
            Duration::ZERO
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_rests_only_while_somebody_writes() {
        let mut throttle = YieldToWrites::new(&Arc::new(Metrics::new(false)));
        let (started, step) = (throttle.began, Duration::from_micros(100));
        assert_eq!(throttle.rest_after(0.0, started + step), Duration::ZERO);
        assert_eq!(throttle.rest_after(1.0, started + step), step * REST);
        assert_eq!(
            throttle.rest_after(1.0, started + step * 2),
            step * 2 * REST
        );
        let later = started + step * 2 + WRITING;
        assert_eq!(throttle.rest_after(1.0, later), Duration::ZERO);
    }
}
