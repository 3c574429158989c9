//! Identifies the caller and checks permissions before a request is executed or proposed.
//!
//! The rules themselves are in [`Access`], which apply uses too.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_auth::{CallUser, Credentials};
use kvorum_member::apply::{ReadView, RequestError};
use kvorum_member::auth::Access;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_runtime::Member;
use kvorum_transport::{Call, ReplySink, Turn};

use super::{Api, status};

pub(super) fn token(call: &Call) -> Option<&[u8]> {
    let metadata = &call.metadata;
    metadata
        .bytes("token")
        .or_else(|| metadata.bytes("authorization"))
}

/// Whether the call's token was issued by a log entry that this member has not applied yet.
pub(super) fn is_token_ahead(member: &Member, call: &Call) -> bool {
    token(call).is_some_and(|token| {
        let applied = member.look(|view| view.applied);
        member.authenticator().is_token_ahead(token, applied)
    })
}

fn identify(member: &Member, call: &Call, view: &ReadView) -> Result<CallUser, RequestError> {
    let credentials = Credentials {
        token: token(call),
        certificate_name: call.peer.certificate_name.as_deref(),
    };
    member
        .authenticator()
        .identify(credentials, &view.cluster.auth)
}

/// Checks the caller against the newest view. Returns the user, for later checks of the same call.
pub(super) fn authorize(
    member: &Member,
    call: &Call,
    check: impl FnOnce(Access<'_>) -> Result<(), RequestError>,
) -> Result<CallUser, RequestError> {
    member.look(|view| {
        let (user, store) = (identify(member, call, view)?, &view.cluster.auth);
        check(store.access(user.principal()))?;
        Ok(user.lasting(store))
    })
}

/// Checks a read against the view that it is going to read.
pub(super) fn authorize_read(
    member: &Member,
    call: &Call,
    view: &ReadView,
    check: impl FnOnce(Access<'_>) -> Result<(), RequestError>,
) -> Result<(), RequestError> {
    let store = &view.cluster.auth;
    if !store.status().enabled {
        return Ok(());
    }
    let user = identify(member, call, view)?;
    check(store.access(user.principal()))?;
    // A JWT from a later revision shows that this view lacks changes to permissions.
    if user.principal().revision > store.status().revision {
        return Err(RequestError::AuthOldRevision);
    }
    Ok(())
}

/// Proposes a request in the caller's name. `message` has the client's bytes if they can go into the log unchanged.
///
/// A request that apply would deny is refused here, so it costs no disk space and cannot raise the `NOSPACE` alarm.
pub(super) fn propose(
    api: &Arc<Api>,
    turn: &mut Turn,
    call: Call,
    (payload, message): (&Payload, Option<&Bytes>),
    reply: ReplySink,
) {
    let limit = api.limits.request_bytes_max;
    if let Ok(user) = authorize_proposal(&api.member, &call, payload) {
        return api
            .member
            .propose(turn, user.principal(), (payload, message), limit, reply);
    }
    // The permission may have been granted a moment ago through another member.
    let payload = payload.clone();
    after_catching_up(
        api,
        reply,
        move |api, turn, reply| match authorize_proposal(&api.member, &call, &payload) {
            Ok(user) => api
                .member
                .propose(turn, user.principal(), (&payload, None), limit, reply),
            Err(error) => reply.send(Err(status(error))),
        },
    );
}

/// Checks a proposal as apply will, except for the keys of leases, which views do not have.
pub(super) fn authorize_proposal(
    member: &Member,
    call: &Call,
    payload: &Payload,
) -> Result<CallUser, RequestError> {
    member.look(|view| {
        let user = identify(member, call, view)?;
        let access = view.cluster.auth.access(user.principal());
        if let Err(denied) = access.check_request(payload, None) {
            // As at apply, the error of an alarm comes first.
            kvorum_member::apply::check_alarms(&view.cluster.alarms, payload)?;
            return Err(denied);
        }
        Ok(user)
    })
}

/// Continues a call in a turn of its own, once this member has applied everything that is committed now.
pub(super) fn after_catching_up(
    api: &Arc<Api>,
    reply: ReplySink,
    resume: impl FnOnce(&Arc<Api>, &mut Turn, ReplySink) + Send + 'static,
) {
    let task = Arc::clone(api);
    api.runtime.spawn(async move {
        match task.member.confirm_read().await {
            Ok(()) => task.member.in_turn(|turn| resume(&task, turn, reply)),
            Err(error) => reply.send(Err(status(error))),
        }
    });
}
