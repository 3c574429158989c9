//! Opens the outgoing connections of members, backups, proxies, clients and tools, like Go's `net.Dialer`.
//!
//! A dial looks up the host (`dns::look_up_host`), races its addresses (`tcp`), and may ask a forward proxy for a
//! tunnel (`forward_proxy`). Errors name the step in Go's words, because operators and scripts search for them:
//!
//! ```text
//! dial tcp: lookup db: no such host
//! dial tcp 10.0.0.1:2379: connect: connection refused
//! proxyconnect tcp: dial tcp 10.0.0.2:3128: i/o timeout
//! ```
//!
//! The socket is boxed, so that the HTTP and TLS code on top of it is compiled once.
//!
//! Source: Go 1.26 `net/dial.go`.

mod destination;
mod error;
mod forward_proxy;
mod no_proxy;
mod proxy_variables;
mod tcp;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Instant, timeout, timeout_at};

pub use destination::Destination;
pub use error::is_dial_error;
pub use forward_proxy::{ForwardProxy, ProxiedProtocol};
pub use proxy_variables::{ProxySetting, proxy_from_environment};

use crate::TcpKeepalive;
use crate::dns::{LOOKUP_PATIENCE, look_up_host};
use error::{dial_error, system_call_error, timed_out, with_prefix};

/// The usual [`DialOptions::lookup_allowance`]: how long the resolver waits for a name server before it asks the next one.
pub const LOOKUP_ALLOWANCE: Duration = Duration::from_secs(5);
/// Longer time limits mean "never", and would overflow an `Instant`.
const TIME_LIMIT_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// An open connection: TCP or a Unix socket, with or without TLS.
pub type Socket = Box<dyn ByteStream>;

/// What a [`Socket`] can do.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// How to open a connection.
#[derive(Clone, Debug)]
pub struct DialOptions {
    /// Time limit for all steps together.
    pub timeout: Duration,
    /// Time for the name lookup that does not count towards `timeout`. It helps callers that dial only once.
    pub lookup_allowance: Duration,
    /// The local address of a TCP connection. With `None`, the system chooses it.
    pub source: Option<IpAddr>,
    /// The keepalive timers of a TCP connection.
    pub keepalive: TcpKeepalive,
    /// The proxy to go through, usually from [`proxy_from_environment`].
    pub proxy: Option<ForwardProxy>,
}

impl DialOptions {
    /// Options for a client's direct connection.
    #[must_use]
    pub fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            lookup_allowance: Duration::ZERO,
            source: None,
            keepalive: TcpKeepalive::TO_SERVER,
            proxy: None,
        }
    }
}

/// Opens a connection. Plain HTTP requests on a connection to a proxy need [`ForwardProxy::address_request`].
///
/// # Errors
/// A step fails or times out. The error keeps the kind of its cause.
pub async fn dial(destination: &Destination, options: &DialOptions) -> io::Result<Socket> {
    Ok(match (destination, &options.proxy) {
        (Destination::Unix(path), _) => {
            // Connecting to a Unix socket never waits, not even if its backlog is full.
            let connected = UnixStream::connect(path).await;
            let call = format!("dial unix {path}: connect");
            Box::new(connected.map_err(|error| system_call_error(&call, &error))?)
        }
        (Destination::Tcp(host, port), None) => Box::new(dial_host(host, *port, options).await?),
        (Destination::Tcp(..), Some(proxy)) => {
            let tunnel = dial_through_proxy(proxy, destination, options).await;
            Box::new(tunnel.map_err(|error| with_prefix("proxyconnect tcp", &error))?)
        }
    })
}

/// Like [`dial`] without a proxy, for a caller that has looked up the host itself.
///
/// # Errors
/// No address accepts the connection in time.
pub async fn dial_addresses(addresses: &[SocketAddr], options: &DialOptions) -> io::Result<Socket> {
    let deadline = deadline_after(options.timeout);
    let stream = tcp::connect(addresses, options.source, options.keepalive, deadline).await?;
    Ok(Box::new(stream))
}

async fn dial_host(host: &str, port: u16, options: &DialOptions) -> io::Result<TcpStream> {
    let started = Instant::now();
    // At least half of the time is for connecting to the previous answer.
    let lookup = look_up_host(host, port, LOOKUP_PATIENCE.min(options.timeout / 2));
    let limit = options.timeout.saturating_add(options.lookup_allowance);
    let addresses = match timeout(limit, lookup).await {
        Ok(Ok(addresses)) => addresses,
        Ok(Err(cause)) => {
            let text = format!("dial tcp: {cause}");
            return Err(dial_error(io::ErrorKind::Other, text));
        }
        Err(_) => return Err(timed_out(&format!("dial tcp: lookup {host}"))),
    };
    let spent = started.elapsed().saturating_sub(options.lookup_allowance);
    let deadline = deadline_after(options.timeout.saturating_sub(spent));
    tcp::connect(&addresses, options.source, options.keepalive, deadline).await
}

async fn dial_through_proxy(
    proxy: &ForwardProxy,
    destination: &Destination,
    options: &DialOptions,
) -> io::Result<TcpStream> {
    // The proxy has a name to look up too.
    let deadline = deadline_after(options.timeout.saturating_add(options.lookup_allowance));
    let mut stream = dial_host(&proxy.host, proxy.port, options).await?;
    // Proxies forward plain HTTP themselves, and many refuse tunnels to ports other than 443.
    if proxy.protocol != ProxiedProtocol::Http {
        let target = destination.authority();
        let opened = timeout_at(deadline, proxy.open_tunnel(&mut stream, &target)).await;
        opened.map_err(|_| timed_out(&format!("CONNECT {target}")))??;
    }
    Ok(stream)
}

fn deadline_after(limit: Duration) -> Instant {
    Instant::now() + limit.min(TIME_LIMIT_MAX)
}
