//! Outgoing HTTP/1 connections.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use http::header::HOST;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use kvorum_net::TcpKeepalive;
use kvorum_net::dial::{
    Destination, DialOptions, ForwardProxy, LOOKUP_ALLOWANCE, ProxiedProtocol, Socket, dial,
    proxy_from_environment,
};
use kvorum_net::dns::look_up_host;
use kvorum_net::handshake::ReadFailure;
use kvorum_proto::address::Url;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::{HttpBody, OutgoingHttpBody, TlsClient};

/// A request to send. `Host` and `Content-Length` (or chunked encoding) are added automatically.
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

/// Opens HTTP/1 connections. The default dials directly and trusts the system's CAs.
#[derive(Debug, Default)]
pub struct HttpDialer {
    /// Used if the URL's scheme asks for TLS.
    pub tls: TlsClient,
    /// The local address of TCP connections. With `None`, the system chooses it.
    pub source: Option<IpAddr>,
    /// Whether `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY` apply.
    pub honours_proxy_variables: bool,
}

impl HttpDialer {
    /// Gives a slow name server its extra time ahead of a dial, which can then fall back on that answer.
    pub async fn look_up(&self, url: &Url) {
        if !(url.is_unix() || self.honours_proxy_variables && is_proxied(url)) {
            let lookup = look_up_host(url.host(), 0, Duration::ZERO);
            // The next name server needs a moment too. The dial reports any failure.
            let _ = timeout(LOOKUP_ALLOWANCE + Duration::from_secs(1), lookup).await;
        }
    }

    /// Connects within `limit`. A slow name lookup gets extra time, and the TLS handshake has its own timeout.
    ///
    /// # Errors
    /// The lookup, the connection, the proxy or the handshake fails or times out.
    pub async fn dial(&self, url: &Url, limit: Duration) -> io::Result<HttpConnection> {
        let destination = destination_of(url);
        let proxy = match self.honours_proxy_variables {
            true => proxy_for(url)?,
            false => None,
        };
        let options = DialOptions {
            timeout: limit,
            // Some requests, such as those of a joining member, are made only once.
            lookup_allowance: LOOKUP_ALLOWANCE,
            source: self.source,
            keepalive: TcpKeepalive::BETWEEN_PEERS,
            proxy,
        };
        let mut socket = dial(&destination, &options).await?;
        let mut tls_failure = ReadFailure::default();
        if url.is_tls() {
            let secured = self.tls.connect(socket, tls_server_name(&destination));
            let secured = secured.await.map_err(|error| {
                let text = format!("TLS handshake with {}: {error}", url.address());
                io::Error::new(error.kind(), text)
            })?;
            tls_failure = secured.filter.clone();
            socket = Box::new(secured);
        }
        HttpConnection::start(socket, destination.authority(), options.proxy, tls_failure).await
    }
}

/// Whether the proxy variables keep a dialer that honours them from connecting to `url` directly.
#[must_use]
pub fn is_proxied(url: &Url) -> bool {
    !matches!(proxy_for(url), Ok(None))
}

fn proxy_for(url: &Url) -> io::Result<Option<ForwardProxy>> {
    let protocol = match url.is_tls() {
        true => ProxiedProtocol::Https,
        false => ProxiedProtocol::Http,
    };
    proxy_from_environment(&destination_of(url), protocol)
}

fn destination_of(url: &Url) -> Destination {
    if url.is_unix() {
        return Destination::Unix(url.address());
    }
    // An empty port is port 0, which refuses connections.
    Destination::Tcp(url.host().to_owned(), url.port().parse().unwrap_or(0))
}

fn tls_server_name(destination: &Destination) -> &str {
    match destination {
        // Go's HTTP client takes the name from the URL's host, which a path does not have.
        Destination::Unix(path) if path.contains('/') => "localhost",
        _ => destination.tls_server_name(),
    }
}

/// An outgoing HTTP/1 connection, closed on drop.
#[derive(Debug)]
pub struct HttpConnection {
    host: String,
    proxy: Option<ForwardProxy>,
    sender: SendRequest<OutgoingHttpBody>,
    driver: AbortHandle,
    tls_failure: ReadFailure,
}

impl HttpConnection {
    async fn start(
        socket: Socket,
        host: String,
        proxy: Option<ForwardProxy>,
        tls_failure: ReadFailure,
    ) -> io::Result<Self> {
        let (sender, connection) = handshake(TokioIo::new(socket))
            .await
            .map_err(io::Error::other)?;
        // Connection errors surface through the requests.
        let driver = tokio::spawn(async move { drop(connection.await) }).abort_handle();
        Ok(Self {
            host,
            proxy,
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
        let failed = |error: hyper::Error| match self.tls_failure.problem() {
            Some(problem) => io::Error::new(io::ErrorKind::InvalidData, problem.clone()),
            None if error.is_parse() => io::Error::other(format!(
                "{error}; if the server uses TLS, the URL needs https"
            )),
            None => io::Error::other(error),
        };
        self.sender.ready().await.map_err(failed)?;
        let mut builder = http::Request::builder()
            .method(request.method)
            .uri(request.path)
            .header(HOST, self.host.as_bytes());
        for (name, value) in request.headers {
            builder = builder.header(name, value.as_bytes());
        }
        let mut request = builder.body(request.body).map_err(io::Error::other)?;
        if let Some(proxy) = &self.proxy {
            proxy.address_request(&mut request)?;
        }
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
