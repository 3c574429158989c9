//! The queue of keys under a lock's or election's prefix. The oldest key is the owner.

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_member::auth::Principal;
use kvorum_mvcc::Interval;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::response_op::Response;
use kvorum_proto::etcdserverpb::watch_create_request::FilterType;
use kvorum_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use kvorum_proto::ids::LeaseId;
use kvorum_proto::mvccpb::{KeyValue, event};
use tokio::sync::oneshot;

use super::session::{self, RecipeCallContext};
use kvorum_transport::Status;

/// One caller's key in the queue of a lock or election.
pub(super) struct LockQueueEntry {
    session: RecipeCallContext,
    pub(super) prefix: Bytes,
    pub(super) key: Bytes,
    /// The create revision of the caller's key, which determines its place in the lock queue.
    pub(super) revision: i64,
    /// The store's revision when the caller's lock queue key was created or found.
    pub(super) enqueued_at: i64,
    /// The stored key-value pair, if the caller's lock queue key already existed.
    pub(super) existing: Option<KeyValue>,
    /// Whether the caller's key already owned the lock before this call.
    was_owner: bool,
    delete_on_drop: bool,
}

pub(super) fn lock_queue_key_prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

impl LockQueueEntry {
    /// Joins the lock or election queue, or finds this lease's existing entry.
    ///
    /// If the caller cancels, the transaction still completes and a newly created key is deleted. An existing
    /// key is kept, because it may be a lock that the caller holds.
    pub(super) async fn enqueue(
        session: &RecipeCallContext,
        name: &[u8],
        lease: LeaseId,
        value: Bytes,
    ) -> Result<Self, Status> {
        let (sender, receiver) = oneshot::channel();
        let creation =
            Self::create_or_find_key(session.clone(), lock_queue_key_prefix(name), lease, value);
        session
            .api
            .tasks
            .spawn(async move { drop(sender.send(creation.await)) });
        let stopped = || Err(session::recipe_error_status(RequestError::Stopped));
        let mut entry = receiver.await.unwrap_or_else(|_| stopped())?;
        // A repeated call that fails must not take the lock from the earlier call that holds it.
        entry.delete_on_drop = !entry.was_owner;
        Ok(entry)
    }

    async fn create_or_find_key(
        session: RecipeCallContext,
        prefix: Bytes,
        lease: LeaseId,
        value: Bytes,
    ) -> Result<Self, Status> {
        let key: Bytes = [&prefix[..], format!("{lease}").as_bytes()].concat().into();
        let put = PutRequest {
            lease: lease.0,
            ..PutRequest::for_key(key.clone(), value)
        };
        let get = RangeRequest::for_key(key.clone());
        // This read makes the transaction fail before it writes if the caller may not read the queue.
        let owner = session::oldest_key_request(&prefix);
        let response = session
            .txn(TxnRequest {
                compare: vec![session::compare_create_revision(&key, 0)],
                success: vec![to_request_op(Request::RequestPut(put))],
                failure: [get, owner]
                    .map(Request::RequestRange)
                    .map(to_request_op)
                    .into(),
            })
            .await?;
        let enqueued_at = response.header.unwrap_or_default().revision;
        let mut entry = Self {
            session,
            prefix,
            key,
            revision: enqueued_at,
            enqueued_at,
            existing: None,
            was_owner: false,
            delete_on_drop: response.succeeded,
        };
        if !response.succeeded {
            let mut found = response.responses.into_iter().map(|op| match op.response {
                Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
                _ => None,
            });
            let (existing, owner) = (found.next().flatten(), found.next().flatten());
            entry.was_owner = owner.is_some_and(|owner| owner.key == entry.key);
            entry.revision = existing.as_ref().map_or(0, |pair| pair.create_revision);
            entry.existing = existing;
        }
        Ok(entry)
    }

    /// Waits until all older keys are gone. Returns false if the caller's own key is gone too, for example
    /// because its lease has expired: the next in the queue has its turn then.
    pub(super) async fn wait_for_turn(&self) -> Result<bool, Status> {
        self.wait_until_first_in_queue().await?;
        self.key_still_exists().await
    }

    async fn wait_until_first_in_queue(&self) -> Result<(), Status> {
        let order = self.session.api.queue_orders.join(&self.prefix);
        loop {
            let mut queue = session::oldest_key_request(&self.prefix);
            let view = self.session.view_for_reading(&mut queue).await?;
            let keys = Interval::from_wire(queue.key, queue.range_end);
            let last = order.last_created_before(&view, &keys, self.revision);
            let Some(last) = last.map_err(session::recipe_error_status)? else {
                return Ok(());
            };
            let from = view.current_revision() + 1;
            // A view would keep old data in memory for the whole wait.
            drop(view);
            self.wait_until_deleted(last, from).await?;
        }
    }

    async fn wait_until_deleted(&self, key: Bytes, from: i64) -> Result<(), Status> {
        let filter = Some(FilterType::Noput);
        let mut watch =
            session::InternalWatch::start(&self.session, key, Bytes::new(), from, filter);
        loop {
            let response = watch.next().await?;
            let is_delete = |event: &kvorum_proto::mvccpb::Event| {
                event.r#type == event::EventType::Delete as i32
            };
            // A watch is canceled when its permission is revoked. The next range reports that.
            if response.canceled || response.events.iter().any(is_delete) {
                return Ok(());
            }
        }
    }

    /// False if the caller's lock queue key was deleted, even if it has since been recreated.
    async fn key_still_exists(&self) -> Result<bool, Status> {
        let request = RangeRequest::for_key(self.key.clone());
        let response = self.session.range(&request).await?;
        Ok(response
            .kvs
            .first()
            .is_some_and(|pair| pair.create_revision == self.revision))
    }

    pub(super) fn disable_key_deletion_on_drop(mut self) {
        self.delete_on_drop = false;
    }
}

impl Drop for LockQueueEntry {
    fn drop(&mut self) {
        if self.delete_on_drop {
            let delete = DeleteRangeRequest::for_key(self.key.clone());
            // A later call with the same lease may have recreated the key, and may hold the lock with it.
            let txn = TxnRequest {
                compare: vec![session::compare_create_revision(&self.key, self.revision)],
                success: vec![to_request_op(Request::RequestDeleteRange(delete))],
                failure: Vec::new(),
            };
            // Delete the lock queue key with the server's permissions: the caller may have lost its
            // permission, and its key would block the queue.
            let member = &self.session.api.member;
            drop(member.propose_as(Principal::SERVER, Payload::Txn(txn)));
        }
    }
}

pub(super) fn to_request_op(request: Request) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}
