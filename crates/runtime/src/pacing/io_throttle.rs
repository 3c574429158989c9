//! Throttles background disk I/O so that clients do not notice it.
//!
//! Clients wait for WAL group writes. [`WalLatency`] tracks their current latency and their baseline without
//! background I/O. [`IoThrottle`] raises the background rate in steps until writes are clearly slower than the
//! baseline, then halves it.

use std::sync::Arc;
use std::time::Duration;

use kvorum_threads::Mutex;

/// WAL writes count as slowed if their latency exceeds the baseline by this percentage plus
/// [`DELAY_TOLERANCE`].
const SLOWED_PERCENT: u32 = 50;
/// Increases in WAL latency below this are treated as noise.
const DELAY_TOLERANCE: Duration = Duration::from_micros(200);
/// A new sample has weight 1/n in the recent average of the WAL write latency.
const RECENT_WINDOW: u32 = 8;
/// A new sample has weight 1/n in the baseline WAL write latency.
const BASELINE_WINDOW: u32 = 64;

/// Tracks the latency of WAL group writes. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct WalLatency(Arc<Mutex<WalLatencyStats>>);

#[derive(Clone, Copy, Debug, Default)]
struct WalLatencyStats {
    baseline: Duration,
    recent: Duration,
    sample_count: u64,
    active_background_tasks: u32,
}

impl WalLatencyStats {
    fn record_write(&mut self, took: Duration) {
        self.sample_count += 1;
        self.recent = moving_average(self.recent, took, RECENT_WINDOW);
        // If the baseline followed writes that background I/O has slowed, the slowdown would come
        // to look normal.
        if self.active_background_tasks == 0 {
            self.baseline = moving_average(self.baseline, took, BASELINE_WINDOW);
        }
    }

    fn exceeds_baseline(&self) -> bool {
        let bound = self.baseline * (100 + SLOWED_PERCENT) / 100 + DELAY_TOLERANCE;
        // There is no baseline until a write has run without background I/O.
        self.baseline > Duration::ZERO && self.recent > bound
    }
}

fn moving_average(average: Duration, sample: Duration, window: u32) -> Duration {
    // The first sample is taken as it is, because an average that rose from zero would be too low
    // for a long time.
    if average == Duration::ZERO {
        return sample;
    }
    average * (window - 1) / window + sample / window
}

impl WalLatency {
    pub(crate) fn record_write(&self, took: Duration) {
        self.0.lock().record_write(took);
    }

    /// Returns the recent average WAL write latency, or zero before the first write.
    pub(crate) fn recent_average(&self) -> Duration {
        self.0.lock().recent
    }

    /// Freezes the WAL latency baseline until the guard is dropped.
    pub(crate) fn begin_background_io(&self) -> BackgroundIoGuard {
        self.0.lock().active_background_tasks += 1;
        BackgroundIoGuard(self.clone())
    }
}

/// Marks background I/O as active while it exists.
pub(crate) struct BackgroundIoGuard(WalLatency);

impl Drop for BackgroundIoGuard {
    fn drop(&mut self) {
        let mut stats = self.0.0.lock();
        stats.active_background_tasks = stats.active_background_tasks.saturating_sub(1);
    }
}

/// The adaptive rate limit of one kind of background work.
#[derive(Debug)]
pub(crate) struct IoThrottle {
    latency: WalLatency,
    bytes_per_second: u64,
    bytes_per_second_min: u64,
    bytes_per_second_max: u64,
    last_sample_count: u64,
}

/// Number of increments between zero and the maximum background I/O rate.
const RATE_STEPS: u64 = 16;

impl IoThrottle {
    /// Creates a throttle that starts at half the maximum rate and never drops below a sixteenth of it.
    pub(crate) fn new(latency: WalLatency, bytes_per_second_max: u64) -> Self {
        Self::with_rate_bounds(
            latency,
            bytes_per_second_max / RATE_STEPS,
            bytes_per_second_max,
        )
    }

    /// Creates a throttle that starts at half the maximum rate. The minimum must not be 0.
    pub(crate) fn with_rate_bounds(
        latency: WalLatency,
        bytes_per_second_min: u64,
        bytes_per_second_max: u64,
    ) -> Self {
        Self {
            latency,
            bytes_per_second: bytes_per_second_max / 2,
            bytes_per_second_min,
            bytes_per_second_max,
            last_sample_count: 0,
        }
    }

    /// Adjusts the I/O rate limit and returns how long to wait after transferring `bytes`.
    pub(crate) fn adjust_rate_and_compute_delay(&mut self, bytes: u64) -> Duration {
        self.adjust_rate();
        self.transfer_time(bytes)
    }

    /// Halves the I/O rate limit if WAL writes since the last call were slowed; otherwise raises it by one
    /// step.
    pub(crate) fn adjust_rate(&mut self) {
        let stats = *self.latency.0.lock();
        // Without a new write, the recent average is stale and no client is being delayed.
        let is_slowed = stats.sample_count != self.last_sample_count && stats.exceeds_baseline();
        self.last_sample_count = stats.sample_count;
        let step = self.bytes_per_second_max / RATE_STEPS;
        self.bytes_per_second = if is_slowed {
            (self.bytes_per_second / 2).max(self.bytes_per_second_min)
        } else {
            (self.bytes_per_second + step).min(self.bytes_per_second_max)
        };
    }

    /// Time to transfer `bytes` at the current rate.
    pub(crate) fn transfer_time(&self, bytes: u64) -> Duration {
        transfer_time(bytes, self.bytes_per_second)
    }

    pub(crate) fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second
    }
}

/// Time to transfer `bytes` at `per_second` bytes per second, which must not be 0.
pub(crate) fn transfer_time(bytes: u64, per_second: u64) -> Duration {
    Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / per_second)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: u64 = 64 << 20;

    fn micros(micros: u64) -> Duration {
        Duration::from_micros(micros)
    }

    /// Records a WAL write of duration `write_latency` before each adjustment of the throttle.
    fn rate_after_steps(
        pace: &mut IoThrottle,
        steps: usize,
        write_latency: Option<Duration>,
    ) -> u64 {
        for _ in 0..steps {
            write_latency
                .into_iter()
                .for_each(|took| pace.latency.record_write(took));
            pace.adjust_rate_and_compute_delay(1 << 20);
        }
        pace.bytes_per_second()
    }

    #[test]
    fn throttle_slows_with_high_wal_latency_and_recovers() {
        let latency = WalLatency::default();
        (0..100).for_each(|_| latency.record_write(micros(300)));
        let mut pace = IoThrottle::new(latency.clone(), MAX);
        let work = latency.begin_background_io();
        assert_eq!(
            rate_after_steps(&mut pace, 50, Some(micros(400))),
            MAX,
            "within tolerance"
        );
        assert_eq!(
            rate_after_steps(&mut pace, 50, Some(micros(1500))),
            MAX / 16
        );
        assert_eq!(rate_after_steps(&mut pace, 200, Some(micros(300))), MAX);
        drop(work);
    }

    #[test]
    fn throttle_runs_at_full_rate_without_wal_writes() {
        let latency = WalLatency::default();
        let mut pace = IoThrottle::new(latency.clone(), MAX);
        assert_eq!(
            rate_after_steps(&mut pace, 50, None),
            MAX,
            "nothing was ever written"
        );
        (0..100).for_each(|_| latency.record_write(micros(300)));
        let _work = latency.begin_background_io();
        assert_eq!(
            rate_after_steps(&mut pace, 50, Some(micros(9000))),
            MAX / 16
        );
        assert_eq!(
            rate_after_steps(&mut pace, 50, None),
            MAX,
            "stale samples should be ignored"
        );
    }

    #[test]
    fn background_io_is_not_throttled_on_a_consistently_slow_disk() {
        let latency = WalLatency::default();
        (0..1000).for_each(|_| latency.record_write(micros(20_000)));
        let mut pace = IoThrottle::new(latency.clone(), MAX);
        let _work = latency.begin_background_io();
        assert_eq!(rate_after_steps(&mut pace, 50, Some(micros(24_000))), MAX);
    }

    #[test]
    fn throttle_delay_is_bytes_divided_by_rate() {
        assert_eq!(transfer_time(1 << 20, 1 << 20), Duration::from_secs(1));
        assert_eq!(transfer_time(0, 1), Duration::ZERO);
        let mut pace = IoThrottle::new(WalLatency::default(), MAX);
        rate_after_steps(&mut pace, 50, None);
        assert_eq!(
            pace.adjust_rate_and_compute_delay(MAX),
            Duration::from_secs(1)
        );
    }
}
