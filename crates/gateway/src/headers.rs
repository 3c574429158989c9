//! Derives the metadata and deadline of a call from HTTP headers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_transport::{CallContext, Code, HttpRequest, Metadata, RemoteClient, Status};

use crate::json::decode_base64;

/// The WebSocket subprotocol that is followed by a token.
pub(crate) const BEARER: &str = "Bearer";

/// Builds a gRPC call's metadata, deadline and client from HTTP headers. `token` takes precedence over
/// `Authorization`.
pub(crate) fn call_context(
    request: &HttpRequest,
    token: Option<&str>,
) -> Result<CallContext, Status> {
    let invalid = |text: String| Status::new(Code::InvalidArgument, text);
    let token = token.or_else(|| request.header("authorization"));
    let mut pairs = Vec::from_iter(token.map(|token| ("authorization", token)));
    for (name, value) in &request.headers {
        let Some(key) = name.strip_prefix("grpc-metadata-") else {
            continue;
        };
        if key.ends_with("-bin") && decode_base64(value, &mut Vec::new()).is_none() {
            return Err(invalid(format!(
                "invalid binary header {name}: illegal base64 data"
            )));
        }
        pairs.push((key, value));
    }
    let timeout = match request.header("grpc-timeout") {
        None | Some("") => Duration::ZERO,
        Some(text) => {
            parse_timeout(text).ok_or_else(|| invalid(format!("invalid grpc-timeout: {text}")))?
        }
    };
    Ok(CallContext {
        metadata: Metadata::from_pairs(&pairs),
        deadline: if timeout.is_zero() {
            None
        } else {
            Instant::now().checked_add(timeout)
        },
        peer: Arc::new(RemoteClient {
            address: request.peer.address.clone(),
            // A certificate must never identify the caller: browsers also send it with requests that other sites trigger.
            certificate_name: None,
        }),
    })
}

/// The token in `Sec-WebSocket-Protocol: Bearer, TOKEN`, the only header that a browser's WebSocket can set.
pub(crate) fn subprotocol_token(request: &HttpRequest) -> Option<&str> {
    let protocols = request.header("sec-websocket-protocol")?;
    Some(
        protocols
            .strip_prefix(BEARER)?
            .trim_start_matches([',', ' ']),
    )
}

/// The auth token in the request's `token` cookie.
pub(crate) fn cookie_token(request: &HttpRequest) -> Option<&str> {
    let mut cookies = request
        .header_values("cookie")
        .flat_map(|line| line.split(';'));
    let token = cookies.find_map(|cookie| cookie.trim().strip_prefix("token="))?;
    Some(token.trim_matches('"'))
}

/// Parses a `Grpc-Timeout` header. Unlike gRPC itself, the gateway accepts more than eight digits. Timeouts
/// are capped at 584 years.
fn parse_timeout(text: &str) -> Option<Duration> {
    const SECOND: u64 = 1_000_000_000;
    let units = [
        ('H', 3600 * SECOND),
        ('M', 60 * SECOND),
        ('S', SECOND),
        ('m', 1_000_000),
        ('u', 1000),
        ('n', 1),
    ];
    units.into_iter().find_map(|(unit, nanoseconds)| {
        let count: u64 = text.strip_suffix(unit)?.parse().ok()?;
        Some(Duration::from_nanos(count.saturating_mul(nanoseconds)))
    })
}
