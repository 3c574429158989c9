//! Linearizable reads: a member confirms that its newest view is current before it answers from it.

use kvorum_member::apply::RequestError;
use kvorum_transport::Turn;
use tokio::sync::oneshot;

use super::Member;
use crate::command::Command;
use crate::turn::commands_of;

impl Member {
    /// Asks at the end of `turn` whether reading the newest view is linearizable, and calls `then` when it is. `then`
    /// runs here or on the core thread and must return at once.
    pub fn read_index(
        &self,
        turn: &mut Turn,
        then: impl FnOnce(Result<(), RequestError>) + Send + 'static,
    ) {
        if self.reads_at_once() {
            return then(Ok(()));
        }
        commands_of(turn).push(Command::Read(Box::new(then)));
    }

    /// Like [`read_index`](Self::read_index), outside of a connection's turn.
    pub fn read_index_now(&self, then: impl FnOnce(Result<(), RequestError>) + Send + 'static) {
        self.in_turn(|turn| self.read_index(turn, then));
    }

    /// Waits until reading the newest view is linearizable.
    ///
    /// # Errors
    ///
    /// The reason why it cannot be confirmed.
    pub async fn confirm_read(&self) -> Result<(), RequestError> {
        let (sender, receiver) = oneshot::channel();
        self.read_index_now(move |confirmed| _ = sender.send(confirmed));
        receiver.await.unwrap_or(Err(RequestError::Stopped))
    }
}
