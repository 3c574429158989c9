//! The internal span of each kind of request.
//!
//! Source: etcd v3.7.1 `server/etcdserver/v3_server.go` and `server/etcdserver/api/v3rpc/watch.go`.

use std::time::Instant;

use bytes::Bytes;
use kvorum_proto::etcdserverpb as pb;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_transport::Body;
use prost::Message as _;

use crate::otlp::{Attribute, Event, flag, number, text};
use crate::span::OpenSpan;

/// The span of one request. Ends when dropped.
pub(crate) struct Operation {
    span: OpenSpan,
    /// The request goes through the raft log.
    is_proposal: bool,
}

impl Operation {
    /// Starts the span below that of its call. Returns `None` if the request has none or does not decode.
    pub(crate) fn start(call: &OpenSpan, message: Bytes) -> Option<Self> {
        let local = |name, attributes| Self {
            span: call.child(name, attributes),
            is_proposal: false,
        };
        let proposal = |name, attributes| Self {
            is_proposal: true,
            ..local(name, attributes)
        };
        Some(match call.data.name.strip_prefix("etcdserverpb.")? {
            "KV/Range" => {
                let request = pb::RangeRequest::decode(message).ok()?;
                let mut attributes = range(&request);
                attributes.push(flag("keys_only", request.keys_only));
                local("range", attributes)
            }
            "KV/RangeStream" => local(
                "range_streaming",
                range(&pb::RangeRequest::decode(message).ok()?),
            ),
            "KV/Put" => {
                let request = pb::PutRequest::decode(message).ok()?;
                proposal("put", vec![text("key", request.key)])
            }
            "KV/DeleteRange" => {
                let pb::DeleteRangeRequest { key, range_end, .. } =
                    prost::Message::decode(message).ok()?;
                let attributes = vec![text("range_begin", key), text("range_end", range_end)];
                proposal("delete_range", attributes)
            }
            "KV/Txn" => match pb::TxnRequest::decode(message).ok()? {
                request if is_read_only(&request) => local("txn", txn(&request)),
                request => proposal("txn", txn(&request)),
            },
            "KV/Compact" => {
                let request = pb::CompactionRequest::decode(message).ok()?;
                let physical = flag("is_physical", request.physical);
                proposal("compact", vec![physical, number("rev", request.revision)])
            }
            "Lease/LeaseGrant" => {
                let request = pb::LeaseGrantRequest::decode(message).ok()?;
                let attributes = vec![number("id", request.id), number("ttl", request.ttl)];
                proposal("lease_grant", attributes)
            }
            "Lease/LeaseRevoke" => {
                let request = pb::LeaseRevokeRequest::decode(message).ok()?;
                proposal("lease_revoke", vec![number("id", request.id)])
            }
            "Lease/LeaseKeepAlive" => {
                let request = pb::LeaseKeepAliveRequest::decode(message).ok()?;
                local("lease_renew", vec![number("id", request.id)])
            }
            "Watch/Watch" => match pb::WatchRequest::decode(message).ok()?.request_union? {
                RequestUnion::CreateRequest(request) => local("watch", watch(&request)),
                _ => return None,
            },
            _ => return None,
        })
    }

    /// Records a successful reply.
    pub(crate) fn succeed(&mut self, reply: &Body) {
        let span = &mut self.span;
        if self.is_proposal {
            let events = [
                ("Send raft proposal", span.data.start_nanos),
                ("Receive raft result", span.nanos_at(Instant::now())),
            ];
            let events = events.map(|(name, time_nanos)| Event {
                time_nanos,
                name: name.to_owned(),
            });
            span.data.events = events.into();
        }
        // Most clients let the server choose the id.
        if span.data.name == "lease_grant"
            && let Some(reply) = reply.again()
            && let Ok(granted) = pb::LeaseGrantResponse::decode(reply.into_message())
        {
            span.data.attributes[0] = number("id", granted.id);
        }
    }
}

fn range(request: &pb::RangeRequest) -> Vec<Attribute> {
    vec![
        text("range_begin", &request.key),
        text("range_end", &request.range_end),
        number("rev", request.revision),
        number("limit", request.limit),
        flag("count_only", request.count_only),
    ]
}

fn watch(request: &pb::WatchCreateRequest) -> Vec<Attribute> {
    vec![
        text("key", &request.key),
        text("range_end", &request.range_end),
        number("start_rev", request.start_revision),
        flag("progress_notify", request.progress_notify),
        flag("prev_kv", request.prev_kv),
        flag("fragment", request.fragment),
    ]
}

fn txn(request: &pb::TxnRequest) -> Vec<Attribute> {
    let success = request.success.iter().filter_map(|operation| {
        Some(match operation.request.as_ref()? {
            Request::RequestPut(put) => ("put", Some(&put.key[..]), Some(put.lease)),
            Request::RequestRange(range) => ("range", Some(&range.key[..]), None),
            Request::RequestDeleteRange(delete) => ("delete_range", Some(&delete.key[..]), None),
            Request::RequestTxn(_) => ("txn", None, None),
        })
    });
    let kind = success.clone().next().map(|(kind, ..)| kind);
    let key = success.clone().find_map(|(_, key, _)| key);
    let lease = success.clone().find_map(|(.., lease)| lease);
    let compared = request.compare.first().map(|compare| &compare.key[..]);
    vec![
        text("compare_first_key", compared.unwrap_or_default()),
        text("success_first_key", key.unwrap_or_default()),
        text("success_first_type", kind.unwrap_or_default()),
        number("success_first_lease", lease.unwrap_or(-1)),
        number("compare_len", request.compare.len() as i64),
        number("success_len", request.success.len() as i64),
        number("failure_len", request.failure.len() as i64),
        flag("read_only", is_read_only(request)),
    ]
}

fn is_read_only(request: &pb::TxnRequest) -> bool {
    let mut operations = request.success.iter().chain(&request.failure);
    operations.all(|operation| matches!(operation.request, Some(Request::RequestRange(_))))
}
