//! The Auth service: logins, users and roles. Plaintext passwords end here; only hashes go into the log.

use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use kvorum_auth::{CallUser, SimpleTokens, TokenProvider};
use kvorum_member::apply::{ApplyResponse, AuthResult, RequestError};
use kvorum_member::auth::{Principal, TokenChange, TokenSecret};
use kvorum_member::check;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, InternalAuthenticateRequest,
};
use kvorum_runtime::MemberHandle;
use kvorum_transport::{Call, Code, ReplySink, Status};
use kvorum_v2_store::{V2Tree as _, path};
use tracing::warn;

use super::methods::AuthRpc;
use super::{GrpcApi, access, audit, decode, decode_or_reject, ok_response, to_grpc_status};

/// The longest name of a user or role. Names are keys in etcd's database file, which allows no more.
const NAME_BYTES_MAX: usize = 32_768;

/// Handles every method except Authenticate. As in etcd, even the read-only ones go through the log.
pub(super) fn handle_auth_management(
    api: &Arc<GrpcApi>,
    rpc: AuthRpc,
    call: Call,
    message: Bytes,
    reply: ReplySink,
) {
    let bytes_max = api.limits.request_bytes_max;
    api.respond_from_task(reply, |member| async move {
        let mut request = decode_request(rpc, message)?;
        check::proposal_size(request.encoded_len(), bytes_max).map_err(to_grpc_status)?;
        if matches!(request, Payload::AuthDisable(_)) {
            require_no_v2_users(&member, &call, &request).await?;
        }
        let user = authorize_and_hash_password(&member, rpc, &call, &mut request).await;
        let (user, write) = (user.map_err(to_grpc_status)?, member.admit(&request).await?);
        let response = member.propose_for_client(user.principal(), None, write);
        Ok(member.encode_response(&response.await.map_err(to_grpc_status)?))
    });
}

fn decode_request(rpc: AuthRpc, message: Bytes) -> Result<Payload, Status> {
    Ok(match rpc {
        AuthRpc::AuthEnable => Payload::AuthEnable(decode(message)?),
        AuthRpc::AuthDisable => Payload::AuthDisable(decode(message)?),
        AuthRpc::AuthStatus => Payload::AuthStatus(decode(message)?),
        AuthRpc::UserAdd => Payload::AuthUserAdd(decode(message)?),
        AuthRpc::UserGet => Payload::AuthUserGet(decode(message)?),
        AuthRpc::UserList => Payload::AuthUserList(decode(message)?),
        AuthRpc::UserDelete => Payload::AuthUserDelete(decode(message)?),
        AuthRpc::UserChangePassword => Payload::AuthUserChangePassword(decode(message)?),
        AuthRpc::UserGrantRole => Payload::AuthUserGrantRole(decode(message)?),
        AuthRpc::UserRevokeRole => Payload::AuthUserRevokeRole(decode(message)?),
        AuthRpc::RoleAdd => Payload::AuthRoleAdd(decode(message)?),
        AuthRpc::RoleGet => Payload::AuthRoleGet(decode(message)?),
        AuthRpc::RoleList => Payload::AuthRoleList(decode(message)?),
        AuthRpc::RoleDelete => Payload::AuthRoleDelete(decode(message)?),
        AuthRpc::RoleGrantPermission => Payload::AuthRoleGrantPermission(decode(message)?),
        AuthRpc::RoleRevokePermission => Payload::AuthRoleRevokePermission(decode(message)?),
    })
}

/// Refuses to disable v3 authentication while v2 users exist, because anyone could then download a snapshot
/// with all v2 keys and password hashes.
///
/// This is checked before the request enters the log, because official members would apply it regardless.
async fn require_no_v2_users(
    member: &MemberHandle,
    call: &Call,
    request: &Payload,
) -> Result<(), Status> {
    member.wait_for_read_index().await.map_err(to_grpc_status)?;
    access::authorize_proposal(member, call, request)
        .map_err(|error| audit::deny(member, call, &[], error))?;
    let keys = member.keys_view();
    if member.is_auth_enabled() && keys.children(path::USERS.as_bytes()).next().is_some() {
        let message = "cannot disable v3 authentication while v2 users exist; disable v2 authentication \
             and remove them first";
        return Err(Status::new(Code::FailedPrecondition, message));
    }
    Ok(())
}

async fn authorize_and_hash_password(
    member: &MemberHandle,
    rpc: AuthRpc,
    call: &Call,
    request: &mut Payload,
) -> Result<CallUser, RequestError> {
    // Authorize before hashing, so that unauthorized callers cannot exhaust the CPU.
    let mut user = access::authorize_proposal(member, call, request);
    if user.is_err() {
        member.wait_for_read_index().await?;
        user = access::authorize_proposal(member, call, request);
    }
    let user = user.inspect_err(|error| audit::record_if_denied(member, call, &[], *error))?;
    if !rpc.is_read() {
        audit::record_allowed(member, call);
    }
    let passwords = &member.authenticator().passwords;
    match request {
        Payload::AuthUserAdd(add) => {
            check::proposal_size(add.name.len(), NAME_BYTES_MAX)?;
            let password = std::mem::take(&mut add.password);
            if !add.options.is_some_and(|options| options.no_password) {
                add.hashed_password = passwords.hash(password).await?;
            }
        }
        // Without a password, the hash that the client sent is stored.
        Payload::AuthUserChangePassword(change) if !change.password.is_empty() => {
            change.hashed_password = passwords.hash(std::mem::take(&mut change.password)).await?;
        }
        Payload::AuthRoleAdd(add) => check::proposal_size(add.name.len(), NAME_BYTES_MAX)?,
        _ => {}
    }
    Ok(user)
}

pub(super) fn authenticate(api: &Arc<GrpcApi>, call: Call, message: Bytes, reply: ReplySink) {
    let request: AuthenticateRequest = decode_or_reject!(message, reply);
    api.respond_from_task(reply, |member| async move {
        let token = log_in(&member, &request).await;
        if let Err(error @ (RequestError::AuthFailed | RequestError::NoPasswordUser)) = token {
            // An unknown name may be a password that was typed into the wrong field.
            let is_known =
                member.with_read_view(|view| view.cluster.auth.user(&request.name).is_some());
            let user = if is_known { &request.name } else { "(unknown)" };
            warn!(user, %error, "invalid authentication was requested");
            audit::record(&member, &call, user, &[], Some(error));
        } else if token.is_ok() {
            audit::record(&member, &call, &request.name, &[], None);
        }
        ok_response(&AuthenticateResponse {
            header: Some(member.response_header(member.current_revision())),
            token: token.map_err(to_grpc_status)?,
        })
    });
}

/// Checks the password and returns a token. Starts over if the password was changed meanwhile.
async fn log_in(
    member: &MemberHandle,
    request: &AuthenticateRequest,
) -> Result<String, RequestError> {
    let AuthenticateRequest { name, password } = request;
    let authenticator = member.authenticator();
    let store = || member.with_read_view(|view| Arc::clone(&view.cluster.auth));
    member.wait_for_read_index().await?;
    loop {
        let hash = store().password_hash_for_login(name)?;
        authenticator
            .passwords
            .verify(name, &hash, password.as_bytes())
            .await?;
        let token = match &authenticator.tokens {
            TokenProvider::Disabled => return Err(RequestError::AuthFailed),
            TokenProvider::Simple(_) => issue_simple_token(member, name).await?,
            TokenProvider::Jwt(jwt) => {
                jwt.issue(name, &hash, store().status().revision, SystemTime::now())?
            }
        };
        if store().password_hash_for_login(name)? == hash {
            return Ok(token);
        }
    }
}

/// Registers a new token on all members. A member on trial adds nothing to the log, so its tokens work only there.
async fn issue_simple_token(member: &MemberHandle, user: &str) -> Result<String, RequestError> {
    let secret = SimpleTokens::new_secret();
    if member.is_on_trial() {
        let (own, user, secret) = (member.clone(), user.to_owned(), TokenSecret(secret));
        // On the core thread, this cannot come between a revocation and the view with the new password.
        let issued = member.query_core(move |_| {
            let index = own.read_view().applied;
            let token = SimpleTokens::format(&secret.0, index);
            own.authenticator().update_tokens(&TokenChange::Issue {
                secret,
                index,
                user,
            });
            token
        });
        return issued.await.ok_or(RequestError::Stopped);
    }
    let login = Payload::Authenticate(InternalAuthenticateRequest {
        name: user.to_owned(),
        password: String::new(),
        simple_token: secret.clone(),
    });
    match member.propose_as(Principal::ANONYMOUS, login).await? {
        ApplyResponse::Auth {
            result: AuthResult::LoggedIn(index),
            ..
        } => Ok(SimpleTokens::format(&secret, index)),
        _ => unreachable!("applying an Authenticate request must return its log index"),
    }
}
