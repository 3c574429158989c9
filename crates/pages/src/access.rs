//! Rules for browsers on a client port: the host whitelist and the CORS headers. The transport has refused
//! foreign pages before a request gets here.
//!
//! Source: v3.7.1 `server/embed/serve.go`, `accessController`.

use kvorum_config::Config;
use kvorum_transport::browser_policy::{BrowserPolicy, is_from_browser, lists_origin};
use kvorum_transport::{HttpRequest, HttpResponse, http_responses};

/// The web pages that may use the client ports.
#[must_use]
pub fn browser_policy(config: &Config) -> BrowserPolicy {
    BrowserPolicy {
        origins: config.cors.iter().cloned().collect(),
        host_names: config.client_host_names(),
    }
}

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

/// The CORS headers for the response to `request`.
pub fn cors_headers(origins: &[String], request: &HttpRequest) -> Vec<(&'static str, String)> {
    let mut headers = Vec::new();
    // Without `--cors`, other clients get etcd's headers. A browser must not get them even for a request without an
    // origin, because a foreign page could then read the response from its cache.
    let allows_all = lists_origin(origins, "*") || origins.is_empty() && !is_from_browser(request);
    let allowed = if allows_all {
        Some("*")
    } else {
        headers.push(("Vary", "Origin".to_owned()));
        request
            .header("origin")
            .filter(|origin| lists_origin(origins, origin))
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
