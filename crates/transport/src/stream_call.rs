//! Drives one streaming call over HTTP/2.

use std::sync::Arc;
use std::time::Instant;

use super::framing::MessageDecoder;
use super::http2::Http2;
use super::stream::{Next, StreamState};
use super::{Code, MethodKind, RequestStream, Status, Turn};
use kvorum_metrics::{GrpcMetrics, Started};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Open,
    Over,
}

/// A streaming call. Dropping it notifies the service.
pub(super) struct StreamCall {
    stream: u32,
    index: usize,
    kind: MethodKind,
    deadline: Option<Instant>,
    state: Arc<StreamState>,
    handler: Box<dyn RequestStream>,
    decoder: MessageDecoder,
    /// Received bytes not yet returned to the receive window.
    held: usize,
    /// The client has sent everything.
    ended: bool,
    messages: u64,
    told_finished: bool,
    /// Set when the transport fails the call before the service has finished it.
    failure: Option<Status>,
    metrics: Arc<GrpcMetrics>,
    started: Started,
    handled: Option<Code>,
}

pub(super) struct StreamParts {
    pub(super) stream: u32,
    pub(super) index: usize,
    pub(super) kind: MethodKind,
    pub(super) deadline: Option<Instant>,
    pub(super) state: Arc<StreamState>,
    pub(super) handler: Box<dyn RequestStream>,
    pub(super) ended: bool,
    pub(super) decoder: MessageDecoder,
    pub(super) metrics: Arc<GrpcMetrics>,
}

impl StreamCall {
    pub(super) fn new(parts: StreamParts) -> Self {
        Self {
            stream: parts.stream,
            index: parts.index,
            kind: parts.kind,
            deadline: parts.deadline,
            state: parts.state,
            handler: parts.handler,
            decoder: parts.decoder,
            held: 0,
            ended: parts.ended,
            messages: 0,
            told_finished: false,
            failure: None,
            started: parts.metrics.started(parts.index),
            metrics: parts.metrics,
            handled: None,
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Ends the call with `status`; replies still queued are dropped.
    pub(super) fn fail(&mut self, status: Status) {
        self.state.close();
        self.failure.get_or_insert(status);
    }

    pub(super) fn take(&mut self, data: &[u8], ended: bool) {
        self.held += data.len();
        self.ended |= ended;
        if !self.has_its_request() {
            self.decoder.push(data);
        }
    }

    /// Delivers pending requests and sends queued replies.
    pub(super) fn poll<C>(&mut self, turn: &mut Turn, http2: &mut Http2<C>) -> Progress {
        if self.failure.is_none()
            && let Err(status) = self.read(turn, http2)
        {
            self.fail(status);
        }
        match self.write(http2) {
            None => Progress::Open,
            Some(code) => {
                self.handled = Some(code);
                Progress::Over
            }
        }
    }

    fn read<C>(&mut self, turn: &mut Turn, http2: &mut Http2<C>) -> Result<(), Status> {
        self.hand_over(turn)?;
        // Backpressure: keep the window closed until the service catches up.
        if !self.state.takes_requests() {
            return Ok(());
        }
        self.release(http2);
        // A server-streaming call ignores everything after its request and does not wait for END_STREAM.
        if self.ended || self.has_its_request() {
            return self.tell_finished(turn);
        }
        Ok(())
    }

    /// Returns the received bytes to the client's windows. A call that ends must do so too, or the connection's window
    /// shrinks for good.
    pub(super) fn release<C>(&mut self, http2: &mut Http2<C>) {
        if self.held > 0 {
            http2.release(self.stream, std::mem::take(&mut self.held));
        }
    }

    fn hand_over(&mut self, turn: &mut Turn) -> Result<(), Status> {
        while self.state.takes_requests() && !self.has_its_request() {
            let Some(message) = self.decoder.next()? else {
                break;
            };
            self.messages += 1;
            self.metrics.received(self.index, message.len());
            self.handler.message(turn, message, self.state.credit());
        }
        if self.has_its_request() {
            self.decoder = MessageDecoder::new(0, false);
        }
        Ok(())
    }

    fn has_its_request(&self) -> bool {
        self.kind == MethodKind::ServerStream && self.messages > 0
    }

    fn tell_finished(&mut self, turn: &mut Turn) -> Result<(), Status> {
        if std::mem::replace(&mut self.told_finished, true) {
            return Ok(());
        }
        if self.decoder.is_torn() {
            return Err(Status::new(Code::Internal, "unexpected EOF"));
        }
        if self.kind == MethodKind::ServerStream && self.messages == 0 {
            return Err(Status::without_request());
        }
        self.handler.finished(turn);
        Ok(())
    }

    /// Sends replies as far as flow control allows. Returns the final code if the call has ended.
    fn write<C>(&mut self, http2: &mut Http2<C>) -> Option<Code> {
        if let Some(status) = self.failure.take() {
            return Some(self.end(http2, Err(status)));
        }
        while http2.is_drained(self.stream) {
            match self.state.next() {
                Next::Message(body) => {
                    if let Err(status) = body.check_size() {
                        return Some(self.end(http2, Err(status)));
                    }
                    self.metrics.sent(self.index, body.written_bytes());
                    http2.reply(self.stream, body);
                }
                Next::Finish(result) => return Some(self.end(http2, result)),
                Next::Nothing => break,
            }
            if self.state.take_room_returned() {
                self.handler.room();
            }
        }
        if self.state.take_room_returned() {
            self.handler.room();
        }
        None
    }

    fn end<C>(&mut self, http2: &mut Http2<C>, result: Result<(), Status>) -> Code {
        let code = result.as_ref().err().map_or(Code::Ok, Status::code);
        drop(http2.finish(self.stream, result));
        self.release(http2);
        code
    }
}

impl Drop for StreamCall {
    fn drop(&mut self) {
        self.state.close();
        let code = self.handled.unwrap_or(Code::Canceled);
        self.handler.ended_with(code);
        self.handler.closed();
        self.metrics.handled(self.index, code, self.started);
    }
}
