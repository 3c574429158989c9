//! Speaks to an HTTP forward proxy.
//!
//! Source: Go 1.26 `net/http/transport.go`, `dialConn`; grpc-go v1.82 `internal/transport/proxy.go`.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{HOST, PROXY_AUTHORIZATION};
use http::{HeaderValue, Request};
use kvorum_go::url::unescape_path;
use kvorum_proto::address::Authority;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Limit for the status line and headers of the response to `CONNECT`.
const RESPONSE_HEAD_BYTES_MAX: usize = 64 << 10;

/// What a connection carries. It decides which variable names the proxy, and how the proxy is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxiedProtocol {
    /// gRPC with or without TLS: a tunnel through `HTTPS_PROXY`.
    Grpc,
    /// HTTP/1 with TLS: a tunnel through `HTTPS_PROXY`.
    Https,
    /// HTTP/1 without TLS: requests to `HTTP_PROXY`.
    Http,
}

/// A proxy for one protocol. Neither its `Debug` output nor any error contains the password.
#[derive(Clone, Debug)]
pub struct ForwardProxy {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) protocol: ProxiedProtocol,
    authorization: Option<HeaderValue>,
}

impl ForwardProxy {
    /// Parses `[scheme://][user[:password]@]host[:port]`. Errors quote no part of `url`, because a malformed one
    /// may have its password anywhere.
    pub(super) fn parse(url: &[u8], protocol: ProxiedProtocol) -> Result<Self, &'static str> {
        const INVALID: &str = "invalid proxy address";
        let (scheme, rest) = split_scheme(url).unwrap_or((b"http", url));
        let default_port = match protocol {
            // grpc-go ignores the scheme.
            ProxiedProtocol::Grpc => 443,
            _ if scheme.eq_ignore_ascii_case(b"http") => 80,
            _ => return Err("only http:// proxies are supported"),
        };
        let path_start = rest.iter().position(|byte| b"/?#".contains(byte));
        let (authority, path) = rest.split_at(path_start.unwrap_or(rest.len()));
        // An unescaped slash in the password would turn the user name into the host.
        if path.contains(&b'@') {
            return Err(INVALID);
        }
        let mut parts = authority.rsplitn(2, |byte| *byte == b'@');
        let address = str::from_utf8(parts.next().unwrap_or_default()).map_err(|_| INVALID)?;
        let address = Authority::parse(address).map_err(|_| INVALID)?;
        let authorization = parts
            .next()
            .map(|it| basic_authorization(it).ok_or(INVALID));
        let port = address.port.and_then(|port| port.parse().ok());
        Ok(Self {
            host: address.host.resolvable().to_owned(),
            port: port.unwrap_or(default_port),
            protocol,
            authorization: authorization.transpose()?,
        })
    }

    /// Gives a plain HTTP request the absolute URL and the credentials that the proxy needs. A request that goes
    /// through a tunnel is left alone, because the server must not see those credentials.
    ///
    /// # Errors
    /// The request's `Host` and path do not form a URL.
    pub fn address_request<B>(&self, request: &mut Request<B>) -> io::Result<()> {
        if self.protocol != ProxiedProtocol::Http {
            return Ok(());
        }
        let host = request.headers().get(HOST).and_then(|it| it.to_str().ok());
        let url = format!("http://{}{}", host.unwrap_or_default(), request.uri());
        *request.uri_mut() = url.parse().map_err(io::Error::other)?;
        if let Some(value) = self.authorization.clone() {
            request.headers_mut().insert(PROXY_AUTHORIZATION, value);
        }
        Ok(())
    }

    /// Asks the proxy at the other end of `stream` to connect it to `target`, which the proxy resolves.
    pub(super) async fn open_tunnel(&self, stream: &mut TcpStream, target: &str) -> io::Result<()> {
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n").into_bytes();
        if let Some(value) = &self.authorization {
            request.extend([b"Proxy-Authorization: ", value.as_bytes(), b"\r\n"].concat());
        }
        request.extend(b"\r\n");
        stream.write_all(&request).await?;
        let status = read_response_status(stream).await.map_err(|error| {
            let cause = kvorum_go::format_os_error(&error);
            io::Error::other(format!("reading server HTTP response: {cause}"))
        })?;
        if status != http::StatusCode::OK {
            return Err(io::Error::other(format!(
                "failed to do connect handshake, status code: {status}"
            )));
        }
        Ok(())
    }
}

/// Splits a URL at `://`.
pub(super) fn split_scheme(url: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = url.windows(3).position(|window| window == b"://")?;
    Some((&url[..end], &url[end + 3..]))
}

fn basic_authorization(user_and_password: &[u8]) -> Option<HeaderValue> {
    let mut credentials = unescape_path(user_and_password).ok()?.into_owned();
    if !user_and_password.contains(&b':') {
        credentials.push(b':');
    }
    let value = format!("Basic {}", STANDARD.encode(credentials));
    let mut value = HeaderValue::try_from(value).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// Reads byte by byte, because the server's first bytes may follow the headers in the same packet.
async fn read_response_status(stream: &mut TcpStream) -> io::Result<http::StatusCode> {
    let mut head = Vec::new();
    while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
        if head.len() == RESPONSE_HEAD_BYTES_MAX {
            return Err(io::Error::other("the headers are too long"));
        }
        head.push(stream.read_u8().await?);
    }
    let mut words = head.split(u8::is_ascii_whitespace);
    let status = match (words.next(), words.next()) {
        (Some(b"HTTP/1.0" | b"HTTP/1.1"), Some(code)) => http::StatusCode::from_bytes(code).ok(),
        _ => None,
    };
    status.ok_or_else(|| io::Error::other("malformed HTTP response"))
}
