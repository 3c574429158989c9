//! Non-Raft requests to peers: member lists, versions, leases and promotions.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_member::cluster::{ClusterMember, Version};
use kvorum_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    RequestHeader,
};
use kvorum_proto::ids::{ClusterId, LeaseId, LogIndex, MemberId};
use kvorum_proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use kvorum_proto::raftpb;
use prost::Message as _;
use tokio::time::timeout;

use super::Dialer;
use super::dialing::DIAL_TIMEOUT;
use kvorum_transport::{OutgoingHttpBody, OutgoingRequest};

/// Size limit of a peer's response: large enough for a member list or all keys of a lease.
const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The HTTP header that carries [`PeerMemberListResponse::founding_revision`].
pub(crate) const FOUNDING_REVISION_HEADER: &str = "x-kvorum-founding-revision";

pub(super) struct PeerHttpResponse {
    pub(super) status: u16,
    pub(super) cluster: Option<ClusterId>,
    founding_revision: Option<i64>,
    pub(super) body: Bytes,
}

/// Sends a request whose body is empty or a protobuf message.
async fn send_protobuf_request(
    dialer: &Dialer,
    url: &str,
    method: &'static str,
    path: String,
    body: Vec<u8>,
    time_limit: Duration,
) -> io::Result<PeerHttpResponse> {
    let mut headers = Vec::new();
    if !body.is_empty() {
        headers.push(("Content-Type", "application/protobuf".to_owned()));
    }
    let request = OutgoingRequest {
        method,
        path,
        headers,
        body: OutgoingHttpBody::Whole(body.into()),
    };
    send_peer_request(dialer, url, request, time_limit).await
}

/// Sends one HTTP request to a peer on a new connection. `time_limit` covers dialing and the whole response.
pub(super) async fn send_peer_request(
    dialer: &Dialer,
    url: &str,
    request: OutgoingRequest,
    time_limit: Duration,
) -> io::Result<PeerHttpResponse> {
    let exchange = async {
        let mut connection = dialer.dial(url, time_limit.min(DIAL_TIMEOUT)).await?;
        let response = connection.send(request).await?;
        let status = response.status;
        let cluster = response.parse_header("x-etcd-cluster-id", parse_cluster_id)?;
        let founding_revision =
            response.parse_header(FOUNDING_REVISION_HEADER, |it| it.parse::<i64>().ok())?;
        let body = response.body.read_to_end(RESPONSE_BYTES_MAX).await;
        Ok(PeerHttpResponse {
            status,
            cluster,
            founding_revision,
            body: body.map_err(io::Error::other)?,
        })
    };
    let timed_out = |_| io::Error::from(io::ErrorKind::TimedOut);
    timeout(time_limit, exchange).await.map_err(timed_out)?
}

fn parse_cluster_id(id: &str) -> Option<ClusterId> {
    u64::from_str_radix(id, 16).ok().map(ClusterId)
}

pub(super) fn unexpected_status_error(response: &PeerHttpResponse) -> io::Error {
    let text = String::from_utf8_lossy(&response.body);
    io::Error::other(format!(
        "peer returned unexpected HTTP status {}: {}",
        response.status,
        text.trim()
    ))
}

pub(crate) struct PeerMemberListResponse {
    pub(crate) cluster: ClusterId,
    pub(crate) members: Vec<ClusterMember>,
    /// The peer's initial revision, if its log has only the founding entries. etcd members do not report it.
    pub(crate) founding_revision: Option<i64>,
}

/// Fetches the cluster id and member list from the peer at `url`.
///
/// # Errors
/// The peer is unreachable or its response is invalid.
pub(crate) async fn fetch_members(
    dialer: &Dialer,
    url: &str,
    time_limit: Duration,
) -> io::Result<PeerMemberListResponse> {
    let response = send_protobuf_request(
        dialer,
        url,
        "GET",
        "/members".to_owned(),
        Vec::new(),
        time_limit,
    )
    .await?;
    match (response.status, response.cluster) {
        (200, Some(cluster)) => Ok(PeerMemberListResponse {
            cluster,
            members: serde_json::from_slice(&response.body)?,
            founding_revision: response.founding_revision,
        }),
        (200, None) => Err(io::Error::other(
            "peer's member list response has no cluster ID",
        )),
        _ => Err(unexpected_status_error(&response)),
    }
}

/// Path prefix for fetching a log entry by index. Only Kvorum members serve it.
pub(crate) const ENTRY_PATH: &str = "/kvorum/entry/";

/// Like [`ENTRY_PATH`], for the entry's [`EntryId`]. Anyone may ask for that.
pub(crate) const ENTRY_ID_PATH: &str = "/kvorum/entry-id/";

/// The numbers that tell a log entry from that of another history, without revealing its request.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct EntryId {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    /// 0 if the entry has no request, or its request no ID.
    #[prost(uint64, tag = "3")]
    pub(crate) request: u64,
}

/// The places of the ID in any kind of entry: v2 requests and membership changes have only the first.
#[derive(prost::Message)]
struct RequestIdFields {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, optional, tag = "100")]
    header: Option<RequestHeader>,
}

impl EntryId {
    pub(crate) fn of(entry: &raftpb::Entry) -> Self {
        let fields = RequestIdFields::decode(entry.data()).unwrap_or_default();
        Self {
            index: entry.index(),
            term: entry.term(),
            request: fields.header.map_or(fields.id, |header| header.id),
        }
    }
}

/// What a peer shows of a committed entry.
pub(crate) struct PeerEntry {
    pub(crate) cluster: ClusterId,
    pub(crate) id: EntryId,
    /// `None` if this member may not read it.
    pub(crate) data: Option<Bytes>,
}

/// Fetches the peer's latest in-memory committed entry at or below `up_to`. Returns `None` if it has no such entry
/// or runs etcd.
///
/// # Errors
/// The peer is unreachable or its response is invalid.
pub(crate) async fn fetch_committed_entry(
    dialer: &Dialer,
    url: &str,
    up_to: LogIndex,
    time_limit: Duration,
) -> io::Result<Option<PeerEntry>> {
    let get = |prefix: &str| {
        let path = format!("{prefix}{}", up_to.0);
        send_protobuf_request(dialer, url, "GET", path, Vec::new(), time_limit)
    };
    let mut response = get(ENTRY_PATH).await?;
    let is_refused = response.status == 403;
    if is_refused {
        response = get(ENTRY_ID_PATH).await?;
    }
    let cluster = match (response.status, response.cluster) {
        (200, Some(cluster)) => cluster,
        (404, _) => return Ok(None),
        _ => return Err(unexpected_status_error(&response)),
    };
    let (id, data) = if is_refused {
        (EntryId::decode(response.body)?, None)
    } else {
        let entry = raftpb::Entry::decode(response.body)?;
        (EntryId::of(&entry), Some(entry.data.unwrap_or_default()))
    };
    Ok(Some(PeerEntry { cluster, id, data }))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerVersions {
    pub(crate) server: Version,
    /// `None` until the cluster version has been decided.
    pub(crate) cluster: Option<Version>,
    pub(crate) is_kvorum: bool,
}

/// Fetches the server and cluster versions from the peer at `url`.
///
/// # Errors
/// The peer is unreachable or its response is invalid.
pub(crate) async fn fetch_versions(
    dialer: &Dialer,
    url: &str,
    time_limit: Duration,
) -> io::Result<PeerVersions> {
    let response = send_protobuf_request(
        dialer,
        url,
        "GET",
        "/version".to_owned(),
        Vec::new(),
        time_limit,
    )
    .await?;
    if response.status != 200 {
        return Err(unexpected_status_error(&response));
    }
    let fields: serde_json::Value = serde_json::from_slice(&response.body)?;
    let version = |name: &str| fields.get(name)?.as_str()?.parse::<Version>().ok();
    let server = version("etcdserver")
        .ok_or_else(|| io::Error::other("peer's /version response has no server version"));
    Ok(PeerVersions {
        server: server?,
        cluster: version("etcdcluster"),
        is_kvorum: fields.get("kvorum").is_some(),
    })
}

#[derive(Debug)]
pub(crate) enum LeaseForwardError {
    /// The lease does not exist, so retrying is pointless.
    NotFound,
    /// Another attempt to forward the lease request, possibly on another member, may succeed.
    Retryable,
}

impl From<io::Error> for LeaseForwardError {
    fn from(_: io::Error) -> Self {
        Self::Retryable
    }
}

async fn post_lease_request<M: prost::Message + Default>(
    dialer: &Dialer,
    url: &str,
    path: &str,
    body: Vec<u8>,
    time_limit: Duration,
) -> Result<M, LeaseForwardError> {
    let response =
        send_protobuf_request(dialer, url, "POST", path.to_owned(), body, time_limit).await?;
    match response.status {
        200 => M::decode(response.body).map_err(|_| LeaseForwardError::Retryable),
        404 => Err(LeaseForwardError::NotFound),
        _ => Err(LeaseForwardError::Retryable),
    }
}

/// Renews a lease on the peer at `url` and returns its TTL in seconds.
///
/// # Errors
/// See [`LeaseForwardError`].
pub(crate) async fn forward_keep_alive(
    dialer: &Dialer,
    url: &str,
    id: LeaseId,
    time_limit: Duration,
) -> Result<i64, LeaseForwardError> {
    let body = LeaseKeepAliveRequest { id: id.0 }.encode_to_vec();
    let response: LeaseKeepAliveResponse =
        post_lease_request(dialer, url, "/leases", body, time_limit).await?;
    Ok(response.ttl)
}

/// Fetches a lease's remaining TTL from the peer at `url`.
///
/// # Errors
/// See [`LeaseForwardError`].
pub(crate) async fn forward_time_to_live(
    dialer: &Dialer,
    url: &str,
    request: LeaseTimeToLiveRequest,
    time_limit: Duration,
) -> Result<LeaseTimeToLiveResponse, LeaseForwardError> {
    let body = LeaseInternalRequest {
        lease_time_to_live_request: Some(request),
    };
    let body = body.encode_to_vec();
    let response: LeaseInternalResponse =
        post_lease_request(dialer, url, "/leases/internal", body, time_limit).await?;
    response
        .lease_time_to_live_response
        .ok_or(LeaseForwardError::Retryable)
}

/// Forwards a learner promotion to the leader at `url`. Returns `None` if the attempt should be retried.
pub(crate) async fn forward_promotion(
    dialer: &Dialer,
    url: &str,
    id: MemberId,
    token: Option<&[u8]>,
    time_limit: Duration,
) -> Option<Result<Vec<ClusterMember>, RequestError>> {
    let token = token.map(|token| ("Authorization", String::from_utf8_lossy(token).into()));
    let request = OutgoingRequest {
        method: "POST",
        path: format!("/members/promote/{}", id.0),
        headers: token.into_iter().collect(),
        body: OutgoingHttpBody::Whole(Bytes::new()),
    };
    let response = send_peer_request(dialer, url, request, time_limit)
        .await
        .ok()?;
    let text = String::from_utf8_lossy(&response.body);
    match response.status {
        200 => serde_json::from_slice(&response.body).ok().map(Ok),
        404 => Some(Err(RequestError::MemberNotFound)),
        412 if text.contains("in sync with leader") => Some(Err(RequestError::LearnerNotReady)),
        412 => Some(Err(RequestError::MemberNotLearner)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::{Dialer, FOUNDING_REVISION_HEADER, fetch_members};

    /// Guards against skipping the comparison of initial data, as is done for a peer without a founding revision.
    #[tokio::test]
    async fn unparseable_response_header_is_an_error() {
        for (cluster, revision, invalid) in [
            ("ab", "7", None),
            ("xy", "7", Some("x-etcd-cluster-id")),
            ("ab", "seven", Some(FOUNDING_REVISION_HEADER)),
            ("ab", "7\u{e9}", Some(FOUNDING_REVISION_HEADER)),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let url = format!("http://{}", listener.local_addr().expect("an address"));
            let response = format!(
                "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: {cluster}\r\n\
                 {FOUNDING_REVISION_HEADER}: {revision}\r\nContent-Length: 2\r\n\r\n[]"
            );
            // The task's result keeps the stream open: closing it with the request unread would reset it.
            let _open = tokio::spawn(async move {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                stream.read_u8().await.expect("a request");
                stream.write_all(response.as_bytes()).await.expect("sent");
                stream
            });
            let result = fetch_members(&Dialer::default(), &url, Duration::from_secs(60)).await;
            assert_eq!(
                result.err().map(|error| error.to_string()),
                invalid.map(|name| format!("response has an invalid {name} header"))
            );
        }
    }
}
