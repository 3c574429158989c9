//! HTTP responses, and the status of each error.

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_runtime::errors;
use kvorum_transport::{HttpResponse, http_responses};
use kvorum_v2_store::{Error, V2ErrorCode};
use serde::Serialize;

use crate::json;

pub(crate) const JSON: &str = "application/json";

/// Both the `Ok` and the `Err` response are sent to the client; the split lets handlers use `?`.
pub(crate) type HandlerResult = Result<HttpResponse, HttpResponse>;

pub(crate) fn raw_json_response(status: u16, body: impl Into<Bytes>) -> HttpResponse {
    http_responses::ok(JSON, body).with_status(status)
}

pub(crate) fn json_response(status: u16, value: &impl Serialize) -> HttpResponse {
    raw_json_response(status, to_json(value) + "\n")
}

pub(crate) fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value)
        .expect("a v2 response must serialize to JSON, as all its maps have string keys")
}

/// An error response for v2 endpoints other than `/v2/keys`.
pub(crate) fn error_response(status: u16, text: impl AsRef<str>) -> HttpResponse {
    raw_json_response(
        status,
        format!(
            "{{\"message\":{}}}",
            http_responses::json_string(text.as_ref())
        ),
    )
}

/// Fails a request with an [`error_response`].
pub(crate) fn refuse<T>(status: u16, text: impl AsRef<str>) -> Result<T, HttpResponse> {
    Err(error_response(status, text))
}

/// Converts a request error to an HTTP 500 response for endpoints other than `/v2/keys`.
pub(crate) fn server_error(error: RequestError) -> HttpResponse {
    error_response(500, errors::error_message(error))
}

/// Converts a request error to an internal error of the v2 keys API.
pub(crate) fn internal_key_error(error: RequestError) -> Error {
    V2ErrorCode::Internal.with_cause(errors::error_message(error))
}

pub(crate) fn key_error_response(error: Error) -> HttpResponse {
    let status = match error.code {
        V2ErrorCode::Unauthorized => 401,
        V2ErrorCode::NotFile | V2ErrorCode::DirectoryNotEmpty => 403,
        V2ErrorCode::KeyNotFound => 404,
        V2ErrorCode::CompareFailed | V2ErrorCode::NodeExists => 412,
        V2ErrorCode::Internal => 500,
        _ => 400,
    };
    raw_json_response(status, json::encode_error(&error))
        .with_header("X-Etcd-Index", error.index.to_string())
}
