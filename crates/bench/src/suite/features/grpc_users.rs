//! Rows on a member with authentication.

use std::time::Duration;

use anyhow::Result;
use kvorum_proto::authpb::{Permission, permission};
use kvorum_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthUserAddRequest, AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest,
    AuthenticateRequest, AuthenticateResponse,
};

use super::floors;
use super::grpc_writes;
use super::row::{Input, Route, Row, Trial, unused_prefix};
use crate::api;
use crate::servers::LocalCluster;

const USER: Route = Route::User(api::USER);
const ROOT: Route = Route::User("root");

pub(super) const ROWS: &[Row] = &[
    Row::new(
        "grpc-user-put",
        "put {bytes} B as a user with a prefix permission",
        grpc_writes::put,
    )
    .with_floor(floors::value_write::<1>)
    .through(USER),
    Row::new(
        "grpc-user-get-value",
        "get {bytes} B as a user with a prefix permission",
        grpc_writes::get_value,
    )
    .through(USER),
    Row::new("grpc-user-login", "log in with a password", log_in).only_small(),
    Row::new(
        "grpc-user-add",
        "add a user with a password and a role",
        add_user,
    )
    .with_floor(floors::new_user)
    .through(ROOT)
    .only_small(),
    Row::new(
        "grpc-user-role",
        "add a role, grant it {operations} permissions and read it",
        add_role,
    )
    .through(ROOT),
];

pub(super) fn enable_users(servers: &mut LocalCluster, _: Input) -> Result<()> {
    api::enable_auth_with_bench_user(&servers.endpoint(0)).map(drop)
}

fn log_in(trial: &mut Trial<'_>) -> Result<Duration> {
    let request = AuthenticateRequest {
        name: api::USER.into(),
        password: api::PASSWORD.into(),
    };
    let logged_in = trial
        .caller
        .call::<AuthenticateResponse>("/etcdserverpb.Auth/Authenticate", &request)?;
    logged_in.verify(|it| !it.token.is_empty())
}

fn add_user(trial: &mut Trial<'_>) -> Result<Duration> {
    let (name, caller) = (unused_prefix(), &mut trial.caller);
    let request = AuthUserAddRequest {
        name: name.clone(),
        password: api::PASSWORD.into(),
        ..AuthUserAddRequest::default()
    };
    let added = caller.call::<()>("/etcdserverpb.Auth/UserAdd", &request)?;
    let request = AuthUserGrantRoleRequest {
        user: name.clone(),
        role: api::USER.into(),
    };
    let granted = caller.call::<()>("/etcdserverpb.Auth/UserGrantRole", &request)?;
    let user = caller
        .call::<AuthUserGetResponse>("/etcdserverpb.Auth/UserGet", &AuthUserGetRequest { name })?;
    Ok(added.took + granted.took + user.verify(|it| it.roles == [api::USER])?)
}

fn add_role(trial: &mut Trial<'_>) -> Result<Duration> {
    let (name, caller) = (unused_prefix(), &mut trial.caller);
    let mut took = caller
        .call::<()>(
            "/etcdserverpb.Auth/RoleAdd",
            &AuthRoleAddRequest { name: name.clone() },
        )?
        .took;
    for _ in 0..trial.input.operations() {
        let permission = Permission {
            perm_type: permission::Type::Read.into(),
            key: unused_prefix().into(),
            ..Permission::default()
        };
        let request = AuthRoleGrantPermissionRequest {
            name: name.clone(),
            perm: Some(permission),
        };
        took += caller
            .call::<()>("/etcdserverpb.Auth/RoleGrantPermission", &request)?
            .took;
    }
    let role = caller.call::<AuthRoleGetResponse>(
        "/etcdserverpb.Auth/RoleGet",
        &AuthRoleGetRequest { role: name },
    )?;
    Ok(took + role.verify(|it| it.perm.len() as u64 == trial.input.operations())?)
}
