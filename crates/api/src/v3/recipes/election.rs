//! The election service.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::range_request::SortOrder;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, ResponseHeader, TxnRequest, TxnResponse,
};
use kvorum_proto::ids::LeaseId;
use kvorum_proto::mvccpb::KeyValue;
use kvorum_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use tokio::sync::Notify;

use super::queue::{LEASE_TTL_SECONDS, Place, operation, prefix};
use super::session::{self, Session};
use crate::v3::{body, decode, decode_or_answer};
use kvorum_transport::{Body, Code, Credit, ReplySink, RequestStream, Status, StreamSink, Turn};

fn not_leader() -> Status {
    Status::new(Code::Unknown, "election: not leader")
}

fn missing_leader() -> Status {
    Status::new(Code::Unknown, "\"leader\" field must be provided")
}

pub(in crate::v3) fn campaign(session: Session, message: Bytes, reply: ReplySink) {
    let request: CampaignRequest = decode_or_answer!(message, reply);
    Arc::clone(&session.api).hand_over_by_task(reply, async move {
        let (entry, key) = run(&session, request).await?;
        Ok(move || {
            let response = body(&CampaignResponse {
                // The revision at which the candidate joined the queue, not the one at which it won.
                header: Some(session.api.member.header(entry.taken_at)),
                leader: Some(key),
            });
            entry.keep();
            response
        })
    });
}

async fn run(session: &Session, request: CampaignRequest) -> Result<(Place, LeaderKey), Status> {
    let lease = session
        .lease_or_new(request.lease, LEASE_TTL_SECONDS)
        .await?;
    let entry = Place::take(session, &request.name, lease, request.value.clone()).await?;
    let key = LeaderKey {
        name: request.name,
        key: entry.key.clone(),
        rev: entry.revision,
        lease: lease.0,
    };
    // A candidate that is already queued proclaims its new value.
    if entry
        .found
        .as_ref()
        .is_some_and(|pair| pair.value != request.value)
    {
        write_value(session, &key, request.value).await?;
    }
    entry.wait_for_turn().await?;
    Ok((entry, key))
}

/// Writes the leader's value if it still leads.
async fn write_value(
    session: &Session,
    leader: &LeaderKey,
    value: Bytes,
) -> Result<ResponseHeader, Status> {
    let put = PutRequest {
        key: leader.key.clone(),
        value,
        lease: LeaseId(leader.lease).0,
        ..PutRequest::default()
    };
    let response = guarded(session, leader, Request::RequestPut(put)).await?;
    if response.succeeded {
        Ok(header(session, &response))
    } else {
        Err(not_leader())
    }
}

/// Runs `request` only if the leader's key still has the create revision from its campaign.
async fn guarded(
    session: &Session,
    leader: &LeaderKey,
    request: Request,
) -> Result<TxnResponse, Status> {
    let request = TxnRequest {
        compare: vec![session::created_at(&leader.key, leader.rev)],
        success: vec![operation(request)],
        failure: Vec::new(),
    };
    kvorum_member::check::txn(&request, usize::MAX).map_err(session::refusal)?;
    session.txn(request).await
}

fn header(session: &Session, response: &TxnResponse) -> ResponseHeader {
    session
        .api
        .member
        .header(response.header.unwrap_or_default().revision)
}

pub(in crate::v3) fn proclaim(session: Session, message: Bytes, reply: ReplySink) {
    let request: ProclaimRequest = decode_or_answer!(message, reply);
    let Some(mut leader) = request.leader else {
        return reply.send(Err(missing_leader()));
    };
    Arc::clone(&session.api).answer_by_task(reply, async move {
        // A leader key without a lease gets a new one, as in Campaign.
        leader.lease = session
            .lease_or_new(leader.lease, LEASE_TTL_SECONDS)
            .await?
            .0;
        let header = write_value(&session, &leader, request.value).await?;
        body(&ProclaimResponse {
            header: Some(header),
        })
    });
}

pub(in crate::v3) fn resign(session: Session, message: Bytes, reply: ReplySink) {
    let request: ResignRequest = decode_or_answer!(message, reply);
    let Some(leader) = request.leader else {
        return reply.send(Err(missing_leader()));
    };
    Arc::clone(&session.api).answer_by_task(reply, async move {
        let delete = DeleteRangeRequest {
            key: leader.key.clone(),
            ..DeleteRangeRequest::default()
        };
        let response = guarded(&session, &leader, Request::RequestDeleteRange(delete)).await?;
        body(&ResignResponse {
            header: Some(header(&session, &response)),
        })
    });
}

pub(in crate::v3) fn leader(session: Session, message: Bytes, reply: ReplySink) {
    let request: LeaderRequest = decode_or_answer!(message, reply);
    Arc::clone(&session.api).answer_by_task(reply, async move {
        let (header, pair) = first(&session, &prefix(&request.name)).await?;
        let kv = Some(pair.ok_or_else(|| Status::new(Code::Unknown, "election: no leader"))?);
        body(&LeaderResponse {
            header: Some(header),
            kv,
        })
    });
}

async fn first(
    session: &Session,
    prefix: &Bytes,
) -> Result<(ResponseHeader, Option<KeyValue>), Status> {
    let response = session
        .range(&session::by_creation(prefix, SortOrder::Ascend, 0))
        .await?;
    Ok((
        response.header.unwrap_or_default(),
        response.kvs.into_iter().next(),
    ))
}

/// Streams the current leader and each later one. A slow client may miss intermediate leaders, but never the
/// latest.
pub(in crate::v3) struct Observe {
    session: Session,
    replies: StreamSink,
    room: Arc<Notify>,
    task: Option<tokio::task::JoinHandle<()>>,
}

impl Observe {
    pub(in crate::v3) fn new(session: Session, replies: StreamSink) -> Self {
        Self {
            session,
            replies,
            room: Arc::new(Notify::new()),
            task: None,
        }
    }
}

impl RequestStream for Observe {
    fn message(&mut self, _turn: &mut Turn, message: Bytes, _credit: Credit) {
        let request: Result<LeaderRequest, Status> = decode(message);
        let request = match request {
            Ok(request) => request,
            Err(malformed) => return self.replies.finish(Err(malformed)),
        };
        let (session, replies) = (self.session.clone(), self.replies.clone());
        let capacity_freed = Arc::clone(&self.room);
        self.task = Some(self.session.api.runtime.spawn(async move {
            if let Err(error) = observe(&session, &prefix(&request.name), &replies, &capacity_freed).await {
                replies.finish(Err(error));
            }
        }));
    }

    fn finished(&mut self, _turn: &mut Turn) {}

    fn room(&mut self) {
        self.room.notify_one();
    }

    fn closed(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
    }
}

async fn observe(
    session: &Session,
    prefix: &Bytes,
    replies: &StreamSink,
    capacity_freed: &Notify,
) -> Result<(), Status> {
    let mut last_sent = None;
    loop {
        // Wait for capacity before reading, so that the result can be sent right away.
        while replies.room().is_empty() {
            capacity_freed.notified().await;
        }
        let (header, pair) = first(session, prefix).await?;
        let from = header.revision + 1;
        // Skip duplicates.
        if let Some(pair) = pair
            && last_sent.replace((pair.key.clone(), pair.mod_revision))
                != Some((pair.key.clone(), pair.mod_revision))
        {
            replies.send(Body::from_message(&LeaderResponse {
                header: Some(header),
                kv: Some(pair),
            }));
        }
        let end = session::prefix_end(prefix);
        session::Watch::start(session, prefix.clone(), end, from, None)
            .next()
            .await?;
    }
}
