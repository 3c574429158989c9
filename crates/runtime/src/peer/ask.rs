//! Non-Raft requests to peers: member lists, versions, leases and promotions.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_member::cluster::{Member, Version};
use kvorum_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use kvorum_proto::ids::{ClusterId, LeaseId, LogIndex, MemberId};
use kvorum_proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use kvorum_proto::raftpb;
use prost::Message as _;
use tokio::time::timeout;

use super::Dialer;
use super::contact::DIAL_TIMEOUT;
use kvorum_transport::{AnswerBody, IncomingResponse, OutgoingRequest};

/// Large enough for a member list or all keys of a lease.
const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Carries [`Listed::founding_revision`].
pub(crate) const FOUNDING_REVISION: &str = "x-kvorum-founding-revision";

pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) cluster: Option<ClusterId>,
    founding_revision: Option<i64>,
    pub(super) body: Bytes,
}

/// Sends a request whose body is empty or a protobuf message.
async fn ask(
    dialer: &Dialer,
    url: &str,
    method: &'static str,
    path: String,
    body: Vec<u8>,
    time_limit: Duration,
) -> io::Result<Answer> {
    let mut headers = Vec::new();
    if !body.is_empty() {
        headers.push(("Content-Type", "application/protobuf".to_owned()));
    }
    let request = OutgoingRequest {
        method,
        path,
        headers,
        body: AnswerBody::Whole(body.into()),
    };
    send(dialer, url, request, time_limit).await
}

/// Sends one request on a new connection. `time_limit` covers dialing and the whole response.
pub(super) async fn send(
    dialer: &Dialer,
    url: &str,
    request: OutgoingRequest,
    time_limit: Duration,
) -> io::Result<Answer> {
    let exchange = async {
        let mut connection = dialer.dial(url, time_limit.min(DIAL_TIMEOUT)).await?;
        let response = connection.send(request).await?;
        let (status, cluster) = (response.status, cluster_of(&response));
        let founding_revision = response.header(FOUNDING_REVISION);
        let founding_revision = founding_revision.and_then(|it| it.parse().ok());
        let body = response.body.whole(ANSWER_BYTES_MAX).await;
        Ok(Answer {
            status,
            cluster,
            founding_revision,
            body: body.map_err(io::Error::other)?,
        })
    };
    let timed_out = |_| io::Error::from(io::ErrorKind::TimedOut);
    timeout(time_limit, exchange).await.map_err(timed_out)?
}

fn cluster_of(response: &IncomingResponse) -> Option<ClusterId> {
    let id = response.header("x-etcd-cluster-id")?;
    u64::from_str_radix(id, 16).ok().map(ClusterId)
}

pub(super) fn unexpected(response: &Answer) -> io::Error {
    let text = String::from_utf8_lossy(&response.body);
    io::Error::other(format!("status {}: {}", response.status, text.trim()))
}

pub(crate) struct Listed {
    pub(crate) cluster: ClusterId,
    pub(crate) members: Vec<Member>,
    /// The peer's initial revision, if its log has only the founding entries. etcd members do not report it.
    pub(crate) founding_revision: Option<i64>,
}

/// Fetches the cluster id and member list from the peer at `url`.
///
/// # Errors
/// The peer is unreachable or its response is invalid.
pub(crate) async fn members(dialer: &Dialer, url: &str, time_limit: Duration) -> io::Result<Listed> {
    let response = ask(dialer, url, "GET", "/members".to_owned(), Vec::new(), time_limit).await?;
    match (response.status, response.cluster) {
        (200, Some(cluster)) => Ok(Listed {
            cluster,
            members: serde_json::from_slice(&response.body)?,
            founding_revision: response.founding_revision,
        }),
        (200, None) => Err(io::Error::other("response has no cluster ID")),
        _ => Err(unexpected(&response)),
    }
}

/// Path prefix for fetching a log entry by index. Only Kvorum members serve it.
pub(crate) const ENTRY_PATH: &str = "/kvorum/entry/";

/// Fetches the peer's cluster id and its latest in-memory committed entry at or below `up_to`. Returns `None`
/// if it has no such entry or runs etcd.
///
/// # Errors
/// The peer is unreachable or its response is invalid.
pub(crate) async fn entry(
    dialer: &Dialer,
    url: &str,
    up_to: LogIndex,
    time_limit: Duration,
) -> io::Result<Option<(ClusterId, raftpb::Entry)>> {
    let path = format!("{ENTRY_PATH}{}", up_to.0);
    let response = ask(dialer, url, "GET", path, Vec::new(), time_limit).await?;
    match (response.status, response.cluster) {
        (200, Some(cluster)) => Ok(Some((cluster, raftpb::Entry::decode(response.body)?))),
        (404, _) => Ok(None),
        _ => Err(unexpected(&response)),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Versions {
    pub(crate) server: Version,
    /// `None` until the cluster version has been decided.
    pub(crate) cluster: Option<Version>,
}

/// Fetches the server and cluster versions from the peer at `url`.
///
/// # Errors
/// The peer is unreachable or its response is invalid.
pub(crate) async fn versions(dialer: &Dialer, url: &str, time_limit: Duration) -> io::Result<Versions> {
    let response = ask(dialer, url, "GET", "/version".to_owned(), Vec::new(), time_limit).await?;
    if response.status != 200 {
        return Err(unexpected(&response));
    }
    let fields: serde_json::Value = serde_json::from_slice(&response.body)?;
    let version = |name: &str| fields.get(name)?.as_str()?.parse::<Version>().ok();
    let server = version("etcdserver").ok_or_else(|| io::Error::other("response has no server version"));
    Ok(Versions {
        server: server?,
        cluster: version("etcdcluster"),
    })
}

#[derive(Debug)]
pub(crate) enum LeaseError {
    /// The lease does not exist. This is final.
    NotFound,
    /// Another attempt, possibly on another member, may succeed.
    Other,
}

impl From<io::Error> for LeaseError {
    fn from(_: io::Error) -> Self {
        Self::Other
    }
}

async fn ask_about_lease<M: prost::Message + Default>(
    dialer: &Dialer,
    url: &str,
    path: &str,
    body: Vec<u8>,
    time_limit: Duration,
) -> Result<M, LeaseError> {
    let response = ask(dialer, url, "POST", path.to_owned(), body, time_limit).await?;
    match response.status {
        200 => M::decode(response.body).map_err(|_| LeaseError::Other),
        404 => Err(LeaseError::NotFound),
        _ => Err(LeaseError::Other),
    }
}

/// Renews a lease on the peer at `url` and returns its TTL in seconds.
///
/// # Errors
/// See [`LeaseError`].
pub(crate) async fn keep_alive(
    dialer: &Dialer,
    url: &str,
    id: LeaseId,
    time_limit: Duration,
) -> Result<i64, LeaseError> {
    let body = LeaseKeepAliveRequest { id: id.0 }.encode_to_vec();
    let response: LeaseKeepAliveResponse =
        ask_about_lease(dialer, url, "/leases", body, time_limit).await?;
    Ok(response.ttl)
}

/// Fetches a lease's remaining TTL from the peer at `url`.
///
/// # Errors
/// See [`LeaseError`].
pub(crate) async fn time_to_live(
    dialer: &Dialer,
    url: &str,
    request: LeaseTimeToLiveRequest,
    time_limit: Duration,
) -> Result<LeaseTimeToLiveResponse, LeaseError> {
    let body = LeaseInternalRequest {
        lease_time_to_live_request: Some(request),
    };
    let body = body.encode_to_vec();
    let response: LeaseInternalResponse =
        ask_about_lease(dialer, url, "/leases/internal", body, time_limit).await?;
    response.lease_time_to_live_response.ok_or(LeaseError::Other)
}

/// Forwards a promotion to the leader at `url`. Returns `None` if the attempt should be retried.
pub(crate) async fn promote(
    dialer: &Dialer,
    url: &str,
    id: MemberId,
    token: Option<&[u8]>,
    time_limit: Duration,
) -> Option<Result<Vec<Member>, RequestError>> {
    let token = token.map(|token| ("Authorization", String::from_utf8_lossy(token).into()));
    let request = OutgoingRequest {
        method: "POST",
        path: format!("/members/promote/{}", id.0),
        headers: token.into_iter().collect(),
        body: AnswerBody::Whole(Bytes::new()),
    };
    let response = send(dialer, url, request, time_limit).await.ok()?;
    let text = String::from_utf8_lossy(&response.body);
    match response.status {
        200 => serde_json::from_slice(&response.body).ok().map(Ok),
        404 => Some(Err(RequestError::MemberNotFound)),
        412 if text.contains("in sync with leader") => Some(Err(RequestError::LearnerNotReady)),
        412 => Some(Err(RequestError::MemberNotLearner)),
        _ => None,
    }
}
