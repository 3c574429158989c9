//! `/v2/auth/roles`.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_mvcc::View;
use kvorum_transport::HttpResponse;
use kvorum_v2_store::Write;
use serde::Deserialize;

use super::commit;
use super::records::{Names, Patterns, Permissions, ROOT, Record as _, Role, names};
use crate::responses::{Reply, message, object};
use crate::state::State;

/// The body of a `PUT`.
#[derive(Deserialize)]
pub(super) struct RoleChange {
    #[serde(flatten)]
    role: Role,
    grant: Option<Permissions>,
    revoke: Option<Permissions>,
}

pub(super) fn list(view: &View) -> HttpResponse {
    let mut roles = Role::load_all(view);
    roles.push(Role::unrestricted(ROOT));
    roles.sort_by(|a, b| a.role.cmp(&b.role));
    object(200, &BTreeMap::from([("roles", roles)]))
}

pub(super) fn get(view: &View, name: &str) -> Reply {
    Ok(object(200, &find(view, name)?))
}

pub(super) async fn put(state: &State, name: &str, change: RoleChange) -> Reply {
    let mut role = change.role;
    if role.role != name {
        return Err(message(
            400,
            "Role JSON name does not match the name in the URL",
        ));
    }
    refuse_root(name)?;
    let view = state.member.view();
    let [grant, revoke] = [change.grant, change.revoke].map(|it| it.unwrap_or_default().kv);
    let is_new = grant.is_empty() && revoke.is_empty();
    if is_new {
        if Role::load(&view, name).is_some() {
            return Err(message(409, format!("auth: Role {name} already exists.")));
        }
    } else {
        if !role.permissions.kv.is_empty() {
            return Err(message(
                400,
                "Role JSON contains both permissions and grant/revoke",
            ));
        }
        let old = find(&view, name)?.permissions.kv;
        role.permissions.kv = Patterns {
            read: edited("read", &old.read, &grant.read, &revoke.read)?,
            write: edited("write", &old.write, &grant.write, &revoke.write)?,
        };
        if role.permissions.kv == old {
            return Err(message(
                400,
                "auth: Role not updated. Use grant/revoke to update the role.",
            ));
        }
    }
    commit(state, role.save(name, &view)).await?;
    Ok(object(if is_new { 201 } else { 200 }, &role))
}

pub(super) async fn delete(state: &State, name: &str) -> Reply {
    refuse_root(name)?;
    if Role::load(&state.member.view(), name).is_none() {
        return Err(message(404, format!("auth: Role {name} doesn't exist.")));
    }
    commit(state, Write::new("DELETE", Role::path(name))).await
}

fn find(view: &View, name: &str) -> Result<Role, HttpResponse> {
    Role::find(view, name).ok_or_else(|| message(404, format!("auth: Role {name} does not exist.")))
}

fn refuse_root(name: &str) -> Result<(), HttpResponse> {
    if name == ROOT {
        return Err(message(403, "auth: Cannot modify role root: is root role."));
    }
    Ok(())
}

fn edited(right: &str, old: &Names, grant: &Names, revoke: &Names) -> Result<Names, HttpResponse> {
    let mut patterns: BTreeSet<&String> = names(old).iter().collect();
    for pattern in names(grant) {
        if !patterns.insert(pattern) {
            return Err(message(
                409,
                format!("auth: Granting duplicate {right} permission {pattern}"),
            ));
        }
    }
    for pattern in names(revoke) {
        patterns.remove(pattern);
    }
    Ok(Some(patterns.into_iter().cloned().collect()))
}
