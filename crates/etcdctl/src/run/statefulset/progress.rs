//! The pause between two attempts of a step.

use std::time::Duration;

use kvorum_cli::print_stderr;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Logs why a step is waiting, whenever the reason changes.
#[derive(Default)]
pub(super) struct Progress {
    reason: String,
}

impl Progress {
    pub(super) async fn pause(&mut self, reason: String) {
        if reason != self.reason {
            print_stderr(&format!("Waiting: {reason}"));
            self.reason = reason;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
