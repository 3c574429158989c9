//! Timeouts that ignore stalls of the whole machine.
//!
//! A paused VM or an overloaded host lets wall-clock time pass while the process under test cannot run. To
//! avoid spurious timeouts, time is measured in short sleeps, and oversleeping is not counted.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tokio::time::timeout;

/// How long the stopwatch sleeps between updates.
const STEP: Duration = Duration::from_millis(10);
/// The most time that one sleep adds to the stopwatch. Allows for normal scheduling jitter; the rest counts
/// as a stall.
const STEP_MAX: Duration = Duration::from_millis(15);

/// The step in which timeouts are counted; coarse, since many run concurrently. A machine stall counts as one
/// step.
const WAIT_STEP: Duration = Duration::from_secs(1);

/// Returns `None` if the future is not ready within `limit`, accurate to a second.
pub async fn timeout_ignoring_stalls<T>(
    limit: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    let mut future = pin!(future);
    for step in split_timeout(limit) {
        if let Ok(value) = timeout(step, &mut future).await {
            return Some(value);
        }
    }
    None
}

/// Splits a timeout into consecutive waits, so that a stall uses up only one of them.
pub(crate) fn split_timeout(limit: Duration) -> impl Iterator<Item = Duration> {
    let mut left = limit;
    std::iter::from_fn(move || {
        let step = left.min(WAIT_STEP);
        left -= step;
        (step > Duration::ZERO).then_some(step)
    })
}

/// A stopwatch that does not advance while the machine is stalled.
pub struct StallTolerantStopwatch {
    ran_micros: Arc<AtomicU64>,
    is_over: Arc<AtomicBool>,
}

impl StallTolerantStopwatch {
    /// Starts the clock.
    pub fn start() -> Self {
        let clock = Self {
            ran_micros: Arc::default(),
            is_over: Arc::default(),
        };
        let (ran, is_over) = (Arc::clone(&clock.ran_micros), Arc::clone(&clock.is_over));
        thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                let began = Instant::now();
                thread::sleep(STEP);
                let micros = cap_step_duration(began.elapsed()).as_micros() as u64;
                ran.fetch_add(micros, Ordering::Relaxed);
            }
        });
        clock
    }

    /// Time since the start, excluding stalls. Accurate to one step.
    pub fn elapsed(&self) -> Duration {
        Duration::from_micros(self.ran_micros.load(Ordering::Relaxed))
    }
}

impl Drop for StallTolerantStopwatch {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

fn cap_step_duration(took: Duration) -> Duration {
    took.min(STEP_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::block_on;

    #[test]
    fn long_machine_stall_advances_stopwatch_by_one_step() {
        assert_eq!(cap_step_duration(STEP), STEP);
        assert_eq!(cap_step_duration(Duration::from_secs(3)), STEP_MAX);
    }

    #[test]
    fn waits_of_split_timeout_sum_to_its_limit() {
        let millis = |limit| {
            let steps = split_timeout(Duration::from_millis(limit));
            steps.map(|step| step.as_millis()).collect::<Vec<_>>()
        };
        assert_eq!(millis(2_500), [1_000, 1_000, 500]);
        assert_eq!(millis(0), []);
    }

    #[test]
    fn machine_stall_does_not_exhaust_the_timeout() {
        // The stall lasts the whole timeout but uses only the first step. The future completes in the second.
        let ready = async {
            thread::sleep(2 * WAIT_STEP);
            tokio::time::sleep(WAIT_STEP / 2).await;
        };
        assert_eq!(
            block_on(timeout_ignoring_stalls(2 * WAIT_STEP, ready)),
            Some(())
        );
        let never = std::future::pending::<()>();
        assert_eq!(
            block_on(timeout_ignoring_stalls(WAIT_STEP / 10, never)),
            None
        );
    }

    #[test]
    fn stopwatch_advances_but_never_outruns_wall_clock() {
        let (wall, clock) = (Instant::now(), StallTolerantStopwatch::start());
        let mut before = Duration::ZERO;
        for _ in 0..10 {
            while clock.elapsed() == before {
                thread::yield_now();
            }
            before = clock.elapsed();
            assert!(before <= wall.elapsed());
        }
    }
}
