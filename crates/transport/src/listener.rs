//! Listening sockets.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::net::{TcpListener, UnixListener};

use super::socket::AcceptedSocket;
use super::tcp::enable_tcp_keepalive;
use super::{HttpHandler, ListenerConfig, Service, SocketAddress};

/// A bound socket. Connections wait in its backlog until a [`TransportServer`](super::TransportServer)
/// accepts them. Clones share the socket.
#[derive(Clone)]
pub struct Listener {
    bound: Arc<ListeningSocket>,
    pub(super) config: ListenerConfig,
}

enum ListeningSocket {
    Tcp(TcpListener),
    Unix(UnixListener, SocketFileGuard),
}

/// Removes the file of a unix socket when the listener closes.
struct SocketFileGuard(PathBuf);

impl Drop for SocketFileGuard {
    fn drop(&mut self) {
        // The socket file may already be gone.
        let _ = std::fs::remove_file(&self.0);
    }
}

impl Listener {
    /// Binds the socket, first removing a stale Unix socket file. The current runtime will poll it.
    ///
    /// # Errors
    /// Name resolution or binding fails.
    pub async fn bind(config: ListenerConfig) -> io::Result<Self> {
        let bound = match &config.address {
            SocketAddress::Tcp(address) => {
                let listener = kvorum_net::listen(address, config.reuse_port).await?;
                enable_tcp_keepalive(&listener, config.port_role)?;
                ListeningSocket::Tcp(listener)
            }
            SocketAddress::Unix(path) => {
                remove_stale_socket_file(path)?;
                ListeningSocket::Unix(UnixListener::bind(path)?, SocketFileGuard(path.clone()))
            }
        };
        let bound = Arc::new(bound);
        Ok(Self { bound, config })
    }

    /// Sets the gRPC service and HTTP handler to use once the server starts.
    pub fn set_handlers(
        &mut self,
        service: Option<Arc<dyn Service>>,
        http: Option<Arc<dyn HttpHandler>>,
    ) {
        self.config.service = service;
        self.config.http = http;
    }

    /// Whether TLS connections are accepted.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.config.tls.is_some()
    }

    /// Whether plaintext connections are accepted.
    #[must_use]
    pub fn accepts_plaintext(&self) -> bool {
        self.config.tls.is_none() || self.config.accepts_plaintext
    }

    /// The address that the listener is bound to. If port 0 was requested, it has the port that the kernel
    /// chose.
    #[must_use]
    pub fn local_address(&self) -> SocketAddress {
        match &*self.bound {
            ListeningSocket::Tcp(listener) => match listener.local_addr() {
                Ok(address) => SocketAddress::Tcp(address.to_string()),
                Err(_) => self.config.address.clone(),
            },
            ListeningSocket::Unix(_, file) => SocketAddress::Unix(file.0.clone()),
        }
    }

    /// Waits for a connection; returns it with the address of the client.
    pub(super) async fn accept(&self) -> io::Result<(AcceptedSocket, String)> {
        match &*self.bound {
            ListeningSocket::Tcp(listener) => {
                let (stream, mut address) = listener.accept().await?;
                // A wildcard listener sees IPv4 clients as `::ffff:a.b.c.d`.
                address.set_ip(address.ip().to_canonical());
                // Replies are already batched per turn, so Nagle's algorithm would only add latency.
                stream.set_nodelay(true)?;
                Ok((AcceptedSocket::Tcp(stream), address.to_string()))
            }
            ListeningSocket::Unix(listener, _) => {
                let (stream, _) = listener.accept().await?;
                Ok((AcceptedSocket::Unix(stream), "@".to_owned()))
            }
        }
    }
}

fn remove_stale_socket_file(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
