//! HTTP/1 connections, served like Go's `net/http` does.

mod budgeting;
mod input;
mod pacing;
mod splitter;

use std::convert::Infallible;
use std::future::{poll_fn, ready};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::Poll;

use bytes::Bytes;
use http::Version;
use http::header::HOST;
use hyper::body::Body as _;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::watch;

use super::budget::Charge;
use super::connection_slots::ConnectionSlot;
use super::flusher::ConnectionFlusher;
use super::socket::RewoundSocket;
use super::stopping::wait_for_stop_signal;
use super::target::RequestTarget;
use super::{HalfClosePolicy, RemoteClient, TransportSettings, websocket};
use super::{
    HttpBody, HttpHandler, HttpRequest, HttpResponse, OutgoingHttpBody, StreamingHttpResponse,
};
use budgeting::{WriteStallGuard, wait_for_request_memory};
use input::SplittingSocket;
use pacing::PacedChunks;
use splitter::HEAD_BYTES_MAX;

/// Requests with more header lines get status 431.
const HEADER_LINES_MAX: usize = 1000;

/// Serves one HTTP/1 connection until it ends or `shutdown` turns true and its request is answered. A sweep of
/// `slot` does the same to a connection without a new request since the previous one.
pub(super) async fn serve_connection(
    io: RewoundSocket,
    is_secure: bool,
    peer: Arc<RemoteClient>,
    handler: Arc<dyn HttpHandler>,
    settings: TransportSettings,
    (mut shutdown, slot): (watch::Receiver<bool>, ConnectionSlot),
    flusher: ConnectionFlusher,
) {
    let (upgrades, upgraded) = mpsc::channel();
    let stalls = WriteStallGuard::new(Arc::clone(&settings.budget), Arc::clone(&peer));
    let (socket, half_close) = (SplittingSocket::new(io, stalls), HalfClosePolicy::default());
    let was_used = AtomicBool::new(true);
    let answer = service_fn(|request: http::Request<hyper::body::Incoming>| {
        was_used.store(true, Ordering::Relaxed);
        let (mut head, body) = request.into_parts();
        let upgrade = head.extensions.remove::<OnUpgrade>();
        let upgrade = upgrade.map(|io| (io, upgrades.clone(), socket.clone()));
        let request = http::Request::from_parts(head, ());
        let length = body.size_hint().exact();
        let target = socket.start_body(length);
        half_close.reset();
        let reply = match parse_target(&request, target) {
            Ok(target) => handler.handle_with_body(
                HttpRequest {
                    method: request.method().as_str().to_owned(),
                    headers: header_lines(&request, target.authority),
                    path: target.path,
                    query: target.query,
                    is_secure,
                    peer: Arc::clone(&peer),
                    half_close: half_close.clone(),
                },
                HttpBody::new(body),
            ),
            Err(refusal) => Box::pin(ready(refusal.into())),
        };
        let input = socket.clone();
        let is_in_body = move || input.is_in_body();
        let reply =
            wait_for_request_memory(reply, length.unwrap_or(0), is_in_body, &peer, &settings);
        let (flusher, unsent) = (flusher.clone(), settings.budget.unsent());
        async move {
            let mut answer = reply.await;
            if let OutgoingHttpBody::Chunked(mut chunks) = answer.body {
                chunks.set_flusher(flusher);
                let paced = PacedChunks::new(chunks, Charge::new(unsent));
                answer.body = OutgoingHttpBody::Chunked(Box::new(paced));
            }
            if let Some((io, upgrades, socket)) = upgrade
                && let OutgoingHttpBody::WebSocket(session) = answer.body
            {
                socket.stop_splitting();
                let _ = upgrades.send((io, session));
                answer.body = OutgoingHttpBody::Whole(Bytes::new());
            }
            Ok::<_, Infallible>(into_response(answer))
        }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(settings.header_timeout)
        .max_buf_size(HEAD_BYTES_MAX)
        // Otherwise responses are copied into a buffer that stays as large as the largest of them.
        .writev(true)
        .max_headers(HEADER_LINES_MAX)
        .title_case_headers(true)
        .half_close(true)
        .serve_connection(TokioIo::new(socket.clone()), answer)
        .with_upgrades();
    tokio::pin!(connection);
    // Handlers run while the connection is polled, so a change of the policy needs no wakeup.
    let client_left = poll_fn(|cx| match half_close.is_canceling() {
        true => socket.poll_end_of_input(cx),
        false => Poll::Pending,
    });
    tokio::pin!(client_left);
    let idle = async {
        slot.next_sweep().await;
        while was_used.swap(false, Ordering::Relaxed) {
            slot.next_sweep().await;
        }
    };
    let must_close = async {
        tokio::select! {
            () = wait_for_stop_signal(&mut shutdown) => {}
            () = idle => {}
        }
    };
    // Connection errors affect only this client and are ignored.
    tokio::select! {
        biased;
        ended = connection.as_mut() => if ended.is_err() {
            return;
        },
        () = &mut client_left => return,
        () = must_close => {
            connection.as_mut().graceful_shutdown();
            tokio::select! {
                biased;
                _ = connection => {}
                () = client_left => {}
            }
            return;
        }
    }
    // Serve the WebSocket in this task, so that it counts as a connection and ends with the server.
    if let Ok((io, session)) = upgraded.try_recv()
        && let Ok(io) = io.await
    {
        let buffer = Charge::new(&settings.budget.pages);
        Box::pin(websocket::run_session(io, session, buffer)).await;
    }
}

/// Validates the head of a request. `target` is `None` if the head is too large.
///
/// # Errors
/// The response to send before closing the connection.
fn parse_target<B>(
    request: &http::Request<B>,
    target: Option<Bytes>,
) -> Result<RequestTarget, HttpResponse> {
    let target = target.ok_or_else(|| refusal(431, "431 Request Header Fields Too Large"))?;
    let target = RequestTarget::parse(&target).ok_or_else(|| refusal(400, "400 Bad Request"))?;
    check_host(request)?;
    Ok(target)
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
    Err(refusal(400, text))
}

fn refusal(status: u16, text: &'static str) -> HttpResponse {
    HttpResponse {
        status,
        headers: vec![
            ("Content-Type", "text/plain; charset=utf-8".to_owned()),
            ("Connection", "close".to_owned()),
        ],
        body: text.into(),
    }
}

fn is_valid_host_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!$%&'()*+,-.:;=[]_~".contains(&byte)
}

/// The host of an absolute URL comes first, because it takes precedence over the `Host` header.
fn header_lines<B>(request: &http::Request<B>, authority: Option<String>) -> Vec<(String, String)> {
    let lines = request.headers().iter().map(|(name, value)| {
        let value = String::from_utf8_lossy(value.as_bytes());
        (name.as_str().to_owned(), value.into_owned())
    });
    let host = authority.map(|host| ("host".to_owned(), host));
    host.into_iter().chain(lines).collect()
}

fn into_response(reply: StreamingHttpResponse) -> http::Response<OutgoingHttpBody> {
    let mut response = http::Response::new(reply.body);
    *response.status_mut() =
        http::StatusCode::from_u16(reply.status).unwrap_or(http::StatusCode::INTERNAL_SERVER_ERROR);
    for (name, value) in reply.headers {
        if let Ok(value) = http::HeaderValue::from_bytes(value.as_bytes())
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

    use super::{check_host, into_response};
    use crate::http_responses::ok_text;

    #[test]
    fn response_headers_may_have_any_letter_but_no_line_break() {
        for (value, is_kept) in [("wröng", true), ("a\r\nb: c", false)] {
            let response = into_response(ok_text("").with_header("x", value).into());
            let sent = response.headers().get("x").map(http::HeaderValue::as_bytes);
            assert_eq!(sent, is_kept.then_some(value.as_bytes()));
        }
    }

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
