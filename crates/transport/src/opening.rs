//! Opens new connections: the TLS handshake, if the port has TLS, and the detection of the protocol.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::sniff::{self, Protocol};
use super::socket::{Rewound, Socket, TlsSocket};
use super::tls::Rejection;
use super::{Side, TlsServer};

/// Opens the connections of one port.
pub(super) struct Opener {
    pub(super) tls: Option<Arc<TlsServer>>,
    /// Whether plaintext connections are accepted in addition to TLS.
    pub(super) takes_plain: bool,
    /// Whether the port serves gRPC, and so HTTP/2.
    pub(super) serves_http2: bool,
    pub(super) side: Side,
    /// Time limit for the detection of the protocol.
    pub(super) sniff_timeout: Duration,
}

/// A connection with a known protocol.
pub(super) struct OpenedConnection {
    pub(super) protocol: Protocol,
    /// Bytes that were read to detect the protocol.
    pub(super) first: Bytes,
    pub(super) socket: Socket,
    pub(super) is_secure: bool,
    /// The common name in the client's certificate.
    pub(super) certificate_name: Option<String>,
    /// The client offered HTTP/1 in its handshake, so it is a browser or `curl` rather than a gRPC client.
    pub(super) offers_http1: bool,
}

impl Opener {
    /// Opens a connection. Returns `None` if it was rejected, which is logged, or closed by the client.
    pub(super) async fn open(&self, socket: Socket, address: &str) -> Option<OpenedConnection> {
        let Some(tls) = &self.tls else {
            return self.sniff(socket, address).await;
        };
        let socket = if self.takes_plain {
            let opened = self.sniff(socket, address).await?;
            if opened.protocol != Protocol::Tls {
                return Some(opened);
            }
            Rewound {
                first: opened.first,
                socket: opened.socket,
            }
        } else {
            Rewound {
                first: Bytes::new(),
                socket,
            }
        };
        match tls.accept(socket, address, self.serves_http2).await {
            Ok(secured) => {
                let socket = Socket::Tls(Box::new(TlsSocket {
                    stream: secured.stream,
                    revocation: secured.revocation,
                }));
                Some(OpenedConnection {
                    is_secure: true,
                    certificate_name: secured.common_name,
                    offers_http1: secured.offers_http1,
                    ..self.sniff(socket, address).await?
                })
            }
            Err(rejection) => {
                self.reject_handshake(address, &rejection);
                None
            }
        }
    }

    async fn sniff(&self, mut socket: Socket, address: &str) -> Option<OpenedConnection> {
        let (protocol, first) = match timeout(self.sniff_timeout, sniff::sniff(&mut socket)).await {
            Ok(Ok(Some(sniffed))) => sniffed,
            // Not logged: load balancer health checks connect and close like this.
            Ok(Ok(None) | Err(_)) => return None,
            Err(_) => {
                self.reject(address, "timed out waiting for the first request");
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

    pub(super) fn reject(&self, address: &str, error: &str) {
        tracing::warn!(
            "remote-addr" = address,
            error,
            "rejected connection on {} endpoint",
            self.side.name()
        );
    }

    /// Source: etcd v3.7.1 `server/embed/config_logging.go`, `logTLSHandshakeFailureFunc`.
    fn reject_handshake(&self, address: &str, rejection: &Rejection) {
        let Rejection {
            server_name,
            names,
            error,
            left: client_closed,
        } = rejection;
        let side = self.side.name();
        // Load balancer health checks connect and close like this.
        if *client_closed {
            tracing::debug!(
                "remote-addr" = address,
                "server-name" = server_name,
                error,
                "rejected connection on {side} endpoint",
            );
        } else if let Some((addresses, hosts)) = names {
            tracing::warn!(
                "remote-addr" = address,
                "server-name" = server_name,
                "ip-addresses" = ?addresses,
                "dns-names" = ?hosts,
                error,
                "rejected connection on {side} endpoint",
            );
        } else {
            tracing::warn!(
                "remote-addr" = address,
                "server-name" = server_name,
                error,
                "rejected connection on {side} endpoint",
            );
        }
    }
}
