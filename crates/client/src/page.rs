//! Fetches HTTP pages, such as `/metrics`, from a member.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

use crate::client::Config;
use crate::endpoint::{DialAddress, Endpoint};
use crate::error::Error;
use crate::tls::{Tls, TlsOptions};

const PAGE_BYTES_MAX: u64 = 64 << 20;

/// Fetches `path` from the first endpoint within the dial timeout.
///
/// # Errors
/// [`Error::NoEndpoints`], [`Error::BadEndpoint`], and [`Error::Page`] if there is no such page.
pub async fn fetch_page(config: &Config, path: &str) -> Result<String, Error> {
    let first = config.endpoints.first().ok_or(Error::NoEndpoints)?;
    let endpoint: Endpoint = first.parse()?;
    let failed = |reason: String| Error::Page {
        url: format!("{endpoint}{path}"),
        reason,
    };
    match timeout(
        config.dial_timeout,
        connect_and_get(config, &endpoint, path),
    )
    .await
    {
        Ok(Ok(page)) => Ok(page),
        Ok(Err(error)) => Err(failed(error.to_string())),
        Err(_) => Err(failed(format!(
            "no HTTP response within {:?}",
            config.dial_timeout
        ))),
    }
}

async fn connect_and_get(config: &Config, endpoint: &Endpoint, path: &str) -> io::Result<String> {
    match endpoint.address() {
        DialAddress::Tcp(host, port) => {
            let socket = TcpStream::connect((host.as_str(), *port)).await?;
            get_with_optional_tls(config, endpoint, path, socket).await
        }
        DialAddress::Unix(socket) => {
            let socket = UnixStream::connect(socket).await?;
            get_with_optional_tls(config, endpoint, path, socket).await
        }
    }
}

async fn get_with_optional_tls<S>(
    config: &Config,
    endpoint: &Endpoint,
    path: &str,
    socket: S,
) -> io::Result<String>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    if !endpoint.uses_tls(config.tls.is_some()) {
        return http_get(endpoint, path, socket).await;
    }
    let tls = match &config.tls {
        Some(tls) => tls.clone(),
        None => Tls::new(&TlsOptions::default()).map_err(io::Error::other)?,
    };
    let secured = tls.connect(socket, endpoint.tls_server_name(), "http/1.1");
    http_get(endpoint, path, secured.await?).await
}

async fn http_get<S>(endpoint: &Endpoint, path: &str, mut socket: S) -> io::Result<String>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    // In HTTP/1.0 the response ends when the connection closes.
    let host = endpoint.authority();
    let request = format!("GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n");
    socket.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    // Some servers close the connection without a TLS `close_notify`.
    match socket.take(PAGE_BYTES_MAX).read_to_end(&mut response).await {
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
        _ => {}
    }
    let response = String::from_utf8_lossy(&response);
    let Some((head, body)) = response.split_once("\r\n\r\n") else {
        return Err(io::Error::other(
            "malformed HTTP response: no end of headers",
        ));
    };
    let status = head.lines().next().unwrap_or_default();
    if status.split(' ').nth(1) != Some("200") {
        return Err(io::Error::other(format!(
            "unexpected HTTP status {status:?}"
        )));
    }
    Ok(body.to_owned())
}
