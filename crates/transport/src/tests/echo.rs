//! A test service with one method per behavior under test.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::sync::{Arc, Mutex};

use bytes::{BufMut, Bytes};

use crate::{Call, Code, GrpcMethod, MethodKind, ReplyBody, ReplySink, RequestPermit};
use crate::{RequestStream, Service, Status, StreamSink, Turn};

const METHODS: [GrpcMethod; 9] = [
    method("/test.Echo/Echo", MethodKind::Unary),
    method("/test.Echo/Thread", MethodKind::Unary),
    method("/test.Echo/Hold", MethodKind::Unary),
    method("/test.Echo/Drop", MethodKind::Unary),
    method("/test.Echo/Large", MethodKind::Unary),
    method("/test.Echo/Here", MethodKind::Unary),
    method("/test.Echo/Bidi", MethodKind::Bidi),
    method("/test.Echo/Flood", MethodKind::ServerStream),
    method("/test.Echo/Greedy", MethodKind::Bidi),
];

const fn method(path: &'static str, kind: MethodKind) -> GrpcMethod {
    GrpcMethod { path, kind }
}

/// Message size of the `Flood` test method.
pub(super) const FLOOD_MESSAGE_BYTES: usize = 10_000;

/// Reply size of the `Here` test method, which encodes its replies inline.
pub(super) const HERE_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct RecordedCalls {
    /// The unanswered calls of the `Hold` method, in arrival order.
    pub(super) held: Mutex<Vec<(Call, ReplySink)>>,
    /// Request permits that the `Greedy` test method holds on to.
    pub(super) credits: Mutex<Vec<RequestPermit>>,
    /// Bytes that the `Flood` test method has sent.
    pub(super) flooded_bytes: AtomicUsize,
    /// Number of replies that the `Here` test method has encoded.
    pub(super) replies_encoded: AtomicUsize,
    pub(super) capacity_callbacks: AtomicUsize,
    pub(super) finished: AtomicUsize,
    pub(super) closed: AtomicUsize,
}

/// A test service that echoes requests in several ways. Its `Thread` method replies from a separate thread.
pub(crate) struct EchoService {
    pub(crate) recorded: Arc<RecordedCalls>,
    thread: mpsc::Sender<(Bytes, ReplySink)>,
}

impl EchoService {
    pub(crate) fn new() -> Self {
        let (thread, requests) = mpsc::channel::<(Bytes, ReplySink)>();
        std::thread::spawn(move || {
            for (message, reply) in requests {
                reply.send(Ok(ReplyBody::from_encoded(message)));
            }
        });
        Self {
            recorded: Arc::default(),
            thread,
        }
    }
}

impl Service for EchoService {
    fn methods(&self) -> &[GrpcMethod] {
        &METHODS
    }

    fn handle_unary(&self, turn: &mut Turn, call: Call, message: Bytes, reply: ReplySink) {
        match call.method.service_and_method_name().1 {
            "Echo" if call.metadata.get_str("fail").is_some() => {
                reply.send(Err(Status::new(Code::Unavailable, "etcdserver: 100% gone")));
            }
            "Echo" => reply.send(Ok(ReplyBody::from_encoded(message))),
            "Thread" => self.thread.send((message, reply)).unwrap(),
            "Hold" => self.recorded.held.lock().unwrap().push((call, reply)),
            "Large" => {
                let length: usize = std::str::from_utf8(&message).unwrap().parse().unwrap();
                reply.compute_and_send_in_caller_task(move || {
                    Ok(ReplyBody::encode(length, |buffer| {
                        buffer.put_bytes(7, length);
                    }))
                });
            }
            "Here" => {
                let seen = Arc::clone(&self.recorded);
                let work = move || {
                    seen.replies_encoded.fetch_add(1, Ordering::SeqCst);
                    Ok(ReplyBody::encode(HERE_BYTES, |buffer| {
                        buffer.put_bytes(7, HERE_BYTES);
                    }))
                };
                if message == "queued" || !reply.can_send_inline(turn) {
                    reply.compute_and_send_in_caller_task(work);
                } else {
                    reply.send_inline(turn, work());
                }
            }
            _ => drop(reply),
        }
    }

    fn start_stream(&self, call: Call, replies: StreamSink) -> Box<dyn RequestStream> {
        let mut stream = EchoStream {
            name: call.method.service_and_method_name().1,
            seen: Arc::clone(&self.recorded),
            replies,
        };
        if stream.name == "Flood" {
            stream.send_until_full();
        }
        Box::new(stream)
    }
}

struct EchoStream {
    name: &'static str,
    seen: Arc<RecordedCalls>,
    replies: StreamSink,
}

impl EchoStream {
    fn send_until_full(&mut self) {
        while !self.replies.capacity().is_exhausted() {
            let body = ReplyBody::encode(FLOOD_MESSAGE_BYTES, |buffer| {
                buffer.put_bytes(1, FLOOD_MESSAGE_BYTES);
            });
            self.replies.send(body);
            self.seen
                .flooded_bytes
                .fetch_add(FLOOD_MESSAGE_BYTES, Ordering::SeqCst);
        }
    }
}

impl RequestStream for EchoStream {
    fn on_message(&mut self, _turn: &mut Turn, message: Bytes, credit: RequestPermit) {
        match self.name {
            "Greedy" => self.seen.credits.lock().unwrap().push(credit),
            "Bidi" if message == "fail" => {
                self.replies
                    .finish(Err(Status::new(Code::OutOfRange, "told to fail")));
            }
            "Bidi" => self.replies.send(ReplyBody::from_encoded(message)),
            _ => {}
        }
    }

    fn on_half_close(&mut self, _turn: &mut Turn) {
        self.seen.finished.fetch_add(1, Ordering::SeqCst);
        if self.name == "Bidi" {
            self.replies.finish(Ok(()));
        }
    }

    fn on_send_capacity(&mut self) {
        self.seen.capacity_callbacks.fetch_add(1, Ordering::SeqCst);
        self.send_until_full();
    }

    fn on_close(&mut self) {
        assert!(self.replies.is_closed());
        self.seen.closed.fetch_add(1, Ordering::SeqCst);
    }
}
