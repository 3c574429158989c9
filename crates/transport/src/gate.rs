//! gRPC on a port that is open before its services may be called.
//!
//! A member serves the pages for probes and metrics as soon as it runs, and gRPC once it has found its cluster. Balancers
//! of gRPC clients prefer connections that are established, so a new connection is not answered at all for a moment:
//! clients of a whole cluster go on with the other members, and a short restart costs nobody an error. Only then is it
//! served, and its calls are refused after a moment as well, which keeps clients from asking in a busy loop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::service::in_turn;
use super::{
    Call, Code, Credit, Method, ReplySink, RequestStream, Service, Status, StreamSink, Turn,
};

/// How long a new connection waits for the gate before it is served with refusals.
const CONNECTION_WAIT: Duration = Duration::from_secs(3);

/// How long a call waits for the gate before it is refused.
const CALL_WAIT: Duration = Duration::from_secs(1);

/// Official clients repeat a write, on another endpoint if they have one, only after an error with this text: it promises
/// that nothing was carried out.
/// Source: etcd v3.7.1 `client/v3/retry.go`, `isSafeRetryMutableRPC`.
const REFUSAL: &str = "there is no connection available";

/// Holds gRPC back until [`Gate::open`]. Clones are the same gate.
#[derive(Clone, Debug, Default)]
pub struct Gate(Arc<State>);

#[derive(Debug, Default)]
struct State {
    is_open: AtomicBool,
    opened: Notify,
}

impl Gate {
    /// Lets all calls through from now on.
    pub fn open(&self) {
        self.0.is_open.store(true, Ordering::Release);
        self.0.opened.notify_waiters();
    }

    /// Puts a service behind this gate.
    #[must_use]
    pub fn guard(&self, service: Arc<dyn Service>) -> Arc<dyn Service> {
        let gate = self.clone();
        Arc::new(Gated { service, gate })
    }

    /// Whether calls are let through.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.0.is_open.load(Ordering::Acquire)
    }

    /// Waits until the gate is open; false if it still is not after `limit`.
    async fn opens_within(&self, limit: Duration) -> bool {
        let opened = self.0.opened.notified();
        // Looked at after the future was made, which hears of everything since.
        self.is_open() || timeout(limit, opened).await.is_ok()
    }

    /// The same for a new connection.
    pub(super) async fn opens_for_connection(&self) -> bool {
        self.opens_within(CONNECTION_WAIT).await
    }
}

/// A service behind a gate.
struct Gated {
    service: Arc<dyn Service>,
    gate: Gate,
}

fn refusal() -> Status {
    Status::new(Code::Unavailable, REFUSAL)
}

impl Service for Gated {
    fn methods(&self) -> &[Method] {
        self.service.methods()
    }

    fn unary(&self, turn: &mut Turn, call: Call, message: Bytes, reply: ReplySink) {
        if self.gate.is_open() {
            return self.service.unary(turn, call, message, reply);
        }
        let (service, gate) = (Arc::clone(&self.service), self.gate.clone());
        tokio::spawn(async move {
            if !gate.opens_within(CALL_WAIT).await {
                return reply.send(Err(refusal()));
            }
            in_turn(&*service, |turn| service.unary(turn, call, message, reply));
        });
    }

    fn end_turn(&self, turn: &mut Turn) {
        self.service.end_turn(turn);
    }

    fn stream(&self, call: Call, replies: StreamSink) -> Box<dyn RequestStream> {
        if self.gate.is_open() {
            return self.service.stream(call, replies);
        }
        let gate = self.gate.clone();
        tokio::spawn(async move {
            // A stream cannot be handed on later, but a client that opens it again meets an open gate then.
            gate.opens_within(CALL_WAIT).await;
            replies.finish(Err(refusal()));
        });
        Box::new(Refused)
    }
}

/// The requests of a stream that is refused.
struct Refused;

impl RequestStream for Refused {
    fn message(&mut self, _turn: &mut Turn, _message: Bytes, _credit: Credit) {}
    fn finished(&mut self, _turn: &mut Turn) {}
    fn room(&mut self) {}
    fn closed(&mut self) {}
}
