//! Converts between the history's types and protobuf. Clients decode bytes and never see the member's own
//! types.

use std::time::Duration;

use bytes::Bytes;
use kvorum_member::apply::{ApplyResponse, RequestError};
use kvorum_member::auth::Principal;
use kvorum_member::check;
use kvorum_mvcc::{EventBatch, KeyEvent};
use kvorum_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::watch_create_request::FilterType;
use kvorum_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, Compare, DeleteRangeRequest, DeleteRangeResponse,
    InternalRaftRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestHeader,
    RequestOp, ResponseHeader, TxnRequest, TxnResponse, request_op, response_op,
};
use kvorum_proto::ids::{MemberId, RequestId};
use kvorum_proto::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use kvorum_proto::mvccpb::{self, KeyValue, event::EventType};
use prost::Message as _;

use crate::history::{
    ClientRequest, ClientResponse, ClientTxn, ExpectedRevision, KeySpan, KeyValuePair,
    RecordedKeyChange, RefusalReason, TxnCondition, TxnWrite, WatchFilter,
};

/// The election timeout, which determines the minimum lease TTL.
pub(super) const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Validates a request as the server does and returns its log payload.
///
/// # Errors
///
/// If validation fails.
///
/// # Panics
///
/// On a request that does not go through the log.
pub(super) fn proposal_payload(
    request: &ClientRequest,
    physical: bool,
) -> Result<Payload, RequestError> {
    Ok(match request {
        ClientRequest::Put { key, value, lease } => {
            let put = put_request(key, value, *lease);
            check::put(&put)?;
            Payload::Put(put)
        }
        ClientRequest::Delete(keys) => {
            let delete = DeleteRangeRequest {
                key: keys.start.clone(),
                range_end: keys.end.clone(),
                prev_kv: false,
            };
            check::delete_range(&delete)?;
            Payload::DeleteRange(delete)
        }
        ClientRequest::Txn(asked) => {
            let txn = txn_request(asked);
            check::txn(&txn, check::TXN_OPS_MAX_DEFAULT)?;
            Payload::Txn(txn)
        }
        ClientRequest::Grant { lease, ttl_seconds } => {
            let mut grant = LeaseGrantRequest {
                id: *lease,
                ttl: *ttl_seconds,
            };
            check::lease_grant(&mut grant, ELECTION_TIMEOUT)?;
            Payload::LeaseGrant(grant)
        }
        ClientRequest::Revoke { lease } => Payload::LeaseRevoke(LeaseRevokeRequest { id: *lease }),
        ClientRequest::Compact { revision } => Payload::Compaction(CompactionRequest {
            revision: *revision,
            physical,
        }),
        ClientRequest::Range { .. }
        | ClientRequest::KeepAlive { .. }
        | ClientRequest::TimeToLive { .. } => {
            panic!("reads and keep-alives must not be proposed to the raft log")
        }
    })
}

pub(super) fn encode_anonymous_entry(id: u64, payload: Payload) -> Bytes {
    encode_entry(Principal::ANONYMOUS.to_header(RequestId(id)), payload)
}

pub(super) fn encode_entry(header: RequestHeader, payload: Payload) -> Bytes {
    InternalRaftRequest {
        header: Some(header),
        id: 0,
        payload: Some(payload),
    }
    .encode_to_vec()
    .into()
}

pub(super) fn encode_member_attributes_entry(id: u64, member: MemberId) -> Bytes {
    let attributes = Attributes {
        name: format!("member-{member}"),
        client_urls: vec![format!("http://member-{member}:2379")],
    };
    let request = ClusterMemberAttrSetRequest {
        member_id: member.0,
        member_attributes: Some(attributes),
    };
    encode_anonymous_entry(id, Payload::ClusterMemberAttrSet(request))
}

fn put_request(key: &Bytes, value: &Bytes, lease: i64) -> PutRequest {
    PutRequest {
        key: key.clone(),
        value: value.clone(),
        lease,
        ..Default::default()
    }
}

fn request_op_from(request: request_op::Request) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

fn txn_request(request: &ClientTxn) -> TxnRequest {
    let compare = |condition: &TxnCondition| {
        let (target, union) = match condition.expected {
            ExpectedRevision::Modified(revision) => {
                (CompareTarget::Mod, TargetUnion::ModRevision(revision))
            }
            ExpectedRevision::Created(revision) => {
                let union = TargetUnion::CreateRevision(revision);
                (CompareTarget::Create, union)
            }
        };
        Compare {
            result: CompareResult::Equal as i32,
            target: target as i32,
            key: condition.key.clone(),
            range_end: Bytes::new(),
            target_union: Some(union),
        }
    };
    let write = |write: &TxnWrite| match write {
        TxnWrite::Put { key, value, lease } => request_op_from(request_op::Request::RequestPut(
            put_request(key, value, *lease),
        )),
        TxnWrite::Delete(key) => request_op_from(request_op::Request::RequestDeleteRange(
            DeleteRangeRequest {
                key: key.clone(),
                ..Default::default()
            },
        )),
    };
    let read = |condition: &TxnCondition| {
        let keys = KeySpan::single_key(condition.key.clone());
        request_op_from(request_op::Request::RequestRange(range_request(
            &keys, 0, false, 0,
        )))
    };
    TxnRequest {
        compare: request.conditions.iter().map(compare).collect(),
        success: request.writes.iter().map(write).collect(),
        failure: request.conditions.iter().map(read).collect(),
    }
}

pub(super) fn range_request(
    keys: &KeySpan,
    revision: i64,
    serializable: bool,
    limit: i64,
) -> RangeRequest {
    RangeRequest {
        key: keys.start.clone(),
        range_end: keys.end.clone(),
        revision,
        serializable,
        limit,
        ..Default::default()
    }
}

/// Encodes a response and decodes it as a client would.
///
/// # Errors
///
/// If the bytes are not a valid response to `request`.
pub(super) fn round_trip_response(
    request: &ClientRequest,
    response: &ApplyResponse,
) -> Result<ClientResponse, String> {
    let header = ResponseHeader::default();
    let mut bytes = Vec::new();
    let length = if response.has_pending_reads() {
        let (length, chunks) = response
            .encode_lazily(&header)
            .map_err(|it| it.to_string())?;
        for chunk in chunks {
            bytes.extend(chunk.map_err(|it| it.to_string())?);
        }
        length
    } else {
        response.encode(&header, &mut bytes);
        response.encoded_len(&header)
    };
    if bytes.len() != length {
        return Err(format!(
            "the response's encoded_len is {length}, but {} bytes were written",
            bytes.len()
        ));
    }
    decode_response(request, &bytes)
        .map_err(|error| format!("cannot decode the response to {request:?}: {error}"))
}

fn decode_response(
    request: &ClientRequest,
    bytes: &[u8],
) -> Result<ClientResponse, prost::DecodeError> {
    let done = |header: Option<ResponseHeader>, deleted, ttl_seconds| ClientResponse::Done {
        revision: header_revision(header),
        deleted,
        ttl_seconds,
    };
    Ok(match request {
        ClientRequest::Put { .. } => done(PutResponse::decode(bytes)?.header, 0, 0),
        ClientRequest::Delete(_) => {
            let response = DeleteRangeResponse::decode(bytes)?;
            done(response.header, response.deleted, 0)
        }
        ClientRequest::Txn(_) => {
            let response = TxnResponse::decode(bytes)?;
            let responses = response.responses.iter();
            let found = responses.filter_map(|operation| match &operation.response {
                Some(response_op::Response::ResponseRange(range)) => {
                    Some(range.kvs.first().map(pair_from_proto))
                }
                _ => None,
            });
            ClientResponse::Txn {
                revision: header_revision(response.header),
                succeeded: response.succeeded,
                found: found.collect(),
            }
        }
        ClientRequest::Range { .. } => {
            let response = RangeResponse::decode(bytes)?;
            ClientResponse::Pairs {
                revision: header_revision(response.header),
                pairs: response.kvs.iter().map(pair_from_proto).collect(),
                count: response.count,
            }
        }
        ClientRequest::Grant { .. } => {
            let response = LeaseGrantResponse::decode(bytes)?;
            done(response.header, 0, response.ttl)
        }
        ClientRequest::Revoke { .. } => done(LeaseRevokeResponse::decode(bytes)?.header, 0, 0),
        ClientRequest::Compact { .. } => done(CompactionResponse::decode(bytes)?.header, 0, 0),
        ClientRequest::KeepAlive { .. } => ClientResponse::KeptAlive { ttl_seconds: 0 },
        ClientRequest::TimeToLive { .. } => ClientResponse::TimeToLive { ttl_seconds: -1 },
    })
}

pub(super) fn refusal_reason(error: &RequestError) -> RefusalReason {
    match error {
        RequestError::Compacted { .. } => RefusalReason::Compacted,
        RequestError::LeaseNotFound => RefusalReason::NoLease,
        other => RefusalReason::Other(other.to_string()),
    }
}

fn header_revision(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

pub(super) fn pair_from_proto(pair: &KeyValue) -> KeyValuePair {
    KeyValuePair {
        key: pair.key.clone(),
        value: pair.value.clone(),
        create_revision: pair.create_revision,
        mod_revision: pair.mod_revision,
        version: pair.version,
        lease: pair.lease,
    }
}

pub(super) fn changes_in_batch(batch: &EventBatch) -> Vec<RecordedKeyChange> {
    let change = |event: &KeyEvent| match event.is_delete() {
        true => RecordedKeyChange::Delete(event.record.key_bytes()),
        false => RecordedKeyChange::Put(pair_from_proto(&event.record.to_key_value())),
    };
    batch.events.iter().map(change).collect()
}

pub(super) fn filters_to_proto(filter: WatchFilter) -> Vec<i32> {
    match filter {
        WatchFilter::AllEvents => Vec::new(),
        WatchFilter::NoPuts => vec![FilterType::Noput as i32],
        WatchFilter::NoDeletes => vec![FilterType::Nodelete as i32],
    }
}

/// Returns the event's revision and change.
pub(super) fn change_from_event(event: mvccpb::Event) -> (i64, RecordedKeyChange) {
    let is_delete = event.r#type == EventType::Delete as i32;
    let kv = event.kv.unwrap_or_default();
    let change = if is_delete {
        RecordedKeyChange::Delete(kv.key.clone())
    } else {
        RecordedKeyChange::Put(pair_from_proto(&kv))
    };
    (kv.mod_revision, change)
}
