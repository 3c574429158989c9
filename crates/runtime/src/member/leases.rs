//! Lease requests that need the lease expiry times kept by the leader.

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_member::lease;
use kvorum_proto::ids::LeaseId;
use kvorum_transport::Turn;
use tokio::sync::oneshot;

use super::MemberHandle;
use crate::commands::command::{CoreCommand, LeaseRequest};
use crate::commands::renewal::Renewal;
use crate::commands::turn::pending_commands_mut;
use crate::commands::waiters::{LeaseResult, LeaseWaiter};

impl MemberHandle {
    /// Generates a lease id for a client that did not supply one.
    #[must_use]
    pub fn next_lease_id(&self) -> LeaseId {
        self.0.request_ids.next_lease_id()
    }

    /// Sends a lease request. `callback` runs on the core thread.
    pub fn send_lease_request(
        &self,
        id: LeaseId,
        request: LeaseRequest,
        callback: impl FnOnce(LeaseResult) + Send + 'static,
    ) {
        let callback = LeaseWaiter::Callback(Box::new(callback));
        self.0.queue.send(CoreCommand::Lease {
            id,
            request,
            waiter: callback,
        });
    }

    /// Queues a lease request for the end of `turn`. `waiter` gets the response on the core thread.
    pub fn queue_lease_request(
        &self,
        turn: &mut Turn,
        id: LeaseId,
        request: LeaseRequest,
        waiter: LeaseWaiter,
    ) {
        pending_commands_mut(turn).push(CoreCommand::Lease {
            id,
            request,
            waiter,
        });
    }

    /// Has the leader renew a lease. `waiter` gets its TTL, or an error if no leader has answered in time.
    pub fn forward_keep_alive(&self, id: LeaseId, waiter: LeaseWaiter) {
        self.queue_renewal(Renewal::new(id, waiter, self.0.settings.request_timeout));
    }

    pub(crate) fn queue_renewal(&self, renewal: Renewal) {
        if let Err(refused) = self.0.renewals.send(renewal) {
            refused.0.answer(Err(RequestError::Stopped));
        }
    }

    /// Sends a lease request and waits for the response.
    ///
    /// # Errors
    ///
    /// The member is stopping.
    pub(crate) async fn send_lease_request_and_wait(
        &self,
        id: LeaseId,
        request: LeaseRequest,
    ) -> Result<lease::LeaseOutput, RequestError> {
        let (sender, receiver) = oneshot::channel();
        self.send_lease_request(id, request, move |response| _ = sender.send(response));
        receiver.await.unwrap_or(Err(RequestError::Stopped))
    }

    /// The keys that are attached to a lease.
    pub(crate) async fn lease_keys(&self, id: LeaseId) -> Vec<Bytes> {
        let keys = self.query_core(move |core| {
            let grant = core.applied_state().grants().lease(id)?;
            Some(grant.keys().map(Bytes::copy_from_slice).collect())
        });
        keys.await.flatten().unwrap_or_default()
    }
}
