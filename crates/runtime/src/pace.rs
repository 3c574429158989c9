//! Throttles background disk I/O so that clients do not notice it.
//!
//! Clients wait for WAL group writes. [`Latency`] tracks their current latency and their baseline without
//! background I/O. [`Pace`] raises the background rate in steps until writes are clearly slower than the
//! baseline, then halves it.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Writes count as slowed if they exceed the baseline by this percentage plus [`NOTICED`].
const SLOWED_PERCENT: u32 = 50;
/// Smaller delays are treated as noise.
const NOTICED: Duration = Duration::from_micros(200);
/// A new sample has weight 1/n in the recent average.
const PRESENT: u32 = 8;
/// A new sample has weight 1/n in the baseline.
const ALONE: u32 = 64;

/// Tracks the latency of WAL group writes. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Latency(Arc<Mutex<Measured>>);

#[derive(Clone, Copy, Debug, Default)]
struct Measured {
    alone: Duration,
    present: Duration,
    groups: u64,
    disturbers: u32,
}

impl Measured {
    fn observe(&mut self, took: Duration) {
        self.groups += 1;
        self.present = mean(self.present, took, PRESENT);
        if self.disturbers == 0 {
            self.alone = mean(self.alone, took, ALONE);
        }
    }

    fn is_slowed(&self) -> bool {
        let bound = self.alone * (100 + SLOWED_PERCENT) / 100 + NOTICED;
        self.alone > Duration::ZERO && self.present > bound
    }
}

fn mean(average: Duration, sample: Duration, window: u32) -> Duration {
    if average == Duration::ZERO {
        return sample;
    }
    average * (window - 1) / window + sample / window
}

impl Latency {
    fn with<T>(&self, access: impl FnOnce(&mut Measured) -> T) -> T {
        // Poisoning is harmless: at worst the averages are slightly off.
        access(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn observe(&self, took: Duration) {
        self.with(|stats| stats.observe(took));
    }

    /// Zero before the first write.
    pub(super) fn present(&self) -> Duration {
        self.with(|stats| stats.present)
    }

    /// Freezes the baseline until the guard is dropped.
    pub(crate) fn disturb(&self) -> Disturbance {
        self.with(|stats| stats.disturbers += 1);
        Disturbance(self.clone())
    }
}

/// Marks background I/O as active while it exists.
pub(crate) struct Disturbance(Latency);

impl Drop for Disturbance {
    fn drop(&mut self) {
        self.0
            .with(|stats| stats.disturbers = stats.disturbers.saturating_sub(1));
    }
}

/// The adaptive rate limit of one kind of background work.
#[derive(Debug)]
pub(crate) struct Pace {
    latency: Latency,
    bytes_per_second: u64,
    bytes_per_second_min: u64,
    bytes_per_second_max: u64,
    groups: u64,
}

/// Number of increments between zero and the maximum rate.
const STEPS: u64 = 16;

impl Pace {
    /// Starts at half the maximum rate and never drops below a sixteenth of it.
    pub(super) fn new(latency: Latency, bytes_per_second_max: u64) -> Self {
        Self::between(latency, bytes_per_second_max / STEPS, bytes_per_second_max)
    }

    /// Starts at half the maximum rate. The minimum must not be 0.
    pub(crate) fn between(
        latency: Latency,
        bytes_per_second_min: u64,
        bytes_per_second_max: u64,
    ) -> Self {
        Self {
            latency,
            bytes_per_second: bytes_per_second_max / 2,
            bytes_per_second_min,
            bytes_per_second_max,
            groups: 0,
        }
    }

    /// Adjusts the rate and returns how long to wait after transferring `bytes`.
    pub(super) fn pause(&mut self, bytes: u64) -> Duration {
        self.look();
        self.time_for(bytes)
    }

    /// Halves the rate if WAL writes since the last call were slowed; otherwise raises it by one step.
    pub(crate) fn look(&mut self) {
        let stats = self.latency.with(|stats| *stats);
        let is_slowed = stats.groups != self.groups && stats.is_slowed();
        self.groups = stats.groups;
        let step = self.bytes_per_second_max / STEPS;
        self.bytes_per_second = if is_slowed {
            (self.bytes_per_second / 2).max(self.bytes_per_second_min)
        } else {
            (self.bytes_per_second + step).min(self.bytes_per_second_max)
        };
    }

    /// Time to transfer `bytes` at the current rate.
    pub(crate) fn time_for(&self, bytes: u64) -> Duration {
        time_for(bytes, self.bytes_per_second)
    }

    pub(super) fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second
    }
}

/// `per_second` must not be 0.
pub(super) fn time_for(bytes: u64, per_second: u64) -> Duration {
    Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / per_second)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: u64 = 64 << 20;

    fn micros(micros: u64) -> Duration {
        Duration::from_micros(micros)
    }

    /// Records a WAL write of duration `write_latency` before each step.
    fn speed(pace: &mut Pace, steps: usize, write_latency: Option<Duration>) -> u64 {
        for _ in 0..steps {
            write_latency
                .into_iter()
                .for_each(|took| pace.latency.observe(took));
            pace.pause(1 << 20);
        }
        pace.bytes_per_second()
    }

    #[test]
    fn work_slows_down_when_groups_take_longer_than_alone_and_recovers() {
        let latency = Latency::default();
        (0..100).for_each(|_| latency.observe(micros(300)));
        let mut pace = Pace::new(latency.clone(), MAX);
        let work = latency.disturb();
        assert_eq!(speed(&mut pace, 50, Some(micros(400))), MAX, "within tolerance");
        assert_eq!(speed(&mut pace, 50, Some(micros(1500))), MAX / 16);
        assert_eq!(speed(&mut pace, 200, Some(micros(300))), MAX);
        drop(work);
    }

    #[test]
    fn nobody_is_disturbed_where_nobody_writes() {
        let latency = Latency::default();
        let mut pace = Pace::new(latency.clone(), MAX);
        assert_eq!(speed(&mut pace, 50, None), MAX, "nothing was ever written");
        (0..100).for_each(|_| latency.observe(micros(300)));
        let _work = latency.disturb();
        assert_eq!(speed(&mut pace, 50, Some(micros(9000))), MAX / 16);
        assert_eq!(
            speed(&mut pace, 50, None),
            MAX,
            "stale samples should be ignored"
        );
    }

    #[test]
    fn a_disk_that_is_slow_by_itself_is_not_taken_for_disturbed() {
        let latency = Latency::default();
        (0..1000).for_each(|_| latency.observe(micros(20_000)));
        let mut pace = Pace::new(latency.clone(), MAX);
        let _work = latency.disturb();
        assert_eq!(speed(&mut pace, 50, Some(micros(24_000))), MAX);
    }

    #[test]
    fn pauses_follow_from_the_speed() {
        assert_eq!(time_for(1 << 20, 1 << 20), Duration::from_secs(1));
        assert_eq!(time_for(0, 1), Duration::ZERO);
        let mut pace = Pace::new(Latency::default(), MAX);
        speed(&mut pace, 50, None);
        assert_eq!(pace.pause(MAX), Duration::from_secs(1));
    }
}
