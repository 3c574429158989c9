//! The time source for the state machines, which receive time as an input.

use std::time::{Duration, Instant};

use kvorum_proto::ids::Moment;

/// Converts monotonic time into [`Moment`]s since process start.
#[derive(Clone, Copy, Debug)]
pub struct MonotonicClock {
    origin: Instant,
}

impl MonotonicClock {
    /// Creates a clock with the current instant as its origin.
    #[must_use]
    pub fn start() -> Self {
        Self {
            origin: Instant::now(),
        }
    }

    /// Returns the current time.
    #[must_use]
    pub fn now(&self) -> Moment {
        Moment(self.origin.elapsed())
    }

    /// Returns the time left until `moment`, or zero if it has passed.
    #[must_use]
    pub fn duration_until(&self, moment: Moment) -> Duration {
        moment.since(self.now())
    }
}
