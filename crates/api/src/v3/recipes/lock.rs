//! The lock service.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::DeleteRangeRequest;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

use super::queue::LockQueueEntry;
use super::session::{self, RecipeCallContext};
use crate::v3::{decode_or_reject, ok_response};
use kvorum_transport::{Code, ReplySink, Status};

pub(in crate::v3) fn lock(session: RecipeCallContext, message: Bytes, reply: ReplySink) {
    let request: LockRequest = decode_or_reject!(message, reply);
    Arc::clone(&session.api).respond_from_task_unless_canceled(reply, async move {
        let LockRequest { name, lease } = request;
        let lease = session.use_or_grant_lease(&name, lease).await?;
        let entry = LockQueueEntry::enqueue(&session, &name, lease, Bytes::new()).await?;
        if !entry.wait_for_turn().await? {
            return Err(Status::new(Code::Unknown, "mutex: session is expired"));
        }
        Ok(move || {
            let member = &session.api.member;
            let response = ok_response(&LockResponse {
                header: Some(member.response_header(member.keys_view().current_revision())),
                key: entry.key.clone(),
            });
            entry.disable_key_deletion_on_drop();
            response
        })
    });
}

pub(in crate::v3) fn unlock(session: RecipeCallContext, message: Bytes, reply: ReplySink) {
    let request: UnlockRequest = decode_or_reject!(message, reply);
    let delete = DeleteRangeRequest::for_key(request.key);
    if let Err(error) = kvorum_member::check::delete_range(&delete) {
        return reply.send(Err(session::recipe_error_status(error)));
    }
    // A caller that disconnects must not cancel the release.
    Arc::clone(&session.api).tasks.spawn(async move {
        let deleted = session.propose(Payload::DeleteRange(delete)).await;
        reply.send(deleted.and_then(|response| {
            ok_response(&UnlockResponse {
                header: Some(session.api.member.response_header(response.revision())),
            })
        }));
    });
}
