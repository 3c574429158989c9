//! The entry point for fuzzing the headers of a request.

use kvorum_transport::HttpRequest;

use crate::headers::{call_context, cookie_token, subprotocol_token};

/// Parses the tokens, metadata and timeout in a request's headers.
pub fn fuzz_headers(request: &HttpRequest) {
    let token = subprotocol_token(request).or(cookie_token(request));
    let _ = call_context(request, token);
}
