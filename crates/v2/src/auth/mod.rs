//! v2 users and roles: `/v2/auth`, and the permission checks.
//!
//! They are independent of v3 users, and stored as in etcd: as JSON in nodes below `/2`.
//!
//! Source: etcd v3.4.23, `etcdserver/api/v2auth` and `etcdserver/api/v2http/client_auth.go`.

mod access;
mod records;
mod roles;
mod users;

use kvorum_transport::{HttpRequest, HttpResponse, answers};
use kvorum_v2_store::{Code, Write};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::responses::{Reply, allow, key_error, message, object, with_status};
use crate::state::State;
pub(crate) use access::{KeyAccess, require_root};
use records::{GUEST, ROOT, Record as _, Role, User};

/// `path` has the names after `/v2/auth`.
pub(crate) async fn answer(
    state: &State,
    request: &HttpRequest,
    path: &[&str],
    body: &[u8],
) -> Reply {
    match path {
        ["users" | "roles"] => allow(request, "GET")?,
        ["enable"] | ["users" | "roles", _] => allow(request, "GET,PUT,DELETE")?,
        ["users" | "roles", ..] => return Err(message(400, "Invalid path")),
        _ => return Err(answers::not_found()),
    }
    if request.method == "GET" && path == ["enable"] {
        state.tree_is_ready().await.map_err(key_error)?;
        return Ok(object(
            200,
            &json!({ "enabled": records::is_enabled(&state.member.view()) }),
        ));
    }
    require_root(state, request).await?;
    let view = state.member.view();
    // Without v3 authentication anyone can download a snapshot, which contains the password hashes. Imported users that
    // are already in force stay manageable.
    if request.method == "PUT" && !state.member.is_auth_enabled() && !records::is_enabled(&view) {
        return Err(message(
            409,
            "auth: v2 users need v3 authentication; enable that first",
        ));
    }
    match (request.method.as_str(), path) {
        (_, ["users"]) => Ok(users::list(&view)),
        ("GET", ["users", name]) => users::get(&view, name),
        ("PUT", ["users", name]) => users::put(state, name, parse(body)?).await,
        (_, ["users", name]) => users::delete(state, name).await,
        (_, ["roles"]) => Ok(roles::list(&view)),
        ("GET", ["roles", name]) => roles::get(&view, name),
        ("PUT", ["roles", name]) => roles::put(state, name, parse(body)?).await,
        (_, ["roles", name]) => roles::delete(state, name).await,
        (method, _) => set_enabled(state, method == "PUT").await,
    }
}

async fn set_enabled(state: &State, enabled: bool) -> Reply {
    let view = state.member.view();
    if records::is_enabled(&view) == enabled {
        return Err(message(
            409,
            if enabled {
                "auth: already enabled"
            } else {
                "auth: already disabled"
            },
        ));
    }
    if enabled && User::load(&view, ROOT).is_none() {
        return Err(message(
            409,
            "auth: No root user available, please create one",
        ));
    }
    if enabled && Role::load(&view, GUEST).is_none() {
        commit(state, Role::unrestricted(GUEST).save(GUEST, &view)).await?;
    }
    commit(state, records::set_enabled(enabled)).await
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, HttpResponse> {
    serde_json::from_slice(body).map_err(|_| message(400, "Invalid JSON in request body."))
}

/// Executes a write, and returns an empty response.
async fn commit(state: &State, write: Write) -> Reply {
    match state.writer.write(write).await {
        Ok(_) => Ok(with_status(200, "")),
        Err(error) if error.code == Code::Internal => {
            Err(message(500, String::from_utf8_lossy(&error.cause)))
        }
        Err(_) => Err(message(
            409,
            "auth: changed by another request at the same time; try again",
        )),
    }
}
