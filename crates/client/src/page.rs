//! Fetches HTTP pages, such as `/metrics`, from a member.

use std::io::{self, Read as _};

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, HOST};
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use kvorum_net::dial::{DialOptions, ProxiedProtocol, Socket, proxy_from_environment};
use tokio::time::Instant;

use crate::config::Config;
use crate::dial::{open_socket, within_dial_timeout};
use crate::endpoint::Endpoint;
use crate::error::Error;

const PAGE_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Copy, PartialEq)]
enum ProxyVariables {
    Honoured,
    Ignored,
}

/// Fetches `path` from the first endpoint within the dial timeout. The request goes through the proxy in `HTTP_PROXY`
/// or, with TLS, in `HTTPS_PROXY`, unless `NO_PROXY` exempts the host.
///
/// # Errors
/// [`Error::NoEndpoints`], [`Error::BadEndpoint`], and [`Error::Page`] if there is no such page.
pub async fn fetch_page(config: &Config, path: &str) -> Result<String, Error> {
    fetch(config, path, ProxyVariables::Honoured).await
}

/// Like [`fetch_page`], but never through a proxy.
///
/// # Errors
/// See [`fetch_page`].
pub async fn fetch_page_directly(config: &Config, path: &str) -> Result<String, Error> {
    fetch(config, path, ProxyVariables::Ignored).await
}

async fn fetch(config: &Config, path: &str, variables: ProxyVariables) -> Result<String, Error> {
    let first = config.endpoints.first().ok_or(Error::NoEndpoints)?;
    let endpoint: Endpoint = first.parse()?;
    let page = connect_and_get(config, &endpoint, path, variables).await;
    page.map_err(|error| Error::Page {
        url: format!("{endpoint}{path}"),
        reason: error.to_string(),
    })
}

async fn connect_and_get(
    config: &Config,
    endpoint: &Endpoint,
    path: &str,
    variables: ProxyVariables,
) -> io::Result<String> {
    let started = Instant::now();
    let mut options = DialOptions::new(config.dial_timeout);
    if variables == ProxyVariables::Honoured {
        let protocol = match endpoint.uses_tls(config.tls.is_some()) {
            true => ProxiedProtocol::Https,
            false => ProxiedProtocol::Http,
        };
        options.proxy = proxy_from_environment(endpoint.destination(), protocol)?;
    }
    let request = Request::get(path).header(HOST, endpoint.authority());
    // The metrics shrink to a tenth, so that reading them does not fill a slow link.
    let request = request.header(ACCEPT_ENCODING, "gzip");
    let mut request = request.body(Empty::new()).map_err(io::Error::other)?;
    if let Some(proxy) = &options.proxy {
        proxy.address_request(&mut request)?;
    }
    let socket = open_socket(endpoint, config.tls.as_ref(), &options, "http/1.1").await?;
    within_dial_timeout(started, config.dial_timeout, send(socket, request)).await
}

async fn send(socket: Socket, request: Request<Empty<Bytes>>) -> io::Result<String> {
    let opened = handshake(TokioIo::new(socket)).await;
    let (mut sender, connection) = opened.map_err(innermost_cause)?;
    // The connection ends when this block drops the sender.
    let exchange = async move {
        let response = sender.send_request(request).await;
        let (head, body) = response.map_err(innermost_cause)?.into_parts();
        if head.status != StatusCode::OK {
            let text = format!("unexpected HTTP status {}", head.status);
            return Err(io::Error::other(text));
        }
        let body = Limited::new(body, PAGE_BYTES_MAX).collect().await;
        let mut body = body.map_err(io::Error::other)?.to_bytes();
        let encoding = head.headers.get(CONTENT_ENCODING);
        if encoding.is_some_and(|it| it == "gzip") {
            body = unpack(&body, PAGE_BYTES_MAX)?;
        }
        Ok(String::from_utf8_lossy(&body).into_owned())
    };
    match tokio::join!(exchange, connection) {
        // The request may only report that it was canceled.
        (Err(_), Err(error)) => Err(innermost_cause(error)),
        (page, _) => page,
    }
}

fn unpack(packed: &[u8], bytes_max: usize) -> io::Result<Bytes> {
    let mut page = Vec::new();
    let mut decoder = MultiGzDecoder::new(packed).take(bytes_max as u64 + 1);
    match decoder.read_to_end(&mut page)? > bytes_max {
        true => Err(io::Error::other("length limit exceeded")),
        false => Ok(page.into()),
    }
}

/// `hyper` calls a TLS alert a "connection error", and has the alert only as its source.
fn innermost_cause(error: hyper::Error) -> io::Error {
    let error: &dyn std::error::Error = &error;
    let causes = std::iter::successors(Some(error), |error| error.source());
    io::Error::other(causes.last().unwrap_or(error).to_string())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::net::TcpListener;

    use flate2::Compression;
    use flate2::read::GzEncoder;

    use super::{Config, fetch_page_directly, unpack};

    fn pack(text: &str) -> Vec<u8> {
        let mut packed = Vec::new();
        let mut encoder = GzEncoder::new(text.as_bytes(), Compression::fast());
        encoder.read_to_end(&mut packed).unwrap();
        packed
    }

    #[tokio::test]
    async fn page_travels_compressed() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let config = Config {
            dial_timeout: std::time::Duration::from_secs(60),
            ..Config::new([listener.local_addr().unwrap().to_string()])
        };
        let server = std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            let lines = BufReader::new(&socket).lines().map(Result::unwrap);
            let request = Vec::from_iter(lines.take_while(|it| !it.is_empty()));
            let head = b"HTTP/1.0 200 OK\r\nContent-Encoding: gzip\r\n\r\n";
            socket
                .write_all(&[head, &pack("up 1")[..]].concat())
                .unwrap();
            request
        });
        assert_eq!(fetch_page_directly(&config, "/").await.unwrap(), "up 1");
        let request = server.join().unwrap();
        assert!(request.iter().any(|it| it == "accept-encoding: gzip"));
    }

    #[test]
    fn limit_applies_to_the_unpacked_page() {
        assert_eq!(unpack(&pack("four"), 4).unwrap(), "four");
        assert!(unpack(&pack("four"), 3).is_err());
    }
}
