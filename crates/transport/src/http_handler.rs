//! The interface between the transport and HTTP handlers.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;

use super::{AnswerBody, HttpBody, Peer};

/// A request without its body.
#[derive(Clone, Debug)]
pub struct HttpRequest {
    /// Method, such as `GET`.
    pub method: String,
    /// Path, not decoded.
    pub path: String,
    /// What follows `?`, not decoded; empty if there is none.
    pub query: String,
    /// Header lines, names in lower case. Values that are not text are left out.
    pub headers: Vec<(String, String)>,
    /// Whether the connection uses TLS.
    pub is_secure: bool,
    /// The client.
    pub peer: Arc<Peer>,
}

impl HttpRequest {
    /// The `Host` header without its port and without the brackets of an IPv6 address.
    #[must_use]
    pub fn host_name(&self) -> &str {
        let host = self.header("host").unwrap_or("");
        if let Some(rest) = host.strip_prefix('[') {
            return rest.split(']').next().unwrap_or("");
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
}

/// A whole answer. `Content-Length` and `Date` are added by the transport.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpResponse {
    /// Status code, such as 200.
    pub status: u16,
    /// Header lines.
    pub headers: Vec<(&'static str, String)>,
    /// The body.
    pub body: Bytes,
}

/// The answer to come.
pub type HttpReply = Pin<Box<dyn Future<Output = HttpResponse> + Send>>;

/// An answer whose body may come in pieces. `Content-Length` (or chunks) and `Date` are added by the transport.
#[derive(Debug)]
pub struct HttpAnswer {
    /// Status code, such as 200.
    pub status: u16,
    /// Header lines.
    pub headers: Vec<(&'static str, String)>,
    /// The body.
    pub body: AnswerBody,
}

impl From<HttpResponse> for HttpAnswer {
    fn from(response: HttpResponse) -> Self {
        Self {
            status: response.status,
            headers: response.headers,
            body: AnswerBody::Whole(response.body),
        }
    }
}

/// The answer to come, whose body may come in pieces.
pub type HttpExchange = Pin<Box<dyn Future<Output = HttpAnswer> + Send>>;

/// Answers the requests of one listener that are not gRPC.
pub trait HttpHandler: Send + Sync + 'static {
    /// Answers one request.
    fn handle(&self, request: HttpRequest) -> HttpReply;

    /// Answers one request that may have a body. Without an implementation the body is not read.
    fn exchange(&self, request: HttpRequest, _body: HttpBody) -> HttpExchange {
        let reply = self.handle(request);
        Box::pin(async move { reply.await.into() })
    }
}
