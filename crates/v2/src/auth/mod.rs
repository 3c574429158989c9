//! v2 users and roles: `/v2/auth`, and the permission checks.
//!
//! They are independent of v3 users, and stored as in etcd: as JSON in nodes below `/2`.
//!
//! Source: etcd v3.4.23, `etcdserver/api/v2auth` and `etcdserver/api/v2http/client_auth.go`.

mod access;
mod records;
mod roles;
mod users;

use kvorum_transport::http_responses::require_method;
use kvorum_transport::{HttpRequest, HttpResponse, http_responses};
use kvorum_v2_store::{V2ErrorCode, V2Write};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::responses::{
    HandlerResult, error_response, json_response, key_error_response, raw_json_response, refuse,
};
use crate::state::V2State;
pub(crate) use access::{KeyAccess, basic_credentials, require_root};
use records::{AuthRecord as _, GUEST, ROOT, V2Role, V2User};

/// Handles a v2 auth request. `path` holds the URL segments after `/v2/auth`.
pub(crate) async fn handle_request(
    state: &V2State,
    request: &HttpRequest,
    path: &[&str],
    body: &[u8],
) -> HandlerResult {
    match path {
        ["users" | "roles"] => require_method(request, "GET")?,
        ["enable"] | ["users" | "roles", _] => require_method(request, "GET,PUT,DELETE")?,
        ["users" | "roles", ..] => return refuse(400, "Invalid path"),
        _ => return Err(http_responses::not_found()),
    }
    if request.method == "GET" && path == ["enable"] {
        state.wait_until_ready().await.map_err(key_error_response)?;
        return Ok(json_response(
            200,
            &json!({ "enabled": records::is_enabled(&state.member.keys_view()) }),
        ));
    }
    require_root(state, request).await?;
    let view = state.member.keys_view();
    // Without v3 authentication anyone can download a snapshot, which contains the password hashes. Imported users that
    // are already in force stay manageable.
    if request.method == "PUT" && !state.member.is_auth_enabled() && !records::is_enabled(&view) {
        return refuse(
            409,
            "auth: v2 users need v3 authentication, or anyone could read their password hashes \
             from a snapshot; run `etcdctl auth enable` with the v3 API first",
        );
    }
    match (request.method.as_str(), path) {
        (_, ["users"]) => Ok(users::list(&view)),
        ("GET", ["users", name]) => users::get(&view, name),
        ("PUT", ["users", name]) => users::put(state, name, parse_json_body(body)?).await,
        (_, ["users", name]) => users::delete(state, name).await,
        (_, ["roles"]) => Ok(roles::list(&view)),
        ("GET", ["roles", name]) => roles::get(&view, name),
        ("PUT", ["roles", name]) => roles::put(state, name, parse_json_body(body)?).await,
        (_, ["roles", name]) => roles::delete(state, name).await,
        (method, _) => set_v2_auth_enabled(state, method == "PUT").await,
    }
}

async fn set_v2_auth_enabled(state: &V2State, enabled: bool) -> HandlerResult {
    let view = state.member.keys_view();
    if records::is_enabled(&view) == enabled {
        let word = if enabled { "enabled" } else { "disabled" };
        return refuse(409, format!("auth: already {word}"));
    }
    if enabled && V2User::load(&view, ROOT).is_none() {
        return refuse(409, "auth: No root user available, please create one");
    }
    if enabled && V2Role::load(&view, GUEST).is_none() {
        commit_write(
            state,
            V2Role::with_access_to_all_keys(GUEST).to_conditional_write(GUEST, &view),
        )
        .await?;
    }
    commit_write(state, records::build_auth_enabled_write(enabled)).await
}

fn parse_json_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, HttpResponse> {
    serde_json::from_slice(body).map_err(|_| error_response(400, "Invalid JSON in request body."))
}

/// Executes a write, and returns an empty response.
async fn commit_write(state: &V2State, write: V2Write) -> HandlerResult {
    match state.writer.write(write).await {
        Ok(_) => Ok(raw_json_response(200, "")),
        Err(error) if error.code == V2ErrorCode::Internal => {
            refuse(500, String::from_utf8_lossy(&error.cause))
        }
        Err(_) => refuse(
            409,
            "auth: another request changed this user, role or setting at the same time; try again",
        ),
    }
}
