//! Removes the leases that Kvorum has in a `keys_only` range, and etcd 3.7 does not.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::range_request::SortTarget;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::response_op::Response;
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use prost::{DecodeError, Message};

use super::HistoryRequest;

pub(super) fn without_listed_leases(
    step: &HistoryRequest,
    bytes: Bytes,
) -> Result<Bytes, DecodeError> {
    match step {
        HistoryRequest::Range(request) | HistoryRequest::RangeStream(request) => {
            edit(bytes, |response| clear_in_range(request, response))
        }
        HistoryRequest::Txn(request) => edit(bytes, |response| clear_in_txn(request, response)),
        _ => Ok(bytes),
    }
}

/// A response that `change` leaves alone keeps the server's own encoding.
fn edit<M: Message + Default + Clone + PartialEq>(
    bytes: Bytes,
    change: impl Fn(&mut M),
) -> Result<Bytes, DecodeError> {
    let original = M::decode(bytes.clone())?;
    let mut changed = original.clone();
    change(&mut changed);
    Ok(if changed == original {
        bytes
    } else {
        changed.encode_to_vec().into()
    })
}

fn clear_in_range(request: &RangeRequest, response: &mut RangeResponse) {
    if request.keys_only && request.sort_target != SortTarget::Value as i32 {
        response.kvs.iter_mut().for_each(|pair| pair.lease = 0);
    }
}

fn clear_in_txn(request: &TxnRequest, response: &mut TxnResponse) {
    let branch = if response.succeeded {
        &request.success
    } else {
        &request.failure
    };
    for (asked, answered) in branch.iter().zip(&mut response.responses) {
        match asked.request.as_ref().zip(answered.response.as_mut()) {
            Some((Request::RequestRange(request), Response::ResponseRange(response))) => {
                clear_in_range(request, response);
            }
            Some((Request::RequestTxn(request), Response::ResponseTxn(response))) => {
                clear_in_txn(request, response);
            }
            _ => {}
        }
    }
}
