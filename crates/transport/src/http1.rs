//! HTTP/1 connections.

use std::convert::Infallible;
use std::future::ready;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use http::Version;
use http::header::HOST;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::watch;

use super::flusher::ConnectionFlusher;
use super::http_body::HyperBodyAdapter;
use super::socket::RewoundSocket;
use super::stopping::wait_for_stop_signal;
use super::{
    HttpBody, HttpHandler, HttpRequest, HttpResponse, OutgoingHttpBody, StreamingHttpResponse,
};
use super::{RemoteClient, websocket};

/// Largest head of a request, in bytes. Larger ones are answered with 431.
/// Source: Go `net/http`, `DefaultMaxHeaderBytes` and what `initialReadLimitSize` adds.
const HEAD_BYTES_MAX: usize = (1 << 20) + 4096;

/// Requests with more header lines get status 431.
const HEADER_LINES_MAX: usize = 1000;

/// Serves one HTTP/1 connection until it ends or `shutdown` turns true and its request is answered.
pub(super) async fn serve_connection(
    io: RewoundSocket,
    is_secure: bool,
    peer: Arc<RemoteClient>,
    handler: Arc<dyn HttpHandler>,
    header_timeout: Duration,
    mut shutdown: watch::Receiver<bool>,
    flusher: ConnectionFlusher,
) {
    let (upgrades, upgraded) = mpsc::channel();
    let answer = service_fn(move |request| {
        let (mut head, body) = request.into_parts();
        let upgrade = head.extensions.remove::<OnUpgrade>();
        let upgrade = upgrade.map(|io| (io, upgrades.clone()));
        let request = http::Request::from_parts(head, ());
        let reply = match check_host(&request) {
            Ok(()) => handler.handle_with_body(
                into_request(&request, is_secure, &peer),
                HttpBody::new(body),
            ),
            Err(refusal) => Box::pin(ready(refusal.into())),
        };
        let flusher = flusher.clone();
        async move {
            let mut answer = reply.await;
            if let OutgoingHttpBody::Chunked(chunks) = &mut answer.body {
                chunks.set_flusher(flusher);
            }
            if let Some((io, upgrades)) = upgrade
                && let OutgoingHttpBody::WebSocket(session) = answer.body
            {
                let _ = upgrades.send((io, session));
                answer.body = OutgoingHttpBody::Whole(Bytes::new());
            }
            Ok::<_, Infallible>(into_response(answer))
        }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(header_timeout)
        .max_buf_size(HEAD_BYTES_MAX)
        .max_headers(HEADER_LINES_MAX)
        .serve_connection(TokioIo::new(io), answer)
        .with_upgrades();
    tokio::pin!(connection);
    // Connection errors affect only this client and are ignored.
    tokio::select! {
        biased;
        ended = connection.as_mut() => if ended.is_err() {
            return;
        },
        () = wait_for_stop_signal(&mut shutdown) => {
            connection.as_mut().graceful_shutdown();
            let _ = connection.await;
            return;
        }
    }
    // Serve the WebSocket in this task, so that it counts as a connection and ends with the server.
    if let Ok((io, session)) = upgraded.try_recv()
        && let Ok(io) = io.await
    {
        Box::pin(websocket::run_session(io, session)).await;
    }
}

/// Requires exactly one valid `Host` header; otherwise the request may be meant for another server.
///
/// # Errors
/// The response to send before closing the connection.
/// Source: Go `net/http`, `conn.readRequest`, and `golang.org/x/net/http/httpguts`, `ValidHostHeader`.
fn check_host<B>(request: &http::Request<B>) -> Result<(), HttpResponse> {
    let mut hosts = request.headers().get_all(HOST).iter();
    let text = match (hosts.next(), hosts.next()) {
        (Some(host), None) if host.as_bytes().iter().copied().all(is_valid_host_byte) => {
            return Ok(());
        }
        (Some(_), None) => "400 Bad Request: malformed Host header",
        (None, _) if request.version() < Version::HTTP_11 => return Ok(()),
        (None, _) => "400 Bad Request: missing required Host header",
        (Some(_), Some(_)) => "400 Bad Request",
    };
    Err(HttpResponse {
        status: 400,
        headers: vec![
            ("Content-Type", "text/plain; charset=utf-8".to_owned()),
            ("Connection", "close".to_owned()),
        ],
        body: text.into(),
    })
}

fn is_valid_host_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!$%&'()*+,-.:;=[]_~".contains(&byte)
}

fn into_request<B>(
    request: &http::Request<B>,
    is_secure: bool,
    peer: &Arc<RemoteClient>,
) -> HttpRequest {
    let headers = request.headers().iter().filter_map(|(name, value)| {
        let value = value.to_str().ok()?;
        Some((name.as_str().to_owned(), value.to_owned()))
    });
    HttpRequest {
        method: request.method().as_str().to_owned(),
        path: request.uri().path().to_owned(),
        query: request.uri().query().unwrap_or("").to_owned(),
        headers: headers.collect(),
        is_secure,
        peer: Arc::clone(peer),
    }
}

fn into_response(reply: StreamingHttpResponse) -> http::Response<HyperBodyAdapter> {
    let mut response = http::Response::new(HyperBodyAdapter::new(reply.body));
    *response.status_mut() =
        http::StatusCode::from_u16(reply.status).unwrap_or(http::StatusCode::INTERNAL_SERVER_ERROR);
    for (name, value) in reply.headers {
        if let Ok(value) = http::HeaderValue::from_str(&value)
            && let Ok(name) = http::HeaderName::from_bytes(name.as_bytes())
        {
            response.headers_mut().append(name, value);
        }
    }
    response
}

#[cfg(test)]
mod tests {
    use http::{Request, Version};

    use super::check_host;

    #[test]
    fn requests_need_exactly_one_valid_host_header() {
        let cases: &[(Version, &[&str], Option<&str>)] = &[
            (Version::HTTP_11, &["localhost:2379"], None),
            (Version::HTTP_11, &["[::1]:2379"], None),
            (Version::HTTP_11, &[""], None),
            (
                Version::HTTP_11,
                &[],
                Some("400 Bad Request: missing required Host header"),
            ),
            (Version::HTTP_10, &[], None),
            (Version::HTTP_11, &["a", "b"], Some("400 Bad Request")),
            (Version::HTTP_10, &["a", "a"], Some("400 Bad Request")),
            (
                Version::HTTP_11,
                &["a b"],
                Some("400 Bad Request: malformed Host header"),
            ),
            (
                Version::HTTP_11,
                &["http://a/"],
                Some("400 Bad Request: malformed Host header"),
            ),
        ];
        for (version, hosts, expected) in cases {
            let mut request = Request::get("/health").version(*version);
            for host in *hosts {
                request = request.header("host", *host);
            }
            let refusal = check_host(&request.body(()).unwrap()).err();
            let text = refusal.map(|refusal| refusal.body);
            assert_eq!(
                text.as_deref(),
                expected.map(str::as_bytes),
                "{version:?} {hosts:?}"
            );
        }
    }
}
