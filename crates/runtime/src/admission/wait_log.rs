//! Tells the operator why a member is waiting, without a line for each attempt.

use std::time::{Duration, Instant};

use tracing::warn;

const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// The last reason that was logged, and when.
#[derive(Default)]
pub(super) struct WaitLog(Option<(String, Instant)>);

impl WaitLog {
    pub(super) fn report(&mut self, reason: String) {
        let last = self.0.as_ref();
        if last.is_none_or(|(last, at)| *last != reason || at.elapsed() >= REPEAT_INTERVAL) {
            warn!(reason, "waiting to join the cluster");
            self.0 = Some((reason, Instant::now()));
        }
    }
}
