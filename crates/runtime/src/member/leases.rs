//! Lease requests that need the deadlines kept by the leader.

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_member::lease;
use kvorum_proto::ids::LeaseId;
use kvorum_transport::Turn;
use tokio::sync::oneshot;

use super::Member;
use crate::command::{Command, LeaseQuestion};
use crate::turn::commands_of;
use crate::waiters::{LeaseAnswer, LeaseWaiter};

impl Member {
    /// Generates a lease id for a client that did not supply one.
    #[must_use]
    pub fn next_lease_id(&self) -> LeaseId {
        self.0.request_ids.next_lease()
    }

    /// Sends a lease request. `callback` runs on the core thread.
    pub fn ask_lease(
        &self,
        id: LeaseId,
        make_input: LeaseQuestion,
        callback: impl FnOnce(LeaseAnswer) + Send + 'static,
    ) {
        let callback = LeaseWaiter::Other(Box::new(callback));
        self.0.queue.send(Command::Lease { id, ask: make_input, then: callback });
    }

    /// Queues a lease request for the end of `turn`. `waiter` gets the response on the core thread.
    pub fn ask_lease_for(
        &self,
        turn: &mut Turn,
        id: LeaseId,
        make_input: LeaseQuestion,
        waiter: LeaseWaiter,
    ) {
        commands_of(turn).push(Command::Lease { id, ask: make_input, then: waiter });
    }

    /// Sends a lease request and waits for the response.
    ///
    /// # Errors
    ///
    /// The member is stopping.
    pub(crate) async fn lease_answer(
        &self,
        id: LeaseId,
        make_input: LeaseQuestion,
    ) -> Result<lease::Output, RequestError> {
        let (sender, receiver) = oneshot::channel();
        self.ask_lease(id, make_input, move |response| _ = sender.send(response));
        receiver.await.unwrap_or(Err(RequestError::Stopped))
    }

    /// The keys that are attached to a lease.
    pub(crate) async fn lease_keys(&self, id: LeaseId) -> Vec<Bytes> {
        let (sender, receiver) = oneshot::channel();
        self.inspect(move |core, _| {
            let grant = core.apply().grants().lease(id);
            let keys = grant.map(|grant| grant.keys().cloned().collect());
            let _ = sender.send(keys.unwrap_or_default());
        });
        receiver.await.unwrap_or_default()
    }
}
