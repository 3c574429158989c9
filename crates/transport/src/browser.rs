//! What the dashboard's two servers, a member and `etcdctl dashboard`, demand of a browser and tell it.

use std::net::{IpAddr, SocketAddr};

use crate::{Code, HttpRequest, HttpResponse, Status, http_responses};

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// The headers of every dashboard response. CORS headers must never be among them.
const HEADERS: [(&str, &str); 6] = [
    ("Content-Security-Policy", POLICY),
    ("X-Content-Type-Options", "nosniff"),
    ("X-Frame-Options", "DENY"),
    ("Referrer-Policy", "no-referrer"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Cache-Control", "no-store"),
];

/// Keeps other sites from embedding or reading the response, and the page from loading their content.
#[must_use]
pub fn with_security_headers(mut response: HttpResponse) -> HttpResponse {
    for (name, value) in HEADERS {
        response.headers.retain(|(existing, _)| *existing != name);
        response.headers.push((name, value.to_owned()));
    }
    response
}

/// The response to a call that has failed.
#[must_use]
pub fn error_response(error: &Status) -> HttpResponse {
    let status = match error.code() {
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => 400,
        Code::Unauthenticated => 401,
        Code::PermissionDenied => 403,
        Code::NotFound => 404,
        _ => 503,
    };
    http_responses::error(status, error.message())
}

/// The host that a request names; empty if it names several.
#[must_use]
pub fn only_host_name(request: &HttpRequest) -> &str {
    // An absolute URL or HTTP/2 can name a second host. A proxy may have checked another one than we would.
    let mut hosts = request.header_values("host");
    match hosts.all(|it| Some(it) == request.header("host")) {
        true => request.host_name(),
        false => "",
    }
}

/// Whether a request comes from this machine and names it. The latter stops DNS rebinding.
#[must_use]
pub fn is_local(request: &HttpRequest) -> bool {
    let host = only_host_name(request);
    let names_loopback = host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    names_loopback && is_from_this_machine(request)
}

/// Returns the refusal, unless the request is a POST from the dashboard's own page.
#[must_use]
pub fn refuse_foreign_call(request: &HttpRequest) -> Option<HttpResponse> {
    if request.method != "POST" {
        return Some(http_responses::method_not_allowed("POST"));
    }
    let text = "cross-origin request rejected: only the dashboard's own pages may call this API";
    (!is_same_origin(request)).then(|| http_responses::error(403, text))
}

/// Whether the dashboard's own page made the request. Another site can set the header only after a preflight,
/// which we refuse.
#[must_use]
pub fn is_same_origin(request: &HttpRequest) -> bool {
    let is_ours = |origin: &str| {
        // A proxy may have terminated TLS, so https is fine on a plaintext port.
        let plain = origin
            .strip_prefix("http://")
            .filter(|_| !request.is_secure);
        origin
            .strip_prefix("https://")
            .or(plain)
            .is_some_and(|host| request.header("host") == Some(host))
    };
    request.header("x-kvorum-dashboard") == Some("1")
        && request.header_values("origin").all(is_ours)
}

fn is_from_this_machine(request: &HttpRequest) -> bool {
    let is_proxied = request.headers.iter().any(|(name, _)| {
        matches!(name.as_str(), "forwarded" | "via" | "x-real-ip")
            || name.starts_with("x-forwarded-")
    });
    let source = request.peer.address.parse::<SocketAddr>();
    !is_proxied && source.is_ok_and(|source| source.ip().to_canonical().is_loopback())
}
