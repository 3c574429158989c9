//! Handles requests on the peer port.
//!
//! Raft traffic goes to `peer::raft_requests`. The other requests concern membership, leases and data hashes.
//!
//! Source: etcd v3.7.1 `server/etcdserver/api/etcdhttp/peer.go`.

mod access;
mod admission;
mod comparisons;
mod leases;
mod state;

use std::convert::identity;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_auth::CallCredentials;
use kvorum_member::apply::RequestError;
use kvorum_member::history::Relation;
use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_proto::raftpb::Entry;
use tokio::time::sleep;
use tracing::warn;

use super::member::MemberHandle;
use crate::cluster::reconfigure;
use crate::peer::raft_requests::{self, with_cluster_id_header};
use crate::peer::{
    self, PeerLinks, digests, hashes, history, prefix_limits, rpc, shortage_notices,
};
use kvorum_config::Config;
use kvorum_member::restore::{RestoreRecord, RestoreReport};
use kvorum_transport::http_responses;
use kvorum_transport::{
    HttpBody, HttpHandler, HttpRequest, HttpResponse, PageHandler, StreamingHttpResponse,
    StreamingResponseFuture,
};

pub use access::PeerPortGuard;
use admission::JoinHandler;

/// The paths of the peer port, apart from the dashboard's. No other path is served.
pub const ROUTES: &[&str] = &[
    "/version",
    "/raft",
    "/raft/probing",
    "/raft/snapshot",
    "/raft/stream/*",
    "/members",
    "/members/hashkv",
    "/members/promote/*",
    "/leases",
    "/leases/internal",
    "/downgrade/enabled",
    "/kvorum/join",
    "/kvorum/leases",
    "/kvorum/shortage",
    "/kvorum/snapshot",
    "/kvorum/state",
    "/kvorum/position",
    "/kvorum/prefix-limits",
    "/kvorum/restore",
    "/kvorum/digest",
    "/kvorum/entry/*",
    "/kvorum/entry-id/*",
];

/// The paths by which members find out that their histories differ. Consensus screens Raft messages itself.
const ROUTES_FOR_ANY_HISTORY: &[&str] = &[
    "/version",
    "/raft",
    "/raft/probing",
    "/raft/stream/*",
    "/members",
    "/kvorum/position",
    "/kvorum/restore",
];

/// How long a member list request waits for WAL replay to finish.
const REPLAY_WAIT_MAX: Duration = Duration::from_secs(5);

const REPLAY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A response, or a refusal that ends a handler early. Both are sent as they are.
type Answer = Result<HttpResponse, HttpResponse>;

/// The HTTP handler of the peer port.
#[derive(Clone)]
pub struct PeerPortHandler {
    member: MemberHandle,
    links: PeerLinks,
    guard: PeerPortGuard,
    joins: Arc<JoinHandler>,
    restores: Arc<RestoreRecord>,
    has_quota_file: bool,
    /// Handles the HTTP paths shared with the client port.
    common: Arc<dyn PageHandler>,
}

impl PeerPortHandler {
    pub(crate) fn new(
        member: MemberHandle,
        links: PeerLinks,
        config: &Config,
        restores: RestoreRecord,
        common: Arc<dyn PageHandler>,
    ) -> Self {
        Self {
            member,
            links,
            guard: PeerPortGuard::new(config),
            joins: Arc::new(JoinHandler::new(config)),
            restores: Arc::new(restores),
            has_quota_file: !config.kvorum_quota_file.is_empty(),
            common,
        }
    }
}

impl HttpHandler for PeerPortHandler {
    fn handle_with_body(&self, request: HttpRequest, body: HttpBody) -> StreamingResponseFuture {
        let port = self.clone();
        Box::pin(async move {
            let mut response = port.route(request, body).await.unwrap_or_else(Into::into);
            response
                .headers
                .push(history::header(port.member.history()));
            response
        })
    }
}

impl PeerPortHandler {
    async fn route(
        &self,
        request: HttpRequest,
        body: HttpBody,
    ) -> Result<StreamingHttpResponse, HttpResponse> {
        let (member, links, guard) = (&self.member, &self.links, self.guard);
        let redirect = http_responses::redirect_to_clean_path(&request);
        if redirect.is_some() || !request.matches_route(ROUTES) {
            return Err(redirect.unwrap_or_else(http_responses::not_found));
        }
        check_caller_history(member, &request)?;
        let response = match request.path.as_str() {
            peer::admission::PATH => self.joins.handle(member, guard, &request, body).await?,
            peer::restore::PATH => {
                let report = RestoreReport {
                    restoring: None,
                    only_joins: false,
                    cluster: Some(member.identity().cluster.0),
                    history: member.history(),
                    record: RestoreRecord::clone(&self.restores),
                };
                peer::restore::respond(&request, &report)
            }
            "/version" => {
                let mut response = self.common.handle(request).await;
                let store =
                    peer::store_use::header(member.keys_view().quota_bytes(), member.quota());
                response.headers.push(store);
                response
            }
            // Any caller may learn that, so that it stops asking.
            prefix_limits::PATH if !self.has_quota_file => return Err(http_responses::not_found()),
            prefix_limits::PATH => {
                http_responses::require_method(&request, "GET")?;
                guard.check_caller(member, &request).await?;
                let limits = member.prefix_limits();
                let starting = || http_responses::error(503, "this member is starting");
                protobuf_response(&limits.ok_or_else(starting)?)
            }
            shortage_notices::PATH => {
                shortage_notices::handle_notice(links, &request, body).await?
            }
            peer::state::PATH => {
                let latency = links.local_context().latency.clone();
                return state::handle_state_request(member, guard, latency, &request).await;
            }
            path if raft_requests::is_raft_path(path) => {
                if path.starts_with("/raft/stream/") {
                    request.half_close.cancel_at_end_of_input();
                }
                return Ok(raft_requests::handle_raft_request(links, &request, body).await);
            }
            _ => handle_non_raft_request(member, guard, &request, body).await?,
        };
        Ok(response.into())
    }
}

async fn handle_non_raft_request(
    member: &MemberHandle,
    guard: PeerPortGuard,
    request: &HttpRequest,
    body: HttpBody,
) -> Answer {
    let with_cluster_id = |response: Answer| {
        Ok(with_cluster_id_header(
            member.identity(),
            response.unwrap_or_else(identity),
        ))
    };
    let path = request.path.as_str();
    match path {
        "/members" => handle_member_list_request(member, request).await,
        hashes::PATH => {
            with_cluster_id(comparisons::handle_hash_kv_request(member, request, body).await)
        }
        digests::PATH => comparisons::handle_digest_request(member, request).await,
        "/leases" => leases::handle_keep_alive(member, request, body).await,
        peer::position::PATH => state::handle_position_request(member, request).await,
        peer::leases::BATCH_PATH => leases::handle_keep_alive_batch(member, request, body).await,
        "/leases/internal" => leases::handle_time_to_live(member, request, body).await,
        "/downgrade/enabled" => handle_downgrade_enabled_request(member, request).await,
        _ if path.starts_with(rpc::ENTRY_PATH) => {
            with_cluster_id(handle_log_entry_request(member, guard, request).await)
        }
        _ if path.starts_with(rpc::ENTRY_ID_PATH) => {
            let entry = find_requested_entry(member, request, LogIndex(u64::MAX)).await;
            with_cluster_id(entry.map(|entry| protobuf_response(&rpc::EntryId::of(&entry))))
        }
        _ if path.starts_with("/members/promote/") => handle_promote_request(member, request).await,
        _ => Err(http_responses::not_found()),
    }
}

/// Fails with the answer for a caller that has another history, or that compares its log after it was removed.
fn check_caller_history(member: &MemberHandle, request: &HttpRequest) -> Result<(), HttpResponse> {
    if request.path.starts_with(rpc::ENTRY_PATH) && is_from_removed_member(member, request) {
        raft_requests::check_may_announce_removal(member, request)?;
        let response = raft_requests::removed_member_response();
        return Err(with_cluster_id_header(member.identity(), response));
    }
    let relation = member.history().compare(history::of_request(request));
    if relation == Relation::Different && !request.matches_route(ROUTES_FOR_ANY_HISTORY) {
        return Err(raft_requests::history_mismatch_response(member.identity()));
    }
    Ok(())
}

fn is_from_removed_member(member: &MemberHandle, request: &HttpRequest) -> bool {
    peer::sender_id(request)
        .is_some_and(|id| member.with_read_view(|view| view.cluster.membership.is_removed(id)))
}

/// Lists the members once this one has replayed its log. Until then its list is outdated, and a joining member could
/// mistake a running member for one that has yet to start.
async fn handle_member_list_request(member: &MemberHandle, request: &HttpRequest) -> Answer {
    http_responses::require_method(request, "GET")?;
    let deadline = Instant::now() + REPLAY_WAIT_MAX;
    let mut phase = query_startup_phase(member).await;
    while phase == StartupPhase::Replaying {
        if Instant::now() > deadline {
            let response = http_responses::error(503, "WAL replay is still in progress");
            return Err(with_cluster_id_header(member.identity(), response));
        }
        sleep(REPLAY_POLL_INTERVAL).await;
        phase = query_startup_phase(member).await;
    }
    let mut response = member_list_response(member);
    if let StartupPhase::FirstStart(revision) = phase {
        let header = (peer::FOUNDING_REVISION_HEADER, revision.to_string());
        response.headers.push(header);
    }
    Ok(response)
}

/// Returns a committed entry, which the peer uses to check that both logs share a history.
///
/// Other callers are refused rather than given an entry without its data: releases that compare the data would see
/// another history and stop.
async fn handle_log_entry_request(
    member: &MemberHandle,
    guard: PeerPortGuard,
    request: &HttpRequest,
) -> Answer {
    let readable_up_to = guard.check_caller(member, request).await?;
    let entry = find_requested_entry(member, request, readable_up_to).await?;
    Ok(protobuf_response(&entry))
}

/// The last committed entry at or below both `limit` and the index at the end of the path.
async fn find_requested_entry(
    member: &MemberHandle,
    request: &HttpRequest,
    limit: LogIndex,
) -> Result<Entry, HttpResponse> {
    http_responses::require_method(request, "GET")?;
    let index = request.path.splitn(4, '/').nth(3);
    let Some(Ok(up_to)) = index.map(|index| index.parse().map(LogIndex)) else {
        let text = "missing or invalid log index in the request path";
        return Err(http_responses::error(400, text));
    };
    let entry = member.query_core(move |core| core.last_committed_entry_up_to(up_to.min(limit)));
    entry.await.flatten().ok_or_else(|| {
        let text = "no committed raft entry at or below the requested index is in memory";
        http_responses::error(404, text)
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartupPhase {
    /// The member is applying entries that were committed before it started.
    Replaying,
    /// The log has only the founding entries. Holds the initial revision.
    FirstStart(i64),
    Running,
}

async fn query_startup_phase(member: &MemberHandle) -> StartupPhase {
    let phase = member.query_core(|core| {
        if core.replay_progress().is_some() {
            StartupPhase::Replaying
        } else if core.is_first_start() {
            StartupPhase::FirstStart(core.applied_state().read_view().keys.current_revision())
        } else {
            StartupPhase::Running
        }
    });
    // Treat a stopping member as not ready.
    phase.await.unwrap_or(StartupPhase::Replaying)
}

fn member_list_response(member: &MemberHandle) -> HttpResponse {
    let view = member.read_view();
    let members: Vec<_> = view.cluster.membership.members().collect();
    // A list of strings and numbers can always be encoded.
    let mut body = serde_json::to_string(&members).unwrap_or_default();
    body.push('\n');
    with_cluster_id_header(
        member.identity(),
        http_responses::ok("application/json", body),
    )
}

async fn handle_downgrade_enabled_request(member: &MemberHandle, request: &HttpRequest) -> Answer {
    http_responses::require_method(request, "GET")?;
    let response = match member.wait_for_read_index().await {
        Ok(()) => {
            let enabled = member.with_read_view(|view| view.cluster.downgrade.target.is_some());
            http_responses::ok_text(enabled.to_string())
        }
        Err(error) => http_responses::error(500, &format!("failed linearized read: {error}")),
    };
    Ok(with_cluster_id_header(member.identity(), response))
}

/// Handles a learner promotion forwarded by a peer that considers this member the leader.
async fn handle_promote_request(member: &MemberHandle, request: &HttpRequest) -> Answer {
    http_responses::require_method(request, "POST")?;
    let name = request.path.trim_start_matches("/members/promote/");
    let Ok(id) = name.parse().map(MemberId) else {
        let text = format!("member {name} not found in cluster");
        let response = http_responses::error(404, &text);
        return Err(with_cluster_id_header(member.identity(), response));
    };
    let promoted = async {
        check_root_token(member, request)?;
        reconfigure::promote_as_leader(member, id).await
    };
    let response = match promoted.await {
        Ok(_) => return Ok(member_list_response(member)),
        Err(RequestError::MemberNotFound) => http_responses::error(404, "membership: ID not found"),
        Err(RequestError::MemberNotLearner) => {
            http_responses::error(412, "membership: can only promote a learner member")
        }
        Err(RequestError::LearnerNotReady) => http_responses::error(
            412,
            "etcdserver: can only promote a learner member which is in sync with leader",
        ),
        Err(error) => {
            warn!("member-id" = %id, %error, "failed to promote a member");
            let body = "{\"message\":\"Internal Server Error\"}";
            let mut response = http_responses::ok("application/json", body);
            response.status = 500;
            response
        }
    };
    Ok(with_cluster_id_header(member.identity(), response))
}

/// Checks that the client's auth token, forwarded by a follower, grants the root role.
fn check_root_token(member: &MemberHandle, request: &HttpRequest) -> Result<(), RequestError> {
    let credentials = CallCredentials {
        token: request.header("authorization").map(str::as_bytes),
        certificate_name: None,
    };
    let store = &member.read_view().cluster.auth;
    let user = member.authenticator().identify_user(credentials, store)?;
    store.permission_checker(user.principal()).check_root()
}

fn protobuf_response(message: &impl prost::Message) -> HttpResponse {
    http_responses::ok("application/protobuf", message.encode_to_vec())
}
