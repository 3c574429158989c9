//! One HTTP/2 connection and all its calls, in one task.
//!
//! The task works in turns. A turn processes all pending requests and completions, then writes the output at
//! once. A unary call has no task, timer or channel; it is only an entry in the stream table.
//!
//! Invariants:
//! - Finished calls are removed from the table, so a completion for an unknown stream is stale and is
//!   ignored.
//! - `next_deadline` is never later than the deadline of any call.
//! - `abandoned_calls` counts canceled or expired calls that the service is still processing.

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

use super::completion::{Completion, Completions, PageEvent, Work};
use super::frames::{ErrorCode, PREFACE};
use super::framing::MessageDecoder;
use super::head::{self, Head, Refusal};
use super::http2::{Event, Http2};
use super::keepalive::Keepalive;
use super::page_call::{PageCall, Pages};
use super::pings::PingGuard;
use super::routes::Routes;
use super::service::in_turn;
use super::socket::Socket;
use super::stream::StreamState;
use super::stream_call::{Progress, StreamCall, StreamParts};
use super::unary::{Answering, Gathering};
use super::{Body, Call as CallHead, Code, GRPC_OVERHEAD_BYTES, MethodKind, Peer};
use super::{HttpHandler, HttpResponse};
use super::{ReplySink, Service, Settings, Status, StreamSink, Turn};
use kvorum_config::Span;
use kvorum_metrics::GrpcMetrics;

/// Read requests are deferred while more reply bytes than this wait for the client.
pub(super) const UNSENT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Above this many abandoned calls the socket is not read. This bounds the cost of a rapid reset attack.
const ABANDONED_MAX: usize = 1024;

/// Size of the read buffer that all connections of a thread share.
const READ_BYTES: usize = 64 * 1024;

thread_local! {
    static READ_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// Shared by all connections of a listener.
pub(super) struct Shared {
    pub(super) service: Arc<dyn Service>,
    pub(super) routes: Routes,
    pub(super) settings: Settings,
    pub(super) metrics: Arc<GrpcMetrics>,
}

pub(super) enum Call {
    /// The body of a unary request is still arriving.
    Gathering(Gathering),
    /// The service is processing a unary request.
    Answering(Answering),
    /// The reply is complete, but part of it is blocked by flow control.
    Draining,
    /// A streaming call.
    Streaming(Box<StreamCall>),
    /// A task serves a request that is not gRPC.
    Page(PageCall),
}

enum Requests {
    Came,
    /// No data; the waker is registered.
    None,
    /// The socket was not read because of backpressure.
    PutOff,
    /// End of file or an error.
    Over,
}

/// A future that serves one connection until it closes.
pub(super) struct Connection {
    http2: Http2<Call>,
    socket: Socket,
    shared: Arc<Shared>,
    peer: Arc<Peer>,
    /// Serves non-gRPC requests. If `None`, they are rejected.
    pages: Option<Pages>,
    completions: Arc<Completions>,
    batch: VecDeque<Completion>,
    torn: Vec<u8>,
    /// Read requests that wait until the client has consumed earlier replies.
    put_off: VecDeque<(u32, Work)>,
    abandoned: usize,
    next_deadline: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
    keepalive: Keepalive,
    pings: PingGuard,
    /// Data has arrived since `keepalive` was last polled.
    heard: bool,
    /// A fatal GOAWAY is queued; nothing may follow it.
    broken: bool,
    /// A compressed request can expand a thousandfold, so the task then yields after every read.
    has_used_gzip: bool,
}

impl Connection {
    /// `first` holds the bytes already read: the whole preface and possibly more.
    pub(super) fn new(
        socket: Socket,
        first: &Bytes,
        shared: Arc<Shared>,
        peer: Arc<Peer>,
        pages: Option<Arc<dyn HttpHandler>>,
    ) -> Self {
        let settings = &shared.settings;
        let mut connection = Self {
            http2: Http2::new(settings.max_concurrent_streams, pages.is_some()),
            socket,
            peer,
            pages: pages.map(Pages::new),
            completions: Arc::default(),
            batch: VecDeque::new(),
            torn: Vec::new(),
            put_off: VecDeque::new(),
            abandoned: 0,
            next_deadline: None,
            timer: None,
            keepalive: Keepalive::new(settings),
            pings: PingGuard::new(settings.keepalive_min_time),
            heard: false,
            broken: false,
            has_used_gzip: false,
            shared,
        };
        let shared = Arc::clone(&connection.shared);
        let rest = &first[PREFACE.len().min(first.len())..];
        in_turn(&*shared.service, |turn| connection.take(turn, rest));
        connection
    }

    /// Ready once the client's initial SETTINGS frame has arrived or the connection has closed.
    pub(super) fn poll_opened(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match Pin::new(&mut *self).poll(cx) {
            Poll::Pending if !self.http2.is_opened() => Poll::Pending,
            _ => Poll::Ready(()),
        }
    }

    /// Stops accepting calls and lets in-flight calls finish.
    pub(super) fn start_shutdown(&mut self) {
        self.http2.start_shutdown();
    }

    /// Returns the socket so that the caller can close it gracefully.
    pub(super) fn end(&mut self) -> &mut Socket {
        self.completions.close();
        for call in self.http2.take_calls() {
            count_cancelled(&self.shared.metrics, &call);
        }
        &mut self.socket
    }

    /// Used by the fuzzer.
    pub(super) fn check_invariants(&self) {
        self.http2.check_invariants();
    }

    fn take(&mut self, turn: &mut Turn, bytes: &[u8]) {
        self.heard |= !bytes.is_empty();
        if self.torn.is_empty() {
            let rest = self.take_frames(turn, bytes);
            self.torn.extend_from_slice(rest);
            return;
        }
        let mut buffered = std::mem::take(&mut self.torn);
        buffered.extend_from_slice(bytes);
        let rest = self.take_frames(turn, &buffered).len();
        if rest > 0 {
            buffered.drain(..buffered.len() - rest);
            self.torn = buffered;
        }
    }

    /// Processes all complete frames and returns the remaining bytes.
    fn take_frames<'a>(&mut self, turn: &mut Turn, mut bytes: &'a [u8]) -> &'a [u8] {
        let shared = Arc::clone(&self.shared);
        while !self.broken {
            match self.http2.next(&mut bytes, &shared.routes) {
                Ok(Some(event)) => self.event(turn, event),
                Ok(None) => break,
                Err(error) => {
                    tracing::debug!("remote-addr" = self.peer.address, reason = ?error.0, "client connection failed");
                    self.give_up(error.0, b"");
                }
            }
        }
        bytes
    }

    fn give_up(&mut self, code: ErrorCode, debug: &[u8]) {
        self.broken = true;
        self.http2.give_up(code, debug);
    }

    fn event(&mut self, turn: &mut Turn, event: Event<'_, Call>) {
        match event {
            Event::Call {
                stream,
                head,
                ended,
            } => self.begin(turn, stream, head, ended),
            Event::Data {
                stream,
                data,
                ended,
            } => self.data(turn, stream, data, ended),
            Event::Reset(mut call) => self.cancel(&mut call),
            Event::Ping => {
                if self.http2.outbox.take_answered() {
                    self.pings.forgive();
                }
                if self.pings.ping(Instant::now(), self.http2.has_streams()) {
                    tracing::warn!(
                        "remote-addr" = self.peer.address,
                        "client pings too often, closing its connection"
                    );
                    self.give_up(ErrorCode::EnhanceYourCalm, b"too_many_pings");
                }
            }
        }
    }

    fn begin(&mut self, turn: &mut Turn, stream: u32, head: Arc<Head>, ended: bool) {
        let headers = match &*head {
            Head::Call(headers) => headers,
            Head::NotGrpc(response) => return self.explain(stream, ended, response),
            _ => return self.begin_page(stream, head, ended),
        };
        let deadline = match head::deadline(headers.timeout) {
            Ok(deadline) => deadline,
            Err(status) => {
                return self.http2.refuse(stream, ended, &Refusal::of_call(status));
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
            let started = self.shared.metrics.started(index);
            let receiving = Gathering::new(head, index, deadline, started);
            self.open_call(stream, ended, uses_gzip, Call::Gathering(receiving));
            if ended {
                self.data(turn, stream, &[], ended);
            }
            return;
        }
        let kind = headers.method.kind;
        let state = StreamState::new(stream, Arc::clone(&self.completions), deadline);
        let sink = StreamSink::new(Arc::clone(&state));
        let handler = self
            .shared
            .service
            .stream(self.call_head(&head, deadline), sink);
        let streaming = StreamCall::new(StreamParts {
            stream,
            index,
            kind,
            deadline,
            state,
            handler,
            ended,
            decoder: MessageDecoder::new(self.message_bytes_max(), uses_gzip),
            metrics: Arc::clone(&self.shared.metrics),
        });
        self.open_call(stream, ended, uses_gzip, Call::Draining);
        self.stream(turn, stream, Box::new(streaming));
    }

    #[inline]
    fn open_call(&mut self, stream: u32, ended: bool, uses_gzip: bool, call: Call) {
        self.http2.open(stream, ended, call);
        if uses_gzip {
            self.has_used_gzip = true;
            self.http2.use_gzip(stream);
        }
    }

    fn explain(&mut self, stream: u32, ended: bool, response: &HttpResponse) {
        if !self.may_make_replies() {
            return self.http2.refuse_stream(stream);
        }
        self.http2.open(stream, ended, Call::Draining);
        drop(self.http2.answer_page(stream, response.clone()));
    }

    fn begin_page(&mut self, stream: u32, head: Arc<Head>, ended: bool) {
        let (Some(Head::Page(mut request)), Some(pages)) = (Arc::into_inner(head), &self.pages)
        else {
            return;
        };
        if self.http2.unsent() > UNSENT_BYTES_MAX {
            return self.http2.refuse_stream(stream);
        }
        request.peer = Arc::clone(&self.peer);
        match pages.start(stream, request, ended, &self.completions) {
            Some(page) => self.http2.open(stream, ended, Call::Page(page)),
            None => self.http2.refuse_stream(stream),
        }
    }

    fn continue_page(&mut self, stream: u32, event: PageEvent) {
        match event {
            PageEvent::Consumed(bytes) => self.http2.release(stream, bytes),
            PageEvent::Whole(response) => drop(self.http2.answer_page(stream, response)),
            PageEvent::Head { status, headers } => self.http2.begin_page(stream, status, &headers),
            PageEvent::Chunk { data, unsent } => {
                self.http2.push(stream, Body::bare(data));
                if !self.http2.is_drained(stream)
                    && let Some(Call::Page(page)) = self.http2.call(stream)
                {
                    page.unsent_chunk = Some(unsent);
                }
            }
            PageEvent::End => drop(self.http2.finish(stream, Ok(()))),
        }
    }

    fn message_bytes_max(&self) -> usize {
        let settings = &self.shared.settings;
        settings
            .max_request_bytes
            .saturating_add(GRPC_OVERHEAD_BYTES)
    }

    fn call_head(&self, head: &Head, deadline: Option<Instant>) -> CallHead {
        let Head::Call(found) = head else {
            unreachable!("only gRPC requests reach the service");
        };
        CallHead {
            method: found.method,
            index: found.index,
            metadata: found.metadata.clone(),
            deadline,
            peer: Arc::clone(&self.peer),
        }
    }

    fn data(&mut self, turn: &mut Turn, stream: u32, data: &[u8], ended: bool) {
        let message_bytes_max = self.message_bytes_max();
        let Some(call) = self.http2.call(stream) else {
            return;
        };
        match call {
            Call::Gathering(receiving) => {
                let request = receiving.take(data, ended, message_bytes_max);
                self.http2.release(stream, data.len());
                if let Some(request) = request {
                    self.serve(turn, stream, request);
                }
            }
            Call::Streaming(streaming) => {
                streaming.take(data, ended);
                self.poll_stream(turn, stream);
            }
            Call::Page(page) => {
                if !page.receive(data, ended) {
                    self.http2.release(stream, data.len());
                }
            }
            // Discard data that follows a unary request.
            Call::Answering(_) | Call::Draining => {
                self.http2.release(stream, data.len());
            }
        }
    }

    /// Passes a unary request to the service, or replies with its decoding error.
    fn serve(&mut self, turn: &mut Turn, stream: u32, request: Result<Bytes, Status>) {
        let Some(call) = self.http2.call(stream) else {
            return;
        };
        let Call::Gathering(receiving) = call else {
            return;
        };
        let message = match request {
            Ok(message) => message,
            Err(status) => {
                let (index, started) = (receiving.index, receiving.started);
                return self.answer(stream, index, started, Err(status));
            }
        };
        let awaiting = receiving.answering();
        let (head, deadline) = (Arc::clone(&receiving.head), receiving.deadline);
        self.shared.metrics.received(awaiting.index, message.len());
        *call = Call::Answering(awaiting);
        let head = self.call_head(&head, deadline);
        let has_capacity = self.may_make_replies();
        let sink = ReplySink::new(stream, Arc::clone(&self.completions), deadline, has_capacity);
        self.shared.service.unary(turn, head, message, sink);
    }

    /// Whether the replies that wait for the client, in the queue or in HTTP/2, are within their limit.
    fn may_make_replies(&self) -> bool {
        self.http2.unsent() + self.completions.made_bytes() <= UNSENT_BYTES_MAX
    }

    fn poll_stream(&mut self, turn: &mut Turn, stream: u32) {
        let Some(call) = self.http2.call(stream) else {
            return;
        };
        if let Call::Page(page) = call {
            // Pages are polled only when their data has been sent.
            page.unsent_chunk = None;
        } else if matches!(call, Call::Streaming(_))
            && let Call::Streaming(streaming) = std::mem::replace(call, Call::Draining)
        {
            self.stream(turn, stream, streaming);
        }
    }

    fn stream(&mut self, turn: &mut Turn, stream: u32, mut streaming: Box<StreamCall>) {
        if streaming.poll(turn, &mut self.http2) == Progress::Open
            && let Some(call) = self.http2.call(stream)
        {
            *call = Call::Streaming(streaming);
        }
    }

    fn answer(
        &mut self,
        stream: u32,
        index: usize,
        started: kvorum_metrics::Started,
        result: Result<Body, Status>,
    ) {
        let result = result.and_then(|body| body.check_size().map(|()| body));
        let code = result.as_ref().err().map_or(Code::Ok, Status::code);
        self.shared.metrics.handled(index, code, started);
        self.warn_if_slow(index, started.elapsed(), &result);
        if let Some(call) = self.http2.call(stream) {
            if let Call::Answering(awaiting) = call {
                while let Some(observer) = awaiting.observers.pop() {
                    observer(&result);
                }
            }
            *call = Call::Draining;
        }
        match result {
            Err(status) => drop(self.http2.finish(stream, Err(status))),
            Ok(body) => {
                self.shared.metrics.sent(index, body.written_bytes());
                drop(self.http2.answer(stream, body));
            }
        }
    }

    /// Source: etcd v3.7.1 `server/etcdserver/api/v3rpc/interceptor.go`, `logExpensiveRequestStats`.
    fn warn_if_slow(&self, index: usize, spent: Duration, result: &Result<Body, Status>) {
        let limit = self.shared.settings.warning_unary_duration;
        if limit.is_zero() || spent <= limit {
            return;
        }
        let response_bytes = result.as_ref().map_or(0, Body::written_bytes);
        self.shared
            .settings
            .metrics
            .slow_calls
            .record(kvorum_metrics::SlowCall {
                at: Instant::now(),
                method: self.shared.service.methods()[index],
                duration: spent,
                response_bytes,
                code: result.as_ref().map_or_else(Status::code, |_| Code::Ok),
            });
        tracing::warn!(
            "time spent" = %Span::from(spent),
            remote = self.peer.address,
            "response type" = self.shared.service.methods()[index].path,
            "request count" = 1,
            "response count" = u8::from(result.is_ok()),
            "response size" = response_bytes,
            "request stats"
        );
    }

    fn complete(&mut self, turn: &mut Turn, completion: Completion) {
        match completion {
            Completion::Reply { stream, result } => match self.answering(stream) {
                Some((index, started)) => self.answer(stream, index, started, result),
                None => self.abandoned = self.abandoned.saturating_sub(1),
            },
            Completion::Run { stream, work } if !self.may_make_replies() => {
                self.put_off.push_back((stream, work));
            }
            Completion::Run { stream, work } => self.run(stream, work),
            Completion::Observe { stream, observer } => {
                if let Some(Call::Answering(awaiting)) = self.http2.call(stream) {
                    awaiting.observers.push(observer);
                }
            }
            Completion::Page { stream, event } => self.continue_page(stream, event),
            Completion::Poll { stream } => self.poll_stream(turn, stream),
        }
    }

    fn run(&mut self, stream: u32, work: Work) {
        match self.answering(stream) {
            Some((index, started)) => self.answer(stream, index, started, work()),
            None => self.abandoned = self.abandoned.saturating_sub(1),
        }
    }

    /// Returns the method index and start time if the call still awaits its reply.
    fn answering(&mut self, stream: u32) -> Option<(usize, kvorum_metrics::Started)> {
        match self.http2.call(stream) {
            Some(Call::Answering(awaiting)) => Some((awaiting.index, awaiting.started)),
            _ => None,
        }
    }

    /// Handles a stream reset. Streaming calls notify their service when dropped.
    fn cancel(&mut self, call: &mut Call) {
        if let Call::Streaming(streaming) = call {
            streaming.release(&mut self.http2);
        }
        self.abandoned += usize::from(matches!(call, Call::Answering(_)));
        count_cancelled(&self.shared.metrics, call);
    }

    /// Fails the calls whose deadline has passed and updates `next_deadline`.
    fn expire(&mut self, turn: &mut Turn, now: Instant) {
        let is_expired = |call: &Call| call.deadline().is_some_and(|deadline| deadline <= now);
        let expired: Vec<u32> = self
            .http2
            .calls()
            .filter(|(_, call)| is_expired(call))
            .map(|(stream, _)| stream)
            .collect();
        for stream in expired {
            let status = Status::deadline_exceeded();
            match self.http2.call(stream) {
                Some(Call::Answering(awaiting)) => {
                    let (index, started) = (awaiting.index, awaiting.started);
                    self.abandoned += 1;
                    self.answer(stream, index, started, Err(status));
                }
                Some(Call::Gathering(receiving)) => {
                    let (index, started) = (receiving.index, receiving.started);
                    self.answer(stream, index, started, Err(status));
                }
                Some(Call::Streaming(streaming)) => {
                    streaming.fail(status);
                    self.poll_stream(turn, stream);
                }
                Some(Call::Draining | Call::Page(_)) | None => {}
            }
        }
        let deadlines = self.http2.calls().filter_map(|(_, call)| call.deadline());
        self.next_deadline = deadlines.min();
    }

    /// Returns whether the deadline timer has fired.
    fn poll_deadlines(&mut self, cx: &mut Context<'_>) -> bool {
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
        in_turn(&*shared.service, |turn| self.expire(turn, Instant::now()));
        true
    }

    /// Reads from the socket, unless backpressure applies.
    fn poll_requests(&mut self, cx: &mut Context<'_>) -> Requests {
        if !self.http2.outbox.has_room() || self.abandoned > ABANDONED_MAX {
            return Requests::PutOff;
        }
        READ_BUFFER.with_borrow_mut(|storage| {
            let mut buffer = ReadBuf::new(storage);
            match self.socket.poll_read(cx, &mut buffer) {
                Poll::Pending => Requests::None,
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {
                    let shared = Arc::clone(&self.shared);
                    in_turn(&*shared.service, |turn| self.take(turn, buffer.filled()));
                    Requests::Came
                }
                Poll::Ready(_) => Requests::Over,
            }
        })
    }

    /// Returns whether there were any completions.
    fn take_completions(&mut self, cx: &mut Context<'_>) -> bool {
        let mut batch = std::mem::take(&mut self.batch);
        let is_whole_queue = batch.is_empty();
        let more = !is_whole_queue || self.completions.take(&mut batch, cx.waker());
        if more {
            let shared = Arc::clone(&self.shared);
            in_turn(&*shared.service, |turn| {
                for completion in batch.drain(..) {
                    self.complete(turn, completion);
                }
            });
        }
        if is_whole_queue {
            self.completions.reset_made_bytes();
        }
        self.batch = batch;
        more
    }

    /// Writes pending output. `Ready` means that the socket has failed.
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            self.http2.pump();
            let drained = self.http2.take_drained();
            if !drained.is_empty() {
                let shared = Arc::clone(&self.shared);
                in_turn(&*shared.service, |turn| {
                    for stream in drained {
                        self.poll_stream(turn, stream);
                    }
                });
            }
            let unwritten = self.http2.outbox.unwritten();
            if unwritten.is_empty() {
                return match self.socket.poll_flush(cx) {
                    Poll::Ready(Err(_)) => Poll::Ready(()),
                    Poll::Ready(Ok(())) | Poll::Pending => Poll::Pending,
                };
            }
            match self.socket.poll_write(cx, unwritten) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(bytes)) if bytes > 0 => self.http2.outbox.written(bytes),
                Poll::Ready(_) => return Poll::Ready(()),
            }
        }
    }

    /// Runs one turn. `Ready` means that the connection has ended.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut wakeup_registered = false;
        loop {
            let mut progressed = false;
            if !wakeup_registered {
                match self.poll_requests(cx) {
                    Requests::Came if self.has_used_gzip => {
                        cx.waker().wake_by_ref();
                        wakeup_registered = true;
                    }
                    Requests::Came => progressed = true,
                    Requests::None => wakeup_registered = true,
                    Requests::PutOff => {}
                    Requests::Over => return Poll::Ready(()),
                }
            }
            if self.broken {
                return Poll::Ready(());
            }
            let (received_data, http2) = (std::mem::take(&mut self.heard), &mut self.http2);
            if self.keepalive.poll(cx, received_data, || http2.ping()).is_ready() {
                tracing::debug!(
                    "remote-addr" = self.peer.address,
                    "keepalive ping timed out, closing client connection"
                );
                return Poll::Ready(());
            }
            while self.may_make_replies()
                && let Some((stream, work)) = self.put_off.pop_front()
            {
                self.run(stream, work);
            }
            progressed |= self.take_completions(cx);
            progressed |= self.poll_deadlines(cx);
            if self.http2.is_finished() {
                return Poll::Ready(());
            }
            if !progressed {
                return Poll::Pending;
            }
        }
    }
}

impl Call {
    fn deadline(&self) -> Option<Instant> {
        match self {
            Self::Gathering(receiving) => receiving.deadline,
            Self::Answering(awaiting) => awaiting.deadline,
            Self::Streaming(streaming) => streaming.deadline(),
            // The deadline does not cover the time that the client takes to read the reply.
            Self::Draining | Self::Page(_) => None,
        }
    }
}

/// Streaming calls record their own metrics when dropped.
fn count_cancelled(metrics: &GrpcMetrics, call: &Call) {
    let (index, started) = match call {
        Call::Gathering(receiving) => (receiving.index, receiving.started),
        Call::Answering(awaiting) => (awaiting.index, awaiting.started),
        Call::Draining | Call::Streaming(_) | Call::Page(_) => return,
    };
    metrics.handled(index, Code::Canceled, started);
}

impl Future for Connection {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        this.completions.awake(&mut this.batch);
        loop {
            let turn = self.poll_turn(cx);
            let could_read = self.http2.outbox.has_room();
            // If the connection is ending, output that does not fit the socket buffer is dropped.
            let failed = self.poll_flush(cx);
            if turn.is_ready() || failed.is_ready() {
                return Poll::Ready(());
            }
            // The flush may have lifted the backpressure on socket reads or deferred reads.
            let can_resume = !could_read && self.http2.outbox.has_room()
                || !self.put_off.is_empty() && self.may_make_replies();
            if !can_resume {
                return Poll::Pending;
            }
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.end();
    }
}
