//! Limits the rate at which snapshots are sent.
//!
//! The rate is at most [`BYTES_PER_SECOND_MAX`], and drops while WAL writes are clearly slower than their
//! baseline ([`IoThrottle`]).

use std::time::{Duration, Instant};

use crate::{BackgroundIoGuard, IoThrottle, WalLatency};

const BYTES_PER_SECOND_MAX: u64 = 1 << 30;

/// Minimum snapshot send rate. Ensures that the transfer finishes even if WAL writes always look slow.
const BYTES_PER_SECOND_MIN: u64 = 16 << 20;

/// Snapshot bytes sent between rate adjustments: a few milliseconds at the maximum rate. Light write loads
/// produce latency samples only about that often, and with more frequent adjustments the rate would recover
/// between samples.
const BYTES_PER_ADJUSTMENT: u64 = 4 << 20;

/// After a stall, the snapshot sender may burst to make up for at most this much time.
const CATCH_UP_MAX: Duration = Duration::from_millis(20);

/// Shorter throttling delays are deferred, because sleeping is not that precise.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// Computes the delay before each snapshot chunk. Counts as background I/O while it exists.
pub(super) struct SnapshotThrottle {
    started: Instant,
    schedule: ThrottleSchedule,
    _background_io: BackgroundIoGuard,
}

impl SnapshotThrottle {
    pub(super) fn new(latency: WalLatency) -> Self {
        Self {
            started: Instant::now(),
            _background_io: latency.begin_background_io(),
            schedule: ThrottleSchedule::new(latency),
        }
    }

    pub(super) fn delay_before_sending(&mut self, bytes: u64) -> Duration {
        self.schedule
            .delay_before_sending(bytes, self.started.elapsed())
    }
}

/// The snapshot throttle's logic, with time as an input for testing.
struct ThrottleSchedule {
    pace: IoThrottle,
    bytes_since_adjustment: u64,
    next_send_at: Duration,
}

impl ThrottleSchedule {
    fn new(latency: WalLatency) -> Self {
        Self {
            pace: IoThrottle::with_rate_bounds(latency, BYTES_PER_SECOND_MIN, BYTES_PER_SECOND_MAX),
            bytes_since_adjustment: 0,
            next_send_at: Duration::ZERO,
        }
    }

    fn delay_before_sending(&mut self, bytes: u64, now: Duration) -> Duration {
        self.bytes_since_adjustment += bytes;
        if self.bytes_since_adjustment >= BYTES_PER_ADJUSTMENT {
            self.bytes_since_adjustment = 0;
            self.pace.adjust_rate();
        }
        let due = self.next_send_at.max(now.saturating_sub(CATCH_UP_MAX));
        self.next_send_at = due + self.pace.transfer_time(bytes);
        let ahead = due.saturating_sub(now);
        if ahead < PAUSE_MIN {
            Duration::ZERO
        } else {
            ahead
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK_BYTES: u64 = 256 << 10;

    fn simulate_transfer_time(
        bytes: u64,
        time_per_chunk: Duration,
        wal_latency: Duration,
    ) -> Duration {
        let latency = WalLatency::default();
        (0..100).for_each(|_| latency.record_write(Duration::from_micros(300)));
        let _work = latency.begin_background_io();
        let mut schedule = ThrottleSchedule::new(latency.clone());
        let mut now = Duration::ZERO;
        for _ in 0..bytes / CHUNK_BYTES {
            latency.record_write(wal_latency);
            now += schedule.delay_before_sending(CHUNK_BYTES, now);
            now += time_per_chunk;
        }
        now
    }

    #[test]
    fn snapshot_is_sent_at_maximum_rate_at_normal_wal_latency() {
        let quick = Duration::from_micros(300);
        for work in [0, 50, 200] {
            let took = simulate_transfer_time(1 << 30, Duration::from_micros(work), quick);
            assert!(took >= Duration::from_millis(970), "{took:?} for 1 GiB");
            assert!(took <= Duration::from_millis(1_100), "{took:?} for 1 GiB");
        }
    }

    #[test]
    fn snapshot_transfer_slows_down_at_high_wal_latency() {
        let took = simulate_transfer_time(1 << 30, Duration::ZERO, Duration::from_millis(5));
        assert!(took > Duration::from_secs(40), "{took:?} for 1 GiB");
    }

    #[test]
    fn infrequent_slow_wal_writes_still_throttle_snapshot() {
        let latency = WalLatency::default();
        (0..100).for_each(|_| latency.record_write(Duration::from_micros(300)));
        let _work = latency.begin_background_io();
        let mut schedule = ThrottleSchedule::new(latency.clone());
        let (mut now, mut group) = (Duration::ZERO, Duration::ZERO);
        for _ in 0..(256 << 20) / CHUNK_BYTES {
            // Simulate only 200 WAL writes per second, fewer than the chunks sent at full rate.
            while group <= now {
                latency.record_write(Duration::from_millis(5));
                group += Duration::from_millis(5);
            }
            now += schedule.delay_before_sending(CHUNK_BYTES, now);
        }
        assert!(now > Duration::from_secs(2), "{now:?} for 256 MiB");
    }

    #[test]
    fn snapshot_send_burst_after_a_stall_is_limited() {
        let mut schedule = ThrottleSchedule::new(WalLatency::default());
        let minute = Duration::from_secs(60);
        schedule.delay_before_sending(CHUNK_BYTES, Duration::ZERO);
        let paused: Duration = (0..256)
            .map(|_| schedule.delay_before_sending(CHUNK_BYTES, minute))
            .max()
            .unwrap_or_default();
        assert!(paused > Duration::from_millis(30), "{paused:?} for 64 MiB");
    }
}
