//! Adds to the audit log what apply cannot see: denials, logins, and the callers of administrative methods.

use kvorum_insight::AuditedCall;
use kvorum_member::apply::RequestError;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_runtime::MemberHandle;
use kvorum_runtime::errors::to_grpc_status;
use kvorum_transport::{Call, Status};

use super::{caller, traffic};

/// Records a call that passed its permission check. It may still fail.
pub(super) fn record_allowed(member: &MemberHandle, call: &Call) {
    if member.insight().audit.is_some() {
        caller::with_name(member, call, |user| record(member, call, user, &[], None));
    }
}

/// Records `error` if it is about the caller's identity or permissions.
#[cold]
pub(super) fn record_if_denied(
    member: &MemberHandle,
    call: &Call,
    key: &[u8],
    error: RequestError,
) {
    use RequestError::{InvalidAuthToken, PermissionDenied, UserEmpty, UserNotFound};
    if !matches!(
        error,
        InvalidAuthToken | PermissionDenied | UserEmpty | UserNotFound
    ) {
        return;
    }
    traffic::count_denial(member, call, key);
    if member.insight().audit.is_some() {
        caller::with_name(member, call, |user| {
            record(member, call, user, key, Some(error));
        });
    }
}

/// Like [`record_if_denied`], and returns the status for the caller.
pub(super) fn deny(member: &MemberHandle, call: &Call, key: &[u8], error: RequestError) -> Status {
    record_if_denied(member, call, key, error);
    to_grpc_status(error)
}

pub(super) fn first_key(payload: &Payload) -> Option<&bytes::Bytes> {
    match payload {
        Payload::Put(put) => Some(&put.key),
        Payload::DeleteRange(delete) => Some(&delete.key),
        Payload::Txn(txn) => traffic::first_key(txn),
        _ => None,
    }
}

pub(super) fn record(
    member: &MemberHandle,
    call: &Call,
    user: &str,
    key: &[u8],
    error: Option<RequestError>,
) {
    if let Some(audit) = &member.insight().audit {
        audit.record_call(&AuditedCall {
            method: call.method.path.rsplit('/').next().unwrap_or_default(),
            user,
            address: call.peer.ip(),
            key,
            error: &error.map(|it| it.to_string()).unwrap_or_default(),
        });
    }
}
