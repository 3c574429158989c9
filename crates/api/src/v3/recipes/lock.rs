//! The lock service.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::DeleteRangeRequest;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

use super::queue::{LEASE_TTL_SECONDS, Place};
use super::session::{self, Session};
use crate::v3::{body, decode_or_answer};
use kvorum_transport::{Code, ReplySink, Status};

pub(in crate::v3) fn lock(session: Session, message: Bytes, reply: ReplySink) {
    let request: LockRequest = decode_or_answer!(message, reply);
    Arc::clone(&session.api).hand_over_by_task(reply, async move {
        let entry = take(&session, request).await?;
        Ok(move || {
            let response = body(&LockResponse {
                header: Some(
                    session
                        .api
                        .member
                        .header(session.api.member.view().current_revision()),
                ),
                key: entry.key.clone(),
            });
            entry.keep();
            response
        })
    });
}

async fn take(session: &Session, request: LockRequest) -> Result<Place, Status> {
    let lease = session
        .lease_or_new(request.lease, LEASE_TTL_SECONDS)
        .await?;
    let entry = Place::take(session, &request.name, lease, Bytes::new()).await?;
    entry.wait_for_turn().await?;
    if !entry.is_held().await? {
        return Err(Status::new(Code::Unknown, "mutex: session is expired"));
    }
    Ok(entry)
}

pub(in crate::v3) fn unlock(session: Session, message: Bytes, reply: ReplySink) {
    let request: UnlockRequest = decode_or_answer!(message, reply);
    let delete = DeleteRangeRequest {
        key: request.key,
        ..DeleteRangeRequest::default()
    };
    if let Err(error) = kvorum_member::check::delete_range(&delete) {
        return reply.send(Err(session::refusal(error)));
    }
    let deleted = session.propose(Payload::DeleteRange(delete));
    Arc::clone(&session.api).answer_by_task(reply, async move {
        let response = deleted.await?;
        body(&UnlockResponse {
            header: Some(session.api.member.header(response.revision())),
        })
    });
}
