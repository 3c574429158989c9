//! The service that records a server span around each sampled call.
//!
//! Source of the attributes: OpenTelemetry's semantic conventions for gRPC, as etcd v3.7.1 emits them.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_transport::{
    Address, Body, Call, Code, Credit, Method, MethodKind, ReplySink, RequestStream, Service,
    Status, StreamSink, Turn,
};

use crate::exporter::Exporter;
use crate::operation::Operation;
use crate::otlp::{self, Attribute, number, text};
use crate::sampling;
use crate::span::OpenSpan;

/// Only these server-side errors mark a span as failed.
const SERVER_ERRORS: [Code; 6] = [
    Code::Unknown,
    Code::DeadlineExceeded,
    Code::Unimplemented,
    Code::Internal,
    Code::Unavailable,
    Code::DataLoss,
];

/// The canonical names of the status codes, by number.
const CODE_NAMES: [&str; Code::ALL.len()] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

pub(crate) struct TracedService {
    pub(crate) service: Arc<dyn Service>,
    pub(crate) exporter: Arc<Exporter>,
    pub(crate) samples_per_million: u64,
    pub(crate) listener: Vec<Attribute>,
}

/// Span attributes for the listener's address.
pub(crate) fn listener_attributes(address: &Address) -> Vec<Attribute> {
    let address = match address {
        Address::Tcp(address) => address.clone(),
        Address::Unix(path) => path.display().to_string(),
    };
    match address.parse::<SocketAddr>() {
        Ok(socket) => vec![
            text("server.address", socket.ip().to_string()),
            number("server.port", socket.port().into()),
        ],
        Err(_) => vec![text("server.address", address)],
    }
}

impl TracedService {
    fn sample(&self, call: &Call) -> Option<CallTrace> {
        let context = sampling::sample(&call.metadata, self.samples_per_million)?;
        let name = call.method.path.trim_start_matches('/');
        let mut attributes = vec![text("rpc.system.name", "grpc"), text("rpc.method", name)];
        attributes.extend_from_slice(&self.listener);
        Some(CallTrace {
            operation: None,
            span: OpenSpan::server(&self.exporter, context, name, attributes),
            code: Code::Canceled,
        })
    }
}

impl Service for TracedService {
    fn methods(&self) -> &[Method] {
        self.service.methods()
    }

    fn unary(&self, turn: &mut Turn, call: Call, message: Bytes, reply: ReplySink) {
        if let Some(mut trace) = self.sample(&call) {
            trace.operation = Operation::start(&trace.span, message.clone());
            reply.observe(move |result| trace.end(result));
        }
        self.service.unary(turn, call, message, reply);
    }

    fn stream(&self, call: Call, replies: StreamSink) -> Box<dyn RequestStream> {
        let (trace, kind) = (self.sample(&call), call.method.kind);
        let requests = self.service.stream(call, replies);
        match trace {
            Some(trace) => Box::new(TracedStream {
                requests,
                trace,
                kind,
            }),
            None => requests,
        }
    }

    fn end_turn(&self, turn: &mut Turn) {
        self.service.end_turn(turn);
    }
}

/// The spans of one call. They end when this is dropped, the child first.
struct CallTrace {
    operation: Option<Operation>,
    span: OpenSpan,
    code: Code,
}

impl CallTrace {
    fn end(mut self, result: &Result<Body, Status>) {
        self.code = result.as_ref().err().map_or(Code::Ok, Status::code);
        if let (Some(operation), Ok(reply)) = (&mut self.operation, result) {
            operation.succeed(reply);
        }
    }
}

impl Drop for CallTrace {
    fn drop(&mut self) {
        let span = &mut self.span.data;
        let name = CODE_NAMES[usize::from(self.code.number())];
        span.attributes.push(text("rpc.response.status_code", name));
        if SERVER_ERRORS.contains(&self.code) {
            span.status.code = otlp::STATUS_ERROR;
        }
    }
}

struct TracedStream {
    requests: Box<dyn RequestStream>,
    trace: CallTrace,
    kind: MethodKind,
}

impl RequestStream for TracedStream {
    fn message(&mut self, turn: &mut Turn, message: Bytes, credit: Credit) {
        let operation = Operation::start(&self.trace.span, message.clone());
        self.requests.message(turn, message, credit);
        // Replies on a bidirectional stream are not tied to requests, so there the span ends now.
        if self.kind == MethodKind::ServerStream {
            self.trace.operation = operation;
        }
    }

    fn finished(&mut self, turn: &mut Turn) {
        self.requests.finished(turn);
    }

    fn room(&mut self) {
        self.requests.room();
    }

    fn ended_with(&mut self, code: Code) {
        self.trace.code = code;
        self.requests.ended_with(code);
    }

    fn closed(&mut self) {
        self.requests.closed();
    }
}
