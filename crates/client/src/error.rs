//! Client errors, worded as in etcd's client.

use std::fmt;

use kvorum_proto::etcdserverpb::WatchResponse;

/// Messages that etcd clients recognize and print without the gRPC code.
///
/// Source: v3.7.1 `api/v3rpc/rpctypes/error.go`, `errStringToError`.
const ETCD_ERROR_MESSAGES: [&str; 63] = [
    "etcdserver: key is not provided",
    "etcdserver: key not found",
    "etcdserver: value is provided",
    "etcdserver: lease is provided",
    "etcdserver: too many operations in txn request",
    "etcdserver: duplicate key given in txn request",
    "etcdserver: invalid client api version",
    "etcdserver: invalid sort option",
    "etcdserver: mvcc: required revision has been compacted",
    "etcdserver: mvcc: required revision is a future revision",
    "etcdserver: mvcc: database space exceeded",
    "etcdserver: requested lease not found",
    "etcdserver: lease already exists",
    "etcdserver: too large lease TTL",
    "etcdserver: watch canceled",
    "etcdserver: member ID already exist",
    "etcdserver: Peer URLs already exists",
    "etcdserver: re-configuration failed due to not enough started members",
    "etcdserver: given member URLs are invalid",
    "etcdserver: member not found",
    "etcdserver: can only promote a learner member",
    "etcdserver: can only promote a learner member which is in sync with leader",
    "etcdserver: too many learner members in cluster",
    "etcdserver: cluster ID mismatch",
    "etcdserver: request is too large",
    "etcdserver: too many requests",
    "etcdserver: root user does not exist",
    "etcdserver: root user does not have root role",
    "etcdserver: user name already exists",
    "etcdserver: user name is empty",
    "etcdserver: user name not found",
    "etcdserver: role name already exists",
    "etcdserver: role name not found",
    "etcdserver: role name is empty",
    "etcdserver: authentication failed, invalid user ID or password",
    "etcdserver: permission not given",
    "etcdserver: permission denied",
    "etcdserver: role is not granted to the user",
    "etcdserver: permission is not granted to the role",
    "etcdserver: authentication is not enabled",
    "etcdserver: invalid auth token",
    "etcdserver: invalid auth management",
    "etcdserver: revision of auth store is old",
    "etcdserver: no leader",
    "etcdserver: not leader",
    "etcdserver: leader changed",
    "etcdserver: not capable",
    "etcdserver: server stopped",
    "etcdserver: request timed out",
    "etcdserver: request timed out, possibly due to previous leader failure",
    "etcdserver: request timed out, possibly due to connection lost",
    "etcdserver: request timed out, waiting for the applied index took too long",
    "etcdserver: unhealthy cluster",
    "etcdserver: corrupt cluster",
    "etcdserver: rpc not supported for learner",
    "etcdserver: bad leader transferee",
    "etcdserver: wrong downgrade target version format",
    "etcdserver: invalid downgrade target version",
    "etcdserver: cluster version not found during downgrade",
    "etcdserver: cluster has a downgrade job in progress",
    "etcdserver: no inflight downgrade job",
    "etcdserver: request canceled",
    "etcdserver: context deadline exceeded",
];

pub(crate) const NO_LEADER: &str = "etcdserver: no leader";
pub(crate) const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
/// The server's error for an auth token that predates the latest change to users or roles.
pub(crate) const OLD_AUTH_REVISION: &str = "etcdserver: revision of auth store is old";
/// The server's error for a call without a token while authentication is enabled.
pub(crate) const NO_USER: &str = "etcdserver: user name is empty";
pub(crate) const AUTH_NOT_ENABLED: &str = "etcdserver: authentication is not enabled";
pub(crate) const NOT_FOR_LEARNER: &str = "etcdserver: rpc not supported for learner";
/// Sent by a member that has not found its cluster yet. Nothing was executed, so even writes can be retried.
/// Source: v3.7.1 `client/v3/retry.go`, `isSafeRetryMutableRPC`.
pub(crate) const NO_CONNECTION: &str = "there is no connection available";

/// A gRPC error from the server or the transport.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// gRPC code.
    pub code: Code,
    /// Error message.
    pub message: String,
}

impl Status {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }

    /// Whether this is one of etcd's well-known errors, which are printed without the code.
    pub fn is_etcd_error(&self) -> bool {
        ETCD_ERROR_MESSAGES.contains(&self.message.as_str())
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_etcd_error() {
            return f.write_str(&self.message);
        }
        write!(f, "rpc error: code = {} desc = {}", self.code, self.message)
    }
}

impl std::error::Error for Status {}

/// A gRPC status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Code(pub u32);

impl Code {
    /// The call succeeded.
    pub const OK: Code = Code(0);
    /// The caller canceled the call.
    pub const CANCELED: Code = Code(1);
    /// An error to which no other gRPC status code applies.
    pub const UNKNOWN: Code = Code(2);
    /// The call timed out.
    pub const DEADLINE_EXCEEDED: Code = Code(4);
    /// The requested entity does not exist.
    pub const NOT_FOUND: Code = Code(5);
    /// The caller lacks permission.
    pub const PERMISSION_DENIED: Code = Code(7);
    /// The call exceeded a quota, a rate limit or a message size limit.
    pub const RESOURCE_EXHAUSTED: Code = Code(8);
    /// The cluster's state does not allow the operation.
    pub const FAILED_PRECONDITION: Code = Code(9);
    /// An internal error or protocol violation.
    pub const INTERNAL: Code = Code(13);
    /// The service is temporarily unavailable.
    pub const UNAVAILABLE: Code = Code(14);
    /// The caller has no valid credentials.
    pub const UNAUTHENTICATED: Code = Code(16);
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match kvorum_proto::grpc::Code::ALL.get(self.0 as usize) {
            Some(known) => f.write_str(known.name()),
            None => write!(f, "Code({})", self.0),
        }
    }
}

/// An error returned by the client.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Error {
    /// The server rejected the request, or the connection broke after it was sent.
    #[error(transparent)]
    Status(#[from] Status),
    /// The call timed out.
    #[error("context deadline exceeded")]
    DeadlineExceeded {
        /// The method that was called, as `/package.Service/Method`.
        method: &'static str,
        /// The endpoints that were tried, separated by commas.
        endpoints: String,
        /// The last connection error or refusal, or `None` if an endpoint was reached but did not respond.
        reason: Option<String>,
    },
    /// The list of endpoints is empty.
    #[error("etcdclient: no available endpoints")]
    NoEndpoints,
    /// An endpoint cannot be parsed.
    #[error("invalid endpoint {endpoint:?}: {reason}")]
    BadEndpoint {
        /// The endpoint as configured.
        endpoint: String,
        /// Why the endpoint is invalid.
        reason: String,
    },
    /// The TLS configuration is invalid: an unusable file, or a certificate without a key.
    #[error("{0}")]
    Tls(String),
    /// An HTTP request failed.
    #[error("failed to fetch {url}: {reason}")]
    Page {
        /// The requested URL.
        url: String,
        /// Why the request failed.
        reason: String,
    },
    /// A DNS lookup failed.
    #[error("{0}")]
    Discovery(String),
    /// The server canceled a watch. The response has the reason and the compact revision.
    #[error("{}", watch_canceled_message(.0))]
    WatchCanceled(Box<WatchResponse>),
    /// The session's lease expired while waiting for a lock or an election.
    #[error("mutex: session is expired")]
    SessionExpired,
    /// `proclaim` was called by a candidate that is not the leader.
    #[error("election: not leader")]
    NotLeader,
    /// The server's response violates the protocol.
    #[error("invalid response from server: {0}")]
    Protocol(&'static str),
}

impl Error {
    /// Returns the gRPC status, if any.
    pub fn status(&self) -> Option<&Status> {
        match self {
            Error::Status(status) => Some(status),
            _ => None,
        }
    }

    /// Whether a read has named a revision that is compacted.
    pub fn is_compacted(&self) -> bool {
        self.has_status_message("etcdserver: mvcc: required revision has been compacted")
    }

    /// Whether the server has found no user in a call that needs one.
    pub fn is_anonymous(&self) -> bool {
        self.has_status_message(NO_USER)
    }

    /// Whether this is a gRPC status with exactly this message.
    pub fn has_status_message(&self, text: &str) -> bool {
        self.status().is_some_and(|status| status.message == text)
    }

    /// Whether either side has refused a message for its size, or for its number of operations.
    pub(crate) fn is_too_large(&self) -> bool {
        self.has_status_message("etcdserver: request is too large")
            || self.has_status_message("etcdserver: too many operations in txn request")
            || self.status().is_some_and(|it| {
                it.code == Code::RESOURCE_EXHAUSTED && it.message.contains("larger than max")
            })
    }
}

/// Formats the error of a canceled watch. If creation failed, this is the server's reason verbatim.
///
/// Source: v3.7.1 `client/v3/watch.go`, `WatchResponse.Err` and `addSubstream`.
fn watch_canceled_message(response: &WatchResponse) -> String {
    if response.compact_revision != 0 {
        return "etcdserver: mvcc: required revision has been compacted".to_owned();
    }
    if response.cancel_reason.is_empty() {
        return "etcdserver: mvcc: required revision is a future revision".to_owned();
    }
    if response.created {
        return response.cancel_reason.clone();
    }
    Status::new(Code::FAILED_PRECONDITION, &response.cancel_reason).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_status_prints_its_code_unless_it_is_an_etcd_error() {
        for (code, message, text) in [
            (Code::UNAVAILABLE, NO_LEADER, "etcdserver: no leader"),
            (Code::UNKNOWN, "x", "rpc error: code = Unknown desc = x"),
            (Code(77), "x", "rpc error: code = Code(77) desc = x"),
        ] {
            assert_eq!(Status::new(code, message).to_string(), text);
        }
    }

    #[test]
    fn canceled_watch_error_includes_the_reason() {
        let response = |compact_revision, cancel_reason: &str| {
            let response = WatchResponse {
                compact_revision,
                cancel_reason: cancel_reason.to_owned(),
                ..WatchResponse::default()
            };
            Error::WatchCanceled(Box::new(response)).to_string()
        };
        assert_eq!(
            response(7, ""),
            "etcdserver: mvcc: required revision has been compacted"
        );
        assert_eq!(
            response(0, ""),
            "etcdserver: mvcc: required revision is a future revision"
        );
        assert_eq!(
            response(0, "etcdserver: permission denied"),
            "etcdserver: permission denied"
        );
    }
}
