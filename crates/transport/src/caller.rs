//! Calls gRPC services from inside the process, for the JSON gateway and the dashboard.
//!
//! Services get the same call, message and sink as from a gRPC connection. The future returned here takes the place of the
//! connection's task: reads run in it, not on the thread that confirmed them.

use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;

use super::completion::{Completion, CompletionQueue, ReplyObserver};
use super::routes::GrpcRouteTable;
use super::service::run_turn;
use super::stream::{NextStreamOutput, StreamReplyReceiver};
use super::{Call, Code, Metadata, MethodKind, RemoteClient, ReplyBody, ReplyMemory};
use super::{ClientBudget, ClientKey, HTTP_RESPONSE_BUFFER_BYTES, ReadOutcome, Reservation};
use super::{ReplySink, RequestStream, Service, Status, StreamSink};
use kvorum_metrics::{CallStartTime, GrpcMetrics, Metrics};

/// The stream ID of every in-process call. Each call has its own completion queue, so one value is enough.
const STREAM: u32 = 1;

/// Calls the methods of a gRPC service in-process. Clones share the service.
#[derive(Clone)]
pub struct InProcessCaller(Arc<RoutedService>);

struct RoutedService {
    service: Arc<dyn Service>,
    routes: GrpcRouteTable,
    budget: Arc<ClientBudget>,
    metrics: Arc<GrpcMetrics>,
}

/// The metadata, deadline and client of an in-process gRPC call.
#[derive(Clone, Debug)]
pub struct CallContext {
    /// The headers that a gRPC client would send, such as a token.
    pub metadata: Metadata,
    /// The call's deadline, if any.
    pub deadline: Option<Instant>,
    /// The client on whose behalf the call is made.
    pub peer: Arc<RemoteClient>,
}

impl InProcessCaller {
    /// A caller of `service`. Its calls are part of the gRPC metrics.
    #[must_use]
    pub fn new(service: Arc<dyn Service>, metrics: &Metrics) -> Self {
        Self::with_budget(service, metrics, Arc::default())
    }

    /// Like [`InProcessCaller::new`], for calls that count against a member's `budget`.
    #[must_use]
    pub fn with_budget(
        service: Arc<dyn Service>,
        metrics: &Metrics,
        budget: Arc<ClientBudget>,
    ) -> Self {
        Self(Arc::new(RoutedService {
            budget,
            routes: GrpcRouteTable::new(&*service),
            metrics: metrics.get_or_init_grpc(service.methods()),
            service,
        }))
    }

    /// Calls the unary method at `path`, such as `/etcdserverpb.KV/Range`, and waits for the reply. Dropping the future
    /// cancels the call.
    ///
    /// # Errors
    /// The same status that a gRPC client would get.
    pub async fn call(
        &self,
        path: &str,
        context: CallContext,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let reply = self.call_lazily(path, context, message).await?;
        Ok(reply.into_message())
    }

    /// Like [`InProcessCaller::call`], but a large reply is encoded only as [`ReplyBody::into_chunks`] is consumed.
    ///
    /// # Errors
    /// The same status that a gRPC client would get.
    pub async fn call_lazily(
        &self,
        path: &str,
        context: CallContext,
        message: Bytes,
    ) -> Result<ReplyBody, Status> {
        let call =
            self.look_up_method_and_build_call(path, context, |kind| kind == MethodKind::Unary)?;
        let (deadline, peer) = (call.deadline, Arc::clone(&call.peer));
        let mut call_metrics = CallMetricsGuard::new(&self.0.metrics, call.index);
        call_metrics.record_received(&message);
        let mut reply = PendingReply {
            completions: Arc::new(CompletionQueue::new(peer.ip(), None)),
            batch: VecDeque::new(),
            observers: Vec::new(),
        };
        let sink = ReplySink::new(STREAM, Arc::clone(&reply.completions), deadline, false);
        let service = &*self.0.service;
        run_turn(service, |turn| {
            service.handle_unary(turn, call, message, sink);
        });
        let finished = async {
            match poll_fn(|cx| reply.poll(cx)).await {
                ReadOutcome::Done(result) => result,
                ReadOutcome::Heavy(read) => {
                    let run = self
                        .0
                        .budget
                        .run_heavy_read(read, &peer, HTTP_RESPONSE_BUFFER_BYTES);
                    let (result, memory) = Box::pin(run).await;
                    result.map(|body| body.holding(memory))
                }
            }
        };
        let result = tokio::select! {
            biased;
            result = finished => result,
            () = sleep_until_deadline(deadline) => Err(Status::deadline_exceeded()),
        };
        let result = result.and_then(|body| body.check_reply_size_limit().map(|()| body));
        call_metrics.set_result(&result);
        for observer in reply.observers.drain(..) {
            observer(&result);
        }
        let body = result?;
        call_metrics.record_sent(&body);
        Ok(body)
    }

    /// Waits for the memory to convert a unary reply for `peer`. Attach it to the converted chunks.
    pub async fn memory_to_convert(
        &self,
        reply: ReplyBody,
        peer: &RemoteClient,
    ) -> (ReplyBody, ReplyMemory) {
        let sizes = (reply.wire_len(), reply.lazy_len());
        let memory = match reply.reservation().cloned() {
            Some(reserved) => ReplyMemory::from(reserved),
            None => {
                self.0
                    .budget
                    .memory_to_convert(sizes, || ClientKey::new(None, peer))
                    .await
            }
        };
        (reply, memory)
    }

    /// Starts a call of the streaming method at `path`, such as `/etcdserverpb.Watch/Watch`.
    ///
    /// # Errors
    /// There is no such method.
    pub fn open_stream(&self, path: &str, context: CallContext) -> Result<StreamingCall, Status> {
        let call =
            self.look_up_method_and_build_call(path, context, |kind| kind != MethodKind::Unary)?;
        let (kind, deadline) = (call.method.kind, call.deadline);
        let output = StreamReplyReceiver::new(self.0.budget.unsent());
        let call_metrics = CallMetricsGuard::new(&self.0.metrics, call.index);
        let replies = StreamSink::new(Arc::clone(&output.state));
        Ok(StreamingCall {
            client: ClientKey::new(None, &call.peer),
            handler: self.0.service.start_stream(call, replies),
            callee: Arc::clone(&self.0),
            kind,
            deadline,
            output,
            requests: VecDeque::new(),
            half_close: HalfClose::Open,
            failure: None,
            call_metrics,
        })
    }

    fn look_up_method_and_build_call(
        &self,
        path: &str,
        context: CallContext,
        is_expected: impl FnOnce(MethodKind) -> bool,
    ) -> Result<Call, Status> {
        let (index, method) = self.0.routes.find(path)?;
        if !is_expected(method.kind) {
            let text = format!(
                "wrong kind of gRPC call: {path} is a {:?} method",
                method.kind
            );
            return Err(Status::new(Code::Internal, text));
        }
        Ok(Call {
            method,
            index,
            metadata: context.metadata,
            deadline: context.deadline,
            peer: context.peer,
        })
    }
}

async fn sleep_until_deadline(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => pending().await,
    }
}

/// Records a call in the metrics when dropped, as canceled unless its code was set.
pub(super) struct CallMetricsGuard {
    metrics: Arc<GrpcMetrics>,
    index: usize,
    started: CallStartTime,
    pub(super) code: Code,
}

impl CallMetricsGuard {
    pub(super) fn new(metrics: &Arc<GrpcMetrics>, index: usize) -> Self {
        Self {
            started: metrics.record_call_started(index),
            metrics: Arc::clone(metrics),
            index,
            code: Code::Canceled,
        }
    }

    pub(super) fn record_received(&self, message: &Bytes) {
        self.metrics
            .record_message_received(self.index, message.len());
    }

    pub(super) fn record_sent(&self, body: &ReplyBody) {
        self.metrics
            .record_message_sent(self.index, body.wire_len());
    }

    pub(super) fn set_result<T>(&mut self, result: &Result<T, Status>) {
        self.code = result.as_ref().err().map_or(Code::Ok, Status::code);
    }
}

impl Drop for CallMetricsGuard {
    fn drop(&mut self) {
        self.metrics
            .record_call_finished(self.index, self.code, self.started);
    }
}

/// A unary call that waits for its reply. Dropping it cancels the call.
struct PendingReply {
    completions: Arc<CompletionQueue>,
    batch: VecDeque<Completion>,
    observers: Vec<ReplyObserver>,
}

impl PendingReply {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ReadOutcome> {
        while self
            .completions
            .drain_or_register_waker(&mut self.batch, cx.waker())
        {
            while let Some(completion) = self.batch.pop_front() {
                match completion {
                    Completion::Reply { result, .. } => {
                        return Poll::Ready(ReadOutcome::Done(result));
                    }
                    Completion::Run { work, .. } => return Poll::Ready(work()),
                    Completion::Observe { observer, .. } => self.observers.push(observer),
                    Completion::Poll { .. }
                    | Completion::LogIndex { .. }
                    | Completion::Page { .. }
                    | Completion::Admit { .. } => {}
                }
            }
        }
        Poll::Pending
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        self.completions.close();
    }
}

/// An event that the caller of an in-process streaming call receives: a reply, readiness to send, or the end.
#[derive(Debug)]
pub enum StreamEvent {
    /// A reply message from the service.
    Reply(ReplyBody),
    /// All requests have been passed to the service; more can be sent.
    Ready,
    /// The streaming call has ended with this status.
    End(Result<(), Status>),
}

/// An in-process streaming call. Dropping it cancels it.
pub struct StreamingCall {
    client: ClientKey,
    callee: Arc<RoutedService>,
    handler: Box<dyn RequestStream>,
    kind: MethodKind,
    deadline: Option<Instant>,
    output: StreamReplyReceiver,
    /// Requests that wait until the service has finished earlier ones.
    requests: VecDeque<Bytes>,
    half_close: HalfClose,
    /// An error detected outside the service (a missing request), which ends the streaming call.
    failure: Option<Status>,
    call_metrics: CallMetricsGuard,
}

/// Whether the caller has finished sending requests.
#[derive(PartialEq, Eq)]
enum HalfClose {
    /// The caller may send more requests on the stream.
    Open,
    /// The caller has finished sending, but the service has not been notified yet.
    Pending,
    Done,
}

impl StreamingCall {
    /// Sends a request. Returns `false` if it has to wait for the service; send the next one after [`StreamEvent::Ready`]
    /// then. Requests after the last one are ignored, as in gRPC.
    pub fn send(&mut self, request: Bytes) -> bool {
        if self.half_close == HalfClose::Open {
            self.requests.push_back(request);
            if self.kind == MethodKind::ServerStream {
                self.half_close = HalfClose::Pending;
            }
            self.forward_requests();
        }
        self.requests.is_empty()
    }

    /// Waits for the memory to convert a large reply.
    pub fn reserve(&self, bytes: usize) -> impl Future<Output = Reservation> + Send + use<> {
        let (budget, client) = (Arc::clone(&self.callee.budget), self.client.clone());
        async move { budget.reserve_for_read(client, bytes).await }
    }

    /// Like [`InProcessCaller::memory_to_convert`], for an encoded reply of `length` bytes.
    pub fn memory_to_convert(
        &self,
        length: usize,
    ) -> impl Future<Output = ReplyMemory> + Send + use<> {
        let (budget, client) = (Arc::clone(&self.callee.budget), self.client.clone());
        async move { budget.memory_to_convert((length, 0), || client).await }
    }

    /// Half-closes the call: no more requests, but replies still arrive.
    pub fn close_send(&mut self) {
        if self.half_close != HalfClose::Open {
            return;
        }
        if self.kind == MethodKind::ServerStream {
            self.half_close = HalfClose::Done;
            self.failure = Some(Status::missing_request());
            return;
        }
        self.half_close = HalfClose::Pending;
        self.forward_requests();
    }

    /// Waits for the streaming call's next event. Cancel-safe.
    pub async fn next(&mut self) -> StreamEvent {
        let deadline = self.deadline;
        let event = tokio::select! {
            biased;
            event = poll_fn(|cx| self.poll(cx)) => event,
            () = sleep_until_deadline(deadline) => StreamEvent::End(Err(Status::deadline_exceeded())),
        };
        if let StreamEvent::End(result) = &event {
            self.call_metrics.set_result(result);
            self.output.close();
        }
        event
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<StreamEvent> {
        if let Some(failure) = self.failure.take() {
            return Poll::Ready(StreamEvent::End(Err(failure)));
        }
        loop {
            if !self.requests.is_empty() {
                self.forward_requests();
                if self.requests.is_empty() {
                    return Poll::Ready(StreamEvent::Ready);
                }
            }
            let next = self.output.state.pop_output();
            if self.output.state.take_capacity_notification() {
                self.handler.on_send_capacity();
            }
            match next {
                NextStreamOutput::Message(body) => {
                    if let Err(status) = body.check_reply_size_limit() {
                        return Poll::Ready(StreamEvent::End(Err(status)));
                    }
                    self.call_metrics.record_sent(&body);
                    return Poll::Ready(StreamEvent::Reply(body));
                }
                NextStreamOutput::Finish(result) => return Poll::Ready(StreamEvent::End(result)),
                NextStreamOutput::Nothing => {}
            }
            if !self.output.poll_changed(cx) {
                return Poll::Pending;
            }
        }
    }

    /// Passes waiting requests to the service, as far as it accepts them, and then the half-close.
    fn forward_requests(&mut self) {
        let state = &self.output.state;
        run_turn(&*self.callee.service, |turn| {
            while state.can_accept_request()
                && let Some(request) = self.requests.pop_front()
            {
                self.call_metrics.record_received(&request);
                self.handler
                    .on_message(turn, request, state.acquire_request_permit());
            }
            if self.half_close == HalfClose::Pending && self.requests.is_empty() {
                self.half_close = HalfClose::Done;
                self.handler.on_half_close(turn);
            }
        });
    }
}

impl Drop for StreamingCall {
    fn drop(&mut self) {
        self.output.close();
        self.handler.on_final_status(self.call_metrics.code);
        self.handler.on_close();
    }
}
