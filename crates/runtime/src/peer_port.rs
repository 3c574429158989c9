//! Handles requests on the peer port.
//!
//! Raft traffic goes to [`raft_requests`]. The other requests concern membership, leases and data hashes.
//!
//! Source: etcd v3.7.1 `server/etcdserver/api/etcdhttp/peer.go`.

mod comparisons;
mod leases;

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_auth::Credentials;
use kvorum_member::apply::RequestError;
use kvorum_proto::ids::{LogIndex, MemberId};
use tokio::time::sleep;
use tracing::warn;

use super::member::Member;
use super::reconfigure;
use crate::peer::raft_requests::{self, of_cluster};
use crate::peer::{Links, ask, digests, hashes};
use kvorum_transport::answers;
use kvorum_transport::{HttpBody, HttpExchange, HttpHandler, HttpReply, HttpRequest, HttpResponse};

/// How long a member list request waits for WAL replay to finish.
const REPLAY_WAIT_MAX: Duration = Duration::from_secs(5);

const REPLAY_PAUSE: Duration = Duration::from_millis(20);

/// The HTTP handler of the peer port.
pub struct PeerPort {
    member: Member,
    links: Links,
    /// Handles the paths shared with the client port.
    common: Arc<dyn HttpHandler>,
}

impl PeerPort {
    pub(crate) fn new(member: Member, links: Links, common: Arc<dyn HttpHandler>) -> Self {
        Self {
            member,
            links,
            common,
        }
    }
}

impl HttpHandler for PeerPort {
    fn handle(&self, request: HttpRequest) -> HttpReply {
        self.common.handle(request)
    }

    fn exchange(&self, request: HttpRequest, body: HttpBody) -> HttpExchange {
        match request.path.as_str() {
            "/version" => {
                let reply = self.common.handle(request);
                Box::pin(async move { reply.await.into() })
            }
            path if raft_requests::is_raft_path(path) => {
                let links = self.links.clone();
                Box::pin(async move { raft_requests::answer(&links, &request, body).await })
            }
            _ => {
                let member = self.member.clone();
                Box::pin(async move { answer(&member, &request, body).await.into() })
            }
        }
    }
}

async fn answer(member: &Member, request: &HttpRequest, body: HttpBody) -> HttpResponse {
    let path = request.path.as_str();
    match path {
        "/members" if request.method == "GET" => current_members(member).await,
        "/members" => answers::method_not_allowed("GET"),
        hashes::PATH => of_cluster(
            member.identity(),
            comparisons::hash_kv(member, request, body).await,
        ),
        digests::PATH => comparisons::digest(member, request).await,
        "/leases" => leases::keep_alive(member, request, body).await,
        "/leases/internal" => leases::time_to_live(member, request, body).await,
        "/downgrade/enabled" if request.method == "GET" => downgrade_enabled(member).await,
        "/downgrade/enabled" => answers::method_not_allowed("GET"),
        _ if path.starts_with(ask::ENTRY_PATH) => entry(member, request).await,
        _ if path.starts_with("/members/promote/") => promote(member, request).await,
        _ => answers::not_found(),
    }
}

/// Lists the members once this one has replayed its log. Until then its list is outdated, and a joining member could
/// mistake a running member for one that has yet to start.
async fn current_members(member: &Member) -> HttpResponse {
    let deadline = Instant::now() + REPLAY_WAIT_MAX;
    let mut phase = standing(member).await;
    while phase == Standing::Replays {
        if Instant::now() > deadline {
            return of_cluster(
                member.identity(),
                answers::error(503, "WAL replay is still in progress"),
            );
        }
        sleep(REPLAY_PAUSE).await;
        phase = standing(member).await;
    }
    let mut response = members(member);
    if let Standing::Founds(revision) = phase {
        let header = (ask::FOUNDING_REVISION, revision.to_string());
        response.headers.push(header);
    }
    response
}

/// Returns a committed entry, which the peer uses to check that both logs share a history.
async fn entry(member: &Member, request: &HttpRequest) -> HttpResponse {
    if request.method != "GET" {
        return answers::method_not_allowed("GET");
    }
    let index = request.path.trim_start_matches(ask::ENTRY_PATH).parse();
    let Ok(up_to) = index.map(LogIndex) else {
        return of_cluster(
            member.identity(),
            answers::error(400, "missing or invalid log index"),
        );
    };
    match member.query(move |core| core.committed_entry(up_to)).await {
        Some(Some(entry)) => of_cluster(member.identity(), protobuf(&entry)),
        _ => of_cluster(
            member.identity(),
            answers::error(404, "no such entry in memory"),
        ),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// The member is applying entries that were committed before it started.
    Replays,
    /// The log has only the founding entries. Holds the initial revision.
    Founds(i64),
    Runs,
}

async fn standing(member: &Member) -> Standing {
    let phase = member.query(|core| {
        if core.replay().is_some() {
            Standing::Replays
        } else if core.is_first_start() {
            Standing::Founds(core.apply().read_view().keys.current_revision())
        } else {
            Standing::Runs
        }
    });
    // Treat a stopping member as not ready.
    phase.await.unwrap_or(Standing::Replays)
}

fn members(member: &Member) -> HttpResponse {
    let view = member.read_view();
    let members: Vec<_> = view.cluster.roster.members().collect();
    // A list of strings and numbers can always be encoded.
    let mut body = serde_json::to_string(&members).unwrap_or_default();
    body.push('\n');
    of_cluster(member.identity(), answers::ok("application/json", body))
}

async fn downgrade_enabled(member: &Member) -> HttpResponse {
    let response = match member.confirm_read().await {
        Ok(()) => {
            let enabled = member.look(|view| view.cluster.downgrade.target.is_some());
            answers::text(enabled.to_string())
        }
        Err(error) => answers::error(500, &format!("failed linearized read: {error}")),
    };
    of_cluster(member.identity(), response)
}

/// Handles a promotion forwarded by a peer that considers this member the leader.
async fn promote(member: &Member, request: &HttpRequest) -> HttpResponse {
    if request.method != "POST" {
        return answers::method_not_allowed("POST");
    }
    let name = request.path.trim_start_matches("/members/promote/");
    let Ok(id) = name.parse().map(MemberId) else {
        let text = format!("member {name} not found in cluster");
        return of_cluster(member.identity(), answers::error(404, &text));
    };
    let promoted = async {
        check_root_token(member, request)?;
        reconfigure::promote_here(member, id).await
    };
    let response = match promoted.await {
        Ok(_) => return members(member),
        Err(RequestError::MemberNotFound) => answers::error(404, "membership: ID not found"),
        Err(RequestError::MemberNotLearner) => {
            answers::error(412, "membership: can only promote a learner member")
        }
        Err(RequestError::LearnerNotReady) => answers::error(
            412,
            "etcdserver: can only promote a learner member which is in sync with leader",
        ),
        Err(error) => {
            warn!("member-id" = %id, %error, "failed to promote a member");
            let body = "{\"message\":\"Internal Server Error\"}";
            let mut response = answers::ok("application/json", body);
            response.status = 500;
            response
        }
    };
    of_cluster(member.identity(), response)
}

/// Checks the client's token that a follower has forwarded.
fn check_root_token(member: &Member, request: &HttpRequest) -> Result<(), RequestError> {
    let credentials = Credentials {
        token: request.header("authorization").map(str::as_bytes),
        certificate_name: None,
    };
    let store = &member.read_view().cluster.auth;
    let user = member.authenticator().identify(credentials, store)?;
    store.access(user.principal()).check_root()
}

fn protobuf(message: &impl prost::Message) -> HttpResponse {
    answers::ok("application/protobuf", message.encode_to_vec())
}
