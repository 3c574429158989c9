//! Counts calls for `top`. Unless it is running, each function returns at once.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_insight::{Counts, WatchMeter};
use kvorum_proto::etcdserverpb::TxnRequest;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_runtime::MemberHandle;
use kvorum_transport::{Call, ReplySink};

use super::caller;
use super::methods::{RULES, Rpc};

#[inline]
pub(super) fn count(member: &MemberHandle, call: &Call, key: &[u8], counts: Counts) {
    if member.insight().traffic.is_recording() {
        record(member, call, key, counts);
    }
}

/// Kept out of line, so that the check in [`count`] is small enough to be inlined.
#[cold]
#[inline(never)]
fn record(member: &MemberHandle, call: &Call, key: &[u8], counts: Counts) {
    let client = |name: &mut Vec<u8>| push_client_name(member, call, name);
    member.insight().traffic.count(client, key, counts);
}

pub(super) fn count_denial(member: &MemberHandle, call: &Call, key: &[u8]) {
    if member.insight().traffic.is_recording() {
        let counts = match RULES[call.index].rpc {
            Rpc::Range | Rpc::RangeStream | Rpc::Watch => Counts::read(0),
            _ => Counts::write(0),
        };
        let client = |name: &mut Vec<u8>| push_client_name(member, call, name);
        member.insight().traffic.count_denial(client, key, counts);
    }
}

/// Counts the size of the reply once it is sent. That takes the reply off the fast path.
#[inline]
pub(super) fn count_reply(member: &MemberHandle, call: &Call, key: &Bytes, reply: &ReplySink) {
    if member.insight().traffic.is_recording() {
        let (member, call, key) = (member.clone(), call.clone(), key.clone());
        reply.observe_result(move |result| {
            if let Ok(body) = result {
                count(&member, &call, &key, Counts::sent(body.wire_len()));
            }
        });
    }
}

/// Counts a transaction and its reply under its first key.
pub(super) fn count_txn(
    member: &MemberHandle,
    call: &Call,
    txn: &TxnRequest,
    counts: Counts,
    reply: &ReplySink,
) {
    if member.insight().traffic.is_recording() {
        let key = first_key(txn).cloned().unwrap_or_default();
        count(member, call, &key, counts);
        count_reply(member, call, &key, reply);
    }
}

/// Counts a unary call, unless the KV service does, which knows the key.
#[inline]
pub(super) fn count_keyless_call(
    member: &MemberHandle,
    call: &Call,
    bytes: usize,
    reply: &ReplySink,
) {
    let counts = match RULES[call.index].rpc {
        Rpc::Range | Rpc::Put | Rpc::DeleteRange | Rpc::Txn => return,
        // Operators do not need to see themselves.
        Rpc::Top | Rpc::FilteredTop | Rpc::Report => return,
        Rpc::LeaseTimeToLive
        | Rpc::LeaseLeases
        | Rpc::MemberList
        | Rpc::Status
        | Rpc::Hash
        | Rpc::HashKv
        | Rpc::Leader
        | Rpc::HealthCheck
        | Rpc::HealthList
        | Rpc::Usage
        | Rpc::History => Counts::read(bytes),
        Rpc::Auth(rpc) if rpc.is_read() => Counts::read(bytes),
        _ => Counts::write(bytes),
    };
    count(member, call, &[], counts);
    count_reply(member, call, &Bytes::new(), reply);
}

pub(super) fn watch_meter(member: &MemberHandle, call: &Call) -> WatchMeter {
    let mut client = Vec::new();
    push_client_name(member, call, &mut client);
    WatchMeter {
        traffic: Arc::clone(&member.insight().traffic),
        client,
    }
}

/// The key of the first operation, or else of the first comparison, which may be that of a lock.
pub(super) fn first_key(txn: &TxnRequest) -> Option<&Bytes> {
    let mut operations = txn.success.iter().chain(&txn.failure);
    let key = operations.find_map(|operation| match operation.request.as_ref()? {
        Request::RequestRange(range) => Some(&range.key),
        Request::RequestPut(put) => Some(&put.key),
        Request::RequestDeleteRange(delete) => Some(&delete.key),
        Request::RequestTxn(nested) => first_key(nested),
    });
    key.or(txn.compare.first().map(|compare| &compare.key))
}

/// Appends `user@host`, or the host alone. Without the port, a client that reconnects stays in one row.
fn push_client_name(member: &MemberHandle, call: &Call, out: &mut Vec<u8>) {
    caller::with_name(member, call, |name| {
        if !name.is_empty() {
            out.extend_from_slice(name.as_bytes());
            out.push(b'@');
        }
    });
    let address = call.peer.address.as_bytes();
    let port = address.iter().rposition(|byte| *byte == b':');
    out.extend_from_slice(port.map_or(b"unix", |port| &address[..port]));
}
