//! Checks the caller's permissions before a request is executed or proposed.
//!
//! The rules themselves are in [`PermissionChecker`], which apply uses too.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_auth::CallUser;
use kvorum_member::apply::{ReadView, RequestError};
use kvorum_member::auth::PermissionChecker;
use kvorum_member::quota::{copied_value_bytes, request_cost};
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_runtime::MemberHandle;
use kvorum_transport::{Call, ReplySink, Status, Turn};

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
    let limit = api.limits.request_bytes_max;
    if let Ok(user) = authorize_proposal(&api.member, &call, payload) {
        if !api.member.memory().admits_write(|| request_cost(payload)) {
            return propose_when_memory_allows(api, call, payload.clone(), reply);
        }
        if let Err(exceeded) = check_size_limits(api, payload) {
            return reply.send(Err(exceeded));
        }
        return api
            .member
            .propose(turn, user.principal(), (payload, message), limit, reply);
    }
    // Catch up with the log before denying the request: the permission may have just been granted through
    // another member.
    let payload = payload.clone();
    resume_after_catching_up(api, reply, move |api, turn, reply| {
        propose_unless_denied(api, turn, &call, &payload, reply);
    });
}

#[inline]
fn check_size_limits(api: &GrpcApi, payload: &Payload) -> Result<(), Status> {
    // One revision stays in memory until it is complete, however small its request was.
    if let Payload::Txn(txn) = payload {
        let value_bytes = |key: &[u8]| {
            let pair = api
                .member
                .with_read_view(|view| view.keys.key_metadata(key));
            pair.map_or(0, |pair| pair.stored_bytes())
        };
        let copied = copied_value_bytes(txn, &value_bytes);
        if copied > api.limits.request_bytes_max as u64
            && copied > api.member.memory().plan().copied_bytes_max()
        {
            return Err(to_grpc_status(RequestError::RequestTooLarge));
        }
    }
    api.member.admit_to_prefix_quotas(payload)
}

#[cold]
fn propose_when_memory_allows(api: &Arc<GrpcApi>, call: Call, payload: Payload, reply: ReplySink) {
    let (task, canceled) = (Arc::clone(api), reply.closed());
    api.tasks.spawn(async move {
        let admitted = tokio::select! {
            biased;
            () = canceled => return,
            admitted = task.member.memory().wait_to_write(request_cost(&payload)) => admitted,
        };
        match admitted {
            Ok(()) => task
                .member
                .run_in_new_turn(|turn| propose_unless_denied(&task, turn, &call, &payload, reply)),
            Err(error) => reply.send(Err(to_grpc_status(error))),
        }
    });
}

fn propose_unless_denied(
    api: &GrpcApi,
    turn: &mut Turn,
    call: &Call,
    payload: &Payload,
    reply: ReplySink,
) {
    let limit = api.limits.request_bytes_max;
    match authorize_proposal(&api.member, call, payload) {
        Ok(user) => match check_size_limits(api, payload) {
            Ok(()) => api
                .member
                .propose(turn, user.principal(), (payload, None), limit, reply),
            Err(exceeded) => reply.send(Err(exceeded)),
        },
        Err(error) => reply.send(Err(audit::deny_proposal(&api.member, call, payload, error))),
    }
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
