//! `--namespace`: adds a prefix to the keys of encoded requests and strips it from responses.
//!
//! Source: etcd v3.7.1 `client/v3/namespace`.

use bytes::{Buf as _, Bytes};
use kvorum_client::prefix_end;
use kvorum_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseTimeToLiveResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse, WatchRequest,
    WatchResponse, request_op::Request, response_op::Response, watch_request::RequestUnion,
};
use kvorum_proto::mvccpb::KeyValue;
use kvorum_transport::{Code, Status};
use prost::Message;

use crate::upstream::{DELETE_RANGE, PUT, RANGE, TXN, WATCH, decode};

const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const LEASE_TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";

#[derive(Clone)]
pub(crate) struct KeyNamespace {
    pub(crate) prefix: Bytes,
}

impl KeyNamespace {
    pub(crate) fn add_to_request(&self, path: &str, request: Bytes) -> Result<Bytes, Status> {
        // Leave an empty key without the namespace prefix, so that the member still rejects the request.
        let add_unless_empty = |key: &mut Bytes, range_end: &mut Bytes| {
            if key.is_empty() {
                range_end.clear();
            } else {
                self.add_to_range(key, range_end);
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
            TXN => edit_message(request, |txn| self.add_to_txn(txn)),
            WATCH => edit_message(request, |watch: &mut WatchRequest| {
                if let Some(RequestUnion::CreateRequest(create)) = &mut watch.request_union {
                    self.add_to_range(&mut create.key, &mut create.range_end);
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

    pub(crate) fn strip_from_response(&self, path: &str, response: Bytes) -> Result<Bytes, Status> {
        match path {
            RANGE => edit_message(response, |range: &mut RangeResponse| {
                self.strip_from_all(&mut range.kvs);
            }),
            RANGE_STREAM => edit_message(response, |chunk: &mut RangeStreamResponse| {
                self.strip_from_all(
                    chunk
                        .range_response
                        .iter_mut()
                        .flat_map(|range| &mut range.kvs),
                );
            }),
            PUT => edit_message(response, |put: &mut PutResponse| {
                self.strip_from_all(&mut put.prev_kv);
            }),
            DELETE_RANGE => edit_message(response, |delete: &mut DeleteRangeResponse| {
                self.strip_from_all(&mut delete.prev_kvs);
            }),
            TXN => edit_message(response, |txn| self.strip_from_txn(txn)),
            WATCH => edit_message(response, |watch: &mut WatchResponse| {
                for event in &mut watch.events {
                    self.strip_from_all(event.kv.iter_mut().chain(&mut event.prev_kv));
                }
            }),
            LEASE_TIME_TO_LIVE => edit_message(response, |lease: &mut LeaseTimeToLiveResponse| {
                lease.keys.retain_mut(|key| self.strip_from_key(key));
            }),
            _ => Ok(response),
        }
    }

    fn add_to_range(&self, key: &mut Bytes, range_end: &mut Bytes) {
        let prefixed = |key: &[u8]| Bytes::from([&self.prefix, key].concat());
        *key = prefixed(key);
        *range_end = match &range_end[..] {
            [] => Bytes::new(),
            [0] => prefix_end(&self.prefix),
            end => prefixed(end),
        };
    }

    fn add_to_txn(&self, txn: &mut TxnRequest) {
        for compare in &mut txn.compare {
            self.add_to_range(&mut compare.key, &mut compare.range_end);
        }
        for operation in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut operation.request {
                Some(Request::RequestRange(range)) => {
                    self.add_to_range(&mut range.key, &mut range.range_end);
                }
                Some(Request::RequestPut(put)) => {
                    self.add_to_range(&mut put.key, &mut Bytes::new());
                }
                Some(Request::RequestDeleteRange(delete)) => {
                    self.add_to_range(&mut delete.key, &mut delete.range_end);
                }
                Some(Request::RequestTxn(txn)) => self.add_to_txn(txn),
                None => {}
            }
        }
    }

    /// Strips the namespace prefix from a key. Returns whether the key had it.
    fn strip_from_key(&self, key: &mut Bytes) -> bool {
        let is_inside = key.starts_with(&self.prefix);
        if is_inside {
            key.advance(self.prefix.len());
        }
        is_inside
    }

    fn strip_from_all<'a>(&self, kvs: impl IntoIterator<Item = &'a mut KeyValue>) {
        for kv in kvs {
            self.strip_from_key(&mut kv.key);
        }
    }

    fn strip_from_txn(&self, txn: &mut TxnResponse) {
        for operation in &mut txn.responses {
            match &mut operation.response {
                Some(Response::ResponseRange(range)) => self.strip_from_all(&mut range.kvs),
                Some(Response::ResponsePut(put)) => self.strip_from_all(&mut put.prev_kv),
                Some(Response::ResponseDeleteRange(delete)) => {
                    self.strip_from_all(&mut delete.prev_kvs);
                }
                Some(Response::ResponseTxn(txn)) => self.strip_from_txn(txn),
                None => {}
            }
        }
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
