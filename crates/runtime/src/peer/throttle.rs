//! Limits the rate at which snapshots are sent.
//!
//! The rate is at most [`BYTES_PER_SECOND_MAX`], and drops while WAL writes are clearly slower than their
//! baseline ([`Pace`]).

use std::time::{Duration, Instant};

use crate::{Disturbance, Latency, Pace};

const BYTES_PER_SECOND_MAX: u64 = 1 << 30;

/// Ensures that the transfer finishes even if WAL writes always look slow.
const BYTES_PER_SECOND_MIN: u64 = 16 << 20;

/// A few milliseconds at the maximum rate. Light write loads produce latency samples only about that often,
/// and with more frequent adjustments the rate would recover between samples.
const LOOK_BYTES: u64 = 4 << 20;

/// After a stall, the sender may burst to make up for at most this much time.
const CATCHING_UP: Duration = Duration::from_millis(20);

/// Shorter delays are deferred, because sleeping is not that precise.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// Computes the delay before each chunk. Counts as background I/O while it exists.
pub(super) struct Throttle {
    started: Instant,
    schedule: Schedule,
    _work: Disturbance,
}

impl Throttle {
    pub(super) fn new(latency: Latency) -> Self {
        Self {
            started: Instant::now(),
            _work: latency.disturb(),
            schedule: Schedule::new(latency),
        }
    }

    pub(super) fn pause(&mut self, bytes: u64) -> Duration {
        self.schedule.pause(bytes, self.started.elapsed())
    }
}

/// The throttle's logic, with time as an input for testing.
struct Schedule {
    pace: Pace,
    sent: u64,
    due: Duration,
}

impl Schedule {
    fn new(latency: Latency) -> Self {
        Self {
            pace: Pace::between(latency, BYTES_PER_SECOND_MIN, BYTES_PER_SECOND_MAX),
            sent: 0,
            due: Duration::ZERO,
        }
    }

    fn pause(&mut self, bytes: u64, now: Duration) -> Duration {
        self.sent += bytes;
        if self.sent >= LOOK_BYTES {
            self.sent = 0;
            self.pace.look();
        }
        let due = self.due.max(now.saturating_sub(CATCHING_UP));
        self.due = due + self.pace.time_for(bytes);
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

    const PIECE: u64 = 256 << 10;

    fn takes(bytes: u64, time_per_chunk: Duration, wal_latency: Duration) -> Duration {
        let latency = Latency::default();
        (0..100).for_each(|_| latency.observe(Duration::from_micros(300)));
        let _work = latency.disturb();
        let mut schedule = Schedule::new(latency.clone());
        let mut now = Duration::ZERO;
        for _ in 0..bytes / PIECE {
            latency.observe(wal_latency);
            now += schedule.pause(PIECE, now);
            now += time_per_chunk;
        }
        now
    }

    #[test]
    fn a_state_is_sent_no_faster_than_the_limit_and_no_slower_when_clients_do_not_notice() {
        let quick = Duration::from_micros(300);
        for work in [0, 50, 200] {
            let took = takes(1 << 30, Duration::from_micros(work), quick);
            assert!(took >= Duration::from_millis(970), "{took:?} for 1 GiB");
            assert!(took <= Duration::from_millis(1_100), "{took:?} for 1 GiB");
        }
    }

    #[test]
    fn a_state_is_sent_slower_while_clients_notice() {
        let took = takes(1 << 30, Duration::ZERO, Duration::from_millis(5));
        assert!(took > Duration::from_secs(40), "{took:?} for 1 GiB");
    }

    #[test]
    fn a_few_clients_are_noticed_as_well_as_many() {
        let latency = Latency::default();
        (0..100).for_each(|_| latency.observe(Duration::from_micros(300)));
        let _work = latency.disturb();
        let mut schedule = Schedule::new(latency.clone());
        let (mut now, mut group) = (Duration::ZERO, Duration::ZERO);
        for _ in 0..(256 << 20) / PIECE {
            // 200 WAL writes per second.
            while group <= now {
                latency.observe(Duration::from_millis(5));
                group += Duration::from_millis(5);
            }
            now += schedule.pause(PIECE, now);
        }
        assert!(now > Duration::from_secs(2), "{now:?} for 256 MiB");
    }

    #[test]
    fn time_that_a_slow_peer_took_is_not_made_up_for_at_once() {
        let mut schedule = Schedule::new(Latency::default());
        let minute = Duration::from_secs(60);
        schedule.pause(PIECE, Duration::ZERO);
        let paused: Duration = (0..256)
            .map(|_| schedule.pause(PIECE, minute))
            .max()
            .unwrap_or_default();
        assert!(paused > Duration::from_millis(30), "{paused:?} for 64 MiB");
    }
}
