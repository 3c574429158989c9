//! Outgoing HTTP/1 connections.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use http::header::HOST;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use kvorum_net::handshake::ReadFailure;
use kvorum_proto::address::Authority;
use tokio::net::{TcpSocket, TcpStream, UnixStream, lookup_host};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::http_body::HyperBodyAdapter;
use super::tcp::enable_tcp_keepalive;
use super::{HttpBody, OutgoingHttpBody, PortRole, SocketAddress, TlsClient};

/// A request to send. `Host` and `Content-Length` (or chunked encoding) are added automatically.
#[derive(Debug)]
pub struct OutgoingRequest {
    /// The HTTP method, such as `GET`.
    pub method: &'static str,
    /// The request path, including the query string.
    pub path: String,
    /// The request headers, as names and values.
    pub headers: Vec<(&'static str, String)>,
    /// The request body.
    pub body: OutgoingHttpBody,
}

/// The response to an [`OutgoingRequest`].
#[derive(Debug)]
pub struct IncomingResponse {
    /// The HTTP status code, such as 200.
    pub status: u16,
    headers: http::HeaderMap,
    /// The response body; read it before dropping the connection.
    pub body: HttpBody,
}

impl IncomingResponse {
    /// The first value of a header, if it is text.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Parses the first value of a header. Returns `None` only if the header is absent.
    ///
    /// # Errors
    /// The value is not text, or `parse` rejects it.
    pub fn parse_header<T>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> io::Result<Option<T>> {
        let Some(value) = self.headers.get(name) else {
            return Ok(None);
        };
        let invalid = || io::Error::other(format!("response has an invalid {name} header"));
        let parsed = value.to_str().ok().and_then(parse);
        parsed.map(Some).ok_or_else(invalid)
    }
}

/// Returns host and port in the resolver's format. An IPv6 address may include a zone.
fn split_host_port(address: &str) -> io::Result<(String, u16)> {
    let invalid = |reason| io::Error::new(io::ErrorKind::InvalidInput, reason);
    let authority = Authority::parse(address).map_err(invalid)?;
    let port = authority.port.and_then(|port| port.parse().ok());
    let port = port.ok_or_else(|| invalid(format!("address {address} has no valid port")))?;
    Ok((authority.host.resolvable().to_owned(), port))
}

async fn connect_tcp(to: (&str, u16), source: Option<IpAddr>) -> io::Result<TcpStream> {
    let Some(source) = source else {
        return TcpStream::connect(to).await;
    };
    let mut failure = io::Error::other(format!(
        "destination has no IP address of the same family as source address {source}"
    ));
    for address in lookup_host(to).await? {
        let socket = match (source, address.ip()) {
            (IpAddr::V4(_), IpAddr::V4(_)) => TcpSocket::new_v4()?,
            (IpAddr::V6(_), IpAddr::V6(_)) => TcpSocket::new_v6()?,
            _ => continue,
        };
        let bound = socket.bind((source, 0).into());
        bound.map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("cannot bind to source address {source}: {error}"),
            )
        })?;
        match socket.connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// An outgoing HTTP/1 connection, closed on drop.
#[derive(Debug)]
pub struct HttpConnection {
    host: String,
    sender: SendRequest<HyperBodyAdapter>,
    driver: AbortHandle,
    tls_failure: ReadFailure,
}

impl HttpConnection {
    /// Connects within `limit`; the TLS handshake has its own timeout. `source` is the local address to bind,
    /// `host` the value of the `Host` header, and `tls` includes the name that the server's certificate must
    /// match.
    ///
    /// # Errors
    /// Name resolution, connecting or the handshake fails or times out.
    pub async fn open(
        address: &SocketAddress,
        source: Option<IpAddr>,
        host: &str,
        limit: Duration,
        tls: Option<(&TlsClient, &str)>,
    ) -> io::Result<Self> {
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "connect timed out");
        match address {
            SocketAddress::Tcp(address) => {
                let (name, port) = split_host_port(address)?;
                let stream = timeout(limit, connect_tcp((name.as_str(), port), source))
                    .await
                    .map_err(timed_out)??;
                stream.set_nodelay(true)?;
                enable_tcp_keepalive(&stream, PortRole::Peer)?;
                Self::handshake_with_optional_tls(stream, host, tls).await
            }
            SocketAddress::Unix(path) => {
                let stream = timeout(limit, UnixStream::connect(path))
                    .await
                    .map_err(timed_out)??;
                Self::handshake_with_optional_tls(stream, host, tls).await
            }
        }
    }

    async fn handshake_with_optional_tls(
        stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static,
        host: &str,
        tls: Option<(&TlsClient, &str)>,
    ) -> io::Result<Self> {
        match tls {
            Some((tls, name)) => {
                let stream = tls.connect(stream, name).await?;
                let failure = stream.filter.clone();
                Self::from_stream(stream, host, failure).await
            }
            None => Self::from_stream(stream, host, ReadFailure::default()).await,
        }
    }

    async fn from_stream(
        stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static,
        host: &str,
        tls_failure: ReadFailure,
    ) -> io::Result<Self> {
        let (sender, connection) = handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        // Connection errors surface through the requests.
        let driver = tokio::spawn(async move { drop(connection.await) }).abort_handle();
        Ok(Self {
            host: host.to_owned(),
            sender,
            driver,
            tls_failure,
        })
    }

    /// Whether another request may be sent on this connection.
    #[must_use]
    pub fn is_open(&self) -> bool {
        !self.sender.is_closed()
    }

    /// Sends a request and waits for the response headers. The previous response body must be fully read.
    ///
    /// # Errors
    /// The connection failed or the response is not valid HTTP. TLS errors have the kind
    /// [`io::ErrorKind::InvalidData`], as in the handshake.
    pub async fn send(&mut self, request: OutgoingRequest) -> io::Result<IncomingResponse> {
        // An alert about our certificate arrives after the handshake, and `hyper` reports only a closed connection.
        let failed = |error| match self.tls_failure.problem() {
            Some(problem) => io::Error::new(io::ErrorKind::InvalidData, problem.clone()),
            None => io::Error::other(error),
        };
        self.sender.ready().await.map_err(failed)?;
        let mut builder = http::Request::builder()
            .method(request.method)
            .uri(request.path)
            .header(HOST, self.host.as_str());
        for (name, value) in request.headers {
            builder = builder.header(name, value);
        }
        let request = builder
            .body(HyperBodyAdapter::new(request.body))
            .map_err(io::Error::other)?;
        let response = self.sender.send_request(request).await.map_err(failed)?;
        let (head, body) = response.into_parts();
        Ok(IncomingResponse {
            status: head.status.as_u16(),
            headers: head.headers,
            body: HttpBody::new(body),
        })
    }
}

impl Drop for HttpConnection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}
