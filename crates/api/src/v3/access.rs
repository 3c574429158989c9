//! Checks the caller's permissions before a request is executed or proposed.
//!
//! The rules themselves are in [`PermissionChecker`], which apply uses too.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_auth::CallUser;
use kvorum_member::apply::{ReadView, RequestError};
use kvorum_member::auth::PermissionChecker;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_runtime::MemberHandle;
use kvorum_transport::{Call, ReplySink, Turn};

use super::caller::{auth_token, identify_caller};
use super::{GrpcApi, audit, to_grpc_status};

/// Whether the call's token was issued by a log entry that this member has not applied yet.
pub(super) fn is_token_newer_than_applied(member: &MemberHandle, call: &Call) -> bool {
    auth_token(call).is_some_and(|token| {
        let applied = member.with_read_view(|view| view.applied);
        member.authenticator().is_token_newer_than(token, applied)
    })
}

/// The name under which the caller shares the pool for heavy reads.
pub(super) fn user_name(member: &MemberHandle, call: &Call) -> Option<String> {
    let user = member
        .with_read_view(|view| identify_caller(member, call, view))
        .ok()?;
    Some(user.principal().name.to_owned())
}

/// Checks the caller's permissions against the newest view. Returns the user, for later checks of the same
/// call.
pub(super) fn authorize(
    member: &MemberHandle,
    call: &Call,
    check: impl FnOnce(PermissionChecker<'_>) -> Result<(), RequestError>,
) -> Result<CallUser, RequestError> {
    member
        .with_read_view(|view| {
            let (user, store) = (identify_caller(member, call, view)?, &view.cluster.auth);
            check(store.permission_checker(user.principal()))?;
            Ok(user.exempt_from_future_revision_checks(store))
        })
        .inspect_err(|error| audit::record_if_denied(member, call, &[], *error))
}

/// Checks the caller's read permission against the view that will be read.
pub(super) fn authorize_read(
    member: &MemberHandle,
    call: &Call,
    view: &ReadView,
    check: impl FnOnce(PermissionChecker<'_>) -> Result<(), RequestError>,
) -> Result<(), RequestError> {
    let store = &view.cluster.auth;
    if !store.status().enabled {
        return Ok(());
    }
    let user = identify_caller(member, call, view)?;
    check(store.permission_checker(user.principal()))?;
    // A JWT from a later revision shows that this view lacks changes to permissions.
    if user.principal().revision > store.status().revision {
        return Err(RequestError::AuthOldRevision);
    }
    Ok(())
}

/// Proposes a request in the caller's name. `message` has the client's bytes if they can go into the log unchanged.
///
/// A request that apply would deny is refused here, so it costs no disk space and cannot raise the `NOSPACE` alarm.
pub(super) fn authorize_and_propose(
    api: &Arc<GrpcApi>,
    turn: &mut Turn,
    call: Call,
    (payload, message): (&Payload, Option<&Bytes>),
    reply: ReplySink,
) {
    let member = &api.member;
    if let Ok(user) = authorize_proposal(member, &call, payload) {
        match member.try_admit(payload) {
            Ok(Some(write)) => {
                return member.propose(turn, user.principal(), (write, message), reply);
            }
            Err(refusal) => return reply.send(Err(refusal)),
            Ok(None) => {}
        }
    }
    propose_from_task(api, call, payload.clone(), reply);
}

/// Continues with a request that has to wait for a permission or for memory.
#[cold]
fn propose_from_task(api: &GrpcApi, call: Call, payload: Payload, reply: ReplySink) {
    let (member, canceled) = (api.member.clone(), reply.closed());
    api.tasks.spawn(async move {
        let key = audit::first_key(&payload).map_or(&[][..], |key| key);
        let authorize = || {
            authorize_proposal(&member, &call, &payload)
                .map_err(|error| audit::deny(&member, &call, key, error))
        };
        let checked = async {
            if authorize_proposal(&member, &call, &payload).is_err() {
                // The permission may have just been granted through another member.
                member.wait_for_read_index().await.map_err(to_grpc_status)?;
                authorize()?;
            }
            let write = member.admit(&payload).await?;
            // Apply rejects a user who was identified before the latest change to permissions.
            Ok((authorize()?, write))
        };
        tokio::select! {
            biased;
            () = canceled => {}
            checked = checked => match checked {
                Ok((user, write)) => member.run_in_new_turn(|turn| {
                    member.propose(turn, user.principal(), (write, None), reply);
                }),
                Err(refusal) => reply.send(Err(refusal)),
            },
        }
    });
}

/// Checks a proposal's permissions as apply will, except for the keys of leases, which views do not have.
pub(super) fn authorize_proposal(
    member: &MemberHandle,
    call: &Call,
    payload: &Payload,
) -> Result<CallUser, RequestError> {
    member.with_read_view(|view| {
        let user = identify_caller(member, call, view)?;
        let access = view.cluster.auth.permission_checker(user.principal());
        if let Err(denied) = access.check_request(payload, None) {
            // As at apply time, an active alarm's error takes precedence over a permission error.
            kvorum_member::apply::check_alarms(&view.cluster.alarms, payload)?;
            return Err(denied);
        }
        Ok(user)
    })
}

/// Continues a call in a turn of its own, once this member has applied everything that is committed now.
pub(super) fn resume_after_catching_up(
    api: &Arc<GrpcApi>,
    reply: ReplySink,
    resume: impl FnOnce(&Arc<GrpcApi>, &mut Turn, ReplySink) + Send + 'static,
) {
    let task = Arc::clone(api);
    api.tasks.spawn(async move {
        match task.member.wait_for_read_index().await {
            Ok(()) => task
                .member
                .run_in_new_turn(|turn| resume(&task, turn, reply)),
            Err(error) => reply.send(Err(to_grpc_status(error))),
        }
    });
}
