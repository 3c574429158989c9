//! `/v2/auth/users`.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kvorum_member::apply::RequestError;
use kvorum_mvcc::View;
use kvorum_transport::HttpResponse;
use kvorum_v2_store::Write;
use serde::{Deserialize, Serialize};

use super::commit;
use super::records::{Names, ROOT, Record as _, Role, User, is_enabled, names};
use crate::responses::{Reply, message, object, server_error};
use crate::state::State;

/// The body of a `PUT`.
#[derive(Deserialize)]
pub(super) struct UserChange {
    #[serde(flatten)]
    user: User,
    grant: Names,
    revoke: Names,
}

#[derive(Serialize)]
struct UserWithRoles {
    user: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    roles: Vec<Role>,
}

fn with_roles(view: &View, user: User) -> UserWithRoles {
    UserWithRoles {
        roles: user.load_roles(view),
        user: user.user,
    }
}

pub(super) fn list(view: &View) -> HttpResponse {
    let users: Vec<_> = User::load_all(view)
        .into_iter()
        .map(|user| with_roles(view, user))
        .collect();
    object(
        200,
        &BTreeMap::from([("users", (!users.is_empty()).then_some(users))]),
    )
}

pub(super) fn get(view: &View, name: &str) -> Reply {
    let user = User::load(view, name).ok_or_else(|| not_found(name))?;
    Ok(object(200, &with_roles(view, user)))
}

pub(super) async fn put(state: &State, name: &str, mut change: UserChange) -> Reply {
    if change.user.user != name {
        return Err(message(
            400,
            "User JSON name does not match the name in the URL",
        ));
    }
    let sets_roles = !names(&change.user.roles).is_empty();
    let edits_roles = !names(&change.grant).is_empty() || !names(&change.revoke).is_empty();
    if sets_roles && edits_roles {
        return Err(message(
            400,
            "User JSON contains both roles and grant/revoke",
        ));
    }
    if let Some(password) = change
        .user
        .password
        .take()
        .filter(|password| !password.is_empty())
    {
        change.user.password = Some(hash(state, password).await?);
    }
    let view = state.member.view();
    let (status, user) = match User::load(&view, name) {
        Some(_) if sets_roles => {
            return Err(message(409, format!("auth: User {name} already exists.")));
        }
        Some(old) => (200, updated(&old, change)?),
        None if edits_roles => return Err(not_found(name)),
        // etcd answers 200 for a new user with roles.
        None => (if sets_roles { 200 } else { 201 }, created(change.user)?),
    };
    commit(state, user.save(name, &view)).await?;
    Ok(object(
        status,
        &User {
            password: None,
            ..user
        },
    ))
}

pub(super) async fn delete(state: &State, name: &str) -> Reply {
    let view = state.member.view();
    if name == ROOT && is_enabled(&view) {
        return Err(message(
            403,
            "auth: Cannot delete root user while auth is enabled.",
        ));
    }
    if User::load(&view, name).is_none() {
        return Err(message(404, format!("auth: User {name} does not exist")));
    }
    commit(state, Write::new("DELETE", User::path(name))).await
}

fn created(user: User) -> Result<User, HttpResponse> {
    if user.password.is_none() {
        return Err(message(
            400,
            format!(
                "auth: Cannot create user {} with an empty password",
                user.user
            ),
        ));
    }
    Ok(with_root_role(user))
}

/// The root user always has the root role.
fn with_root_role(mut user: User) -> User {
    if user.user == ROOT && !user.is_root() {
        user.roles.get_or_insert_default().push(ROOT.to_owned());
    }
    user
}

fn updated(old: &User, change: UserChange) -> Result<User, HttpResponse> {
    let name = &old.user;
    let mut roles: BTreeSet<String> = names(&old.roles).iter().cloned().collect();
    for role in names(&change.grant) {
        if !roles.insert(role.clone()) {
            return Err(message(
                409,
                format!("auth: Granting duplicate role {role} for user {name}"),
            ));
        }
    }
    for role in names(&change.revoke) {
        if !roles.remove(role) {
            return Err(message(
                409,
                format!("auth: Revoking ungranted role {role} for user {name}"),
            ));
        }
    }
    let user = with_root_role(User {
        user: name.clone(),
        password: change.user.password.or_else(|| old.password.clone()),
        roles: Some(roles.into_iter().collect()),
    });
    if user == *old {
        return Err(message(
            400,
            "auth: User not updated. Use grant/revoke/password to update the user.",
        ));
    }
    Ok(user)
}

async fn hash(state: &State, password: String) -> Result<String, HttpResponse> {
    let encoded = state.member.authenticator().passwords.hash(password).await;
    let encoded = encoded.map_err(|error| match error {
        RequestError::PasswordTooLong => message(400, format!("auth: {error}")),
        _ => server_error(error),
    })?;
    let hash = BASE64_STANDARD
        .decode(encoded)
        .expect("hashes for log entries are base64");
    Ok(String::from_utf8_lossy(&hash).into_owned())
}

fn not_found(name: &str) -> HttpResponse {
    message(404, format!("auth: User {name} does not exist."))
}
