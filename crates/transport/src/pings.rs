//! Rate limit for client pings.

use std::time::{Duration, Instant};

/// Minimum ping interval for a client without open calls.
/// Source: grpc-go `internal/transport/http2_server.go`, `defaultPingTimeout`.
const IDLE_PING_INTERVAL: Duration = Duration::from_secs(2 * 60 * 60);

/// Pings that may come too early before the connection is closed. Source: as above, `maxPingStrikes`.
const PING_STRIKES_MAX: u32 = 2;

/// Counts a client's early pings. Any response resets the count, because clients ping after receiving data to
/// estimate bandwidth.
pub(super) struct PingRateLimiter {
    /// Minimum interval between client pings. Zero disables the limit.
    min_time: Duration,
    last: Option<Instant>,
    strikes: u32,
    response_sent: bool,
}

impl PingRateLimiter {
    pub(super) fn new(min_time: Duration) -> Self {
        Self {
            min_time,
            last: None,
            strikes: 0,
            response_sent: false,
        }
    }

    /// Resets the count of excess pings after the server has written headers or data.
    pub(super) fn reset_strikes(&mut self) {
        self.response_sent = true;
    }

    /// Records a client ping. Returns whether the client must be disconnected.
    pub(super) fn record_ping_and_check_if_excessive(
        &mut self,
        now: Instant,
        calls_open: bool,
    ) -> bool {
        if self.min_time.is_zero() {
            return false;
        }
        let last = self.last.replace(now);
        if std::mem::take(&mut self.response_sent) {
            self.strikes = 0;
            return false;
        }
        let interval = if calls_open {
            self.min_time
        } else {
            IDLE_PING_INTERVAL
        };
        let early = last.is_some_and(|last| now.saturating_duration_since(last) < interval);
        self.strikes += u32::from(early);
        self.strikes > PING_STRIKES_MAX
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::PingRateLimiter;

    /// Pings at `seconds` and returns the index of the ping that closes the connection.
    fn first_rejected_ping(
        min_seconds: u64,
        calls_open: bool,
        respond_before: &[usize],
        seconds: &[u64],
    ) -> Option<usize> {
        let mut guard = PingRateLimiter::new(Duration::from_secs(min_seconds));
        let start = Instant::now();
        seconds.iter().enumerate().position(|(index, second)| {
            if respond_before.contains(&index) {
                guard.reset_strikes();
            }
            guard.record_ping_and_check_if_excessive(
                start + Duration::from_secs(*second),
                calls_open,
            )
        })
    }

    #[test]
    fn third_early_ping_closes_the_connection() {
        assert_eq!(first_rejected_ping(5, true, &[], &[0, 1, 2, 3, 4]), Some(3));
        assert_eq!(
            first_rejected_ping(5, true, &[], &[0, 5, 10, 15, 20, 25]),
            None
        );
        assert_eq!(
            first_rejected_ping(5, true, &[], &[0, 1, 10, 11, 20, 21]),
            Some(5)
        );
    }

    #[test]
    fn idle_connection_may_ping_only_every_two_hours() {
        assert_eq!(
            first_rejected_ping(5, false, &[], &[0, 10, 20, 30, 40]),
            Some(3)
        );
        assert_eq!(
            first_rejected_ping(5, false, &[], &[0, 7200, 14400, 21600]),
            None
        );
    }

    #[test]
    fn sending_a_response_resets_ping_strikes() {
        assert_eq!(
            first_rejected_ping(5, true, &[2, 4, 6], &[0, 1, 2, 3, 4, 5, 6, 7]),
            None
        );
    }

    #[test]
    fn zero_interval_disables_the_ping_limit() {
        assert_eq!(first_rejected_ping(0, true, &[], &[0, 0, 0, 0, 0, 0]), None);
    }
}
