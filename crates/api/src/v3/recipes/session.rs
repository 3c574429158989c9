//! The requests that make up a lock or election call, each with the permissions of the caller.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_auth::CallUser;
use kvorum_member::apply::{ApplyResponse, RequestError};
use kvorum_member::auth::Principal;
use kvorum_mvcc::View;
use kvorum_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_proto::etcdserverpb::watch_create_request::FilterType;
use kvorum_proto::etcdserverpb::{
    Compare, LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchResponse,
};
use kvorum_proto::ids::LeaseId;
pub(super) use kvorum_proto::prefix_end;
use tokio::sync::mpsc;

use crate::v3::{GrpcApi, access, audit, reserved, to_grpc_status};
use kvorum_runtime::WatchDestination;
use kvorum_transport::{Call, Code, Status};

/// Keeps the error's message but not its code, because etcd's recipes go through a client that strips the
/// gRPC status. `Stopped` keeps its code so that callers retry on another member.
/// Source: etcd v3.7.1 `client/v3/client.go`, `ContextError`; `api/v3rpc/rpctypes/error.go`, `EtcdError`.
pub(super) fn recipe_error_status(error: RequestError) -> Status {
    match error {
        RequestError::Stopped => to_grpc_status(error),
        other => Status::new(Code::Unknown, crate::v3::error_message(other)),
    }
}

/// TTL of the lease granted to a lock or election caller that supplies none. It is never renewed.
/// Source: etcd v3.7.1 `client/v3/concurrency/session.go`, `defaultSessionTTL`.
const LEASE_TTL_SECONDS: i64 = 60;

/// One lock or election call. The caller is identified once, so a waiter outlives its token but not its
/// permissions or its password.
#[derive(Clone)]
pub(in crate::v3) struct RecipeCallContext {
    pub(super) api: Arc<GrpcApi>,
    call: Arc<Call>,
    user: Result<CallUser, RequestError>,
}

impl RecipeCallContext {
    pub(in crate::v3) fn new(api: &Arc<GrpcApi>, call: &Call) -> Self {
        Self {
            api: Arc::clone(api),
            call: Arc::new(call.clone()),
            user: access::authorize(&api.member, call, |it| it.check_identified()),
        }
    }

    fn principal(&self) -> Result<Principal<'_>, Status> {
        let user = self
            .user
            .as_ref()
            .map_err(|denied| recipe_error_status(*denied))?;
        let member = &self.api.member;
        if member.with_read_view(|view| user.has_outlived_password(&view.cluster.auth)) {
            return Err(recipe_error_status(RequestError::InvalidAuthToken));
        }
        Ok(user.principal())
    }

    /// Admits and proposes a request, and returns its result.
    pub(super) async fn propose(&self, mut payload: Payload) -> Result<ApplyResponse, Status> {
        let member = &self.api.member;
        let key = audit::first_key(&payload).cloned().unwrap_or_default();
        reserved::exclude_from_write(member, &mut payload).map_err(recipe_error_status)?;
        let user = self.principal()?;
        let outcome = match member.admit(&payload).await {
            Ok(write) => member.propose_for_client(user, self.call.peer.ip(), write),
            Err(refusal) => {
                // A refusal may name a prefix and its use, and apply has yet to check the permission.
                let permitted = self.check_permission(user, &payload);
                permitted.map_err(|error| self.deny(&key, error))?;
                return Err(refusal);
            }
        };
        outcome.await.map_err(|error| self.deny(&key, error))
    }

    /// Returns the status for an error, and records it if it is a denial.
    fn deny(&self, key: &[u8], error: RequestError) -> Status {
        audit::record_if_denied(&self.api.member, &self.call, key, error);
        recipe_error_status(error)
    }

    fn check_permission(&self, user: Principal<'_>, write: &Payload) -> Result<(), RequestError> {
        self.api.member.with_read_view(|view| {
            let access = view.cluster.auth.permission_checker(user);
            access.check_request(write, None)
        })
    }

    pub(super) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        let response = self.propose(Payload::Txn(request)).await?;
        crate::v3::decode(self.api.member.finish_response(response)?.into_message())
    }

    /// Executes a linearizable range.
    pub(super) async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Status> {
        let mut request = request.clone();
        let view = self.view_for_reading(&mut request).await?;
        let reply = view
            .range(&request)
            .map_err(|error| recipe_error_status(error.into()))?;
        Ok(reply.to_message(Some(
            self.api.member.response_header(view.current_revision()),
        )))
    }

    /// Returns a view for a linearizable read, if the caller may read these keys. Excludes reserved keys from them.
    pub(super) async fn view_for_reading(
        &self,
        request: &mut RangeRequest,
    ) -> Result<View, Status> {
        let member = &self.api.member;
        member
            .wait_for_read_index()
            .await
            .map_err(recipe_error_status)?;
        let view = member.read_view();
        reserved::exclude_reserved_keys_from_range(member, &request.key, &mut request.range_end)
            .map_err(recipe_error_status)?;
        let access = view.cluster.auth.permission_checker(self.principal()?);
        access
            .check_read(&request.key, &request.range_end)
            .map_err(|error| self.deny(&request.key, error))?;
        Ok(view.keys)
    }

    /// Returns the given lease, or for 0 a new one of `ttl_seconds` that is not kept alive. `name` is the lock or election.
    pub(super) async fn use_or_grant_lease(
        &self,
        name: &[u8],
        lease: i64,
    ) -> Result<LeaseId, Status> {
        if lease != 0 {
            return Ok(LeaseId(lease));
        }
        let id = self.api.member.next_lease_id();
        // A caller that is going to be denied must not leave a lease behind.
        let key = Bytes::from([name, format!("/{id}").as_bytes()].concat());
        let put = Payload::Put(PutRequest::for_key(key.clone(), Bytes::new()));
        let (member, user) = (&self.api.member, self.principal()?);
        let check = || self.check_permission(user, &put);
        if check().is_err() {
            // The permission may have just been granted through another member.
            member
                .wait_for_read_index()
                .await
                .map_err(recipe_error_status)?;
            check().map_err(|error| self.deny(&key, error))?;
        }
        let grant = LeaseGrantRequest {
            id: id.0,
            ttl: LEASE_TTL_SECONDS,
        };
        self.propose(Payload::LeaseGrant(grant)).await?;
        Ok(id)
    }
}

/// Builds a comparison of a key's create revision. Revision 0 means that the key must not exist.
pub(super) fn compare_create_revision(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Create as i32,
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    }
}

pub(super) fn oldest_key_request(prefix: &Bytes) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend as i32,
        sort_target: SortTarget::Create as i32,
        ..RangeRequest::default()
    }
}

/// A server-side watch that is closed on drop.
pub(super) struct InternalWatch {
    api: Arc<GrpcApi>,
    stream: kvorum_mvcc::watch::StreamId,
    messages: mpsc::UnboundedReceiver<Bytes>,
}

impl InternalWatch {
    pub(super) fn start(
        session: &RecipeCallContext,
        key: Bytes,
        range_end: Bytes,
        start_revision: i64,
        filter: Option<FilterType>,
    ) -> Self {
        let api = &session.api;
        let (sender, messages) = mpsc::unbounded_channel();
        let stream = api.member.watch_handle().open_stream(
            WatchDestination::Internal(sender),
            false,
            || api.member.keys_view(),
        );
        let mut request = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            filters: filter.into_iter().map(|filter| filter as i32).collect(),
            ..WatchCreateRequest::default()
        };
        let user = reserved::exclude_from_watch(&mut request).and(session.user.clone());
        api.member.watch_handle().create_watcher(
            stream,
            request,
            api.member.keys_view(),
            user,
            None,
        );
        Self {
            api: Arc::clone(api),
            stream,
            messages,
        }
    }

    /// The next watch response that carries events or ends the watch.
    pub(super) async fn next(&mut self) -> Result<WatchResponse, Status> {
        loop {
            let member = &self.api.member;
            let message = tokio::select! {
                message = self.messages.recv() => message,
                // The event cannot arrive here. A short stall is waited out, since a failed call leaves its key in the queue.
                () = member.wait_until_aside_for(member.settings().request_timeout) => None,
            };
            let message = message.ok_or_else(|| recipe_error_status(RequestError::Stopped))?;
            let response: WatchResponse = crate::v3::decode(message)?;
            if response.compact_revision > 0 {
                let (asked, compacted) = (0, response.compact_revision);
                return Err(recipe_error_status(RequestError::Compacted {
                    asked,
                    compacted,
                }));
            }
            if !response.events.is_empty() || response.canceled {
                return Ok(response);
            }
        }
    }
}

impl Drop for InternalWatch {
    fn drop(&mut self) {
        self.api.member.watch_handle().close_stream(self.stream);
    }
}
