//! HTTP responses in the same format as Go's HTTP server.

use bytes::Bytes;

use crate::HttpResponse;

const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// A 200 response.
pub fn ok(content_type: &str, body: impl Into<Bytes>) -> HttpResponse {
    HttpResponse {
        status: 200,
        headers: vec![("Content-Type", content_type.to_owned())],
        body: body.into(),
    }
}

/// A 200 response with a plain text body.
pub fn ok_text(body: impl Into<Bytes>) -> HttpResponse {
    ok(PLAIN_TEXT, body)
}

/// A plain text error response, like Go's `http.Error`.
pub fn error(status: u16, message: &str) -> HttpResponse {
    HttpResponse {
        status,
        headers: vec![
            ("Content-Type", PLAIN_TEXT.to_owned()),
            ("X-Content-Type-Options", "nosniff".to_owned()),
        ],
        body: format!("{message}\n").into(),
    }
}

/// A 404 response.
pub fn not_found() -> HttpResponse {
    error(404, "404 page not found")
}

/// A 405 response with an `Allow` header.
pub fn method_not_allowed(allowed: &str) -> HttpResponse {
    let mut reply = error(405, "Method Not Allowed");
    reply.headers.push(("Allow", allowed.to_owned()));
    reply
}

/// Quotes and escapes `text` as a JSON string.
pub fn json_string(text: &str) -> String {
    let mut json = String::with_capacity(text.len() + 2);
    json.push('"');
    for character in text.chars() {
        match character {
            '"' => json.push_str("\\\""),
            '\\' => json.push_str("\\\\"),
            '\n' => json.push_str("\\n"),
            '\r' => json.push_str("\\r"),
            '\t' => json.push_str("\\t"),
            // Go also escapes characters that are special in HTML.
            '\0'..='\u{1f}' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                json.push_str(&format!("\\u{:04x}", u32::from(character)));
            }
            other => json.push(other),
        }
    }
    json.push('"');
    json
}
