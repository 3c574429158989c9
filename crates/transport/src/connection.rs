//! One HTTP/2 connection and all its calls, in one task.
//!
//! The task works in turns. A turn processes all pending requests and completions, then writes the output at
//! once. A unary call has no task, timer or channel; it is only an entry in the stream table. Receiving, reading
//! and sending each get a time slice, after which the task yields.
//!
//! Invariants:
//! - Finished calls are removed from the table, so a completion for an unknown stream is stale and is
//!   ignored.
//! - `next_deadline` is never later than the deadline of any call.
//! - `abandoned_calls` counts canceled or expired calls that the service is still processing.

mod bandwidth_probes;
mod heavy_reads;
mod large_requests;
mod slow_calls;
mod stalls;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::io::ReadBuf;
use tokio::time::Sleep;

use super::budget::{Charge, ReadOutcome};
use super::completion::{Completion, CompletionQueue, PageEvent, ReplyFn};
use super::frames::{ErrorCode, PREFACE, complete_frame};
use super::framing::MessageDecoder;
use super::gate::not_ready_error;
use super::head::{self, HeaderRejection, ParsedHeaders};
use super::http2::{Http2Event, Http2Session, StreamTable};
use super::keepalive::KeepalivePinger;
use super::page_call::{HttpRequestTaskHandle, HttpRequestTaskSpawner};
use super::pings::PingRateLimiter;
use super::routes::GrpcRouteTable;
use super::service::{run_turn, with_thread_turn};
use super::socket::AcceptedSocket;
use super::stream::StreamState;
use super::stream_call::{Http2StreamingCall, StreamCallProgress};
use super::time_slice::{TimeSlice, yield_to_other_tasks};
use super::unary::{UnaryAwaitingReply, UnaryReceivingRequest};
use super::wake_relay::WakeRelay;
use super::{Call, Code, GRPC_OVERHEAD_BYTES, MethodKind, RemoteClient, ReplyBody};
use super::{HttpHandler, HttpResponse};
use super::{ReplySink, Service, Status, TransportSettings, Turn};
use kvorum_metrics::{CallProgress, GrpcMetrics};

/// Read requests are deferred while more reply bytes than this wait for the client. Light and heavy reads are counted
/// apart, so that light ones pass.
pub(super) const UNSENT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The limit for light reads while memory is tight.
const TIGHT_UNSENT_BYTES_MAX: usize = 64 * 1024;

/// Streams start with a window so small that this many large requests can wait for memory, if HTTP/2 allows.
const WAITING_REQUESTS_MIN: usize = 2500;

/// Above this many abandoned calls the socket is not read. This bounds the cost of a rapid reset attack.
const ABANDONED_MAX: usize = 1024;

/// While the outbox is full, the socket is read until this many more calls are open.
const BACKLOG_CALLS_MAX: usize = 1024;

/// Size of the read buffer that all connections of a thread share.
pub(super) const READ_BYTES: usize = 64 * 1024;

thread_local! {
    static READ_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
    /// Lent to idle connections, so that calls which end in their first turn use memory that this core has cached.
    static SPARE_STREAM_TABLE: RefCell<StreamTable<CallState>> = RefCell::default();
}

/// The gRPC state shared by all connections of a listener.
pub(super) struct GrpcContext {
    pub(super) service: Arc<dyn Service>,
    pub(super) routes: GrpcRouteTable,
    pub(super) settings: TransportSettings,
    pub(super) metrics: Arc<GrpcMetrics>,
    pub(super) relay: Option<Arc<WakeRelay>>,
}

pub(super) enum CallState {
    /// The body of a unary request is still arriving.
    ReceivingRequest(UnaryReceivingRequest),
    /// The service is processing a unary request.
    AwaitingReply(UnaryAwaitingReply),
    /// The reply is complete, but part of it is blocked by flow control.
    Draining,
    /// A streaming gRPC call is in progress on this HTTP/2 stream.
    Streaming(Box<Http2StreamingCall>),
    /// A task serves a request that is not gRPC.
    Page(HttpRequestTaskHandle),
}

enum SocketReadResult {
    Received,
    /// The socket has no data; the waker is registered.
    Pending,
    /// The client's socket was not read because of backpressure.
    Paused,
    /// The socket reached end of file or failed.
    Closed,
}

/// A future that serves one connection until it closes.
pub(super) struct Http2ServerConnection {
    http2: Http2Session<CallState>,
    socket: AcceptedSocket,
    #[expect(
        clippy::redundant_allocation,
        reason = "each turn clones it, and all threads share the inner reference count"
    )]
    shared: Arc<Arc<GrpcContext>>,
    peer: Arc<RemoteClient>,
    /// Serves non-gRPC requests. If `None`, they are rejected.
    pages: Option<HttpRequestTaskSpawner>,
    completions: Arc<CompletionQueue>,
    batch: VecDeque<Completion>,
    partial_frame: Vec<u8>,
    /// Read requests that wait for their time slice, or until the client has consumed earlier replies.
    deferred_reads: VecDeque<(u32, ReplyFn)>,
    heavy_reads: heavy_reads::HeavyReads,
    /// The outbox, and the unsent replies that have no reservation.
    unsent_charge: Charge,
    needs_stall_check: bool,
    stall_timer: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    /// The last check for stalls has spared a reply only because writes were not held back.
    yields_to_writes: bool,
    /// The open calls after the last read that found capacity in the outbox.
    calls_before_backlog: usize,
    slice: TimeSlice,
    /// A time slice has ended with work left.
    must_yield: bool,
    abandoned_calls: usize,
    /// Start and end time of unary calls. Read once per batch of requests or replies, and after each deferred read.
    now: Instant,
    next_deadline: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
    keepalive: Option<KeepalivePinger>,
    pings: PingRateLimiter,
    probes: bandwidth_probes::ProbeDelay,
    /// Data has arrived since `keepalive` was last polled.
    received_data: bool,
    /// A fatal GOAWAY is queued; nothing may follow it.
    has_failed: bool,
    /// A compressed request can expand a thousandfold, so the task then yields after every read.
    has_used_gzip: bool,
    /// The client was sent to the other members.
    is_dismissed: bool,
}

impl Http2ServerConnection {
    /// `first` holds the bytes already read: the whole HTTP/2 preface and possibly more.
    pub(super) fn new(
        socket: AcceptedSocket,
        first: &Bytes,
        shared: Arc<GrpcContext>,
        peer: Arc<RemoteClient>,
        pages: Option<Arc<dyn HttpHandler>>,
    ) -> Self {
        let settings = &shared.settings;
        let mut connection = Self {
            http2: Http2Session::new(
                settings.max_concurrent_streams,
                pages.is_some(),
                settings.budget.limits().waiting_request_bytes / WAITING_REQUESTS_MIN,
            ),
            socket,
            completions: Arc::new(CompletionQueue::new(peer.ip(), shared.relay.clone())),
            peer,
            pages: pages.map(HttpRequestTaskSpawner::new),
            batch: VecDeque::new(),
            partial_frame: Vec::new(),
            deferred_reads: VecDeque::new(),
            heavy_reads: heavy_reads::HeavyReads::default(),
            unsent_charge: Charge::new(settings.budget.unsent()),
            needs_stall_check: false,
            stall_timer: None,
            yields_to_writes: false,
            calls_before_backlog: 0,
            slice: TimeSlice::default(),
            must_yield: false,
            abandoned_calls: 0,
            now: Instant::now(),
            next_deadline: None,
            timer: None,
            keepalive: KeepalivePinger::new(settings),
            pings: PingRateLimiter::new(settings.keepalive_min_time),
            probes: bandwidth_probes::ProbeDelay::default(),
            received_data: false,
            has_failed: false,
            has_used_gzip: false,
            is_dismissed: false,
            shared: Arc::new(shared),
        };
        connection.resize_outbox();
        connection.run_request_turn(&first[PREFACE.len().min(first.len())..]);
        connection
    }

    /// Ready once the client's initial SETTINGS frame has arrived or the connection has closed.
    pub(super) fn poll_handshake(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match Pin::new(&mut *self).poll(cx) {
            Poll::Pending if !self.http2.has_received_settings() => Poll::Pending,
            _ => Poll::Ready(()),
        }
    }

    /// Stops accepting calls and lets in-flight calls finish.
    pub(super) fn start_shutdown(&mut self) {
        self.http2.start_shutdown();
    }

    /// Sends the client to the other members. Watches and keep-alives end, because they would never finish by
    /// themselves. Other calls get their own outcome, as they may have had an effect.
    pub(super) fn dismiss(&mut self) {
        self.is_dismissed = true;
        self.http2.start_shutdown();
        for (_, call) in self.http2.calls() {
            if let CallState::Streaming(streaming) = call {
                streaming.finish_if_bidirectional(not_ready_error());
            }
        }
    }

    /// Closes the connection if it has been idle for `duration`. The client may retry a call that is in flight.
    pub(super) fn close_if_idle_for(&mut self, duration: Duration) {
        if !self.http2.has_streams() && self.now.elapsed() >= duration {
            self.fail_with_goaway(ErrorCode::None, b"");
        }
    }

    /// Cancels all calls and returns the socket so that the caller can close it gracefully.
    pub(super) fn cancel_all_calls(&mut self) -> &mut AcceptedSocket {
        self.completions.close();
        self.heavy_reads = heavy_reads::HeavyReads::default();
        self.unsent_charge.set(0);
        for call in self.http2.take_calls() {
            record_canceled_call(&self.shared.metrics, &call);
            self.record_cancellation_if_slow(&call);
        }
        &mut self.socket
    }

    /// Panics if the HTTP/2 session is inconsistent. Used by the fuzzer.
    pub(super) fn check_invariants(&self) {
        self.http2.check_invariants();
    }

    /// Handles the requests in `bytes`, and sends the replies that the service has produced right away.
    fn run_request_turn(&mut self, bytes: &[u8]) {
        SPARE_STREAM_TABLE.with_borrow_mut(|spare| self.http2.swap_stream_table_if_idle(spare));
        with_thread_turn(|turn| {
            turn.inline_replies.start(&self.completions);
            self.process_received_bytes(turn, bytes);
            self.shared.service.end_turn(turn);
            let replies = turn.inline_replies.finish();
            if replies.len() > 0 && !self.has_failed {
                self.now = self.slice.read_clock();
                replies.for_each(|(stream, result)| self.reply_unless_abandoned(stream, result));
            }
        });
        SPARE_STREAM_TABLE.with_borrow_mut(|spare| self.http2.swap_stream_table_if_idle(spare));
    }

    fn process_received_bytes(&mut self, turn: &mut Turn, mut bytes: &[u8]) {
        self.now = self.slice.read_clock();
        self.received_data |= !bytes.is_empty();
        if !self.partial_frame.is_empty() {
            let mut frame = std::mem::take(&mut self.partial_frame);
            complete_frame(&mut frame, &mut bytes);
            if !self.receive_frames(turn, &frame).is_empty() {
                self.partial_frame = frame;
                return;
            }
        }
        self.partial_frame = self.receive_frames(turn, bytes).to_vec();
    }

    /// Processes all complete HTTP/2 frames and returns the remaining bytes.
    fn receive_frames<'a>(&mut self, turn: &mut Turn, mut bytes: &'a [u8]) -> &'a [u8] {
        let shared = Arc::clone(&self.shared);
        while !self.has_failed {
            match self.http2.next_event(&mut bytes, &shared.routes) {
                Ok(Some(event)) => self.handle_event(turn, event),
                Ok(None) => break,
                Err(error) => {
                    tracing::debug!(
                        "remote-addr" = self.peer.address, reason = ?error.0,
                        "closing a client connection after an HTTP/2 protocol error"
                    );
                    self.fail_with_goaway(error.0, b"");
                }
            }
        }
        bytes
    }

    fn fail_with_goaway(&mut self, code: ErrorCode, debug: &[u8]) {
        self.has_failed = true;
        self.http2.send_goaway(code, debug);
    }

    fn handle_event(&mut self, turn: &mut Turn, event: Http2Event<'_, CallState>) {
        match event {
            // The call has crossed the GOAWAY. Unlike a status, this makes every gRPC library repeat it elsewhere.
            Http2Event::Call { stream, .. } if self.is_dismissed => {
                self.http2.refuse_stream(stream);
            }
            Http2Event::Call {
                stream,
                head,
                ended,
            } => self.start_call(turn, stream, head, ended),
            Http2Event::Data {
                stream,
                data,
                ended,
            } => self.handle_data(turn, stream, data, ended),
            Http2Event::Reset(mut call) => self.cancel_call(&mut call),
            Http2Event::Ping { is_probe } => {
                if is_probe && self.probes.on_probe(self.now) {
                    self.http2.answer_bandwidth_probe();
                }
                if self.http2.outbox.take_wrote_response_flag() {
                    self.pings.reset_strikes();
                }
                if self
                    .pings
                    .record_ping_and_check_if_excessive(Instant::now(), self.http2.has_streams())
                {
                    tracing::warn!(
                        "remote-addr" = self.peer.address,
                        "client pings too often, closing its connection"
                    );
                    self.fail_with_goaway(ErrorCode::EnhanceYourCalm, b"too_many_pings");
                }
            }
        }
    }

    fn start_call(&mut self, turn: &mut Turn, stream: u32, head: Arc<ParsedHeaders>, ended: bool) {
        let headers = match &*head {
            ParsedHeaders::Call(headers) => headers,
            ParsedHeaders::NotGrpc(response) => {
                return self.reject_non_grpc_request(stream, ended, response);
            }
            _ => return self.start_page_request(stream, head, ended),
        };
        let deadline = match head::deadline_from_timeout(headers.timeout) {
            Ok(deadline) => deadline,
            Err(status) => {
                return self.http2.reject_request(
                    stream,
                    ended,
                    &HeaderRejection::from_status(status),
                );
            }
        };
        if let Some(deadline) = deadline {
            let earlier = self.next_deadline.is_none_or(|known| deadline < known);
            if earlier {
                self.next_deadline = Some(deadline);
            }
        }
        let (index, uses_gzip) = (headers.index, headers.uses_gzip);
        if headers.method.kind == MethodKind::Unary {
            let started = self.shared.metrics.record_call_started_at(index, self.now);
            let receiving = UnaryReceivingRequest::new(head, index, deadline, started);
            self.open_call(
                stream,
                ended,
                uses_gzip,
                CallState::ReceivingRequest(receiving),
            );
            if ended {
                self.handle_data(turn, stream, &[], ended);
            }
            return;
        }
        let state = StreamState::new(
            stream,
            Arc::clone(&self.completions),
            &self.unsent_charge.meter,
        );
        let call = build_service_call(&head, deadline, &self.peer);
        let decoder = MessageDecoder::new(self.message_bytes_max(), uses_gzip);
        let (service, metrics) = (&*self.shared.service, &self.shared.metrics);
        let streaming =
            Http2StreamingCall::new(stream, call, ended, decoder, state, service, metrics);
        self.open_call(stream, ended, uses_gzip, CallState::Draining);
        self.drive_streaming_call(turn, stream, Box::new(streaming));
    }

    #[inline]
    fn open_call(&mut self, stream: u32, ended: bool, uses_gzip: bool, call: CallState) {
        self.http2.accept_stream(stream, ended, call);
        if uses_gzip {
            self.has_used_gzip = true;
            self.http2.use_gzip(stream);
        }
    }

    fn reject_non_grpc_request(&mut self, stream: u32, ended: bool, response: &HttpResponse) {
        if !self.has_reply_capacity() {
            return self.http2.refuse_stream(stream);
        }
        self.http2.accept_stream(stream, ended, CallState::Draining);
        drop(self.http2.send_http_response(stream, response.clone()));
    }

    fn start_page_request(&mut self, stream: u32, head: Arc<ParsedHeaders>, ended: bool) {
        let (Some(ParsedHeaders::Page(mut request)), Some(pages)) =
            (Arc::into_inner(head), &self.pages)
        else {
            return;
        };
        if self.http2.unsent_bytes() - self.unsent_heavy_bytes() > UNSENT_BYTES_MAX {
            return self.http2.refuse_stream(stream);
        }
        request.peer = Arc::clone(&self.peer);
        match pages.spawn_request(stream, request, ended, &self.completions) {
            Some(page) => self
                .http2
                .accept_stream(stream, ended, CallState::Page(page)),
            None => self.http2.refuse_stream(stream),
        }
    }

    fn handle_page_event(&mut self, stream: u32, event: PageEvent) {
        match event {
            PageEvent::Consumed(bytes) => self.http2.release_window(stream, bytes),
            PageEvent::Whole(response) => drop(self.http2.send_http_response(stream, response)),
            PageEvent::Head { status, headers } => {
                self.http2
                    .send_http_response_headers(stream, status, &headers);
            }
            PageEvent::Chunk { data, unsent } => {
                self.http2
                    .send_or_buffer(stream, ReplyBody::without_prefix(data));
                if !self.http2.is_send_buffer_empty(stream)
                    && let Some(CallState::Page(page)) = self.http2.call_mut(stream)
                {
                    page.unsent_chunk = Some(unsent);
                }
            }
            PageEvent::End => drop(self.http2.finish_stream(stream, Ok(()))),
        }
    }

    fn message_bytes_max(&self) -> usize {
        let settings = &self.shared.settings;
        settings
            .max_request_bytes
            .saturating_add(GRPC_OVERHEAD_BYTES)
    }

    fn handle_data(&mut self, turn: &mut Turn, stream: u32, data: &[u8], ended: bool) {
        let message_bytes_max = self.message_bytes_max();
        let Some(call) = self.http2.call_mut(stream) else {
            return;
        };
        match call {
            CallState::ReceivingRequest(receiving) => {
                let Some(request) = receiving.receive_data(data, ended, message_bytes_max) else {
                    return self.continue_request(turn, stream, data.len());
                };
                self.http2.release_window(stream, data.len());
                self.dispatch_unary(turn, stream, Ok(request));
            }
            CallState::Streaming(streaming) => {
                streaming.receive_data(data, ended);
                self.resume_stream(turn, stream);
            }
            CallState::Page(page) => {
                if !page.receive_body_data(data, ended) {
                    self.http2.release_window(stream, data.len());
                }
            }
            // Discard data that follows a unary request.
            CallState::AwaitingReply(_) | CallState::Draining => {
                self.http2.release_window(stream, data.len());
            }
        }
    }

    /// Passes a unary request to the service, or replies with its decoding error.
    fn dispatch_unary(&mut self, turn: &mut Turn, stream: u32, request: Result<Bytes, Status>) {
        let Some(call) = self.http2.call_mut(stream) else {
            return;
        };
        let CallState::ReceivingRequest(receiving) = call else {
            return;
        };
        let message = match request {
            Ok(message) => message,
            Err(status) => {
                let (index, started) = (receiving.index, receiving.started);
                return self.send_unary_reply(stream, index, started, Err(status));
            }
        };
        let deadline = receiving.deadline;
        let service_call = build_service_call(&receiving.head, deadline, &self.peer);
        let awaiting = receiving.start_awaiting_reply(service_call.method, &message);
        self.shared
            .metrics
            .record_message_received(awaiting.index, message.len());
        *call = CallState::AwaitingReply(awaiting);
        let sink = ReplySink::new(
            stream,
            Arc::clone(&self.completions),
            deadline,
            self.has_reply_capacity_after(turn.inline_replies.bytes()),
        );
        self.shared
            .service
            .handle_unary(turn, service_call, message, sink);
    }

    /// Whether the light replies that wait for the client are within their limit.
    fn has_reply_capacity(&self) -> bool {
        self.has_reply_capacity_after(0)
    }

    fn has_reply_capacity_after(&self, added_bytes: usize) -> bool {
        let bytes = self.http2.unsent_final_bytes() - self.unsent_heavy_bytes() + added_bytes;
        bytes <= TIGHT_UNSENT_BYTES_MAX
            || bytes <= UNSENT_BYTES_MAX && !self.unsent_charge.meter.is_tight()
    }

    fn resume_stream(&mut self, turn: &mut Turn, stream: u32) {
        let Some(call) = self.http2.call_mut(stream) else {
            return;
        };
        if let CallState::Page(page) = call {
            // A non-gRPC stream is polled only after its response data has been sent.
            page.unsent_chunk = None;
        } else if matches!(call, CallState::Streaming(_))
            && let CallState::Streaming(streaming) = std::mem::replace(call, CallState::Draining)
        {
            self.drive_streaming_call(turn, stream, streaming);
        }
    }

    fn drive_streaming_call(
        &mut self,
        turn: &mut Turn,
        stream: u32,
        mut streaming: Box<Http2StreamingCall>,
    ) {
        if streaming.poll(turn, &mut self.http2) == StreamCallProgress::Open
            && let Some(call) = self.http2.call_mut(stream)
        {
            *call = CallState::Streaming(streaming);
        }
    }

    fn send_unary_reply(
        &mut self,
        stream: u32,
        index: usize,
        started: kvorum_metrics::CallStartTime,
        result: Result<ReplyBody, Status>,
    ) {
        let result = result.and_then(|body| body.check_reply_size_limit().map(|()| body));
        let code = result.as_ref().err().map_or(Code::Ok, Status::code);
        self.shared
            .metrics
            .record_call_finished(index, code, started);
        self.record_reply_if_slow(stream, (index, started), code, result.as_ref().ok());
        if let Some(call) = self.http2.call_mut(stream) {
            if let CallState::AwaitingReply(awaiting) = call {
                while let Some(observer) = awaiting.observers.pop() {
                    observer(&result);
                }
            }
            *call = CallState::Draining;
        }
        match result {
            Err(status) => drop(self.http2.finish_stream(stream, Err(status))),
            Ok(body) => {
                self.shared
                    .metrics
                    .record_message_sent(index, body.wire_len());
                drop(self.http2.send_unary_reply(stream, body));
            }
        }
    }

    fn handle_completion(&mut self, turn: &mut Turn, completion: Completion) {
        match completion {
            Completion::Reply { stream, result } => self.reply_unless_abandoned(stream, result),
            Completion::Run { stream, work } => {
                self.note_progress(stream, CallProgress::Readable(self.now));
                self.deferred_reads.push_back((stream, work));
            }
            Completion::LogIndex { stream, index } => {
                self.note_progress(stream, CallProgress::Entry(index));
            }
            Completion::Admit { stream } => self.admit_request(turn, stream),
            Completion::Observe { stream, observer } => {
                if let Some(CallState::AwaitingReply(awaiting)) = self.http2.call_mut(stream) {
                    awaiting.observers.push(observer);
                }
            }
            Completion::Page { stream, event } => self.handle_page_event(stream, event),
            Completion::Poll { stream } => self.resume_stream(turn, stream),
        }
    }

    fn reply_unless_abandoned(&mut self, stream: u32, result: Result<ReplyBody, Status>) {
        match self.find_awaiting_call(stream) {
            Some((index, started)) => self.send_unary_reply(stream, index, started, result),
            None => self.abandoned_calls = self.abandoned_calls.saturating_sub(1),
        }
    }

    /// Runs waiting reads for one time slice.
    fn run_deferred_reads(&mut self) {
        let mut slice = TimeSlice::default();
        while self.has_reply_capacity()
            && let Some((stream, work)) = self.deferred_reads.pop_front()
        {
            let Some((index, started)) = self.find_awaiting_call(stream) else {
                self.abandoned_calls = self.abandoned_calls.saturating_sub(1);
                continue;
            };
            let outcome = work();
            self.now = slice.read_clock();
            match outcome {
                ReadOutcome::Done(result) => self.send_unary_reply(stream, index, started, result),
                ReadOutcome::Heavy(read) => self.heavy_reads.queued.push_back((stream, read)),
            }
            if slice.is_over() {
                self.must_yield = true;
                return;
            }
        }
    }

    /// Returns the method index and start time if the call still awaits its reply.
    fn find_awaiting_call(
        &mut self,
        stream: u32,
    ) -> Option<(usize, kvorum_metrics::CallStartTime)> {
        match self.http2.call_mut(stream) {
            Some(CallState::AwaitingReply(awaiting)) => Some((awaiting.index, awaiting.started)),
            _ => None,
        }
    }

    /// Handles a stream reset. Streaming calls notify their service when dropped.
    fn cancel_call(&mut self, call: &mut CallState) {
        if let CallState::Streaming(streaming) = call {
            streaming.release_window(&mut self.http2);
        }
        self.abandoned_calls += usize::from(matches!(call, CallState::AwaitingReply(_)));
        record_canceled_call(&self.shared.metrics, call);
        self.record_cancellation_if_slow(call);
    }

    /// Fails the calls whose deadline has passed and updates `next_deadline`.
    fn fail_expired_calls(&mut self, turn: &mut Turn, now: Instant) {
        self.now = now;
        let is_expired = |call: &CallState| call.deadline().is_some_and(|deadline| deadline <= now);
        let expired: Vec<u32> = self
            .http2
            .calls()
            .filter(|(_, call)| is_expired(call))
            .map(|(stream, _)| stream)
            .collect();
        for stream in expired {
            let status = Status::deadline_exceeded();
            match self.http2.call_mut(stream) {
                Some(CallState::AwaitingReply(awaiting)) => {
                    let (index, started) = (awaiting.index, awaiting.started);
                    self.abandoned_calls += 1;
                    self.send_unary_reply(stream, index, started, Err(status));
                }
                Some(CallState::ReceivingRequest(receiving)) => {
                    let (index, started) = (receiving.index, receiving.started);
                    self.send_unary_reply(stream, index, started, Err(status));
                }
                Some(CallState::Streaming(streaming)) => {
                    streaming.fail(status);
                    self.resume_stream(turn, stream);
                }
                Some(CallState::Draining | CallState::Page(_)) | None => {}
            }
        }
        let deadlines = self.http2.calls().filter_map(|(_, call)| call.deadline());
        self.next_deadline = deadlines.min();
    }

    /// Polls the deadline timer and fails the calls that have expired. Returns whether the timer has fired.
    fn poll_timer_and_fail_expired_calls(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(deadline) = self.next_deadline else {
            return false;
        };
        let timer = self
            .timer
            .get_or_insert_with(|| Box::pin(tokio::time::sleep_until(deadline.into())));
        if timer.deadline() > deadline.into() || timer.is_elapsed() {
            timer.as_mut().reset(deadline.into());
        }
        if timer.as_mut().poll(cx).is_pending() {
            return false;
        }
        let shared = Arc::clone(&self.shared);
        run_turn(&*shared.service, |turn| {
            self.fail_expired_calls(turn, Instant::now());
        });
        true
    }

    /// Whether more input fits. Replies that wait for a slow client do not stop it, or the keep-alives behind a large reply
    /// would be read only after their leases have expired.
    fn accepts_input(&self) -> bool {
        let outbox = &self.http2.outbox;
        outbox.has_capacity()
            || outbox.has_capacity_for_control_frames()
                && self.http2.stream_count() < self.calls_before_backlog + BACKLOG_CALLS_MAX
    }

    /// A large outbox saves system calls, but holds memory, and a small reply cannot pass what is in it.
    fn resize_outbox(&mut self) {
        let is_large = self.socket.is_fast() && !self.unsent_charge.meter.is_tight();
        self.http2.outbox.set_large(is_large);
    }

    /// Reads from the socket once and processes the received frames, unless backpressure applies.
    fn read_socket_and_process_frames(&mut self, cx: &mut Context<'_>) -> SocketReadResult {
        if !self.accepts_input() || self.abandoned_calls > ABANDONED_MAX {
            return SocketReadResult::Paused;
        }
        READ_BUFFER.with_borrow_mut(|storage| {
            let mut buffer = ReadBuf::new(storage);
            match self.socket.poll_read(cx, &mut buffer) {
                Poll::Pending => SocketReadResult::Pending,
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {
                    let had_capacity = self.http2.outbox.has_capacity();
                    self.run_request_turn(buffer.filled());
                    if had_capacity {
                        self.calls_before_backlog = self.http2.stream_count();
                    }
                    SocketReadResult::Received
                }
                Poll::Ready(_) => SocketReadResult::Closed,
            }
        })
    }

    /// Processes the connection's queued completions and returns whether there were any.
    ///
    /// The waker is not registered if the turn `continues`. Otherwise a request that takes two reads would wake its own
    /// task with the reply.
    fn process_completions(&mut self, cx: &mut Context<'_>, continues: bool) -> bool {
        let mut batch = std::mem::take(&mut self.batch);
        if batch.is_empty() && continues {
            self.completions.drain_and_clear_waker(&mut batch);
        } else if batch.is_empty() {
            self.completions
                .drain_or_register_waker(&mut batch, cx.waker());
        }
        let more = !batch.is_empty();
        if more {
            if batch
                .iter()
                .any(|it| matches!(it, Completion::Reply { .. } | Completion::Run { .. }))
            {
                self.now = self.slice.read_clock();
            }
            let shared = Arc::clone(&self.shared);
            run_turn(&*shared.service, |turn| {
                for completion in batch.drain(..) {
                    self.handle_completion(turn, completion);
                }
            });
        }
        self.batch = batch;
        more
    }

    /// Writes pending output. `Ready` means that the socket has failed.
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut slice = TimeSlice::default();
        loop {
            let has_backlog = self.http2.has_sendable_data();
            if has_backlog {
                slice.read_clock();
            }
            if slice.is_over() {
                self.must_yield = true;
            } else {
                self.http2.fill_outbox();
            }
            let drained = self.http2.take_drained_streams();
            if !drained.is_empty() {
                let shared = Arc::clone(&self.shared);
                run_turn(&*shared.service, |turn| {
                    for stream in drained {
                        self.resume_stream(turn, stream);
                    }
                });
            }
            let unwritten_bytes = self.http2.outbox.unwritten_bytes();
            if !self.has_failed && self.probes.take_due_answer(cx, unwritten_bytes) {
                self.http2.answer_bandwidth_probe();
            }
            let outbox = &self.http2.outbox;
            if outbox.unwritten_bytes() == 0 {
                if has_backlog && !slice.is_over() {
                    continue;
                }
                return match self.socket.poll_flush(cx) {
                    Poll::Ready(Err(_)) => Poll::Ready(()),
                    Poll::Ready(Ok(())) | Poll::Pending => Poll::Pending,
                };
            }
            match outbox.with_unwritten(|slices| self.socket.poll_write_vectored(cx, slices)) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(bytes)) if bytes > 0 => {
                    self.http2.outbox.mark_written(bytes);
                    self.probes.on_written(bytes);
                    self.resize_outbox();
                }
                Poll::Ready(_) => return Poll::Ready(()),
            }
        }
    }

    /// Takes and returns memory after a flush. Returns whether there may be more to send.
    fn poll_budget(&mut self, cx: &mut Context<'_>) -> bool {
        let has_replied = !self.heavy_reads.is_empty() && self.poll_heavy_reads(cx);
        let (unsent_bytes, lazy_bytes) =
            (self.http2.unsent_bytes(), self.http2.lazy_stream_bytes());
        let outbox_bytes = self.http2.outbox.unwritten_bytes();
        self.unsent_charge
            .set(unsent_bytes - self.unsent_heavy_bytes() - lazy_bytes + outbox_bytes);
        has_replied || (self.needs_stall_check || unsent_bytes > 0) && self.poll_stall_check(cx)
    }

    /// Runs one turn of the connection's task. `Ready` means that the connection has ended.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut wakeup_registered = false;
        loop {
            let mut progressed = false;
            if !wakeup_registered {
                match self.read_socket_and_process_frames(cx) {
                    SocketReadResult::Received if self.has_used_gzip => {
                        cx.waker().wake_by_ref();
                        wakeup_registered = true;
                    }
                    SocketReadResult::Received => progressed = true,
                    SocketReadResult::Pending => wakeup_registered = true,
                    SocketReadResult::Paused => {}
                    SocketReadResult::Closed => return Poll::Ready(()),
                }
            }
            if self.has_failed {
                return Poll::Ready(());
            }
            let (received_data, http2) = (std::mem::take(&mut self.received_data), &mut self.http2);
            if let Some(keepalive) = &mut self.keepalive
                && keepalive
                    .poll_ping_or_timeout(cx, received_data, || http2.send_keepalive_ping())
                    .is_ready()
            {
                tracing::debug!(
                    "remote-addr" = self.peer.address,
                    "keepalive ping timed out, closing client connection"
                );
                return Poll::Ready(());
            }
            progressed |= self.process_completions(cx, progressed);
            if !self.deferred_reads.is_empty() && self.has_reply_capacity() {
                self.run_deferred_reads();
                progressed = true;
            }
            progressed |= self.poll_timer_and_fail_expired_calls(cx);
            if self.http2.is_shutdown_complete() {
                return Poll::Ready(());
            }
            self.must_yield |= progressed && self.slice.is_over();
            if !progressed || self.must_yield {
                return Poll::Pending;
            }
        }
    }
}

impl CallState {
    fn deadline(&self) -> Option<Instant> {
        match self {
            Self::ReceivingRequest(receiving) => receiving.deadline,
            Self::AwaitingReply(awaiting) => awaiting.deadline,
            Self::Streaming(streaming) => streaming.deadline(),
            // The deadline does not cover the time that the client takes to read the reply.
            Self::Draining | Self::Page(_) => None,
        }
    }
}

fn build_service_call(
    head: &ParsedHeaders,
    deadline: Option<Instant>,
    peer: &Arc<RemoteClient>,
) -> Call {
    let ParsedHeaders::Call(found) = head else {
        unreachable!("only gRPC requests may reach the gRPC service");
    };
    Call {
        method: found.method,
        index: found.index,
        metadata: found.metadata.clone(),
        deadline,
        peer: Arc::clone(peer),
    }
}

/// Counts a unary call as canceled in the metrics. Streaming calls record their own metrics when dropped.
fn record_canceled_call(metrics: &GrpcMetrics, call: &CallState) {
    let (index, started) = match call {
        CallState::ReceivingRequest(receiving) => (receiving.index, receiving.started),
        CallState::AwaitingReply(awaiting) => (awaiting.index, awaiting.started),
        CallState::Draining | CallState::Streaming(_) | CallState::Page(_) => return,
    };
    metrics.record_call_finished(index, Code::Canceled, started);
}

impl Future for Http2ServerConnection {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        (this.slice, this.must_yield) = (TimeSlice::default(), false);
        this.completions.drain_and_clear_waker(&mut this.batch);
        loop {
            let turn = self.poll_turn(cx);
            let could_read = self.accepts_input();
            // If the connection is ending, output that does not fit the socket buffer is dropped.
            let failed = self.poll_flush(cx);
            if turn.is_ready() || failed.is_ready() {
                return Poll::Ready(());
            }
            // The flush may have lifted the backpressure on socket reads or deferred reads.
            let can_resume = self.poll_budget(cx)
                || !could_read && self.accepts_input()
                || !self.deferred_reads.is_empty() && self.has_reply_capacity();
            if self.must_yield {
                return yield_to_other_tasks(cx);
            }
            if !can_resume {
                return Poll::Pending;
            }
            self.slice.read_clock();
        }
    }
}

impl Drop for Http2ServerConnection {
    fn drop(&mut self) {
        self.cancel_all_calls();
    }
}
