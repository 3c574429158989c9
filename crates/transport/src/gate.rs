//! Keeps gRPC clients away from a member that cannot serve them.
//!
//! A gRPC library uses a connection from the server's first SETTINGS frame until GOAWAY, and not every library repeats
//! a refused write elsewhere. So such a member does not refuse calls: it avoids looking connected.
//!
//! | state | a new connection | open connections |
//! |---|---|---|
//! | `Starting` | gets no SETTINGS, as in etcd, and is served as soon as the member can | |
//! | `Serving` | is served | |
//! | `Diverting` | is closed, because a client that tries one address at a time would wait for a silent one | get GOAWAY |
//!
//! HTTP clients pass in every state. So does a client that *insists* on this member, as our tools do; see
//! [`INSISTING_HEADER_LIST_BYTES`].

use std::future::poll_fn;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use kvorum_proto::grpc::{ALLOW_STALE_KEY, INSISTING_HEADER_LIST_BYTES, STALE_REFUSAL};
use tokio::io::ReadBuf;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::frames::{FrameHeader, MAX_HEADER_LIST_SIZE, PREFACE};
use super::socket::AcceptedSocket;
use super::{
    Call, Code, GrpcMethod, ReplySink, RequestPermit, RequestStream, Service, Status, StreamSink,
    Turn,
};

/// How long an insisting client waits for a starting member before it is let in. This slows down its retries, and is
/// below the dial timeout of the tools, because the member's data may be the only copy.
const INSISTING_WAIT: Duration = Duration::from_millis(500);

/// The most input of a connection that is held. Flow control keeps even a client that does not wait for SETTINGS below it.
const HELD_BYTES_MAX: usize = 128 * 1024;

/// Official clients retry a write only after exactly this error, which guarantees that it was not executed.
/// Source: etcd v3.7.1 `client/v3/retry.go`, `isSafeRetryMutableRPC`.
const NOT_READY_MESSAGE: &str = "there is no connection available";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum GateState {
    /// The member's state may be outdated, so calls that get past the handshake are refused.
    #[default]
    Starting,
    Serving,
    /// Other members serve instead. The service decides about the calls that get past the handshake.
    Diverting,
}

/// Decides which connections get an HTTP/2 handshake. It is closed at first. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct ReadinessGate {
    state: watch::Sender<GateState>,
    early_stream: Arc<OnceLock<&'static str>>,
}

impl ReadinessGate {
    /// Ends the start. While `diverts` is set, gRPC clients are sent to the other members. Returns whether that changed.
    pub fn open(&self, diverts: bool) -> bool {
        let state = match diverts {
            true => GateState::Diverting,
            false => GateState::Serving,
        };
        self.state
            .send_if_modified(|it| std::mem::replace(it, state) != state)
    }

    /// Lets the streaming method with this path through ahead of the others, for callers that send [`ALLOW_STALE_KEY`].
    /// Only the first call has an effect.
    pub fn open_for_stream(&self, path: &'static str) {
        let _ = self.early_stream.set(path);
    }

    /// Refuses the calls of a gRPC service until the gate opens.
    #[must_use]
    pub fn wrap_service(&self, service: Arc<dyn Service>) -> Arc<dyn Service> {
        let gate = self.clone();
        Arc::new(GatedService { service, gate })
    }

    /// Whether the start is over.
    #[must_use]
    pub fn is_open(&self) -> bool {
        *self.state.borrow() != GateState::Starting
    }

    /// Whether gRPC clients are sent to the other members.
    #[must_use]
    pub fn is_diverting(&self) -> bool {
        *self.state.borrow() == GateState::Diverting
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<GateState> {
        self.state.subscribe()
    }
}

/// Waits for the end of the start, at most until `deadline`.
pub(super) async fn wait_until_open(gate: &mut watch::Receiver<GateState>, deadline: Instant) {
    let _ = timeout_at(deadline, gate.wait_for(|it| *it != GateState::Starting)).await;
}

/// Holds a gRPC connection until it may have its handshake, and appends its input to `received`. Returns `false` if it
/// must be closed.
pub(super) async fn admit_connection(
    gate: &mut watch::Receiver<GateState>,
    socket: &mut AcceptedSocket,
    received: &mut Bytes,
) -> bool {
    loop {
        let state = *gate.borrow_and_update();
        match (state, insists(received)) {
            (GateState::Serving, _) => return true,
            (_, Some(true)) => {
                wait_until_open(gate, Instant::now() + INSISTING_WAIT).await;
                return true;
            }
            (GateState::Diverting, Some(false)) => return false,
            (GateState::Starting, _) | (GateState::Diverting, None) => {}
        }
        // Reading also shows when the client gives up, which Go's does every 20 s.
        let mut chunk = [0; 4096];
        let mut chunk = ReadBuf::new(&mut chunk);
        tokio::select! {
            Ok(()) = gate.changed() => continue,
            _ = poll_fn(|cx| socket.poll_read(cx, &mut chunk)) => {}
        }
        if chunk.filled().is_empty() || received.len() > HELD_BYTES_MAX {
            return false;
        }
        let mut all = Vec::from(std::mem::take(received));
        all.extend_from_slice(chunk.filled());
        *received = all.into();
    }
}

/// Whether the client insists on this member. `None` until its first SETTINGS frame is complete.
fn insists(received: &[u8]) -> Option<bool> {
    let (header, rest) = received.get(PREFACE.len()..)?.split_first_chunk()?;
    let settings = rest.get(..FrameHeader::parse(*header).length)?;
    let name = MAX_HEADER_LIST_SIZE.to_be_bytes();
    let mark = [&name[..], &INSISTING_HEADER_LIST_BYTES.to_be_bytes()].concat();
    Some(settings.chunks(mark.len()).any(|it| it == mark))
}

struct GatedService {
    service: Arc<dyn Service>,
    gate: ReadinessGate,
}

pub(super) fn not_ready_error() -> Status {
    Status::new(Code::Unavailable, NOT_READY_MESSAGE)
}

impl Service for GatedService {
    fn methods(&self) -> &[GrpcMethod] {
        self.service.methods()
    }

    fn handle_unary(&self, turn: &mut Turn, call: Call, message: Bytes, reply: ReplySink) {
        match self.gate.is_open() {
            true => self.service.handle_unary(turn, call, message, reply),
            false => reply.send(Err(not_ready_error())),
        }
    }

    fn end_turn(&self, turn: &mut Turn) {
        self.service.end_turn(turn);
    }

    fn start_stream(&self, call: Call, replies: StreamSink) -> Box<dyn RequestStream> {
        let is_early = || self.gate.early_stream.get() == Some(&call.method.path);
        if self.gate.is_open() || (is_early() && call.metadata.get_bytes(ALLOW_STALE_KEY).is_some())
        {
            return self.service.start_stream(call, replies);
        }
        replies.finish(Err(match is_early() {
            // Clients repeat the call, so one that has only come too early succeeds.
            true => Status::new(
                Code::Unavailable,
                format!("{STALE_REFUSAL}; ask another member, or use `etcdctl snapshot save --allow-stale` to take it anyway"),
            ),
            false => not_ready_error(),
        }));
        Box::new(RejectedStream)
    }
}

/// A stream that was rejected, as before the member is ready. Discards all requests.
pub struct RejectedStream;

impl RequestStream for RejectedStream {
    fn on_message(&mut self, _turn: &mut Turn, _message: Bytes, _credit: RequestPermit) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frames::{INITIAL_WINDOW_SIZE, write_settings};

    #[test]
    fn client_insists_only_with_the_mark_in_a_complete_frame() {
        let mark = INSISTING_HEADER_LIST_BYTES;
        for (settings, expected) in [
            (&[][..], false),
            (&[(MAX_HEADER_LIST_SIZE, 1 << 20)], false),
            (&[(INITIAL_WINDOW_SIZE, mark)], false),
            (
                &[(INITIAL_WINDOW_SIZE, 1), (MAX_HEADER_LIST_SIZE, mark)],
                true,
            ),
        ] {
            let mut bytes = PREFACE.to_vec();
            write_settings(&mut bytes, settings);
            assert_eq!(insists(&bytes), Some(expected), "{settings:?}");
            assert!((0..bytes.len()).all(|end| insists(&bytes[..end]).is_none()));
        }
    }
}
