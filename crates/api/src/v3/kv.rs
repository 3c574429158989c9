//! The KV service.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use kvorum_insight::Counts;
use kvorum_member::check::{self, RequestRoute};
use kvorum_member::spare::ReusableTxn;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use prost::Message;

use super::gets::{self, PendingGet};
use super::reads::Read;
use super::{
    GrpcApi, access, decode_error_status, decode_or_reject, reserved, to_grpc_status, traffic,
};
use kvorum_transport::{Call, ReplySink, Turn};

pub(super) fn range(
    api: &Arc<GrpcApi>,
    turn: &mut Turn,
    call: Call,
    message: Bytes,
    reply: ReplySink,
) {
    let counts = Counts::read(message.len());
    let request: RangeRequest = decode_or_reject!(message, reply);
    traffic::count(&api.member, &call, &request.key, counts);
    if let Err(error) = check::range(&request) {
        return reply.send(Err(to_grpc_status(error)));
    }
    let serializable = request.serializable;
    let is_single_key = request.range_end.is_empty();
    // A single key is read during the turn. A range is deferred until after it, so that it delays no put.
    let needs_no_quorum = serializable || api.member.can_skip_read_index();
    let is_inline = is_single_key && needs_no_quorum && reply.can_send_inline(turn);
    if is_inline && gets::is_plain_get(&request) {
        return gets::queue(
            &api.member,
            turn,
            PendingGet {
                call,
                request,
                reply,
            },
        );
    }
    traffic::count_reply(&api.member, &call, &request.key, &reply);
    let read = Read {
        call,
        request,
        since: Instant::now(),
    };
    if is_inline {
        reply.send_inline(turn, read.run(&api.member));
    } else if serializable {
        read.start(api.member.clone(), reply);
    } else {
        read.start_after_read_index(&api.member, turn, reply);
    }
}

pub(super) fn is_serializable_range(message: &Bytes) -> bool {
    RangeRequest::decode(message.clone()).is_ok_and(|request| request.serializable)
}

pub(super) fn put(
    api: &Arc<GrpcApi>,
    turn: &mut Turn,
    call: Call,
    message: Bytes,
    reply: ReplySink,
) {
    let request: PutRequest = decode_or_reject!(message.clone(), reply);
    let counts = Counts::write(message.len());
    traffic::count(&api.member, &call, &request.key, counts);
    // Any other reply is only a header.
    if request.prev_kv {
        traffic::count_reply(&api.member, &call, &request.key, &reply);
    }
    if let Err(error) = check::put(&request) {
        return reply.send(Err(to_grpc_status(error)));
    }
    let mut payload = Payload::Put(request);
    propose_write(api, turn, call, (&mut payload, &message), reply);
}

pub(super) fn delete_range(
    api: &Arc<GrpcApi>,
    turn: &mut Turn,
    call: Call,
    message: Bytes,
    reply: ReplySink,
) {
    let request: DeleteRangeRequest = decode_or_reject!(message.clone(), reply);
    let counts = Counts::write(message.len());
    traffic::count(&api.member, &call, &request.key, counts);
    traffic::count_reply(&api.member, &call, &request.key, &reply);
    if let Err(error) = check::delete_range(&request) {
        return reply.send(Err(to_grpc_status(error)));
    }
    let mut payload = Payload::DeleteRange(request);
    propose_write(api, turn, call, (&mut payload, &message), reply);
}

/// Proposes a write request as the client encoded it, unless the request must be rewritten to exclude the
/// reserved keys.
fn propose_write(
    api: &Arc<GrpcApi>,
    turn: &mut Turn,
    call: Call,
    (payload, message): (&mut Payload, &Bytes),
    reply: ReplySink,
) {
    match reserved::exclude_from_write(&api.member, payload) {
        Ok(changed) => access::authorize_and_propose(
            api,
            turn,
            call,
            (&*payload, (!changed).then_some(message)),
            reply,
        ),
        Err(error) => reply.send(Err(to_grpc_status(error))),
    }
}

thread_local! {
    /// Reused allocations for write transactions, which are decoded only for validation and proposed as raw
    /// bytes.
    static SPARE_TXN: RefCell<ReusableTxn> = RefCell::default();
}

pub(super) fn txn(
    api: &Arc<GrpcApi>,
    turn: &mut Turn,
    call: Call,
    message: Bytes,
    reply: ReplySink,
) {
    let mut request = SPARE_TXN.with_borrow_mut(ReusableTxn::take);
    if let Err(error) = request.merge(message.clone()) {
        return reply.send(Err(decode_error_status(&error)));
    }
    if let Err(error) = check::txn(&request, api.limits.txn_ops_max) {
        return reply.send(Err(to_grpc_status(error)));
    }
    let route = check::txn_route(&request);
    let counts = match route {
        RequestRoute::Propose => Counts::write(message.len()),
        _ => Counts::read(message.len()),
    };
    traffic::count_txn(&api.member, &call, &request, counts, &reply);
    if route == RequestRoute::Propose {
        let mut payload = Payload::Txn(request);
        propose_write(api, turn, call, (&mut payload, &message), reply);
        if let Payload::Txn(request) = payload {
            SPARE_TXN.with_borrow_mut(|spare| spare.put_back(request));
        }
        return;
    }
    let read = Read {
        call,
        request,
        since: Instant::now(),
    };
    if route == RequestRoute::Serializable {
        read.start(api.member.clone(), reply);
    } else {
        read.start_after_read_index(&api.member, turn, reply);
    }
}
