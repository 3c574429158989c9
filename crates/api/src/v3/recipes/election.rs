//! The election service.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, ResponseHeader, TxnRequest, TxnResponse,
};
use kvorum_proto::mvccpb::KeyValue;
use kvorum_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};

use super::queue::{LockQueueEntry, lock_queue_key_prefix, to_request_op};
use super::session::{self, RecipeCallContext};
use crate::v3::task_stream::PacedReplies;
use crate::v3::{decode, decode_or_reject, ok_response};
use kvorum_transport::{Code, ReplyBody, ReplySink, Status};

fn missing_leader_field_error() -> Status {
    Status::new(Code::Unknown, "\"leader\" field must be provided")
}

pub(in crate::v3) fn campaign(session: RecipeCallContext, message: Bytes, reply: ReplySink) {
    let request: CampaignRequest = decode_or_reject!(message, reply);
    Arc::clone(&session.api).respond_from_task_unless_canceled(reply, async move {
        let (entry, key) = campaign_until_elected(&session, request).await?;
        Ok(move || {
            let response = ok_response(&CampaignResponse {
                // The revision at which the candidate joined the election queue, not the one at which it won.
                header: Some(session.api.member.response_header(entry.enqueued_at)),
                leader: Some(key),
            });
            entry.disable_key_deletion_on_drop();
            response
        })
    });
}

async fn campaign_until_elected(
    session: &RecipeCallContext,
    request: CampaignRequest,
) -> Result<(LockQueueEntry, LeaderKey), Status> {
    let lease = session
        .use_or_grant_lease(&request.name, request.lease)
        .await?;
    let entry =
        LockQueueEntry::enqueue(session, &request.name, lease, request.value.clone()).await?;
    let key = LeaderKey {
        name: request.name,
        key: entry.key.clone(),
        rev: entry.revision,
        lease: lease.0,
    };
    // An election candidate that is already queued proclaims its new value.
    if entry
        .existing
        .as_ref()
        .is_some_and(|pair| pair.value != request.value)
    {
        write_value_if_leader(session, &key, request.value).await?;
    }
    if !entry.wait_for_turn().await? {
        return Err(Status::new(Code::Unknown, "election: session is expired"));
    }
    Ok((entry, key))
}

/// Updates the election leader's value, if that candidate still leads.
async fn write_value_if_leader(
    session: &RecipeCallContext,
    leader: &LeaderKey,
    value: Bytes,
) -> Result<ResponseHeader, Status> {
    let put = PutRequest {
        lease: leader.lease,
        ..PutRequest::for_key(leader.key.clone(), value)
    };
    let response = txn_if_still_leader(session, leader, Request::RequestPut(put)).await?;
    if response.succeeded {
        Ok(txn_response_header(session, &response))
    } else {
        Err(Status::new(Code::Unknown, "election: not leader"))
    }
}

/// Runs `request` only if the election leader's key still has the create revision from its campaign.
async fn txn_if_still_leader(
    session: &RecipeCallContext,
    leader: &LeaderKey,
    request: Request,
) -> Result<TxnResponse, Status> {
    let request = TxnRequest {
        compare: vec![session::compare_create_revision(&leader.key, leader.rev)],
        success: vec![to_request_op(request)],
        failure: Vec::new(),
    };
    kvorum_member::check::txn(&request, usize::MAX).map_err(session::recipe_error_status)?;
    session.txn(request).await
}

fn txn_response_header(session: &RecipeCallContext, response: &TxnResponse) -> ResponseHeader {
    session
        .api
        .member
        .response_header(response.header.unwrap_or_default().revision)
}

pub(in crate::v3) fn proclaim(session: RecipeCallContext, message: Bytes, reply: ReplySink) {
    let request: ProclaimRequest = decode_or_reject!(message, reply);
    let Some(mut leader) = request.leader else {
        return reply.send(Err(missing_leader_field_error()));
    };
    Arc::clone(&session.api).respond_from_task(reply, |_| async move {
        // An election leader key without a lease gets a new lease, as in Campaign.
        leader.lease = session
            .use_or_grant_lease(&leader.name, leader.lease)
            .await?
            .0;
        let header = write_value_if_leader(&session, &leader, request.value).await?;
        ok_response(&ProclaimResponse {
            header: Some(header),
        })
    });
}

pub(in crate::v3) fn resign(session: RecipeCallContext, message: Bytes, reply: ReplySink) {
    let request: ResignRequest = decode_or_reject!(message, reply);
    let Some(leader) = request.leader else {
        return reply.send(Err(missing_leader_field_error()));
    };
    Arc::clone(&session.api).respond_from_task(reply, |_| async move {
        let delete = DeleteRangeRequest::for_key(leader.key.clone());
        let response =
            txn_if_still_leader(&session, &leader, Request::RequestDeleteRange(delete)).await?;
        ok_response(&ResignResponse {
            header: Some(txn_response_header(&session, &response)),
        })
    });
}

pub(in crate::v3) fn leader(session: RecipeCallContext, message: Bytes, reply: ReplySink) {
    let request: LeaderRequest = decode_or_reject!(message, reply);
    Arc::clone(&session.api).respond_from_task(reply, |_| async move {
        let (header, pair) =
            read_current_leader(&session, &lock_queue_key_prefix(&request.name)).await?;
        let kv = Some(pair.ok_or_else(|| Status::new(Code::Unknown, "election: no leader"))?);
        ok_response(&LeaderResponse {
            header: Some(header),
            kv,
        })
    });
}

async fn read_current_leader(
    session: &RecipeCallContext,
    prefix: &Bytes,
) -> Result<(ResponseHeader, Option<KeyValue>), Status> {
    let response = session.range(&session::oldest_key_request(prefix)).await?;
    Ok((
        response.header.unwrap_or_default(),
        response.kvs.into_iter().next(),
    ))
}

/// Streams the current election leader and each later one. A slow client may miss intermediate leaders, but
/// never the latest.
pub(in crate::v3) async fn observe(
    session: RecipeCallContext,
    message: Bytes,
    replies: PacedReplies,
) -> Result<(), Status> {
    let request: LeaderRequest = decode(message)?;
    let prefix = lock_queue_key_prefix(&request.name);
    let mut last_sent = None;
    loop {
        // Wait for stream capacity before reading the election leader, so that the result can be sent right
        // away.
        replies.wait_for_capacity().await;
        let (header, pair) = read_current_leader(&session, &prefix).await?;
        let from = header.revision + 1;
        // Do not send the same election leader and value twice.
        if let Some(pair) = pair
            && last_sent.replace((pair.key.clone(), pair.mod_revision))
                != Some((pair.key.clone(), pair.mod_revision))
        {
            replies.sink.send(ReplyBody::from_message(&LeaderResponse {
                header: Some(header),
                kv: Some(pair),
            }));
        }
        let end = session::prefix_end(&prefix);
        session::InternalWatch::start(&session, prefix.clone(), end, from, None)
            .next()
            .await?;
    }
}
