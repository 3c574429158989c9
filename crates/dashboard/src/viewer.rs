//! The user behind a dashboard API call, and what that user may see.
//!
//! The dashboard shows nothing that gRPC on the same port would deny: the same authenticator identifies the
//! caller, and the same [`PermissionChecker`] checks run against the view being read.

use std::time::Duration;

use kvorum_auth::{CallCredentials, CallUser};
use kvorum_insight::{KeyInterval, KeySpanSet, key_spans_readable_by};
use kvorum_member::apply::{ReadView, RequestError};
use kvorum_member::auth::PermissionChecker;
use kvorum_proto::grpc::SOLE_ENDPOINT_KEY;
use kvorum_runtime::{MemberHandle, errors};
use kvorum_transport::{CallContext, Code, InProcessCaller, Metadata, ReadinessGate, Status};
use prost::Message;
use tokio::time::timeout;

/// How long a dashboard read waits for the leader before falling back to local state.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct DashboardUserContext {
    pub(crate) member: MemberHandle,
    pub(crate) view: ReadView,
    user: CallUser,
    /// Until gRPC is served, the view may predate the log entry that enabled authentication.
    is_serving: bool,
    caller: InProcessCaller,
    context: CallContext,
}

impl DashboardUserContext {
    pub(crate) fn new(
        member: &MemberHandle,
        caller: &InProcessCaller,
        gate: &ReadinessGate,
        context: CallContext,
    ) -> Result<Self, Status> {
        let mut viewer = Self {
            member: member.clone(),
            is_serving: gate.is_open(),
            view: member.read_view(),
            user: CallUser::default(),
            caller: caller.clone(),
            context,
        };
        viewer.user = viewer.authenticate().map_err(to_dashboard_status)?;
        Ok(viewer)
    }

    /// Switches to the latest view. Returns whether a quorum has confirmed that it is current.
    pub(crate) async fn refresh_read_view_with_quorum_check(&mut self) -> Result<bool, Status> {
        self.check_access(|it| it.check_identified())?;
        let is_current = self.member.has_leader()
            && matches!(
                timeout(LEADER_TIMEOUT, self.member.wait_for_read_index()).await,
                Ok(Ok(()))
            );
        self.view = self.member.read_view();
        self.user = self.authenticate().map_err(to_dashboard_status)?;
        Ok(is_current)
    }

    /// The user name; empty for an anonymous caller, and for a certificate that names no user.
    pub(crate) fn name(&self) -> &str {
        let name = self.user.principal().name;
        self.view.cluster.auth.user(name).map_or("", |_| name)
    }

    /// Applies a check of the user alone, which also works on a learner.
    pub(crate) fn check_access(
        &self,
        check: fn(PermissionChecker<'_>) -> Result<(), RequestError>,
    ) -> Result<(), Status> {
        check(self.permission_checker()?).map_err(to_dashboard_status)
    }

    /// Applies the same access check as `MemberList` and `LeaseTimeToLive`.
    pub(crate) fn check_identified(&self) -> Result<(), Status> {
        if self.member.condition().refuses_as_learner() && !self.member.is_on_trial() {
            return Err(to_dashboard_status(RequestError::NotSupportedForLearner));
        }
        self.check_access(|it| it.check_identified())
    }

    pub(crate) fn check_root(&self) -> Result<(), Status> {
        self.check_identified()?;
        self.check_access(|it| it.check_root())
    }

    pub(crate) fn may_read_all_keys(&self) -> bool {
        // No key is empty, so a permission for all keys may start at the zero byte.
        let all = KeyInterval::starting_at(&[0]);
        self.readable_key_spans(&all)
            .is_ok_and(|spans| spans.ranges() == [all])
    }

    /// The keys with this prefix that the user may read. Fails if there are none.
    pub(crate) fn readable_under(&self, prefix: &[u8]) -> Result<KeySpanSet, Status> {
        self.readable_key_spans(&KeyInterval::prefix(prefix))
    }

    /// The keys in `bounds` that the user may read. Fails if there are none.
    pub(crate) fn readable_key_spans(&self, bounds: &KeyInterval) -> Result<KeySpanSet, Status> {
        self.check_access(|it| it.check_identified())?;
        let spans =
            key_spans_readable_by(&self.view.cluster.auth, self.user.principal()).intersect(bounds);
        if spans.ranges().is_empty() {
            return Err(to_dashboard_status(RequestError::PermissionDenied));
        }
        Ok(spans)
    }

    /// Calls a gRPC method with the user's credentials.
    pub(crate) async fn call_grpc<R: Message + Default>(
        &self,
        path: &str,
        request: impl Message,
    ) -> Result<R, Status> {
        let mut context = self.context.clone();
        let token = (self.context.metadata.get_str("token")).map(|it| ("token", it));
        let pairs = Vec::from_iter(token.into_iter().chain([(SOLE_ENDPOINT_KEY, "true")]));
        context.metadata = Metadata::from_pairs(&pairs);
        let reply = self
            .caller
            .call(path, context, request.encode_to_vec().into())
            .await?;
        R::decode(reply).map_err(|error| Status::new(Code::Internal, error.to_string()))
    }

    fn authenticate(&self) -> Result<CallUser, RequestError> {
        let store = &self.view.cluster.auth;
        let credentials = CallCredentials {
            token: self.context.metadata.get_bytes("token"),
            certificate_name: self.context.peer.certificate_name.as_deref(),
        };
        let user = self
            .member
            .authenticator()
            .identify_user(credentials, store)?;
        // A JWT from another revision: either it or this view lacks changes to permissions.
        if !user.is_anonymous() && user.principal().revision != store.status().revision {
            return Err(RequestError::AuthOldRevision);
        }
        Ok(user)
    }

    fn permission_checker(&self) -> Result<PermissionChecker<'_>, Status> {
        if !self.is_serving {
            return Err(Status::new(
                Code::Unavailable,
                "this member is not serving yet: it has not reached a quorum since it started",
            ));
        }
        Ok(self
            .view
            .cluster
            .auth
            .permission_checker(self.user.principal()))
    }
}

/// Converts a request error for the dashboard, keeping the gRPC message. Errors that a login would fix map to
/// `Unauthenticated`, which makes the page offer one.
pub(crate) fn to_dashboard_status(error: impl Into<RequestError>) -> Status {
    match error.into() {
        error @ (RequestError::UserEmpty
        | RequestError::UserNotFound
        | RequestError::AuthOldRevision) => {
            Status::new(Code::Unauthenticated, errors::error_message(error))
        }
        error => errors::to_grpc_status(error),
    }
}
