//! Finds out who makes a call.

use kvorum_auth::{CallCredentials, CallUser};
use kvorum_member::apply::{ReadView, RequestError};
use kvorum_runtime::MemberHandle;
use kvorum_transport::Call;

pub(super) fn auth_token(call: &Call) -> Option<&[u8]> {
    let metadata = &call.metadata;
    metadata
        .get_bytes("token")
        .or_else(|| metadata.get_bytes("authorization"))
}

pub(super) fn identify_caller(
    member: &MemberHandle,
    call: &Call,
    view: &ReadView,
) -> Result<CallUser, RequestError> {
    let credentials = CallCredentials {
        token: auth_token(call),
        certificate_name: call.peer.certificate_name.as_deref(),
    };
    member
        .authenticator()
        .identify_user(credentials, &view.cluster.auth)
}

/// Passes on the caller's name for display: that of the user, else that of the certificate, else an empty one.
pub(super) fn with_name(member: &MemberHandle, call: &Call, show: impl FnOnce(&str)) {
    let user = auth_token(call).and_then(|_| {
        member
            .with_read_view(|view| identify_caller(member, call, view))
            .ok()
    });
    let name = user
        .as_ref()
        .map(|user| user.principal().name)
        .filter(|name| !name.is_empty());
    show(
        name.or(call.peer.certificate_name.as_deref())
            .unwrap_or_default(),
    );
}
