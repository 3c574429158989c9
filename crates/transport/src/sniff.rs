//! Detects the protocol of a connection from its first bytes.

use std::future::poll_fn;
use std::io;

use bytes::Bytes;
use tokio::io::ReadBuf;

use super::frames::{PREFACE, SETTINGS};
use super::socket::AcceptedSocket;

/// Size of each read while the protocol is unknown.
const SNIFF_BYTES: usize = 1024;

/// Offset of the type field in an HTTP/2 frame header.
const FRAME_KIND_OFFSET: usize = 3;

/// Longest method name of an HTTP/1 request.
const METHOD_BYTES_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DetectedProtocol {
    /// HTTP/2 with prior knowledge: gRPC.
    Http2,
    Http1,
    /// A TLS handshake on a port without TLS.
    Tls,
    Unknown,
}

/// Detects the protocol from a connection's first bytes. Returns `None` if more bytes are needed.
pub(super) fn classify_first_bytes(bytes: &[u8]) -> Option<DetectedProtocol> {
    let known = bytes.len().min(PREFACE.len());
    if bytes[..known] == PREFACE[..known] {
        // The client preface must include a SETTINGS frame.
        let settings = bytes.get(PREFACE.len() + FRAME_KIND_OFFSET)?;
        let valid = *settings == SETTINGS;
        return Some(if valid {
            DetectedProtocol::Http2
        } else {
            DetectedProtocol::Unknown
        });
    }
    if bytes.first() == Some(&0x16) {
        return Some(DetectedProtocol::Tls);
    }
    let method = bytes
        .iter()
        .take_while(|byte| byte.is_ascii_alphabetic())
        .count();
    match bytes.get(method) {
        Some(b' ') if method > 0 && !lacks_http_version(bytes) => Some(DetectedProtocol::Http1),
        None if method <= METHOD_BYTES_MAX => None,
        _ => Some(DetectedProtocol::Unknown),
    }
}

/// Whether the first line is complete and names no HTTP version.
fn lacks_http_version(bytes: &[u8]) -> bool {
    let end = bytes.iter().position(|byte| *byte == b'\n');
    end.is_some_and(|end| !bytes[..end].windows(6).any(|part| part == b" HTTP/"))
}

/// Returns the protocol and the bytes read, or `None` if the client closes the connection first.
///
/// # Errors
/// Reading from the socket fails.
pub(super) async fn sniff_protocol(
    socket: &mut AcceptedSocket,
) -> io::Result<Option<(DetectedProtocol, Bytes)>> {
    let mut bytes = Vec::new();
    loop {
        let mut chunk = [0; SNIFF_BYTES];
        let mut buffer = ReadBuf::new(&mut chunk);
        poll_fn(|cx| socket.poll_read(cx, &mut buffer)).await?;
        if buffer.filled().is_empty() {
            return Ok(None);
        }
        bytes.extend_from_slice(buffer.filled());
        if let Some(protocol) = classify_first_bytes(&bytes) {
            return Ok(Some((protocol, bytes.into())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::DetectedProtocol::{Http1, Http2, Tls, Unknown};
    use super::classify_first_bytes;

    #[test]
    fn protocol_is_detected_from_first_bytes() {
        let cases: &[(&[u8], Option<super::DetectedProtocol>)] = &[
            (b"", None),
            (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r", None),
            (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0", None),
            (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04", Some(Http2)),
            (
                b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x08\x06",
                Some(Unknown),
            ),
            (b"PRI * HTTP/1.1\r\n", Some(Http1)),
            (b"G", None),
            (b"GET ", Some(Http1)),
            (b"GET /health HTTP/1.1\r\n", Some(Http1)),
            (b"OPTIONS * HTTP/1.1\r\n", Some(Http1)),
            (b"NOT A REQUEST\r\n", Some(Unknown)),
            (b" GET /", Some(Unknown)),
            (b"get /", Some(Http1)),
            (b"\x16\x03\x01", Some(Tls)),
            (b"\0\0\0\0", Some(Unknown)),
            (b"AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA", Some(Unknown)),
        ];
        for (bytes, expected) in cases {
            assert_eq!(
                classify_first_bytes(bytes),
                *expected,
                "{}",
                bytes.escape_ascii()
            );
        }
    }
}
