//! Lets a command clean up after a stop signal.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use kvorum_cli::CommandError;
use kvorum_cli::process::{self, Interception, SIGHUP, SIGINT, SIGQUIT, SIGTERM, StopSignal};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// A further signal ends a command that is still cleaning up, once this time has passed since the first.
/// `timeout` and `sudo` can deliver one signal twice in a row.
const REPEAT_PAUSE_MIN: Duration = Duration::from_secs(1);

/// Receives stop signals while it exists. Afterwards, they end the process again.
pub(crate) struct ShutdownSignal {
    _interception: Interception,
    received: UnboundedReceiver<StopSignal>,
    first_at: Arc<Mutex<Option<Instant>>>,
}

impl ShutdownSignal {
    /// Receives SIGINT and SIGTERM.
    pub(crate) fn new() -> Result<Self, CommandError> {
        Self::of(&[SIGINT, SIGTERM])
    }

    /// Receives all stop signals, for a command that has to restore the terminal's modes.
    pub(crate) fn of_any_kind() -> Result<Self, CommandError> {
        Self::of(&[SIGHUP, SIGINT, SIGQUIT, SIGTERM])
    }

    fn of(wanted: &'static [i32]) -> Result<Self, CommandError> {
        let (sender, received) = unbounded_channel();
        let first_at = Arc::<Mutex<Option<Instant>>>::default();
        let shared = Arc::clone(&first_at);
        let interception = process::intercept(move |signal| {
            let mut first_at = shared.lock().unwrap_or_else(PoisonError::into_inner);
            wanted.contains(&signal.number)
                && first_at.get_or_insert_with(Instant::now).elapsed() < REPEAT_PAUSE_MIN
                && sender.send(signal).is_ok()
        });
        Ok(Self {
            _interception: interception.map_err(|it| CommandError::error(it.to_string()))?,
            received,
            first_at,
        })
    }

    pub(crate) async fn wait_for_signal(&mut self) {
        self.received.recv().await;
    }

    /// Returns the next signal, for a caller that passes it on. A further one is then received too.
    pub(crate) async fn take_to_pass_on(&mut self) -> StopSignal {
        let signal = self.received.recv().await;
        *self.first_at.lock().unwrap_or_else(PoisonError::into_inner) = None;
        signal.expect("the interception holds the sender")
    }
}
