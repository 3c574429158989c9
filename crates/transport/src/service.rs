//! What a service is to the transport, and what a call is to a service.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::{Code, Credit, Metadata, Method, Peer, ReplySink, StreamSink, Turn};

/// A call without its messages.
#[derive(Clone, Debug)]
pub struct Call {
    /// The method called.
    pub method: Method,
    /// Its place in [`Service::methods`], for table look-ups.
    pub index: usize,
    /// What the client sent beside the message.
    pub metadata: Metadata,
    /// When the caller gives up; the transport answers DeadlineExceeded then. `None`: never.
    pub deadline: Option<Instant>,
    /// Who calls; shared by all calls of a connection.
    pub peer: Arc<Peer>,
}

/// Everything that one gRPC port offers.
///
/// Both calls run in the task of a connection, together with all its other calls: they hand the work on and return
/// at once. Answers are given through the sinks, then or later, from any thread.
pub trait Service: Send + Sync + 'static {
    /// The methods, in an order that never changes. Paths are unique.
    fn methods(&self) -> &[Method];

    /// A unary call with its whole request.
    fn unary(&self, turn: &mut Turn, call: Call, message: Bytes, reply: ReplySink);

    /// A streaming call of any kind begins. The transport drives what is returned.
    fn stream(&self, call: Call, replies: StreamSink) -> Box<dyn RequestStream>;

    /// Does the work that the calls of a turn have collected.
    fn end_turn(&self, _turn: &mut Turn) {}
}

/// The requests of one streaming call and the news about it, told by the task of the connection, one at a time.
/// As in [`Service`], every method returns at once.
pub trait RequestStream: Send {
    /// A request arrived. The transport hands over at most
    /// [`STREAM_REQUESTS_MAX`](super::STREAM_REQUESTS_MAX) whose credit is not dropped yet.
    fn message(&mut self, turn: &mut Turn, message: Bytes, credit: Credit);

    /// The client will send no more; it still reads. A server stream gets exactly one message, then this.
    fn finished(&mut self, turn: &mut Turn);

    /// The stream had no room and has some again.
    fn room(&mut self);

    /// Reports the final status code, right before [`closed`](Self::closed).
    fn ended_with(&mut self, _code: Code) {}

    /// The stream is over, for whatever reason, even one given by the service itself. Always the last call.
    fn closed(&mut self);
}

thread_local! {
    /// Reused by the next turn. Taken out while a turn runs.
    static TURN: Cell<Turn> = Cell::default();
}

/// Runs `calls`, which passes calls to `service`, as one turn.
pub(super) fn in_turn<R>(service: &dyn Service, calls: impl FnOnce(&mut Turn) -> R) -> R {
    let mut turn = TURN.take();
    let result = calls(&mut turn);
    service.end_turn(&mut turn);
    TURN.set(turn);
    result
}
