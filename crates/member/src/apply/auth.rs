//! Requests of the Auth service. The caller's permission has been checked already.

use std::collections::VecDeque;
use std::sync::Arc;

use kvorum_proto::etcdserverpb::InternalAuthenticateRequest;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::ids::LogIndex;

use super::machine::Refused;
use super::response::AuthAnswer;
use super::state::State;
use super::{Effect, RequestError, Response};
use crate::auth::{TokenChange, TokenSecret};

/// Executes a request. Changes to tokens go to `early_effects`, which precede the view of this batch.
pub(super) fn execute(
    state: &mut State,
    request: Payload,
    early_effects: &mut VecDeque<Effect>,
) -> Result<Response, Refused> {
    let store = &state.cluster().auth;
    let answer = match request {
        Payload::AuthUserGet(get) => {
            let user = store.user(&get.name).ok_or(RequestError::UserNotFound)?;
            AuthAnswer::Names(user.roles.clone())
        }
        Payload::AuthUserList(_) => AuthAnswer::Names(store.user_names()),
        Payload::AuthRoleGet(get) => AuthAnswer::Permissions(store.permissions(&get.role)?),
        Payload::AuthRoleList(_) => AuthAnswer::Names(store.role_names()),
        Payload::Authenticate(login) => log_in(state, login, early_effects)?,
        change => {
            early_effects.extend(apply_change(state, change)?.map(Effect::Tokens));
            AuthAnswer::Changed
        }
    };
    let revision = state.store.current_revision();
    Ok(Response::Auth { revision, answer })
}

/// Registers a token. The proposing member has checked the password.
fn log_in(
    state: &State,
    login: InternalAuthenticateRequest,
    early_effects: &mut VecDeque<Effect>,
) -> Result<AuthAnswer, RequestError> {
    state.cluster().auth.login_hash(&login.name)?;
    let index = LogIndex(state.applied.0 + 1);
    // Official members that issue JWTs log an entry without a secret.
    if !login.simple_token.is_empty() {
        early_effects.push_back(Effect::Tokens(TokenChange::Issue {
            secret: TokenSecret(login.simple_token),
            index,
            user: login.name,
        }));
    }
    Ok(AuthAnswer::LoggedIn(index))
}

fn apply_change(state: &mut State, change: Payload) -> Result<Option<TokenChange>, Refused> {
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
        _ => return Err(Refused::broken(&"not a request about users or roles")),
    }
    Ok(None)
}
