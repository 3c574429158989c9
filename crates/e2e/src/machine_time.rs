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

/// Length of one sleep.
const STEP: Duration = Duration::from_millis(10);
/// The most that one sleep counts for. Allows for normal scheduling jitter.
const STEP_MAX: Duration = Duration::from_millis(15);

/// A coarser step for timeouts, since many run concurrently. A stall counts as one step.
const WAIT_STEP: Duration = Duration::from_secs(1);

/// Returns `None` if the future is not ready within `limit`, accurate to a second.
pub(crate) async fn in_machine_time<T>(
    limit: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    let mut future = pin!(future);
    for step in wait_steps(limit) {
        if let Ok(value) = timeout(step, &mut future).await {
            return Some(value);
        }
    }
    None
}

/// Splits a timeout into consecutive waits, so that a stall uses up only one of them.
pub(crate) fn wait_steps(limit: Duration) -> impl Iterator<Item = Duration> {
    let mut left = limit;
    std::iter::from_fn(move || {
        let step = left.min(WAIT_STEP);
        left -= step;
        (step > Duration::ZERO).then_some(step)
    })
}

/// A stopwatch that does not advance while the machine is stalled.
pub struct MachineTime {
    ran_micros: Arc<AtomicU64>,
    is_over: Arc<AtomicBool>,
}

impl MachineTime {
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
                let micros = counted(began.elapsed()).as_micros() as u64;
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

impl Drop for MachineTime {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

fn counted(took: Duration) -> Duration {
    took.min(STEP_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::block_on;

    #[test]
    fn a_standstill_counts_as_one_step() {
        assert_eq!(counted(STEP), STEP);
        assert_eq!(counted(Duration::from_secs(3)), STEP_MAX);
    }

    #[test]
    fn a_wait_takes_steps_that_add_up_to_its_limit() {
        let millis = |limit| {
            let steps = wait_steps(Duration::from_millis(limit));
            steps.map(|step| step.as_millis()).collect::<Vec<_>>()
        };
        assert_eq!(millis(2_500), [1_000, 1_000, 500]);
        assert_eq!(millis(0), []);
    }

    #[test]
    fn a_standstill_during_a_wait_counts_as_one_step() {
        // The stall lasts the whole timeout but uses only the first step. The future completes in the second.
        let ready = async {
            thread::sleep(2 * WAIT_STEP);
            tokio::time::sleep(WAIT_STEP / 2).await;
        };
        assert_eq!(block_on(in_machine_time(2 * WAIT_STEP, ready)), Some(()));
        let never = std::future::pending::<()>();
        assert_eq!(block_on(in_machine_time(WAIT_STEP / 10, never)), None);
    }

    #[test]
    fn the_clock_goes_on_and_not_faster_than_that_on_the_wall() {
        let (wall, clock) = (Instant::now(), MachineTime::start());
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
