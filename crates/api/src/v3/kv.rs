//! The KV service.

use std::cell::RefCell;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use kvorum_member::apply::{ReadView, Response};
use kvorum_member::check::{self, Route};
use kvorum_member::spare::SpareTxn;
use kvorum_mvcc::View;
use kvorum_mvcc::range::{Pages, RangeError, StreamError};
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use prost::Message;
use prost::encoding::WireType;

use super::{Api, access, decode, decode_or_answer, malformed, reserved, status};
use kvorum_runtime::{Member, requested};
use kvorum_transport::{
    Body, Call, Code, Credit, REPLY_BYTES_MAX, ReplySink, RequestStream, Status, StreamSink, Turn,
};

pub(super) fn range(api: &Arc<Api>, turn: &mut Turn, call: Call, message: Bytes, reply: ReplySink) {
    let mut request: RangeRequest = decode_or_answer!(message, reply);
    if let Err(error) = check::range(&request) {
        return reply.send(Err(status(error)));
    }
    let serializable = request.serializable;
    let is_single_key = request.range_end.is_empty();
    let member = api.member.clone();
    let since = Instant::now();
    let run = move || {
        let result = member.look(|view| {
            authorize_range(&member, &call, view, &mut request)?;
            execute(&member, &view.keys, &request)
        });
        member.range_answered(since);
        result
    };
    // The read runs in the connection's task, not on the core thread, once there is buffer space for its
    // response.
    if serializable {
        return reply.run(run);
    }
    // A single key is read immediately. A range is deferred to the end of the turn, so that it delays no put.
    if is_single_key && api.member.reads_at_once() {
        return reply.run_here(run);
    }
    api.member
        .read_index(turn, move |confirmed| match confirmed {
            Ok(()) => reply.run(run),
            Err(error) => reply.send(Err(status(error))),
        });
}

fn authorize_range(
    member: &Member,
    call: &Call,
    view: &ReadView,
    request: &mut RangeRequest,
) -> Result<(), Status> {
    let RangeRequest { key, range_end, .. } = request;
    reserved::confine(member, key, range_end).map_err(status)?;
    access::authorize_read(member, call, view, |it| it.check_read(key, range_end)).map_err(status)
}

/// Larger responses are encoded while being sent, so a stalled client does not pin a full copy.
const WHOLE_BYTES_MAX: usize = 1 << 20;

/// Four varints with a one-byte tag each.
const HEADER_BYTES_MAX: usize = 4 * (1 + 10);

fn execute(member: &Member, view: &View, request: &RangeRequest) -> Result<Body, Status> {
    let started = Instant::now();
    let result = view.range_within(request, REPLY_BYTES_MAX);
    member.range_executed(started, result.is_ok());
    let found = result.map_err(|error| match error {
        RangeError::Read(error) => status(error.into()),
        RangeError::TooLarge { bytes } => Body::too_large(bytes),
    })?;
    let header = member.header(view.current_revision());
    let (mut buffer, bytes) = ([0; HEADER_BYTES_MAX], header.encoded_len());
    // Cannot fail: the buffer fits the largest header.
    let _ = header.encode(&mut &mut buffer[..]);
    let header = Some(&buffer[..bytes]);
    let length = found.encoded_len(header);
    if length > WHOLE_BYTES_MAX {
        return Ok(Body::in_pieces(length, found.into_pieces(header)));
    }
    Ok(Body::answer(length, |out| {
        found.encode_into(header, out);
    }))
}

pub(super) fn is_serializable(message: &Bytes) -> bool {
    RangeRequest::decode(message.clone()).is_ok_and(|request| request.serializable)
}

pub(super) fn put(api: &Arc<Api>, turn: &mut Turn, call: Call, message: Bytes, reply: ReplySink) {
    let request: PutRequest = decode_or_answer!(message.clone(), reply);
    if let Err(error) = check::put(&request) {
        return reply.send(Err(status(error)));
    }
    let mut payload = Payload::Put(request);
    propose_write(api, turn, call, (&mut payload, &message), reply);
}

pub(super) fn delete_range(
    api: &Arc<Api>,
    turn: &mut Turn,
    call: Call,
    message: Bytes,
    reply: ReplySink,
) {
    let request: DeleteRangeRequest = decode_or_answer!(message.clone(), reply);
    if let Err(error) = check::delete_range(&request) {
        return reply.send(Err(status(error)));
    }
    let mut payload = Payload::DeleteRange(request);
    propose_write(api, turn, call, (&mut payload, &message), reply);
}

/// Proposes the client's bytes, unless the request must be rewritten to exclude the reserved keys.
fn propose_write(
    api: &Arc<Api>,
    turn: &mut Turn,
    call: Call,
    (payload, message): (&mut Payload, &Bytes),
    reply: ReplySink,
) {
    match reserved::confine_write(&api.member, payload) {
        Ok(changed) => access::propose(
            api,
            turn,
            call,
            (&*payload, (!changed).then_some(message)),
            reply,
        ),
        Err(error) => reply.send(Err(status(error))),
    }
}

thread_local! {
    /// Reused allocations for write transactions, which are decoded only for validation and proposed as raw
    /// bytes.
    static SPARE_TXN: RefCell<SpareTxn> = RefCell::default();
}

pub(super) fn txn(api: &Arc<Api>, turn: &mut Turn, call: Call, message: Bytes, reply: ReplySink) {
    let mut request = SPARE_TXN.with_borrow_mut(SpareTxn::take);
    if let Err(error) = request.merge(message.clone()) {
        return reply.send(Err(malformed(&error)));
    }
    if let Err(error) = check::txn(&request, api.limits.txn_ops_max) {
        return reply.send(Err(status(error)));
    }
    let route = check::txn_route(&request);
    if route == Route::Propose {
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
        let result = member.look(|view| {
            reserved::confine_txn(&member, &mut request)?;
            access::authorize_read(&member, &call, view, |it| it.check_txn(&request, None))?;
            kvorum_member::apply::read_txn(&view.keys, &request)
        });
        member.range_executed(started, result.is_ok());
        requested(member.metrics(), "ReadonlyTxn", true, since.elapsed());
        Ok(member.encode(&Response::Txn(result.map_err(status)?)))
    };
    if route == Route::Local {
        return reply.run(run);
    }
    api.member
        .read_index(turn, move |confirmed| match confirmed {
            Ok(()) => reply.run(run),
            Err(error) => reply.send(Err(status(error))),
        });
}

pub(super) fn compact(
    api: &Arc<Api>,
    turn: &mut Turn,
    call: Call,
    message: Bytes,
    reply: ReplySink,
) {
    let request: CompactionRequest = decode_or_answer!(message, reply);
    let payload = Payload::Compaction(request);
    access::propose(api, turn, call, (&payload, None), reply);
}

/// Streams a range in chunks from a single revision, at the client's pace.
pub(super) struct RangeStream {
    shared: Arc<Sending>,
    request: Option<RangeRequest>,
}

/// Shared between the sending task and the stream's callbacks.
struct Sending {
    api: Arc<Api>,
    call: Call,
    replies: StreamSink,
    pages: Mutex<Option<(i64, Pages)>>,
}

impl RangeStream {
    pub(super) fn new(api: &Arc<Api>, call: Call, replies: StreamSink) -> Self {
        let pages = Mutex::new(None);
        Self {
            shared: Arc::new(Sending {
                api: Arc::clone(api),
                call,
                replies,
                pages,
            }),
            request: None,
        }
    }

    fn accept(&mut self, message: Bytes) -> Result<(), Status> {
        let request: RangeRequest = decode(message)?;
        check::range(&request).map_err(status)?;
        self.request = Some(request);
        Ok(())
    }
}

impl RequestStream for RangeStream {
    fn message(&mut self, _turn: &mut Turn, message: Bytes, _credit: Credit) {
        if let Err(refused) = self.accept(message) {
            self.shared.replies.finish(Err(refused));
        }
    }

    fn finished(&mut self, turn: &mut Turn) {
        let Some(request) = self.request.take() else {
            let text = "a server stream needs exactly one request";
            return self
                .shared
                .replies
                .finish(Err(Status::new(Code::Internal, text)));
        };
        let shared = Arc::clone(&self.shared);
        if request.serializable {
            return shared.begin(request);
        }
        self.shared
            .api
            .member
            .read_index(turn, move |confirmed| match confirmed {
                Ok(()) => shared.begin(request),
                Err(error) => shared.replies.finish(Err(status(error))),
            });
    }

    fn room(&mut self) {
        self.shared.send();
    }

    fn closed(&mut self) {
        self.shared.lock().take();
    }
}

impl Sending {
    fn lock(&self) -> MutexGuard<'_, Option<(i64, Pages)>> {
        // The lock is poisoned only if reading a page panicked, and the pages are not used after that.
        self.pages.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin(self: &Arc<Self>, mut request: RangeRequest) {
        let view = self.api.member.read_view();
        if let Err(denied) = authorize_range(&self.api.member, &self.call, &view, &mut request) {
            return self.replies.finish(Err(denied));
        }
        let revision = view.keys.current_revision();
        match Pages::new(view.keys, &request, self.api.limits.request_bytes_max) {
            Ok(pages) => {
                *self.lock() = Some((revision, pages));
                self.send();
            }
            Err(error) => self.replies.finish(Err(stream_status(error))),
        }
    }

    /// Uses a separate task so that a long range does not block the connection.
    fn send(self: &Arc<Self>) {
        let sender = Arc::clone(self);
        self.api.runtime.spawn(async move { sender.send_pages() });
    }

    fn send_pages(&self) {
        let mut guard = self.lock();
        while let Some((revision, pages)) = guard.as_mut()
            && !self.replies.room().is_empty()
        {
            let Some(page) = pages.next() else {
                *guard = None;
                return self.replies.finish(Ok(()));
            };
            let page = match page {
                Ok(page) => page,
                Err(damage) => return self.replies.finish(Err(status(damage.into()))),
            };
            let header = page
                .last
                .then(|| self.api.member.header(*revision).encode_to_vec());
            let reply = page.reply.encode(header.as_deref());
            // RangeStreamResponse has one field, the response, with number 1.
            self.replies.send(Body::encode(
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

fn stream_status(error: StreamError) -> Status {
    match error {
        StreamError::Read(error) => status(error.into()),
        other => Status::new(Code::Unimplemented, other.to_string()),
    }
}
