//! HTTP responses, and the status of each error.

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_runtime::errors;
use kvorum_transport::{HttpRequest, HttpResponse, answers};
use kvorum_v2_store::{Code, Error};
use serde::Serialize;

use crate::json;

pub(crate) const JSON: &str = "application/json";

/// Both sides are sent to the client; the split lets handlers use `?`.
pub(crate) type Reply = Result<HttpResponse, HttpResponse>;

pub(crate) fn with_status(status: u16, body: impl Into<Bytes>) -> HttpResponse {
    HttpResponse {
        status,
        ..answers::ok(JSON, body)
    }
}

pub(crate) fn object(status: u16, value: &impl Serialize) -> HttpResponse {
    with_status(status, to_json(value) + "\n")
}

pub(crate) fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all maps have string keys")
}

/// An error outside the keys API.
pub(crate) fn message(status: u16, text: impl AsRef<str>) -> HttpResponse {
    with_status(
        status,
        format!("{{\"message\":{}}}", answers::json_string(text.as_ref())),
    )
}

/// An error of the cluster outside the keys API.
pub(crate) fn server_error(error: RequestError) -> HttpResponse {
    message(500, errors::text(error))
}

/// An error of the cluster in the keys API.
pub(crate) fn internal(error: RequestError) -> Error {
    Code::Internal.because(errors::text(error))
}

pub(crate) fn key_error(error: Error) -> HttpResponse {
    let status = match error.code {
        Code::Unauthorized => 401,
        Code::NotFile | Code::DirectoryNotEmpty => 403,
        Code::KeyNotFound => 404,
        Code::CompareFailed | Code::NodeExists => 412,
        Code::Internal => 500,
        _ => 400,
    };
    let mut response = with_status(status, json::error(&error));
    response
        .headers
        .push(("X-Etcd-Index", error.index.to_string()));
    response
}

/// Checks the method against a comma-separated list.
pub(crate) fn allow(request: &HttpRequest, methods: &str) -> Result<(), HttpResponse> {
    if methods.split(',').any(|method| method == request.method) {
        return Ok(());
    }
    Err(answers::method_not_allowed(methods))
}
