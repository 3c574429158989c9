//! `--namespace`: adds a prefix to the keys of encoded requests and strips it from responses.
//!
//! Source: etcd v3.7.1 `client/v3/namespace`.

use bytes::Bytes;
use kvorum_client::key_prefix::KeyPrefix;
use kvorum_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseTimeToLiveResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RangeStreamResponse, WatchRequest, WatchResponse,
    watch_request::RequestUnion,
};
use kvorum_transport::{Code, Status};
use prost::Message;

use crate::upstream::{DELETE_RANGE, PUT, RANGE, TXN, WATCH, decode};

const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const LEASE_TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";

pub(crate) fn add_to_request(
    prefix: &KeyPrefix,
    path: &str,
    request: Bytes,
) -> Result<Bytes, Status> {
    // Leave an empty key without the namespace prefix, so that the member still rejects the request.
    let add_unless_empty = |key: &mut Bytes, range_end: &mut Bytes| {
        if key.is_empty() {
            range_end.clear();
        } else {
            prefix.add_to_range(key, range_end);
        }
    };
    match path {
        RANGE | RANGE_STREAM => edit_message(request, |range: &mut RangeRequest| {
            add_unless_empty(&mut range.key, &mut range.range_end);
        }),
        PUT => edit_message(request, |put: &mut PutRequest| {
            add_unless_empty(&mut put.key, &mut Bytes::new());
        }),
        DELETE_RANGE => edit_message(request, |delete: &mut DeleteRangeRequest| {
            add_unless_empty(&mut delete.key, &mut delete.range_end);
        }),
        TXN => edit_message(request, |txn| prefix.add_to_txn(txn)),
        WATCH => edit_message(request, |watch: &mut WatchRequest| {
            if let Some(RequestUnion::CreateRequest(create)) = &mut watch.request_union {
                prefix.add_to_range(&mut create.key, &mut create.range_end);
            }
        }),
        // These methods would show keys outside the namespace. On this code, the tools fall back to ranges.
        _ if path.starts_with("/kvorumpb.") => Err(Status::new(
            Code::Unimplemented,
            "the gRPC proxy does not serve this method under --namespace",
        )),
        _ => Ok(request),
    }
}

pub(crate) fn strip_from_response(
    prefix: &KeyPrefix,
    path: &str,
    response: Bytes,
) -> Result<Bytes, Status> {
    match path {
        RANGE => edit_message(response, |range: &mut RangeResponse| {
            prefix.strip_from_all(&mut range.kvs);
        }),
        RANGE_STREAM => edit_message(response, |chunk: &mut RangeStreamResponse| {
            prefix.strip_from_all(
                chunk
                    .range_response
                    .iter_mut()
                    .flat_map(|range| &mut range.kvs),
            );
        }),
        PUT => edit_message(response, |put: &mut PutResponse| {
            prefix.strip_from_all(&mut put.prev_kv);
        }),
        DELETE_RANGE => edit_message(response, |delete: &mut DeleteRangeResponse| {
            prefix.strip_from_all(&mut delete.prev_kvs);
        }),
        TXN => edit_message(response, |txn| prefix.strip_from_txn(txn)),
        WATCH => edit_message(response, |watch: &mut WatchResponse| {
            for event in &mut watch.events {
                prefix.strip_from_all(event.kv.iter_mut().chain(&mut event.prev_kv));
            }
        }),
        LEASE_TIME_TO_LIVE => edit_message(response, |lease: &mut LeaseTimeToLiveResponse| {
            lease.keys.retain_mut(|key| prefix.strip_from_key(key));
        }),
        _ => Ok(response),
    }
}

fn edit_message<M: Message + Default>(
    encoded: Bytes,
    edit: impl FnOnce(&mut M),
) -> Result<Bytes, Status> {
    let mut message = decode(encoded)?;
    edit(&mut message);
    Ok(message.encode_to_vec().into())
}
