//! Maps request errors to etcd's gRPC codes and messages.
//!
//! Client libraries recognize errors by their message, so it must match byte for byte.
//! Source: v3.7.1 `api/v3rpc/rpctypes/error.go`, `server/etcdserver/api/v3rpc/util.go`.

use kvorum_member::apply::RequestError;

use kvorum_storage::segment::SegmentDamage;
use kvorum_transport::{Code, Status};

/// Returns the gRPC status that etcd sends for this error.
#[must_use]
pub fn to_grpc_status(error: RequestError) -> Status {
    let (code, text) = grpc_code_and_message(error);
    Status::new(code, text)
}

/// Returns etcd's error message without the gRPC code, for embedding in a response.
#[must_use]
pub fn error_message(error: RequestError) -> &'static str {
    grpc_code_and_message(error).1
}

/// The `cancel_reason` of a watcher that ends with this error. Go clients compare it with their own form of the status.
#[must_use]
pub fn cancel_reason(error: RequestError) -> String {
    let (code, text) = grpc_code_and_message(error);
    format!("rpc error: code = {} desc = {text}", code.name())
}

/// The status for a transaction that is nested too deeply even to be decoded; `None` for any other decoding error.
#[must_use]
pub fn txn_nesting_status(error: &prost::DecodeError) -> Option<Status> {
    // The decoder tells its reason, and the fields that it was in, only as text.
    let text = error.to_string();
    (text.contains("RequestOp.request") && text.ends_with("recursion limit reached"))
        .then(|| to_grpc_status(RequestError::TooManyOps))
}

/// Stops the member, because one with a corrupt file must not respond.
///
/// # Panics
///
/// Always. A panic on any of its threads stops a member.
#[track_caller]
pub fn stop_on_damage(damage: SegmentDamage) -> ! {
    damage.stop_member()
}

fn grpc_code_and_message(error: RequestError) -> (Code, &'static str) {
    use Code::*;
    use RequestError as E;
    match error {
        E::EmptyKey => (InvalidArgument, "etcdserver: key is not provided"),
        E::KeyNotFound => (InvalidArgument, "etcdserver: key not found"),
        E::ValueProvided => (InvalidArgument, "etcdserver: value is provided"),
        E::LeaseProvided => (InvalidArgument, "etcdserver: lease is provided"),
        E::TooManyOps => (
            InvalidArgument,
            "etcdserver: too many operations in txn request",
        ),
        E::DuplicateKey => (
            InvalidArgument,
            "etcdserver: duplicate key given in txn request",
        ),
        E::InvalidClientApiVersion => (InvalidArgument, "etcdserver: invalid client api version"),
        E::InvalidSortOption => (InvalidArgument, "etcdserver: invalid sort option"),
        E::Compacted { .. } => (
            OutOfRange,
            "etcdserver: mvcc: required revision has been compacted",
        ),
        E::FutureRevision { .. } => (
            OutOfRange,
            "etcdserver: mvcc: required revision is a future revision",
        ),
        // Stored data is corrupt, which is fatal.
        E::Damaged(damage) => stop_on_damage(damage),
        E::NoSpace => (
            ResourceExhausted,
            "etcdserver: mvcc: database space exceeded",
        ),
        E::LeaseNotFound => (NotFound, "etcdserver: requested lease not found"),
        E::LeaseExist => (FailedPrecondition, "etcdserver: lease already exists"),
        E::LeaseTtlTooLarge => (OutOfRange, "etcdserver: too large lease TTL"),
        E::MemberExist => (FailedPrecondition, "etcdserver: member ID already exist"),
        E::PeerUrlExist => (FailedPrecondition, "etcdserver: Peer URLs already exists"),
        // etcd maps these two errors to plain Go errors, so clients see them as Unknown.
        E::MemberNotEnoughStarted => (
            Unknown,
            "etcdserver: re-configuration failed due to not enough started members",
        ),
        E::TooManyRequests => (Unknown, "etcdserver: too many requests"),
        E::MemberBadUrls => (InvalidArgument, "etcdserver: given member URLs are invalid"),
        E::MemberNotFound => (NotFound, "etcdserver: member not found"),
        E::MemberNotLearner => (
            FailedPrecondition,
            "etcdserver: can only promote a learner member",
        ),
        E::LearnerNotReady => (
            FailedPrecondition,
            "etcdserver: can only promote a learner member which is in sync with leader",
        ),
        E::TooManyLearners => (
            FailedPrecondition,
            "etcdserver: too many learner members in cluster",
        ),
        E::Unhealthy => (Unavailable, "etcdserver: unhealthy cluster"),
        E::RequestTooLarge => (InvalidArgument, "etcdserver: request is too large"),
        E::UserEmpty => (InvalidArgument, "etcdserver: user name is empty"),
        E::PermissionDenied => (PermissionDenied, "etcdserver: permission denied"),
        E::AuthNotEnabled => (
            FailedPrecondition,
            "etcdserver: authentication is not enabled",
        ),
        E::InvalidAuthToken => (Unauthenticated, "etcdserver: invalid auth token"),
        E::AuthOldRevision => (InvalidArgument, "etcdserver: revision of auth store is old"),
        E::AuthFailed => (
            InvalidArgument,
            "etcdserver: authentication failed, invalid user ID or password",
        ),
        E::NoPasswordUser => (
            Unknown,
            "auth: authentication failed, password was given for no password user",
        ),
        E::PasswordTooLong => (Unknown, "bcrypt: password length exceeds 72 bytes"),
        E::VerifyOnlyKey => (
            Unknown,
            "auth: token signing attempted with verify-only key",
        ),
        E::RootUserNotExist => (FailedPrecondition, "etcdserver: root user does not exist"),
        E::RootRoleNotExist => (
            FailedPrecondition,
            "etcdserver: root user does not have root role",
        ),
        E::UserNotFound => (FailedPrecondition, "etcdserver: user name not found"),
        E::UserAlreadyExist => (FailedPrecondition, "etcdserver: user name already exists"),
        E::RoleEmpty => (InvalidArgument, "etcdserver: role name is empty"),
        E::RoleNotFound => (FailedPrecondition, "etcdserver: role name not found"),
        E::RoleAlreadyExist => (FailedPrecondition, "etcdserver: role name already exists"),
        E::RoleNotGranted => (
            FailedPrecondition,
            "etcdserver: role is not granted to the user",
        ),
        E::PermissionNotGiven => (InvalidArgument, "etcdserver: permission not given"),
        E::PermissionNotGranted => (
            FailedPrecondition,
            "etcdserver: permission is not granted to the role",
        ),
        E::InvalidAuthManagement => (InvalidArgument, "etcdserver: invalid auth management"),
        E::NoLeader => (Unavailable, "etcdserver: no leader"),
        E::NotLeader => (FailedPrecondition, "etcdserver: not leader"),
        // With this text, clients repeat even a write on their next endpoint.
        // Source: etcd v3.7.1 `client/v3/retry.go`, `isSafeRetryMutableRPC`.
        E::DiskStalled => (Unavailable, "there is no connection available"),
        E::LeaderChanged => (Unavailable, "etcdserver: leader changed"),
        E::Stopped => (Unavailable, "etcdserver: server stopped"),
        E::Timeout => (Unavailable, "etcdserver: request timed out"),
        E::TimeoutDueToLeaderFail => (
            Unavailable,
            "etcdserver: request timed out, possibly due to previous leader failure",
        ),
        E::TimeoutDueToConnectionLost => (
            Unavailable,
            "etcdserver: request timed out, possibly due to connection lost",
        ),
        E::TimeoutLeaderTransfer => (
            Unknown,
            "etcdserver: request timed out, leader transfer took too long",
        ),
        E::Corrupt => (DataLoss, "etcdserver: corrupt cluster"),
        E::NotSupportedForLearner => (
            FailedPrecondition,
            "etcdserver: rpc not supported for learner",
        ),
        E::BadLeaderTransferee => (FailedPrecondition, "etcdserver: bad leader transferee"),
        E::WrongDowngradeVersionFormat => (
            InvalidArgument,
            "etcdserver: wrong downgrade target version format",
        ),
        E::InvalidDowngradeTargetVersion => (
            InvalidArgument,
            "etcdserver: invalid downgrade target version",
        ),
        E::ClusterVersionUnavailable => (
            FailedPrecondition,
            "etcdserver: cluster version not found during downgrade",
        ),
        E::DowngradeInProcess => (
            FailedPrecondition,
            "etcdserver: cluster has a downgrade job in progress",
        ),
        E::UnknownMethod | E::MalformedMembershipChange | E::UnexpectedResponse => {
            (Unknown, "etcdserver: unknown method")
        }
    }
}
