//! The KV service.

use std::cell::RefCell;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use kvorum_member::apply::{ApplyResponse, ReadView, encode_header};
use kvorum_member::check::{self, RequestRoute};
use kvorum_member::spare::ReusableTxn;
use kvorum_mvcc::View;
use kvorum_mvcc::range::{LazyRangeReply, RangeError, RangePageIter, RangeStreamError};
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use prost::Message;
use prost::encoding::WireType;

use super::gets::{self, PendingGet};
use super::{
    GrpcApi, access, decode, decode_error_status, decode_or_reject, reserved, to_grpc_status,
};
use kvorum_runtime::errors::exit_on_damage;
use kvorum_runtime::{MemberHandle, record_request_duration};
use kvorum_transport::{
    Call, Code, REPLY_BYTES_MAX, ReplyBody, ReplySink, RequestPermit, RequestStream, Status,
    StreamSink, Turn,
};

pub(super) fn range(
    api: &Arc<GrpcApi>,
    turn: &mut Turn,
    call: Call,
    message: Bytes,
    reply: ReplySink,
) {
    let request: RangeRequest = decode_or_reject!(message, reply);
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
    let since = Instant::now();
    let read = range_reader(call, request, since);
    if is_inline {
        return reply.send_inline(turn, read(&api.member, since));
    }
    let member = api.member.clone();
    let run = move || read(&member, Instant::now());
    // The read runs in the connection's task, not on the core thread, once there is buffer space for its
    // response.
    if serializable {
        return reply.compute_and_send_in_caller_task(run);
    }
    api.member
        .read_index(turn, move |confirmed| match confirmed {
            Ok(()) => reply.compute_and_send_in_caller_task(run),
            Err(error) => reply.send(Err(to_grpc_status(error))),
        });
}

/// Returns a function that executes a range request, which arrived at `since`. It takes the current time.
pub(super) fn range_reader(
    call: Call,
    mut request: RangeRequest,
    since: Instant,
) -> impl FnOnce(&MemberHandle, Instant) -> Result<ReplyBody, Status> {
    move |member, started| {
        member.with_read_view(|view| {
            exclude_reserved_keys_and_authorize_range(member, &call, view, &mut request)
                .inspect_err(|_| member.record_range_latency(since.elapsed()))?;
            let result = view.keys.range_with_byte_limit(&request, REPLY_BYTES_MAX);
            let now = Instant::now();
            member.record_range_execution(now - started, result.is_ok());
            member.record_range_latency(now - since);
            encode_range_result(member, &view.keys, result)
        })
    }
}

pub(super) fn exclude_reserved_keys_and_authorize_range(
    member: &MemberHandle,
    call: &Call,
    view: &ReadView,
    request: &mut RangeRequest,
) -> Result<(), Status> {
    let RangeRequest { key, range_end, .. } = request;
    reserved::exclude_reserved_keys_from_range(member, key, range_end).map_err(to_grpc_status)?;
    access::authorize_read(member, call, view, |it| it.check_read(key, range_end))
        .map_err(to_grpc_status)
}

/// Larger range responses are encoded while being sent, so a stalled client does not pin a full copy.
const EAGER_ENCODE_BYTES_MAX: usize = 1 << 20;

/// A response whose pairs average more than this is sent straight from its records, which saves a copy.
pub(super) const COPIED_PAIR_BYTES_MAX: usize = 16 << 10;

fn encode_range_result(
    member: &MemberHandle,
    view: &View,
    result: Result<LazyRangeReply, RangeError>,
) -> Result<ReplyBody, Status> {
    let found = result.map_err(|error| match error {
        RangeError::Read(error) => to_grpc_status(error.into()),
        RangeError::TooLarge { bytes } => ReplyBody::too_large_error(bytes),
    })?;
    let header = encode_header(&member.response_header(view.current_revision()));
    let header = Some(&*header);
    let length = found.encoded_len(header);
    let is_small = |pairs: usize| {
        length <= EAGER_ENCODE_BYTES_MAX && length <= COPIED_PAIR_BYTES_MAX * pairs.max(1)
    };
    if !found.pair_count_if_read().is_some_and(is_small) {
        let chunks = found.into_chunks(header);
        let chunks = chunks.map(|chunk| chunk.unwrap_or_else(|damage| exit_on_damage(damage)));
        return Ok(ReplyBody::from_lazy_chunks(length, chunks));
    }
    let found = found
        .read_all()
        .unwrap_or_else(|damage| exit_on_damage(damage));
    Ok(ReplyBody::encode_in_arena(length, |out| {
        found.encode_into(header, out);
    }))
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
    if route == RequestRoute::Propose {
        let mut payload = Payload::Txn(request);
        propose_write(api, turn, call, (&mut payload, &message), reply);
        if let Payload::Txn(request) = payload {
            SPARE_TXN.with_borrow_mut(|spare| spare.put_back(request));
        }
        return;
    }
    let member = api.member.clone();
    let since = Instant::now();
    let run = move || {
        let started = Instant::now();
        let result = member.with_read_view(|view| {
            reserved::exclude_from_txn(&member, &mut request)?;
            access::authorize_read(&member, &call, view, |it| it.check_txn(&request, None))?;
            kvorum_member::apply::read_txn(&view.keys, &request)
        });
        let result = result
            .map_err(to_grpc_status)
            .and_then(|txn| member.finish_response(ApplyResponse::Txn(txn)));
        member.record_range_execution(started.elapsed(), result.is_ok());
        record_request_duration(member.metrics(), "ReadonlyTxn", true, since.elapsed());
        result
    };
    if route == RequestRoute::Serializable {
        return reply.compute_and_send_in_caller_task(run);
    }
    api.member
        .read_index(turn, move |confirmed| match confirmed {
            Ok(()) => reply.compute_and_send_in_caller_task(run),
            Err(error) => reply.send(Err(to_grpc_status(error))),
        });
}

pub(super) fn compact(
    api: &Arc<GrpcApi>,
    turn: &mut Turn,
    call: Call,
    message: Bytes,
    reply: ReplySink,
) {
    let request: CompactionRequest = decode_or_reject!(message, reply);
    let payload = Payload::Compaction(request);
    access::authorize_and_propose(api, turn, call, (&payload, None), reply);
}

/// Streams a range in chunks from a single revision, at the client's pace.
pub(super) struct RangeStream {
    shared: Arc<RangeStreamSender>,
    request: Option<RangeRequest>,
}

/// Sends the pages of a streamed range. Shared between the sending task and the stream's callbacks.
struct RangeStreamSender {
    api: Arc<GrpcApi>,
    call: Call,
    replies: StreamSink,
    pages: Mutex<Option<(i64, RangePageIter)>>,
}

impl RangeStream {
    pub(super) fn new(api: &Arc<GrpcApi>, call: Call, replies: StreamSink) -> Self {
        let pages = Mutex::new(None);
        Self {
            shared: Arc::new(RangeStreamSender {
                api: Arc::clone(api),
                call,
                replies,
                pages,
            }),
            request: None,
        }
    }

    fn validate_and_store_request(&mut self, message: Bytes) -> Result<(), Status> {
        let request: RangeRequest = decode(message)?;
        check::range(&request).map_err(to_grpc_status)?;
        self.request = Some(request);
        Ok(())
    }
}

impl RequestStream for RangeStream {
    fn on_message(&mut self, _turn: &mut Turn, message: Bytes, _credit: RequestPermit) {
        if let Err(refused) = self.validate_and_store_request(message) {
            self.shared.replies.finish(Err(refused));
        }
    }

    fn on_half_close(&mut self, turn: &mut Turn) {
        let Some(request) = self.request.take() else {
            let text = "the client closed the RangeStream call without sending a request";
            return self
                .shared
                .replies
                .finish(Err(Status::new(Code::Internal, text)));
        };
        let shared = Arc::clone(&self.shared);
        if request.serializable {
            return shared.authorize_and_start_sending(request);
        }
        self.shared
            .api
            .member
            .read_index(turn, move |confirmed| match confirmed {
                Ok(()) => shared.authorize_and_start_sending(request),
                Err(error) => shared.replies.finish(Err(to_grpc_status(error))),
            });
    }

    fn on_send_capacity(&mut self) {
        self.shared.spawn_send_task();
    }

    fn on_close(&mut self) {
        self.shared.lock().take();
    }
}

impl RangeStreamSender {
    fn lock(&self) -> MutexGuard<'_, Option<(i64, RangePageIter)>> {
        // The lock is poisoned only if reading a page of the range panicked, and the pages are not used after
        // that.
        self.pages.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn authorize_and_start_sending(self: &Arc<Self>, mut request: RangeRequest) {
        let view = self.api.member.read_view();
        if let Err(denied) = exclude_reserved_keys_and_authorize_range(
            &self.api.member,
            &self.call,
            &view,
            &mut request,
        ) {
            return self.replies.finish(Err(denied));
        }
        let revision = view.keys.current_revision();
        match RangePageIter::new(view.keys, &request, self.api.limits.request_bytes_max) {
            Ok(pages) => {
                *self.lock() = Some((revision, pages));
                self.spawn_send_task();
            }
            Err(error) => self.replies.finish(Err(stream_error_to_status(error))),
        }
    }

    /// Uses a separate task so that a long range does not block the connection.
    fn spawn_send_task(self: &Arc<Self>) {
        let sender = Arc::clone(self);
        self.api
            .tasks
            .spawn(async move { sender.send_pages_until_full() });
    }

    fn send_pages_until_full(&self) {
        let mut guard = self.lock();
        while let Some((revision, pages)) = guard.as_mut()
            && !self.replies.capacity().is_exhausted()
        {
            let Some(page) = pages.next() else {
                *guard = None;
                return self.replies.finish(Ok(()));
            };
            let page = match page {
                Ok(page) => page,
                Err(damage) => return self.replies.finish(Err(to_grpc_status(damage.into()))),
            };
            let header = page
                .last
                .then(|| self.api.member.response_header(*revision).encode_to_vec());
            let reply = page.reply.encode(header.as_deref());
            // RangeStreamResponse has one field, the response, with number 1.
            self.replies.send(ReplyBody::encode(
                reply.len() + RESPONSE_FRAME_BYTES_MAX,
                |out| {
                    prost::encoding::encode_key(1, WireType::LengthDelimited, out);
                    prost::encoding::encode_varint(reply.len() as u64, out);
                    out.extend_from_slice(&reply);
                },
            ));
        }
    }
}

/// Maximum size of a field's tag and length prefix.
const RESPONSE_FRAME_BYTES_MAX: usize = 11;

fn stream_error_to_status(error: RangeStreamError) -> Status {
    match error {
        RangeStreamError::Read(error) => to_grpc_status(error.into()),
        other => Status::new(Code::Unimplemented, other.to_string()),
    }
}
