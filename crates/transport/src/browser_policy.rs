//! Keeps the scripts of foreign web pages away from every HTTP port.
//!
//! A browser reaches ports that its user's network or loopback interface protects, on behalf of any page. That page
//! can send a `POST` without a preflight, so withholding CORS headers is not enough: the request must be refused.
//! It can also point its own host name at the port (DNS rebinding), and then looks like a page of that port.
//!
//! [`TransportServer`](crate::TransportServer) puts the check in front of each handler. Requests of other clients
//! pass unchanged. gRPC needs no check, because its content type forces a preflight, and browsers speak HTTP/2 only
//! over TLS, where the certificate prevents rebinding.

use std::net::IpAddr;
use std::sync::Arc;

use crate::{
    HttpBody, HttpHandler, HttpRequest, HttpResponse, StreamingResponseFuture, browser,
    http_responses, websocket,
};

/// The web pages that may use a port. By default, these are only its own, under an IP address or `localhost`.
#[derive(Clone, Debug, Default)]
pub struct BrowserPolicy {
    /// The origins of other pages that may call the port (`--cors`). `*` allows all.
    pub origins: Vec<String>,
    /// The host names that belong to the port, apart from IP addresses and `localhost`.
    pub host_names: Vec<String>,
}

impl BrowserPolicy {
    /// Decides whether a request may reach the port's handler.
    ///
    /// # Errors
    /// The response that refuses it.
    pub fn check(&self, request: &HttpRequest) -> Result<(), HttpResponse> {
        let mut unlisted = (request.header_values("origin"))
            .filter(|origin| !lists_origin(&self.origins, origin))
            .peekable();
        let may_be_rebound = match request.header("origin") {
            Some(_) => unlisted.peek().is_some(),
            None => is_from_browser(request) && !lists_origin(&self.origins, "*"),
        };
        // WebSocket libraries make up an origin. A page cannot hide the browser's headers in a handshake.
        let is_library = websocket::is_upgrade_request(request) && !has_browser_headers(request);
        let is_placeholder =
            |it: &str| is_library && it.trim_end_matches('/') == "http://localhost";
        if let Some(origin) = unlisted.find(|it| !is_own(request, it) && !is_placeholder(it)) {
            let text = format!("request rejected: its origin {origin:?} is not listed in --cors");
            return Err(http_responses::error(403, &text));
        }
        if may_be_rebound && !is_library && !request.is_secure && !self.knows_host(request) {
            let text = "request rejected: to use this host name in a browser, add it to --host-whitelist, or use an IP address";
            return Err(http_responses::error(421, text));
        }
        Ok(())
    }

    /// Whether the request names a host that no stranger can point at this port.
    #[must_use]
    pub fn knows_host(&self, request: &HttpRequest) -> bool {
        let host = browser::only_host_name(request);
        host.eq_ignore_ascii_case("localhost")
            || host.parse::<IpAddr>().is_ok()
            || (self.host_names.iter()).any(|name| name.eq_ignore_ascii_case(host))
    }

    pub(super) fn guard(&self, handler: Arc<dyn HttpHandler>) -> Arc<dyn HttpHandler> {
        Arc::new(GuardedHandler(self.clone(), handler))
    }
}

/// Whether `origins`, a value of `--cors`, has `origin`. The flag requires a port, but browsers leave out the default.
#[must_use]
pub fn lists_origin(origins: &[String], origin: &str) -> bool {
    let default_port = if origin.starts_with("https:") {
        ":443"
    } else {
        ":80"
    };
    (origins.iter())
        .any(|it| it == "*" || it == origin || it.strip_suffix(default_port) == Some(origin))
}

/// Whether a browser may have sent the request. Browsers leave out `Origin` only from a `GET` or `HEAD`.
#[must_use]
pub fn is_from_browser(request: &HttpRequest) -> bool {
    request.header("origin").is_some()
        || matches!(request.method.as_str(), "GET" | "HEAD") && has_browser_headers(request)
}

fn has_browser_headers(request: &HttpRequest) -> bool {
    // PowerShell and some monitors begin their names as browsers do.
    let is_browser_name = |name: &str| {
        name.starts_with("Mozilla/")
            && !name.contains("PowerShell")
            && !name.contains("(compatible;")
    };
    // A script may replace the name, but cannot remove the language. Node.js sends a language too, and with it
    // `Sec-Fetch-Mode`, which scripts cannot set and browsers omit for a plaintext host name.
    request.header_values("user-agent").any(is_browser_name)
        || request.header("accept-language").is_some() && request.header("sec-fetch-mode").is_none()
}

fn is_own(request: &HttpRequest, origin: &str) -> bool {
    (origin.split_once("://")).is_some_and(|(_, host)| request.header("host") == Some(host))
}

struct GuardedHandler(BrowserPolicy, Arc<dyn HttpHandler>);

impl HttpHandler for GuardedHandler {
    fn handle_with_body(&self, request: HttpRequest, body: HttpBody) -> StreamingResponseFuture {
        match self.0.check(&request) {
            Ok(()) => self.1.handle_with_body(request, body),
            Err(refusal) => Box::pin(async { browser::with_security_headers(refusal).into() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BrowserPolicy, HttpRequest};

    /// `line` has the method, then headers, separated by `|`. The method `WS` is a WebSocket handshake.
    fn status(origins: &[&str], line: &str, is_secure: bool) -> u16 {
        let line = line.replace("WS|", "GET|upgrade: websocket|connection: upgrade|");
        let (method, headers) = line.split_once('|').unwrap();
        let headers = headers.split('|').map(|it| it.split_once(": ").unwrap());
        let request = HttpRequest {
            method: method.to_owned(),
            headers: headers.map(|(a, b)| (a.into(), b.into())).collect(),
            is_secure,
            ..HttpRequest::default()
        };
        let policy = BrowserPolicy {
            origins: origins.iter().map(|it| (*it).to_owned()).collect(),
            host_names: vec!["own".to_owned()],
        };
        policy.check(&request).map_or_else(|it| it.status, |()| 200)
    }

    #[test]
    fn only_foreign_pages_are_refused() {
        for (line, expected) in [
            ("POST|host: localhost:1|origin: https://site", 403),
            ("POST|host: localhost:1|origin: http://localhost:2", 403),
            ("POST|host: localhost:1|origin: null", 403),
            (
                "POST|host: own|origin: https://app|origin: https://site",
                403,
            ),
            ("POST|host: own|origin: http://app", 403),
            ("WS|host: own|origin: https://site", 403),
            (
                "WS|host: own|origin: http://localhost|user-agent: Mozilla/5.0",
                403,
            ),
            ("POST|host: site:1|origin: http://site:1", 421),
            (
                "WS|host: site|origin: http://site|user-agent: Mozilla/5.0",
                421,
            ),
            ("GET|host: site|user-agent: Mozilla/5.0", 421),
            ("GET|host: site|user-agent: curl|accept-language: *", 421),
            ("POST|host: site|origin: https://app", 200),
            ("POST|host: OWN:1|origin: http://OWN:1", 200),
            ("GET|host: [::1]:1|user-agent: Mozilla/5.0", 200),
            ("GET|host: site|user-agent: curl", 200),
            (
                "GET|host: site|accept-language: *|sec-fetch-mode: cors",
                200,
            ),
            (
                "GET|host: site|user-agent: Mozilla/5.0 (Linux) PowerShell/7",
                200,
            ),
            ("POST|host: site|user-agent: Mozilla/5.0", 200),
            ("WS|host: site:1|origin: http://site:1", 200),
            ("WS|host: site|origin: http://localhost/", 200),
        ] {
            assert_eq!(
                status(&["https://app:443"], line, false),
                expected,
                "{line}"
            );
            let with_tls = if expected == 421 { 200 } else { expected };
            assert_eq!(status(&["https://app:443"], line, true), with_tls, "{line}");
            assert_eq!(status(&["*"], line, false), 200, "{line}");
        }
    }
}
