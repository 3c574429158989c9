//! The service that records a server span around each sampled call.
//!
//! Source of the attributes: OpenTelemetry's semantic conventions for gRPC, as etcd v3.7.1 emits them.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_transport::{
    Call, Code, GrpcMethod, MethodKind, ReplyBody, ReplySink, RequestPermit, RequestStream,
    Service, SocketAddress, Status, StreamSink, Turn,
};

use crate::exporter::Exporter;
use crate::operation::RequestSpan;
use crate::otlp::{self, Attribute, int_attribute, string_attribute};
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

/// The canonical names of the gRPC status codes, by number.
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
pub(crate) fn listener_attributes(address: &SocketAddress) -> Vec<Attribute> {
    let address = match address {
        SocketAddress::Tcp(address) => address.clone(),
        SocketAddress::Unix(path) => path.display().to_string(),
    };
    match address.parse::<SocketAddr>() {
        Ok(socket) => vec![
            string_attribute("server.address", socket.ip().to_string()),
            int_attribute("server.port", socket.port().into()),
        ],
        Err(_) => vec![string_attribute("server.address", address)],
    }
}

impl TracedService {
    fn start_trace_if_sampled(&self, call: &Call) -> Option<CallTrace> {
        let context = sampling::context_if_sampled(&call.metadata, self.samples_per_million)?;
        let name = call.method.path.trim_start_matches('/');
        let mut attributes = vec![
            string_attribute("rpc.system.name", "grpc"),
            string_attribute("rpc.method", name),
        ];
        attributes.extend_from_slice(&self.listener);
        Some(CallTrace {
            operation: None,
            span: OpenSpan::start_server_span(&self.exporter, context, name, attributes),
            code: Code::Canceled,
        })
    }
}

impl Service for TracedService {
    fn methods(&self) -> &[GrpcMethod] {
        self.service.methods()
    }

    fn handle_unary(&self, turn: &mut Turn, call: Call, message: Bytes, reply: ReplySink) {
        if let Some(mut trace) = self.start_trace_if_sampled(&call) {
            trace.operation = RequestSpan::start(&trace.span, message.clone());
            reply.observe_result(move |result| trace.end(result));
        }
        self.service.handle_unary(turn, call, message, reply);
    }

    fn start_stream(&self, call: Call, replies: StreamSink) -> Box<dyn RequestStream> {
        let (trace, kind) = (self.start_trace_if_sampled(&call), call.method.kind);
        let requests = self.service.start_stream(call, replies);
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

/// The tracing spans of one call. They end when this is dropped, the child first.
struct CallTrace {
    operation: Option<RequestSpan>,
    span: OpenSpan,
    code: Code,
}

impl CallTrace {
    fn end(mut self, result: &Result<ReplyBody, Status>) {
        self.code = result.as_ref().err().map_or(Code::Ok, Status::code);
        if let (Some(operation), Ok(reply)) = (&mut self.operation, result) {
            operation.record_success(reply);
        }
    }
}

impl Drop for CallTrace {
    fn drop(&mut self) {
        let span = &mut self.span.data;
        let name = CODE_NAMES[usize::from(self.code.number())];
        span.attributes
            .push(string_attribute("rpc.response.status_code", name));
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
    fn on_message(&mut self, turn: &mut Turn, message: Bytes, credit: RequestPermit) {
        let operation = RequestSpan::start(&self.trace.span, message.clone());
        self.requests.on_message(turn, message, credit);
        // Replies on a bidirectional stream are not tied to requests, so there the span ends now.
        if self.kind == MethodKind::ServerStream {
            self.trace.operation = operation;
        }
    }

    fn on_half_close(&mut self, turn: &mut Turn) {
        self.requests.on_half_close(turn);
    }

    fn on_send_capacity(&mut self) {
        self.requests.on_send_capacity();
    }

    fn on_final_status(&mut self, code: Code) {
        self.trace.code = code;
        self.requests.on_final_status(code);
    }

    fn on_close(&mut self) {
        self.requests.on_close();
    }
}
