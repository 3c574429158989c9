//! The network layer: gRPC, HTTP/2, HTTP/1, WebSocket and TLS.
//!
//! Services see only a [`Call`], the message bytes and a sink for the reply, so the protocol code can be
//! replaced. One port serves gRPC and HTTP/1; the first bytes of a connection select the protocol.
//!
//! The path of a put:
//!
//! 1. The connection's task reads into a per-thread buffer. `http2` parses frames (`frames`) and headers
//!    (`hpack`, `head`), looks up the method (`routes`) and reports events to `connection`, which extracts
//!    the message (`framing`).
//! 2. [`Service::handle_unary`] gets the message and a [`ReplySink`] and adds a command for the core thread to the [`Turn`].
//!    After the last request of the turn, [`Service::end_turn`] sends all commands.
//! 3. The core thread answers a batch of requests: each [`ReplySink::send`] adds to the connection's queue
//!    (`completion`), the first of them wakes its task.
//! 4. The task takes the whole queue, writes headers, messages and trailers into one outbox, and flushes once.
//!
//! A linearizable range differs in step 3: the core thread calls [`ReplySink::compute_and_send_in_caller_task`], and the read runs in
//! step 4. A streaming call sends replies through a [`StreamSink`] and receives requests through a
//! [`RequestStream`].
//!
//! Gateways and pages call the same services through a [`InProcessCaller`].
//!
//! Design rules: no task, timer or channel per request; no write per reply; no unbounded queue that a client
//! controls, except its in-flight calls (`--max-concurrent-streams`); and a connection's task waits only for
//! its socket. Long work goes to the pool of the [`ClientBudget`], or yields (`time_slice`).

pub mod arena;
mod base64;
mod body;
pub mod browser;
pub mod browser_policy;
mod budget;
mod caller;
pub mod completion;
mod config;
mod connection;
mod connection_slots;
mod dial;
mod fair_pool;
mod flusher;
pub mod frames;
mod framing;
pub mod fuzzing;
mod gate;
pub mod gzip;
mod head;
mod hpack;
mod http1;
mod http2;
mod http_body;
mod http_handler;
pub mod http_responses;
mod inline_replies;
mod keepalive;
mod listener;
mod metadata;
mod opening;
mod page_call;
mod peer;
mod pings;
mod rejections;
mod reply;
mod routes;
mod send_buffer;
mod server;
mod service;
mod sniff;
mod socket;
mod status;
mod stopping;
mod stream;
mod stream_call;
mod target;
mod tcp;
#[cfg(test)]
mod tests;
mod time_slice;
mod tls;
mod turn;
mod unary;
mod wake_relay;
pub mod websocket;

pub use kvorum_metrics::{GrpcMethod, MethodKind};
pub use kvorum_proto::grpc::Code;

pub use body::{REPLY_BYTES_MAX, ReplyBody};
pub use budget::{
    BudgetLimits, Charge, ClientBudget, HTTP_RESPONSE_BUFFER_BYTES, HeavyRead, MemoryMeter,
    ReadOutcome, ReplyMemory,
};
pub use caller::{CallContext, InProcessCaller, StreamEvent, StreamingCall};
pub use config::{GRPC_OVERHEAD_BYTES, ListenerConfig, PortRole, SocketAddress, TransportSettings};
pub use connection_slots::ConnectionFiles;
pub use dial::{HttpConnection, HttpDialer, IncomingResponse, OutgoingRequest, is_proxied};
pub use fair_pool::{ClientKey, Reservation};
pub use flusher::ConnectionFlusher;
pub use gate::{ReadinessGate, RejectedStream};
pub use http_body::{BodyChunkSource, HttpBody, OutgoingHttpBody, ReadBodyError, WebSocketSession};
pub use http_handler::{
    HalfClosePolicy, HttpHandler, HttpRequest, HttpResponse, HttpResponseFuture, PageHandler,
    StreamingHttpResponse, StreamingResponseFuture,
};
pub use listener::Listener;
pub use metadata::Metadata;
pub use peer::RemoteClient;
pub use reply::ReplySink;
pub use server::TransportServer;
pub use service::{Call, RequestStream, Service};
pub use status::Status;
pub use stream::{
    RequestPermit, STREAM_QUEUED_BYTES_MAX, STREAM_QUEUED_MESSAGES_MAX, STREAM_REQUESTS_MAX,
    SendCapacity, StreamReplyReceiver, StreamSink,
};
pub use time_slice::YieldingChunks;
pub use tls::{
    AllowedCertNames, CertKeyFiles, CertificateExpiryTracker, TlsClient, TlsError, TlsServer,
    TlsVersions, TransportTlsOptions, ensure_self_signed,
};
pub use turn::Turn;
