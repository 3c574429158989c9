//! HTTP handlers that list, get, create, update and delete v2 roles (`/v2/auth/roles`).

use std::collections::{BTreeMap, BTreeSet};

use kvorum_mvcc::View;
use kvorum_transport::HttpResponse;
use kvorum_v2_store::V2Write;
use serde::Deserialize;

use super::commit_write;
use super::records::{
    AuthRecord as _, KeyPatterns, NullableStrings, ROOT, V2Permissions, V2Role, strings_or_empty,
};
use crate::responses::{HandlerResult, error_response, json_response, refuse};
use crate::state::V2State;

/// The body of a `PUT` that creates or updates a v2 role.
#[derive(Deserialize)]
pub(super) struct RoleChange {
    #[serde(flatten)]
    role: V2Role,
    grant: Option<V2Permissions>,
    revoke: Option<V2Permissions>,
}

pub(super) fn list(view: &View) -> HttpResponse {
    let mut roles = V2Role::load_all(view);
    roles.push(V2Role::with_access_to_all_keys(ROOT));
    roles.sort_by(|a, b| a.role.cmp(&b.role));
    json_response(200, &BTreeMap::from([("roles", roles)]))
}

pub(super) fn get(view: &View, name: &str) -> HandlerResult {
    Ok(json_response(200, &find_role_or_404(view, name)?))
}

pub(super) async fn put(state: &V2State, name: &str, change: RoleChange) -> HandlerResult {
    let mut role = change.role;
    if role.role != name {
        return refuse(400, "Role JSON name does not match the name in the URL");
    }
    reject_root_role(name)?;
    let view = state.member.keys_view();
    let [grant, revoke] = [change.grant, change.revoke].map(|it| it.unwrap_or_default().kv);
    let is_new = grant.is_empty() && revoke.is_empty();
    if is_new {
        if V2Role::load(&view, name).is_some() {
            return refuse(409, format!("auth: Role {name} already exists."));
        }
    } else {
        if !role.permissions.kv.is_empty() {
            return refuse(400, "Role JSON contains both permissions and grant/revoke");
        }
        let old = find_role_or_404(&view, name)?.permissions.kv;
        role.permissions.kv = KeyPatterns {
            read: apply_grants_and_revokes("read", &old.read, &grant.read, &revoke.read)?,
            write: apply_grants_and_revokes("write", &old.write, &grant.write, &revoke.write)?,
        };
        if role.permissions.kv == old {
            return refuse(
                400,
                "auth: Role not updated. Use grant/revoke to update the role.",
            );
        }
    }
    commit_write(state, role.to_conditional_write(name, &view)).await?;
    Ok(json_response(if is_new { 201 } else { 200 }, &role))
}

pub(super) async fn delete(state: &V2State, name: &str) -> HandlerResult {
    reject_root_role(name)?;
    if V2Role::load(&state.member.keys_view(), name).is_none() {
        return refuse(404, format!("auth: Role {name} doesn't exist."));
    }
    commit_write(state, V2Write::new("DELETE", V2Role::path(name))).await
}

fn find_role_or_404(view: &View, name: &str) -> Result<V2Role, HttpResponse> {
    V2Role::find(view, name)
        .ok_or_else(|| error_response(404, format!("auth: Role {name} does not exist.")))
}

fn reject_root_role(name: &str) -> Result<(), HttpResponse> {
    if name == ROOT {
        return refuse(403, "auth: Cannot modify role root: is root role.");
    }
    Ok(())
}

fn apply_grants_and_revokes(
    right: &str,
    old: &NullableStrings,
    grant: &NullableStrings,
    revoke: &NullableStrings,
) -> Result<NullableStrings, HttpResponse> {
    let mut patterns: BTreeSet<&String> = strings_or_empty(old).iter().collect();
    for pattern in strings_or_empty(grant) {
        if !patterns.insert(pattern) {
            return refuse(
                409,
                format!("auth: Granting duplicate {right} permission {pattern}"),
            );
        }
    }
    for pattern in strings_or_empty(revoke) {
        patterns.remove(pattern);
    }
    Ok(Some(patterns.into_iter().cloned().collect()))
}
