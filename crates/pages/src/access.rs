//! Rules for browsers on a client port: the host whitelist and CORS.
//!
//! Source: v3.7.1 `server/embed/serve.go`, `accessController`.

use kvorum_transport::{HttpRequest, HttpResponse, http_responses};

/// Checks the `Host` header against `--host-whitelist`.
///
/// # Errors
/// The response that refuses the request.
pub fn check_host(whitelist: &[String], request: &HttpRequest) -> Result<(), HttpResponse> {
    let host = request.host_name();
    // The host whitelist protects against DNS rebinding. TLS requests skip it, because certificate
    // verification already prevents that.
    if request.is_secure || allowlist_matches(whitelist, host) {
        return Ok(());
    }
    tracing::warn!(
        host,
        "rejected an HTTP request whose Host header is not in --host-whitelist"
    );
    Err(http_responses::error(421, &host_not_allowed_message(host)))
}

/// Checks the origin of a WebSocket handshake against `--cors`, which browsers leave to the server.
pub(crate) fn check_websocket_origin(
    origins: &[String],
    request: &HttpRequest,
) -> Result<(), HttpResponse> {
    // Client libraries tend to send the server's own address as their WebSocket origin.
    let is_own = |origin: &str| {
        origin
            .split_once("://")
            .is_some_and(|(_, host)| request.header("host") == Some(host))
    };
    let mut named = request.header_values("origin");
    let Some(origin) = named.find(|it| !is_own(it) && !allows_origin(origins, it)) else {
        return Ok(());
    };
    Err(http_responses::error(
        403,
        &format!("request rejected: its origin {origin:?} is not listed in --cors"),
    ))
}

/// The CORS headers for the response to `request`.
pub fn cors_headers(origins: &[String], request: &HttpRequest) -> Vec<(&'static str, String)> {
    let mut headers = Vec::new();
    let allowed = if allowlist_matches(origins, "*") {
        Some("*")
    } else {
        headers.push(("Vary", "Origin".to_owned()));
        request
            .header("origin")
            .filter(|origin| allows_origin(origins, origin))
    };
    if let Some(origin) = allowed {
        let cors = [
            (
                "Access-Control-Allow-Methods",
                "POST, GET, OPTIONS, PUT, DELETE",
            ),
            ("Access-Control-Allow-Origin", origin),
            (
                "Access-Control-Allow-Headers",
                "accept, content-type, authorization",
            ),
        ];
        headers.extend(cors.map(|(name, value)| (name, value.to_owned())));
    }
    headers
}

/// `--cors` requires a port, but browsers leave out the default one.
fn allows_origin(origins: &[String], origin: &str) -> bool {
    let default_port = if origin.starts_with("https:") {
        443
    } else {
        80
    };
    allowlist_matches(origins, origin)
        || allowlist_matches(origins, &format!("{origin}:{default_port}"))
}

fn allowlist_matches(list: &[String], name: &str) -> bool {
    list.is_empty() || list.iter().any(|entry| entry == "*" || entry == name)
}

fn host_not_allowed_message(host: &str) -> String {
    format!(
        "The Host header of this request names a host that is not allowed.\n\n\
         This protects the member against DNS rebinding (CVE-2018-5702). To allow the host, do one of these:\n\
         - serve clients over TLS, where the check is not needed\n\
         - add the host to the whitelist: etcd --host-whitelist {host:?}\n"
    )
}
