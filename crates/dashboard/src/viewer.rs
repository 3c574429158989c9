//! The user behind a call, and what that user may see.
//!
//! The dashboard shows nothing that gRPC on the same port would deny: the same authenticator identifies the
//! caller, and the same [`Access`] checks run against the view being read.

use std::sync::Arc;
use std::time::Duration;

use kvorum_auth::{CallUser, Credentials};
use kvorum_member::apply::{ReadView, RequestError};
use kvorum_member::auth::{Access, AuthStore, Principal};
use kvorum_runtime::{Member, errors};
use kvorum_transport::{CallContext, Caller, Code, Gate, HttpRequest, Metadata, Status};
use prost::Message;
use tokio::time::timeout;

use crate::span::{Span, Spans};

/// How long a read waits for the leader before falling back to local state.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Viewer {
    pub(crate) member: Member,
    pub(crate) view: ReadView,
    user: CallUser,
    /// Until gRPC is served, the view may predate the log entry that enabled authentication.
    is_serving: bool,
    caller: Caller,
    context: CallContext,
}

impl Viewer {
    pub(crate) fn identify(
        member: &Member,
        caller: &Caller,
        gate: &Gate,
        request: &HttpRequest,
    ) -> Result<Self, Status> {
        let token = request
            .header("authorization")
            .map(|token| ("token", token));
        let mut viewer = Self {
            member: member.clone(),
            is_serving: gate.is_open(),
            view: member.read_view(),
            user: CallUser::default(),
            caller: caller.clone(),
            context: CallContext {
                metadata: Metadata::from_pairs(token.as_slice()),
                deadline: None,
                peer: Arc::clone(&request.peer),
            },
        };
        viewer.user = viewer.authenticate().map_err(refusal)?;
        Ok(viewer)
    }

    /// Switches to the latest view. Returns whether a quorum has confirmed that it is current.
    pub(crate) async fn catch_up(&mut self) -> Result<bool, Status> {
        self.access()?.check_identified().map_err(refusal)?;
        let is_current = self.member.has_leader()
            && matches!(
                timeout(LEADER_TIMEOUT, self.member.confirm_read()).await,
                Ok(Ok(()))
            );
        self.view = self.member.read_view();
        self.user = self.authenticate().map_err(refusal)?;
        Ok(is_current)
    }

    /// Empty for an anonymous caller.
    pub(crate) fn name(&self) -> &str {
        self.user.principal().name
    }

    /// The check of `MemberList` and `LeaseTimeToLive`.
    pub(crate) fn check_identified(&self) -> Result<(), Status> {
        if self.member.is_learner() {
            return Err(refusal(RequestError::NotSupportedForLearner));
        }
        self.access()?.check_identified().map_err(refusal)
    }

    pub(crate) fn check_root(&self) -> Result<(), Status> {
        self.check_identified()?;
        self.access()?.check_root().map_err(refusal)
    }

    /// The keys in `bounds` that the user may read. Fails if there are none.
    pub(crate) fn readable(&self, bounds: &Span) -> Result<Spans, Status> {
        self.access()?.check_identified().map_err(refusal)?;
        let spans = readable_by(&self.view.cluster.auth, self.user.principal()).within(bounds);
        if spans.ranges().is_empty() {
            return Err(refusal(RequestError::PermissionDenied));
        }
        Ok(spans)
    }

    /// Calls a gRPC method with the user's credentials.
    pub(crate) async fn call<R: Message + Default>(
        &self,
        path: &str,
        request: impl Message,
    ) -> Result<R, Status> {
        let reply = self
            .caller
            .call(path, self.context.clone(), request.encode_to_vec().into())
            .await?;
        R::decode(reply).map_err(|error| Status::new(Code::Internal, error.to_string()))
    }

    fn authenticate(&self) -> Result<CallUser, RequestError> {
        let store = &self.view.cluster.auth;
        let credentials = Credentials {
            token: self.context.metadata.bytes("token"),
            certificate_name: self.context.peer.certificate_name.as_deref(),
        };
        let user = self.member.authenticator().identify(credentials, store)?;
        // A JWT from another revision: either it or this view lacks changes to permissions.
        if !user.is_anonymous() && user.principal().revision != store.status().revision {
            return Err(RequestError::AuthOldRevision);
        }
        Ok(user)
    }

    fn access(&self) -> Result<Access<'_>, Status> {
        if !self.is_serving {
            return Err(Status::new(
                Code::Unavailable,
                "this member has not reached a quorum since it started",
            ));
        }
        Ok(self.view.cluster.auth.access(self.user.principal()))
    }
}

/// All keys that a user may read. The user's roles only suggest ranges; [`Access`] decides on each.
pub(crate) fn readable_by(store: &AuthStore, principal: Principal<'_>) -> Spans {
    let roles = store
        .user(principal.name)
        .into_iter()
        .flat_map(|user| &user.roles);
    let granted = roles
        .flat_map(|role| {
            store
                .permissions(&String::from_utf8_lossy(role))
                .unwrap_or_default()
        })
        .map(|permission| Span::from_wire(&permission.key, &permission.range_end));
    let access = store.access(principal);
    Spans::new(
        granted
            .chain([Span::prefix(b"")])
            .filter(|span| access.check_read(&span.start, &span.end).is_ok()),
    )
}

/// Uses the gRPC message. Errors that a login would fix map to `Unauthenticated`, which makes the page offer
/// one.
pub(crate) fn refusal(error: impl Into<RequestError>) -> Status {
    match error.into() {
        error @ (RequestError::UserEmpty | RequestError::AuthOldRevision) => {
            Status::new(Code::Unauthenticated, errors::text(error))
        }
        error => errors::status(error),
    }
}
