//! Linearizable reads: a member confirms that its latest view is current before reading from it.

use kvorum_member::apply::RequestError;
use kvorum_transport::Turn;
use tokio::sync::oneshot;

use super::MemberHandle;
use crate::commands::command::CoreCommand;
use crate::commands::turn::pending_commands_mut;

impl MemberHandle {
    /// Requests a read index at the end of `turn`, and calls `callback` once the latest view is safe to read.
    /// `callback` runs on this thread or the core thread and must not block.
    pub fn read_index(
        &self,
        turn: &mut Turn,
        callback: impl FnOnce(Result<(), RequestError>) + Send + 'static,
    ) {
        if self.can_skip_read_index() {
            return callback(Ok(()));
        }
        pending_commands_mut(turn).push(CoreCommand::Read(Box::new(callback)));
    }

    /// Checks that linearizable reads work, without waiting for a client's large write. The view may still be stale.
    pub fn probe_read_index(
        &self,
        callback: impl FnOnce(Result<(), RequestError>) + Send + 'static,
    ) {
        if self.can_skip_read_index() {
            return callback(Ok(()));
        }
        self.0
            .queue
            .send(CoreCommand::HealthProbe(Box::new(callback)));
    }

    /// Waits until reading the newest view is linearizable.
    ///
    /// # Errors
    ///
    /// The read index request failed or timed out.
    pub async fn wait_for_read_index(&self) -> Result<(), RequestError> {
        let (sender, receiver) = oneshot::channel();
        let callback = move |confirmed| _ = sender.send(confirmed);
        self.run_in_new_turn(|turn| self.read_index(turn, callback));
        receiver.await.unwrap_or(Err(RequestError::Stopped))
    }
}
