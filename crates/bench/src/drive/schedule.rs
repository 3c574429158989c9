//! Send times of open-loop requests.

use std::time::{Duration, Instant};

use super::RequestPacing;

pub(super) struct SendSchedule {
    interval: Option<Duration>,
    next: Instant,
    connection_index: usize,
}

impl SendSchedule {
    /// Creates a send schedule whose first request is due at `start`.
    pub(super) fn new(pace: RequestPacing, start: Instant) -> Self {
        Self {
            interval: match pace {
                RequestPacing::Closed => None,
                RequestPacing::Open(interval) => Some(interval),
            },
            next: start,
            connection_index: 0,
        }
    }

    pub(super) fn time_until_next(&self, now: Instant) -> Duration {
        match self.interval {
            Some(_) => self.next.saturating_duration_since(now),
            None => Duration::MAX,
        }
    }

    /// Returns the next request's scheduled time if it has been reached.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<Instant> {
        let interval = self.interval?;
        let due = self.next;
        (due <= now).then(|| {
            self.next += interval;
            due
        })
    }

    /// Picks connections round-robin.
    pub(super) fn next_connection_index(&mut self, connections: usize) -> usize {
        self.connection_index = (self.connection_index + 1) % connections;
        self.connection_index
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::super::RequestPacing;
    use super::SendSchedule;

    #[test]
    fn open_loop_keeps_schedule_when_polled_late() {
        let start = Instant::now();
        let mut due = SendSchedule::new(RequestPacing::Open(Duration::from_millis(10)), start);
        let late = start + Duration::from_millis(25);
        let times: Vec<_> = std::iter::from_fn(|| due.pop_due(late))
            .map(|time| time - start)
            .collect();
        assert_eq!(times, [0, 10, 20].map(Duration::from_millis));
        assert_eq!(due.time_until_next(late), Duration::from_millis(5));
    }
}
