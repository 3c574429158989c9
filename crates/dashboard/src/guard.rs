//! Access checks for the dashboard: client address, `Host` header and same-origin policy.

use std::net::{IpAddr, SocketAddr};

use kvorum_config::Config;
use kvorum_transport::{HttpRequest, HttpResponse, http_responses};

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// The headers of every dashboard response. CORS headers must never be among them.
pub(crate) const HEADERS: [(&str, &str); 6] = [
    ("Content-Security-Policy", POLICY),
    ("X-Content-Type-Options", "nosniff"),
    ("X-Frame-Options", "DENY"),
    ("Referrer-Policy", "no-referrer"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Cache-Control", "no-store"),
];

#[derive(Clone)]
pub(crate) struct HostAndSourceGuard {
    pub(crate) is_local: bool,
    host_names: Vec<String>,
}

impl HostAndSourceGuard {
    pub(crate) fn new(config: &Config) -> Self {
        let urls = config
            .advertise_client_urls
            .iter()
            .chain(&config.listen_client_urls)
            .chain(&config.listen_client_http_urls);
        let listed = config.host_whitelist.iter().filter(|name| *name != "*");
        Self {
            is_local: config.kvorum_dashboard != "on",
            host_names: urls
                .map(|url| url.host().to_owned())
                .chain(listed.cloned())
                .filter(|name| !name.is_empty())
                .collect(),
        }
    }

    /// Checks where a request comes from and which host it names. The latter stops DNS rebinding.
    pub(crate) fn check_host_and_source(&self, request: &HttpRequest) -> Result<(), HttpResponse> {
        // An absolute URL or HTTP/2 can name a second host. A proxy may have checked another one than we would.
        let mut hosts = request.header_values("host");
        let has_one_host = hosts.all(|it| Some(it) == request.header("host"));
        let host = if has_one_host {
            request.host_name()
        } else {
            ""
        };
        let address = host.parse::<IpAddr>();
        let is_localhost = host.eq_ignore_ascii_case("localhost");
        if self.is_local {
            let names_loopback = is_localhost || address.is_ok_and(|ip| ip.is_loopback());
            return if names_loopback && is_from_this_machine(request) {
                Ok(())
            } else {
                Err(http_responses::not_found())
            };
        }
        if is_localhost
            || address.is_ok()
            || self
                .host_names
                .iter()
                .any(|name| name.eq_ignore_ascii_case(host))
        {
            return Ok(());
        }
        Err(http_responses::error(
            421,
            "to open the dashboard under this host name, add it to --host-whitelist",
        ))
    }
}

fn is_from_this_machine(request: &HttpRequest) -> bool {
    let is_proxied = request.headers.iter().any(|(name, _)| {
        matches!(name.as_str(), "forwarded" | "via" | "x-real-ip")
            || name.starts_with("x-forwarded-")
    });
    let source = request.peer.address.parse::<SocketAddr>();
    !is_proxied && source.is_ok_and(|source| source.ip().to_canonical().is_loopback())
}

/// Whether the dashboard's own page made the request. Another site can set the header only after a preflight,
/// which we refuse.
pub(crate) fn is_same_origin(request: &HttpRequest) -> bool {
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

#[cfg(test)]
mod tests;
