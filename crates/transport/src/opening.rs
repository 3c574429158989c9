//! Opens new connections: the TLS handshake, if the port has TLS, and the detection of the protocol.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::rejections::RejectionSummaries;
use super::sniff::{self, DetectedProtocol};
use super::socket::{AcceptedSocket, RewoundSocket, TlsSocket};
use super::tls::HandshakeFailure;
use super::{PortRole, TlsServer};

/// Performs the TLS handshake and protocol detection for one port's incoming connections.
pub(super) struct ConnectionOpener {
    pub(super) tls: Option<Arc<TlsServer>>,
    /// Whether plaintext connections are accepted in addition to TLS.
    pub(super) accepts_plaintext: bool,
    /// Whether the port serves gRPC, and so HTTP/2.
    pub(super) serves_http2: bool,
    pub(super) port_role: PortRole,
    /// Time limit for the detection of the protocol.
    pub(super) sniff_timeout: Duration,
    pub(super) summaries: RejectionSummaries,
}

/// A connection with a known protocol.
pub(super) struct OpenedConnection {
    pub(super) protocol: DetectedProtocol,
    /// Bytes that were read to detect the protocol.
    pub(super) first: Bytes,
    pub(super) socket: AcceptedSocket,
    pub(super) is_secure: bool,
    /// The common name in the client's certificate.
    pub(super) certificate_name: Option<String>,
    /// The client offered HTTP/1 in its handshake, so it is a browser or `curl` rather than a gRPC client.
    pub(super) offers_http1: bool,
}

impl ConnectionOpener {
    /// Sets up an accepted connection. Returns `None` if it was rejected, which is logged, or closed by the
    /// client.
    pub(super) async fn handshake_and_detect_protocol(
        &self,
        socket: AcceptedSocket,
        address: &str,
    ) -> Option<OpenedConnection> {
        let Some(tls) = &self.tls else {
            return self.detect_protocol(socket, address).await;
        };
        let (first, socket) = if self.accepts_plaintext {
            let opened = self.detect_protocol(socket, address).await?;
            if opened.protocol != DetectedProtocol::Tls {
                return Some(opened);
            }
            (opened.first, opened.socket)
        } else {
            (Bytes::new(), socket)
        };
        let socket = RewoundSocket { first, socket };
        match tls.accept(socket, address, self.serves_http2).await {
            Ok(secured) => {
                let socket = AcceptedSocket::Tls(Box::new(TlsSocket {
                    stream: secured.stream,
                    revocation: secured.revocation,
                }));
                Some(OpenedConnection {
                    is_secure: true,
                    certificate_name: secured.common_name,
                    offers_http1: secured.offers_http1,
                    ..self.detect_protocol(socket, address).await?
                })
            }
            Err(rejection) => {
                self.log_handshake_failure(address, &rejection);
                None
            }
        }
    }

    async fn detect_protocol(
        &self,
        mut socket: AcceptedSocket,
        address: &str,
    ) -> Option<OpenedConnection> {
        let (protocol, first) =
            match timeout(self.sniff_timeout, sniff::sniff_protocol(&mut socket)).await {
                Ok(Ok(Some(sniffed))) => sniffed,
                // A connection that closes before its first request is not logged: load balancer health
                // checks do this.
                Ok(Ok(None) | Err(_)) => return None,
                Err(_) => {
                    self.log_rejection(address, "timed out waiting for the client's first request");
                    return None;
                }
            };
        Some(OpenedConnection {
            protocol,
            first,
            socket,
            is_secure: false,
            certificate_name: None,
            offers_http1: false,
        })
    }

    pub(super) fn log_rejection(&self, address: &str, error: &str) {
        if !self.summaries.is_first(self.port_role, address, error) {
            return;
        }
        tracing::warn!(
            "remote-addr" = address,
            error,
            "rejected connection on {} endpoint",
            self.port_role.name()
        );
    }

    /// Source: etcd v3.7.1 `server/embed/config_logging.go`, `logTLSHandshakeFailureFunc`.
    fn log_handshake_failure(&self, address: &str, rejection: &HandshakeFailure) {
        let HandshakeFailure {
            server_name,
            names,
            problem,
            client_closed,
        } = rejection;
        let error = problem.cause.as_str();
        let remedy = Some(problem.remedy.as_str()).filter(|it| !it.is_empty());
        let side = self.port_role.name();
        // A client that closes during the TLS handshake is logged only at debug level: load balancer health
        // checks do this.
        if *client_closed {
            tracing::debug!(
                "remote-addr" = address,
                "server-name" = server_name,
                error,
                "rejected connection on {side} endpoint",
            );
        } else if self.summaries.is_first(self.port_role, address, error) {
            tracing::warn!(
                "remote-addr" = address,
                "server-name" = server_name,
                "ip-addresses" = names.as_ref().map(|it| tracing::field::debug(&it.0)),
                "dns-names" = names.as_ref().map(|it| tracing::field::debug(&it.1)),
                error,
                remedy,
                "rejected connection on {side} endpoint",
            );
        }
    }
}
