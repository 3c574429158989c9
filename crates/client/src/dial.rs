//! Opens the socket to an endpoint, with TLS if the endpoint needs it.

use std::io;
use std::time::Duration;

use kvorum_net::dial::{DialOptions, ProxiedProtocol, Socket, dial, proxy_from_environment};
use tokio::time::{Instant, timeout};

use crate::endpoint::Endpoint;
use crate::tls::{Tls, TlsOptions};

impl Endpoint {
    /// Opens a socket within `limit`, for a program that speaks HTTP/2 itself. Like the client's own connections, it
    /// goes through the proxy in `HTTPS_PROXY`, unless `NO_PROXY` exempts the host.
    ///
    /// # Errors
    /// The lookup, the connection, the proxy or the TLS handshake fails or times out.
    pub async fn dial(&self, tls: Option<&Tls>, limit: Duration) -> io::Result<Socket> {
        let options = DialOptions {
            proxy: proxy_from_environment(self.destination(), ProxiedProtocol::Grpc)?,
            ..DialOptions::new(limit)
        };
        // Some servers select no ALPN protocol but still speak HTTP/2, so the outcome is not checked.
        open_socket(self, tls, &options, "h2").await
    }
}

/// `options.timeout` covers the TLS handshake too, which offers the application protocol `alpn`.
pub(crate) async fn open_socket(
    endpoint: &Endpoint,
    tls: Option<&Tls>,
    options: &DialOptions,
    alpn: &str,
) -> io::Result<Socket> {
    let started = Instant::now();
    let socket = dial(endpoint.destination(), options).await?;
    if !endpoint.uses_tls(tls.is_some()) {
        return Ok(socket);
    }
    let tls = match tls {
        Some(tls) => tls.clone(),
        None => Tls::new(&TlsOptions::default()).map_err(io::Error::other)?,
    };
    let handshake = tls.connect(socket, endpoint.destination().tls_server_name(), alpn);
    match within_dial_timeout(started, options.timeout, handshake).await {
        Ok(secured) => Ok(Box::new(secured)),
        Err(error) => Err(io::Error::other(format!(
            "authentication handshake failed: {error}"
        ))),
    }
}

/// Waits for the server's part of a connection attempt that has `started` and may take `limit` in all.
pub(crate) async fn within_dial_timeout<T>(
    started: Instant,
    limit: Duration,
    step: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let outcome = timeout(limit.saturating_sub(started.elapsed()), step).await;
    outcome.unwrap_or_else(|_| {
        Err(io::Error::other(format!(
            "the server accepted the connection but sent no response within {limit:?}"
        )))
    })
}
