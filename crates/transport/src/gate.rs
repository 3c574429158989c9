//! Holds back gRPC calls until the member is ready.
//!
//! A member serves health and metrics pages immediately, but gRPC only after it has joined its cluster.
//! Client load balancers prefer established connections, so a new connection is first left unanswered:
//! clients keep using other members and a quick restart causes no errors. After that, calls are rejected with
//! a delay, which prevents busy retry loops.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::service::run_turn;
use super::{
    Call, Code, GrpcMethod, ReplySink, RequestPermit, RequestStream, Service, Status, StreamSink,
    Turn,
};

/// How long a new connection waits for the readiness gate before its HTTP/2 handshake proceeds.
const CONNECTION_WAIT: Duration = Duration::from_secs(3);

/// The same once the member has been waiting for a quorum for longer than a quick restart takes. It is below the dial
/// timeout of the tools, because its data may be the only copy.
const CONNECTION_WAIT_FOR_EARLY_STREAM: Duration = Duration::from_millis(500);

/// How long a call waits for the readiness gate before it is refused.
const CALL_WAIT: Duration = Duration::from_secs(1);

/// Official clients retry a write only after exactly this error, which guarantees that it was not executed.
/// Source: etcd v3.7.1 `client/v3/retry.go`, `isSafeRetryMutableRPC`.
const NOT_READY_MESSAGE: &str = "there is no connection available";

/// Holds back gRPC calls until [`ReadinessGate::open`]. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct ReadinessGate(Arc<GateState>);

#[derive(Debug, Default)]
struct GateState {
    is_open: AtomicBool,
    opened: Notify,
    early_stream: OnceLock<(&'static str, Instant)>,
}

impl ReadinessGate {
    /// Lets all gRPC calls through the readiness gate from now on.
    pub fn open(&self) {
        self.0.is_open.store(true, Ordering::Release);
        self.0.opened.notify_waiters();
    }

    /// Lets the streaming method with this path through ahead of the others. Only the first call has an effect.
    pub fn open_for_stream(&self, path: &'static str) {
        let _ = self.0.early_stream.set((path, Instant::now()));
    }

    /// Puts a gRPC service behind this readiness gate.
    #[must_use]
    pub fn wrap_service(&self, service: Arc<dyn Service>) -> Arc<dyn Service> {
        let gate = self.clone();
        Arc::new(GatedService { service, gate })
    }

    /// Whether the readiness gate lets gRPC calls through.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.0.is_open.load(Ordering::Acquire)
    }

    /// Waits until the readiness gate is open; false if it still is not after `limit`.
    async fn wait_until_open(&self, limit: Duration) -> bool {
        let opened = self.0.opened.notified();
        // Check the flag after creating the future, so that no notification is missed.
        self.is_open() || timeout(limit, opened).await.is_ok()
    }

    /// Returns whether the readiness gate opened in time.
    pub(super) async fn delay_connection_until_open(&self) -> bool {
        let limit = self
            .0
            .early_stream
            .get()
            .map_or(CONNECTION_WAIT, |(_, since)| {
                CONNECTION_WAIT
                    .saturating_sub(since.elapsed())
                    .max(CONNECTION_WAIT_FOR_EARLY_STREAM)
            });
        self.wait_until_open(limit).await
    }
}

struct GatedService {
    service: Arc<dyn Service>,
    gate: ReadinessGate,
}

fn not_ready_error() -> Status {
    Status::new(Code::Unavailable, NOT_READY_MESSAGE)
}

impl Service for GatedService {
    fn methods(&self) -> &[GrpcMethod] {
        self.service.methods()
    }

    fn handle_unary(&self, turn: &mut Turn, call: Call, message: Bytes, reply: ReplySink) {
        if self.gate.is_open() {
            return self.service.handle_unary(turn, call, message, reply);
        }
        let (service, gate) = (Arc::clone(&self.service), self.gate.clone());
        tokio::spawn(async move {
            if !gate.wait_until_open(CALL_WAIT).await {
                return reply.send(Err(not_ready_error()));
            }
            run_turn(&*service, |turn| {
                service.handle_unary(turn, call, message, reply);
            });
        });
    }

    fn end_turn(&self, turn: &mut Turn) {
        self.service.end_turn(turn);
    }

    fn start_stream(&self, call: Call, replies: StreamSink) -> Box<dyn RequestStream> {
        let early = self.gate.0.early_stream.get();
        if self.gate.is_open() || early.is_some_and(|(path, _)| *path == call.method.path) {
            return self.service.start_stream(call, replies);
        }
        let gate = self.gate.clone();
        tokio::spawn(async move {
            // A streaming call cannot be handed to the service later, but after this wait the client's retry
            // may succeed.
            gate.wait_until_open(CALL_WAIT).await;
            replies.finish(Err(not_ready_error()));
        });
        Box::new(RejectedStream)
    }
}

/// A stream rejected before the member was ready. Discards all requests.
struct RejectedStream;

impl RequestStream for RejectedStream {
    fn on_message(&mut self, _turn: &mut Turn, _message: Bytes, _credit: RequestPermit) {}
    fn on_half_close(&mut self, _turn: &mut Turn) {}
    fn on_send_capacity(&mut self) {}
    fn on_close(&mut self) {}
}
