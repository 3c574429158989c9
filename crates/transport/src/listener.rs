//! Listening sockets.

use std::io;
use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::net::{TcpListener, TcpSocket, UnixListener};

use super::socket::AcceptedSocket;
use super::tcp::{enable_tcp_keepalive, limit_unsent_bytes};
use super::{HttpHandler, ListenerConfig, PortRole, Service, SocketAddress};

/// Length of the listen backlog. The kernel caps it at `net.core.somaxconn`, the value that Go uses.
const BACKLOG: u32 = 4096;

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
    /// Binds the socket, first removing a stale Unix socket file. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Name resolution or binding fails.
    pub fn bind(config: ListenerConfig) -> io::Result<Self> {
        let bound = match &config.address {
            SocketAddress::Tcp(address) => {
                let listener = bind_tcp(address, config.reuse_port)?;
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
                let (stream, address) = listener.accept().await?;
                // Replies are already batched per turn, so Nagle's algorithm would only add latency.
                stream.set_nodelay(true)?;
                if self.config.port_role == PortRole::Client {
                    limit_unsent_bytes(&stream);
                }
                Ok((AcceptedSocket::Tcp(stream), address.to_string()))
            }
            ListeningSocket::Unix(listener, _) => {
                let (stream, _) = listener.accept().await?;
                Ok((AcceptedSocket::Unix(stream), "@".to_owned()))
            }
        }
    }
}

impl std::fmt::Debug for Listener {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Listener")
            .field("address", &self.local_address())
            .finish_non_exhaustive()
    }
}

/// Resolves `address` and listens on it. As in Go, a wildcard gets a dual-stack socket; otherwise IPv4 is
/// preferred.
fn bind_tcp(address: &str, reuse_port: bool) -> io::Result<TcpListener> {
    // In Go, an empty host means the wildcard address.
    let full = if address.starts_with(':') {
        format!("0.0.0.0{address}")
    } else {
        address.to_owned()
    };
    let resolved: Vec<SocketAddr> = full.to_socket_addrs()?.collect();
    let chosen = resolved
        .iter()
        .find(|found| found.is_ipv4())
        .or(resolved.first());
    let chosen = *chosen.ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::NotFound,
            "listen host does not resolve to an IP address",
        )
    })?;
    if chosen.ip().is_unspecified() {
        let both = SocketAddr::from((Ipv6Addr::UNSPECIFIED, chosen.port()));
        match bind_and_listen(both, reuse_port) {
            Err(error) if error.kind() != io::ErrorKind::AddrInUse && chosen.is_ipv4() => {}
            other => return other,
        }
    }
    bind_and_listen(chosen, reuse_port)
}

fn bind_and_listen(address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    // Always set `SO_REUSEADDR`, as Go does: a restart must not wait for old connections to time out.
    socket.set_reuseaddr(true)?;
    if reuse_port {
        socket.set_reuseport(true)?;
    }
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

fn remove_stale_socket_file(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
