//! What a member answers on its peer port.
//!
//! Raft traffic goes to [`raft_requests`]. The other requests ask about the cluster, its leases and the hash of the keys.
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

/// How long a request for the list of members waits for the end of a replay.
const REPLAY_WAIT_MAX: Duration = Duration::from_secs(5);

/// Pause before the replay is checked again.
const REPLAY_PAUSE: Duration = Duration::from_millis(20);

/// Answers the requests of peers.
pub struct PeerPort {
    member: Member,
    links: Links,
    /// Answers the requests that clients may send, too.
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
    let end = Instant::now() + REPLAY_WAIT_MAX;
    let mut standing = standing(member).await;
    while standing == Standing::Replays {
        if Instant::now() > end {
            return of_cluster(
                member.identity(),
                answers::error(503, "the log is still being read"),
            );
        }
        sleep(REPLAY_PAUSE).await;
        standing = self::standing(member).await;
    }
    let mut response = members(member);
    if let Standing::Founds(revision) = standing {
        let line = (ask::FOUNDING_REVISION, revision.to_string());
        response.headers.push(line);
    }
    response
}

/// Returns a committed entry, by which another member checks that both logs have the same history.
async fn entry(member: &Member, request: &HttpRequest) -> HttpResponse {
    if request.method != "GET" {
        return answers::method_not_allowed("GET");
    }
    let index = request.path.trim_start_matches(ask::ENTRY_PATH).parse();
    let Ok(up_to) = index.map(LogIndex) else {
        return of_cluster(
            member.identity(),
            answers::error(400, "an index is missing"),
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
    /// Its log has only the founding entries. Its initial state has this revision.
    Founds(i64),
    Runs,
}

async fn standing(member: &Member) -> Standing {
    let standing = member.query(|core| {
        if core.replay().is_some() {
            Standing::Replays
        } else if core.is_first_start() {
            Standing::Founds(core.apply().read_view().keys.current_revision())
        } else {
            Standing::Runs
        }
    });
    // A member that is stopping does not answer.
    standing.await.unwrap_or(Standing::Replays)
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

/// Promotes a learner at the request of another member, which believes that this one leads.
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
