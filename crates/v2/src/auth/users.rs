//! HTTP handlers that list, get, create, update and delete v2 users (`/v2/auth/users`).

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kvorum_member::apply::RequestError;
use kvorum_mvcc::View;
use kvorum_transport::HttpResponse;
use kvorum_v2_store::V2Write;
use serde::{Deserialize, Serialize};

use super::commit_write;
use super::records::{
    AuthRecord as _, NullableStrings, ROOT, V2Role, V2User, is_enabled, strings_or_empty,
};
use crate::responses::{HandlerResult, error_response, json_response, refuse, server_error};
use crate::state::V2State;

/// The body of a `PUT` that creates or updates a v2 user.
#[derive(Deserialize)]
pub(super) struct UserChange {
    #[serde(flatten)]
    user: V2User,
    grant: NullableStrings,
    revoke: NullableStrings,
}

#[derive(Serialize)]
struct UserWithRoles {
    user: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    roles: Vec<V2Role>,
}

fn load_user_role_details(view: &View, user: V2User) -> UserWithRoles {
    UserWithRoles {
        roles: user.load_roles(view),
        user: user.user,
    }
}

pub(super) fn list(view: &View) -> HttpResponse {
    let users: Vec<_> = V2User::load_all(view)
        .into_iter()
        .map(|user| load_user_role_details(view, user))
        .collect();
    json_response(
        200,
        &BTreeMap::from([("users", (!users.is_empty()).then_some(users))]),
    )
}

pub(super) fn get(view: &View, name: &str) -> HandlerResult {
    let user = V2User::load(view, name).ok_or_else(|| not_found(name))?;
    Ok(json_response(200, &load_user_role_details(view, user)))
}

pub(super) async fn put(state: &V2State, name: &str, mut change: UserChange) -> HandlerResult {
    if change.user.user != name {
        return refuse(400, "User JSON name does not match the name in the URL");
    }
    let sets_roles = !strings_or_empty(&change.user.roles).is_empty();
    let edits_roles =
        !strings_or_empty(&change.grant).is_empty() || !strings_or_empty(&change.revoke).is_empty();
    if sets_roles && edits_roles {
        return refuse(400, "User JSON contains both roles and grant/revoke");
    }
    if let Some(password) = change
        .user
        .password
        .take()
        .filter(|password| !password.is_empty())
    {
        change.user.password = Some(hash_password(state, password).await?);
    }
    let view = state.member.keys_view();
    let (status, mut user) = match V2User::load(&view, name) {
        Some(_) if sets_roles => {
            return refuse(409, format!("auth: User {name} already exists."));
        }
        Some(old) => (200, apply_user_change(&old, change)?),
        None if edits_roles => return Err(not_found(name)),
        // etcd answers 200 for a new user with roles.
        None => (
            if sets_roles { 200 } else { 201 },
            validate_new_user(change.user)?,
        ),
    };
    commit_write(state, user.to_conditional_write(name, &view)).await?;
    user.password = None;
    Ok(json_response(status, &user))
}

pub(super) async fn delete(state: &V2State, name: &str) -> HandlerResult {
    let view = state.member.keys_view();
    if name == ROOT && is_enabled(&view) {
        return refuse(403, "auth: Cannot delete root user while auth is enabled.");
    }
    if V2User::load(&view, name).is_none() {
        return refuse(404, format!("auth: User {name} does not exist"));
    }
    commit_write(state, V2Write::new("DELETE", V2User::path(name))).await
}

fn validate_new_user(user: V2User) -> Result<V2User, HttpResponse> {
    if user.password.is_none() {
        return refuse(
            400,
            format!(
                "auth: Cannot create user {} with an empty password",
                user.user
            ),
        );
    }
    Ok(add_root_role_if_root_user(user))
}

/// The root user always has the root role.
fn add_root_role_if_root_user(mut user: V2User) -> V2User {
    if user.user == ROOT && !user.is_root() {
        user.roles.get_or_insert_default().push(ROOT.to_owned());
    }
    user
}

fn apply_user_change(old: &V2User, change: UserChange) -> Result<V2User, HttpResponse> {
    let name = &old.user;
    let mut roles: BTreeSet<String> = strings_or_empty(&old.roles).iter().cloned().collect();
    for role in strings_or_empty(&change.grant) {
        if !roles.insert(role.clone()) {
            return refuse(
                409,
                format!("auth: Granting duplicate role {role} for user {name}"),
            );
        }
    }
    for role in strings_or_empty(&change.revoke) {
        if !roles.remove(role) {
            return refuse(
                409,
                format!("auth: Revoking ungranted role {role} for user {name}"),
            );
        }
    }
    let user = add_root_role_if_root_user(V2User {
        user: name.clone(),
        password: change.user.password.or_else(|| old.password.clone()),
        roles: Some(roles.into_iter().collect()),
    });
    if user == *old {
        return refuse(
            400,
            "auth: User not updated. Use grant/revoke/password to update the user.",
        );
    }
    Ok(user)
}

async fn hash_password(state: &V2State, password: String) -> Result<String, HttpResponse> {
    let encoded = state.member.authenticator().passwords.hash(password).await;
    let encoded = encoded.map_err(|error| match error {
        RequestError::PasswordTooLong => error_response(400, format!("auth: {error}")),
        _ => server_error(error),
    })?;
    let hash = BASE64_STANDARD
        .decode(encoded)
        .expect("a password hash prepared for the raft log must be valid base64");
    Ok(String::from_utf8_lossy(&hash).into_owned())
}

fn not_found(name: &str) -> HttpResponse {
    error_response(404, format!("auth: User {name} does not exist."))
}
