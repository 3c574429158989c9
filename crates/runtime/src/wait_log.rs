//! Tells the operator why a member is waiting, without a line for each attempt.

use std::time::{Duration, Instant};

use tracing::warn;

const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Logs each new reason at once, and repeats the last now and then.
pub struct WaitLog {
    message: &'static str,
    last: Option<(String, Instant)>,
}

impl WaitLog {
    /// `message` says what the member waits for.
    #[must_use]
    pub fn new(message: &'static str) -> Self {
        Self {
            message,
            last: None,
        }
    }

    /// Takes the reason why the latest attempt has failed.
    pub fn report(&mut self, reason: String) {
        let last = self.last.as_ref();
        if last.is_none_or(|(last, at)| *last != reason || at.elapsed() >= REPEAT_INTERVAL) {
            warn!(reason, "{}", self.message);
            self.last = Some((reason, Instant::now()));
        }
    }
}
