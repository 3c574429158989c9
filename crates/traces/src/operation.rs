//! The internal tracing span of each kind of request.
//!
//! Source: etcd v3.7.1 `server/etcdserver/v3_server.go` and `server/etcdserver/api/v3rpc/watch.go`.

use std::time::Instant;

use bytes::Bytes;
use kvorum_proto::etcdserverpb as pb;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_transport::ReplyBody;
use prost::Message as _;

use crate::otlp::{Attribute, SpanEvent, bool_attribute, int_attribute, string_attribute};
use crate::span::OpenSpan;

/// The tracing span of one request. Ends when dropped.
pub(crate) struct RequestSpan {
    span: OpenSpan,
    /// The request goes through the raft log.
    is_proposal: bool,
}

impl RequestSpan {
    /// Starts a request's span as a child of its call's span. Returns `None` if the request has none or does
    /// not decode.
    pub(crate) fn start(call: &OpenSpan, message: Bytes) -> Option<Self> {
        let local = |name, attributes| Self {
            span: call.start_child_span(name, attributes),
            is_proposal: false,
        };
        let proposal = |name, attributes| Self {
            is_proposal: true,
            ..local(name, attributes)
        };
        Some(match call.data.name.strip_prefix("etcdserverpb.")? {
            "KV/Range" => {
                let request = pb::RangeRequest::decode(message).ok()?;
                let mut attributes = range_attributes(&request);
                attributes.push(bool_attribute("keys_only", request.keys_only));
                local("range", attributes)
            }
            "KV/RangeStream" => local(
                "range_streaming",
                range_attributes(&pb::RangeRequest::decode(message).ok()?),
            ),
            "KV/Put" => {
                let request = pb::PutRequest::decode(message).ok()?;
                proposal("put", vec![string_attribute("key", request.key)])
            }
            "KV/DeleteRange" => {
                let pb::DeleteRangeRequest { key, range_end, .. } =
                    prost::Message::decode(message).ok()?;
                let attributes = vec![
                    string_attribute("range_begin", key),
                    string_attribute("range_end", range_end),
                ];
                proposal("delete_range", attributes)
            }
            "KV/Txn" => match pb::TxnRequest::decode(message).ok()? {
                request if is_read_only(&request) => local("txn", txn_attributes(&request)),
                request => proposal("txn", txn_attributes(&request)),
            },
            "KV/Compact" => {
                let request = pb::CompactionRequest::decode(message).ok()?;
                let physical = bool_attribute("is_physical", request.physical);
                proposal(
                    "compact",
                    vec![physical, int_attribute("rev", request.revision)],
                )
            }
            "Lease/LeaseGrant" => {
                let request = pb::LeaseGrantRequest::decode(message).ok()?;
                let attributes = vec![
                    int_attribute("id", request.id),
                    int_attribute("ttl", request.ttl),
                ];
                proposal("lease_grant", attributes)
            }
            "Lease/LeaseRevoke" => {
                let request = pb::LeaseRevokeRequest::decode(message).ok()?;
                proposal("lease_revoke", vec![int_attribute("id", request.id)])
            }
            "Lease/LeaseKeepAlive" => {
                let request = pb::LeaseKeepAliveRequest::decode(message).ok()?;
                local("lease_renew", vec![int_attribute("id", request.id)])
            }
            "Watch/Watch" => match pb::WatchRequest::decode(message).ok()?.request_union? {
                RequestUnion::CreateRequest(request) => local("watch", watch_attributes(&request)),
                _ => return None,
            },
            _ => return None,
        })
    }

    /// Records a successful reply in the request's span.
    pub(crate) fn record_success(&mut self, reply: &ReplyBody) {
        let span = &mut self.span;
        if self.is_proposal {
            let events = [
                ("Send raft proposal", span.data.start_nanos),
                ("Receive raft result", span.unix_nanos_at(Instant::now())),
            ];
            let events = events.map(|(name, time_nanos)| SpanEvent {
                time_nanos,
                name: name.to_owned(),
            });
            span.data.events = events.into();
        }
        // Record the granted lease ID in the span, because most clients let the server choose it.
        if span.data.name == "lease_grant"
            && let Some(reply) = reply.try_clone()
            && let Ok(granted) = pb::LeaseGrantResponse::decode(reply.into_message())
        {
            span.data.attributes[0] = int_attribute("id", granted.id);
        }
    }
}

fn range_attributes(request: &pb::RangeRequest) -> Vec<Attribute> {
    vec![
        string_attribute("range_begin", &request.key),
        string_attribute("range_end", &request.range_end),
        int_attribute("rev", request.revision),
        int_attribute("limit", request.limit),
        bool_attribute("count_only", request.count_only),
    ]
}

fn watch_attributes(request: &pb::WatchCreateRequest) -> Vec<Attribute> {
    vec![
        string_attribute("key", &request.key),
        string_attribute("range_end", &request.range_end),
        int_attribute("start_rev", request.start_revision),
        bool_attribute("progress_notify", request.progress_notify),
        bool_attribute("prev_kv", request.prev_kv),
        bool_attribute("fragment", request.fragment),
    ]
}

fn txn_attributes(request: &pb::TxnRequest) -> Vec<Attribute> {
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
        string_attribute("compare_first_key", compared.unwrap_or_default()),
        string_attribute("success_first_key", key.unwrap_or_default()),
        string_attribute("success_first_type", kind.unwrap_or_default()),
        int_attribute("success_first_lease", lease.unwrap_or(-1)),
        int_attribute("compare_len", request.compare.len() as i64),
        int_attribute("success_len", request.success.len() as i64),
        int_attribute("failure_len", request.failure.len() as i64),
        bool_attribute("read_only", is_read_only(request)),
    ]
}

fn is_read_only(request: &pb::TxnRequest) -> bool {
    let mut operations = request.success.iter().chain(&request.failure);
    operations.all(|operation| matches!(operation.request, Some(Request::RequestRange(_))))
}
