//! Configuration of listeners and connections.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::browser_policy::BrowserPolicy;
use super::connection_slots::ConnectionSlots;
use super::{ClientBudget, ConnectionFiles, HttpHandler, ReadinessGate, Service, TlsServer};
use kvorum_metrics::Metrics;
use kvorum_proto::address::Url;

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SocketAddress {
    /// `host:port`; port 0 picks a free port. A wildcard host listens on IPv6 and IPv4.
    Tcp(String),
    /// Path of a socket file. `unix://name:port` means the file `name:port` in the working directory.
    Unix(PathBuf),
}

impl From<&Url> for SocketAddress {
    fn from(url: &Url) -> Self {
        match url.is_unix() {
            true => Self::Unix(url.address().into()),
            false => Self::Tcp(url.address()),
        }
    }
}

/// Configuration of one listener.
#[derive(Clone)]
pub struct ListenerConfig {
    /// The TCP address or Unix socket path to listen on.
    pub address: SocketAddress,
    /// Whether this is a client or a peer port.
    pub port_role: PortRole,
    /// Sets SO_REUSEPORT, so that several processes share the port.
    pub reuse_port: bool,
    /// TLS configuration, or `None` for plaintext only.
    pub tls: Option<Arc<TlsServer>>,
    /// Accepts plaintext connections even if `tls` is set.
    pub accepts_plaintext: bool,
    /// Serves gRPC. If `None`, HTTP/2 connections are rejected.
    pub service: Option<Arc<dyn Service>>,
    /// Serves HTTP/1. If `None`, HTTP/1 connections are rejected.
    pub http: Option<Arc<dyn HttpHandler>>,
}

/// Limits and timers of all connections.
#[derive(Clone, Debug)]
pub struct TransportSettings {
    /// `--max-request-bytes`; a gRPC message may be [`GRPC_OVERHEAD_BYTES`] larger.
    pub max_request_bytes: usize,
    /// `--max-concurrent-streams` per connection. `u32::MAX`: no limit.
    pub max_concurrent_streams: u32,
    /// `--grpc-keepalive-min-time`: clients that ping more often are disconnected. Zero disables the check.
    pub keepalive_min_time: Duration,
    /// `--grpc-keepalive-interval`: a connection silent for this long is pinged. Zero: never.
    pub keepalive_interval: Duration,
    /// `--grpc-keepalive-timeout`: a ping unanswered for this long closes the connection. Zero: never pinged.
    pub keepalive_timeout: Duration,
    /// Time limit for detecting the protocol of a new connection.
    pub sniff_timeout: Duration,
    /// Time limit for reading the headers of an HTTP/1 request.
    pub header_timeout: Duration,
    /// How long shutdown waits for in-flight calls before it closes their connections.
    pub drain_timeout: Duration,
    /// Bounds the open connections of all servers that share it. Further connections wait in the socket's backlog.
    pub connection_files: ConnectionFiles,
    /// This many connections of the server do not count against `connection_files`, so that others cannot lock it out.
    pub reserved_connections: usize,
    /// Slower unary calls are logged (`--warning-unary-request-duration`). Zero disables the warning.
    pub warning_unary_duration: Duration,
    /// If set, this readiness gate decides which connections are served.
    pub gate: Option<ReadinessGate>,
    /// The web pages that may send HTTP requests.
    pub browsers: BrowserPolicy,
    /// Whether the port serves clients or peers, for log messages.
    pub port_role: PortRole,
    /// The registry in which connections record gRPC call and traffic metrics.
    pub metrics: Arc<Metrics>,
    /// The threads and memory that the connections share.
    pub budget: Arc<ClientBudget>,
}

/// Whether a port serves clients or peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortRole {
    /// The port serves clients.
    Client,
    /// The port serves other members.
    Peer,
}

impl PortRole {
    /// The port role's name in log messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Peer => "peer",
        }
    }
}

/// Bytes by which a gRPC message may exceed `--max-request-bytes`.
/// Source: v3.7.1 `server/etcdserver/api/v3rpc/grpc.go`, `grpcOverheadBytes`.
pub const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;

impl TransportSettings {
    pub(super) fn new_connection_slots(&self) -> ConnectionSlots {
        let (files, budget) = (self.connection_files.clone(), Arc::clone(&self.budget));
        ConnectionSlots::new(self.reserved_connections, files, budget)
    }

    /// Creates transport settings with the default values of etcd's flags.
    #[must_use]
    pub fn new(metrics: Arc<Metrics>) -> Self {
        Self {
            max_request_bytes: 1_572_864,
            max_concurrent_streams: u32::MAX,
            keepalive_min_time: Duration::from_secs(5),
            keepalive_interval: Duration::from_secs(2 * 60 * 60),
            keepalive_timeout: Duration::from_secs(20),
            sniff_timeout: Duration::from_secs(10),
            header_timeout: Duration::from_secs(5 * 60),
            drain_timeout: Duration::from_millis(500),
            connection_files: ConnectionFiles::new(|| usize::MAX),
            reserved_connections: 0,
            warning_unary_duration: Duration::from_millis(300),
            gate: None,
            browsers: BrowserPolicy::default(),
            port_role: PortRole::Client,
            budget: Arc::default(),
            metrics,
        }
    }
}
