//! Drives one streaming call over HTTP/2.

use std::sync::Arc;
use std::time::Instant;

use super::caller::CallMetricsGuard;
use super::framing::MessageDecoder;
use super::http2::Http2Session;
use super::service::{Call, Service};
use super::stream::{NextStreamOutput, StreamState};
use super::{Code, MethodKind, RequestStream, Status, StreamSink, Turn};
use kvorum_metrics::GrpcMetrics;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum StreamCallProgress {
    Open,
    Finished,
}

/// The connection's side of a streaming gRPC call. Dropping it tells the service that the call has closed.
pub(super) struct Http2StreamingCall {
    stream: u32,
    kind: MethodKind,
    deadline: Option<Instant>,
    state: Arc<StreamState>,
    handler: Box<dyn RequestStream>,
    decoder: MessageDecoder,
    /// Received bytes not yet returned to the receive window.
    unreleased_bytes: usize,
    /// The client has half-closed the stream.
    ended: bool,
    messages: u64,
    half_close_delivered: bool,
    reserves_memory: bool,
    /// Set when the transport fails the call before the service has finished it.
    failure: Option<Status>,
    metrics: CallMetricsGuard,
}

impl Http2StreamingCall {
    pub(super) fn new(
        stream: u32,
        call: Call,
        ended: bool,
        decoder: MessageDecoder,
        state: Arc<StreamState>,
        service: &dyn Service,
        metrics: &Arc<GrpcMetrics>,
    ) -> Self {
        let (index, replies) = (call.index, StreamSink::new(Arc::clone(&state)));
        Self {
            stream,
            kind: call.method.kind,
            deadline: call.deadline,
            state,
            handler: service.start_stream(call, replies),
            decoder,
            unreleased_bytes: 0,
            ended,
            messages: 0,
            half_close_delivered: false,
            reserves_memory: false,
            failure: None,
            metrics: CallMetricsGuard::new(metrics, index),
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Whether its replies hold reservations, which others may be waiting for.
    pub(super) fn reserves_memory(&self) -> bool {
        self.reserves_memory
    }

    /// Ends the call with `status`; replies still queued are dropped.
    pub(super) fn fail(&mut self, status: Status) {
        self.state.close();
        self.failure.get_or_insert(status);
    }

    /// Ends a bidirectional call with `status`, after the queued replies.
    pub(super) fn finish_if_bidirectional(&self, status: Status) {
        if self.kind == MethodKind::Bidi {
            StreamSink::new(Arc::clone(&self.state)).finish(Err(status));
        }
    }

    pub(super) fn receive_data(&mut self, data: &[u8], ended: bool) {
        self.unreleased_bytes += data.len();
        self.ended |= ended;
        if !self.received_sole_request() {
            self.decoder.push(data);
        }
    }

    /// Delivers pending requests and sends queued replies.
    pub(super) fn poll<C>(
        &mut self,
        turn: &mut Turn,
        http2: &mut Http2Session<C>,
    ) -> StreamCallProgress {
        if self.failure.is_none()
            && let Err(status) = self.process_requests(turn, http2)
        {
            self.fail(status);
        }
        let Some(result) = self.send_replies(http2) else {
            return StreamCallProgress::Open;
        };
        self.metrics.set_result(&result);
        drop(http2.finish_stream(self.stream, result));
        self.release_window(http2);
        StreamCallProgress::Finished
    }

    fn process_requests<C>(
        &mut self,
        turn: &mut Turn,
        http2: &mut Http2Session<C>,
    ) -> Result<(), Status> {
        // Backpressure: keep the receive window closed until the client and the service catch up. The call is polled
        // again when its send buffer is empty.
        let is_unread =
            !http2.is_send_buffer_empty(self.stream) && self.state.has_too_many_replies();
        if is_unread || !self.deliver_requests(turn)? {
            return Ok(());
        }
        self.release_window(http2);
        // A server-streaming call ignores everything after its request and does not wait for END_STREAM.
        if self.ended || self.received_sole_request() {
            return self.deliver_half_close(turn);
        }
        Ok(())
    }

    /// Returns the received bytes to the client's windows. A call that ends must do so too, or the connection's window
    /// shrinks for good.
    pub(super) fn release_window<C>(&mut self, http2: &mut Http2Session<C>) {
        if self.unreleased_bytes > 0 {
            http2.release_window(self.stream, std::mem::take(&mut self.unreleased_bytes));
        }
    }

    /// Returns whether the service has all complete requests. Its capacity cannot tell that afterwards, because other
    /// threads free it.
    fn deliver_requests(&mut self, turn: &mut Turn) -> Result<bool, Status> {
        while !self.received_sole_request() {
            if !self.state.can_accept_request() {
                return Ok(false);
            }
            let Some(message) = self.decoder.next()? else {
                break;
            };
            self.messages += 1;
            self.metrics.record_received(&message);
            self.handler
                .on_message(turn, message, self.state.acquire_request_permit());
        }
        if self.received_sole_request() {
            self.decoder = MessageDecoder::new(0, false);
        }
        Ok(true)
    }

    fn received_sole_request(&self) -> bool {
        self.kind == MethodKind::ServerStream && self.messages > 0
    }

    fn deliver_half_close(&mut self, turn: &mut Turn) -> Result<(), Status> {
        if std::mem::replace(&mut self.half_close_delivered, true) {
            return Ok(());
        }
        if self.decoder.has_partial_message() {
            return Err(Status::new(Code::Internal, "unexpected EOF"));
        }
        if self.kind == MethodKind::ServerStream && self.messages == 0 {
            return Err(Status::missing_request());
        }
        self.handler.on_half_close(turn);
        Ok(())
    }

    /// Sends replies as far as flow control allows. Returns the final status if the call has ended.
    fn send_replies<C>(&mut self, http2: &mut Http2Session<C>) -> Option<Result<(), Status>> {
        if let Some(status) = self.failure.take() {
            return Some(Err(status));
        }
        while http2.is_send_buffer_empty(self.stream) {
            match self.state.pop_output() {
                NextStreamOutput::Message(body) => {
                    if let Err(status) = body.check_reply_size_limit() {
                        return Some(Err(status));
                    }
                    self.metrics.record_sent(&body);
                    self.reserves_memory |= body.reservation().is_some();
                    http2.send_stream_reply(self.stream, body);
                }
                NextStreamOutput::Finish(result) => return Some(result),
                NextStreamOutput::Nothing => break,
            }
            if self.state.take_capacity_notification() {
                self.handler.on_send_capacity();
            }
        }
        if self.state.take_capacity_notification() {
            self.handler.on_send_capacity();
        }
        None
    }
}

impl Drop for Http2StreamingCall {
    fn drop(&mut self) {
        self.state.close();
        self.handler.on_final_status(self.metrics.code);
        self.handler.on_close();
    }
}
