//! HTTP responses in the same format as Go's HTTP server.

use bytes::Bytes;
pub use kvorum_go::json_string_with_long_escapes as json_string;

use crate::{HttpRequest, HttpResponse};

const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// A 200 response.
pub fn ok(content_type: &str, body: impl Into<Bytes>) -> HttpResponse {
    HttpResponse {
        status: 200,
        headers: vec![("Content-Type", content_type.to_owned())],
        body: body.into(),
    }
}

/// A response without headers or a body.
pub fn empty(status: u16) -> HttpResponse {
    HttpResponse {
        status,
        headers: Vec::new(),
        body: Bytes::new(),
    }
}

/// A 200 response with a plain text body.
pub fn ok_text(body: impl Into<Bytes>) -> HttpResponse {
    ok(PLAIN_TEXT, body)
}

/// A plain text error response, like Go's `http.Error`.
pub fn error(status: u16, message: &str) -> HttpResponse {
    ok_text(format!("{message}\n"))
        .with_status(status)
        .with_header("X-Content-Type-Options", "nosniff")
}

/// A 404 response.
pub fn not_found() -> HttpResponse {
    error(404, "404 page not found")
}

/// A 405 response with an `Allow` header.
pub fn method_not_allowed(allowed: &str) -> HttpResponse {
    error(405, "Method Not Allowed").with_header("Allow", allowed)
}

/// Lets only requests with one of the comma-separated methods in `allowed` pass.
///
/// # Errors
/// The 405 response for any other method.
pub fn require_method(request: &HttpRequest, allowed: &str) -> Result<(), HttpResponse> {
    match allowed.split(',').any(|method| method == request.method) {
        true => Ok(()),
        false => Err(method_not_allowed(allowed)),
    }
}

/// Redirects a path with doubled slashes or dot segments to its clean form, like Go's `ServeMux`. Returns `None` for
/// a clean path.
pub fn redirect_to_clean_path(request: &HttpRequest) -> Option<HttpResponse> {
    let mut segments = Vec::new();
    for segment in request.path.strip_prefix('/')?.split('/') {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop(),
            _ => segments.push(segment),
        }
    }
    let mut path = format!("/{}", segments.join("/"));
    if request.path.ends_with('/') && !segments.is_empty() {
        path.push('/');
    }
    (path != request.path).then(|| temporary_redirect(request, &path))
}

/// A 307 response that sends the request, with its query, to `path`.
pub fn temporary_redirect(request: &HttpRequest, path: &str) -> HttpResponse {
    let separator = if request.query.is_empty() { "" } else { "?" };
    let location = format!("{path}{separator}{}", request.query);
    let mut response = empty(307);
    if matches!(request.method.as_str(), "GET" | "HEAD") {
        // Quotes and angle brackets in a request's target are already percent-encoded.
        let link = location.replace('&', "&amp;").replace('\'', "&#39;");
        response.body = format!("<a href=\"{link}\">Temporary Redirect</a>.\n\n").into();
        response = response.with_header("Content-Type", "text/html; charset=utf-8");
    }
    response.with_header("Location", location)
}
