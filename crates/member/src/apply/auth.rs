//! Requests of the Auth service. The caller's permission has been checked already.

use std::collections::VecDeque;
use std::sync::Arc;

use kvorum_proto::etcdserverpb::InternalAuthenticateRequest;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::ids::LogIndex;

use super::no_response::NoResponse;
use super::response::AuthResult;
use super::state::ReplicatedState;
use super::{ApplyEffect, ApplyResponse, RequestError};
use crate::auth::{TokenChange, TokenSecret};

/// Executes an auth request. Token changes go to `early_effects`, which are emitted before this batch's view.
pub(super) fn apply_auth_request(
    state: &mut ReplicatedState,
    request: Payload,
    early_effects: &mut VecDeque<ApplyEffect>,
) -> Result<ApplyResponse, NoResponse> {
    let store = &state.cluster().auth;
    let answer = match request {
        Payload::AuthUserGet(get) => {
            let user = store.user(&get.name).ok_or(RequestError::UserNotFound)?;
            AuthResult::Names(user.roles.clone())
        }
        Payload::AuthUserList(_) => AuthResult::Names(store.user_names()),
        Payload::AuthRoleGet(get) => AuthResult::Permissions(store.permissions(&get.role)?),
        Payload::AuthRoleList(_) => AuthResult::Names(store.role_names()),
        Payload::Authenticate(login) => apply_login(state, login, early_effects)?,
        change => {
            early_effects
                .extend(apply_user_or_role_change(state, change)?.map(ApplyEffect::Tokens));
            AuthResult::Changed
        }
    };
    let revision = state.store.current_revision();
    Ok(ApplyResponse::Auth {
        revision,
        result: answer,
    })
}

/// Registers the auth token of a login. The proposing member has checked the password.
fn apply_login(
    state: &ReplicatedState,
    login: InternalAuthenticateRequest,
    early_effects: &mut VecDeque<ApplyEffect>,
) -> Result<AuthResult, RequestError> {
    state.cluster().auth.password_hash_for_login(&login.name)?;
    // The applied index advances only after the entry, so the login is at the next one.
    let index = LogIndex(state.applied.0 + 1);
    // etcd members that issue JWTs write login entries without a token secret.
    if !login.simple_token.is_empty() {
        early_effects.push_back(ApplyEffect::Tokens(TokenChange::Issue {
            secret: TokenSecret(login.simple_token),
            index,
            user: login.name,
        }));
    }
    Ok(AuthResult::LoggedIn(index))
}

fn apply_user_or_role_change(
    state: &mut ReplicatedState,
    change: Payload,
) -> Result<Option<TokenChange>, NoResponse> {
    let store = Arc::make_mut(&mut state.cluster_mut().auth);
    match change {
        Payload::AuthDisable(_) => {
            store.disable();
            return Ok(Some(TokenChange::RevokeAll));
        }
        Payload::AuthUserDelete(request) => {
            store.delete_user(&request.name)?;
            return Ok(Some(TokenChange::RevokeUser(request.name)));
        }
        Payload::AuthUserChangePassword(request) => {
            store.change_password(&request)?;
            return Ok(Some(TokenChange::RevokeUser(request.name)));
        }
        Payload::AuthEnable(_) => store.enable()?,
        Payload::AuthUserAdd(request) => store.add_user(&request)?,
        Payload::AuthUserGrantRole(request) => store.grant_role(&request.user, &request.role)?,
        Payload::AuthUserRevokeRole(request) => store.revoke_role(&request.name, &request.role)?,
        Payload::AuthRoleAdd(request) => store.add_role(&request.name)?,
        Payload::AuthRoleDelete(request) => store.delete_role(&request.role)?,
        Payload::AuthRoleGrantPermission(request) => store.grant_permission(&request)?,
        Payload::AuthRoleRevokePermission(request) => store.revoke_permission(&request)?,
        _ => {
            return Err(NoResponse::fatal(
                &"internal error: a non-auth request was applied as an auth request",
            ));
        }
    }
    Ok(None)
}
