//! The interface between the transport and HTTP handlers.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::{HttpBody, OutgoingHttpBody, RemoteClient};

/// An HTTP request without its body.
#[derive(Clone, Debug, Default)]
pub struct HttpRequest {
    /// The HTTP method, such as `GET`.
    pub method: String,
    /// The request path, still percent-encoded.
    pub path: String,
    /// The raw query string without `?`; may be empty.
    pub query: String,
    /// Header lines, names in lower case. Bytes that are not UTF-8 become U+FFFD: a check must never take an
    /// unreadable header for an absent one.
    pub headers: Vec<(String, String)>,
    /// Whether the connection uses TLS.
    pub is_secure: bool,
    /// The client that sent the request.
    pub peer: Arc<RemoteClient>,
    /// What happens if the client ends its input before the response is complete.
    pub half_close: HalfClosePolicy,
}

/// Whether an HTTP/1 request is canceled when the client ends its input.
///
/// A client that closes only its sending side, as `nc` does, still waits for the response. The server cannot tell
/// it from one that has left, so by default it responds.
#[derive(Clone, Debug, Default)]
pub struct HalfClosePolicy(Arc<AtomicBool>);

impl HalfClosePolicy {
    /// Cancels the request at the end of the input. A request that may wait without limit, such as a watch, must
    /// call this, from the handler's future or the response body.
    pub fn cancel_at_end_of_input(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_canceling(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn reset(&self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

impl HttpRequest {
    /// The `Host` header without its port and without the brackets of an IPv6 address.
    #[must_use]
    pub fn host_name(&self) -> &str {
        let host = self.header("host").unwrap_or("");
        if let Some((address, port)) = host.strip_prefix('[').and_then(|it| it.split_once(']'))
            && (port.is_empty() || port.starts_with(':'))
        {
            return address;
        }
        match host.rsplit_once(':') {
            Some((name, _)) if !name.contains(':') => name,
            _ => host,
        }
    }

    /// The first value of a header; `name` in lower case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        let line = self.headers.iter().find(|(key, _)| key == name);
        line.map(|(_, value)| value.as_str())
    }

    /// The values of all lines of a header; `name` in lower case.
    pub fn header_values(&self, name: &'static str) -> impl Iterator<Item = &str> {
        let lines = self.headers.iter().filter(move |(key, _)| key == name);
        lines.map(|(_, value)| value.as_str())
    }

    /// Whether the path is one of `routes`. A route that ends in `*` stands for all paths that start like it.
    #[must_use]
    pub fn matches_route(&self, routes: &[&str]) -> bool {
        routes.iter().any(|route| match route.strip_suffix('*') {
            Some(prefix) => self.path.starts_with(prefix),
            None => self.path == *route,
        })
    }
}

/// A complete response. The transport adds `Content-Length` and `Date`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpResponse {
    /// The HTTP status code, such as 200.
    pub status: u16,
    /// The response headers, as names and values.
    pub headers: Vec<(&'static str, String)>,
    /// The complete response body.
    pub body: Bytes,
}

impl HttpResponse {
    /// Replaces the status code.
    #[must_use]
    pub fn with_status(self, status: u16) -> Self {
        Self { status, ..self }
    }

    /// Appends a header.
    #[must_use]
    pub fn with_header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }
}

/// A future that yields a complete response.
pub type HttpResponseFuture = Pin<Box<dyn Future<Output = HttpResponse> + Send>>;

/// A response whose body may be streamed. The transport adds `Date` and `Content-Length` or chunked encoding.
pub struct StreamingHttpResponse {
    /// The HTTP status code, such as 200.
    pub status: u16,
    /// The response headers, as names and values.
    pub headers: Vec<(&'static str, String)>,
    /// The response body, which may be streamed.
    pub body: OutgoingHttpBody,
}

impl From<HttpResponse> for StreamingHttpResponse {
    fn from(response: HttpResponse) -> Self {
        Self {
            status: response.status,
            headers: response.headers,
            body: OutgoingHttpBody::Whole(response.body),
        }
    }
}

/// A future that yields a response whose body may be streamed.
pub type StreamingResponseFuture = Pin<Box<dyn Future<Output = StreamingHttpResponse> + Send>>;

/// Handles the non-gRPC requests of one listener.
pub trait HttpHandler: Send + Sync + 'static {
    /// Handles a request that may have a body.
    fn handle_with_body(&self, request: HttpRequest, body: HttpBody) -> StreamingResponseFuture;
}

/// An [`HttpHandler`] that ignores the bodies of requests, and streams no response.
pub trait PageHandler: Send + Sync + 'static {
    /// Handles a request without reading its body.
    fn handle(&self, request: HttpRequest) -> HttpResponseFuture;
}

impl<H: PageHandler> HttpHandler for H {
    fn handle_with_body(&self, request: HttpRequest, _body: HttpBody) -> StreamingResponseFuture {
        let reply = self.handle(request);
        Box::pin(async move { reply.await.into() })
    }
}
