//! Non-Raft requests to peers: member lists, log entries, versions and promotions.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::apply::RequestError;
use kvorum_member::cluster::{ClusterMember, PeerMemberList, Version};
use kvorum_member::history::HistoryStamp;
use kvorum_member::start::NeighbourStore;
use kvorum_proto::etcdserverpb::RequestHeader;
use kvorum_proto::ids::{ClusterId, LogIndex, MemberId};
use kvorum_proto::raftpb;
use prost::Message as _;

use super::{Dialer, LocalMemberContext, PeerRequest, PeerResponse, dialing};

/// Fetches the cluster id and member list from the peer at `url`.
///
/// # Errors
/// The peer is unreachable or its response is invalid. `ResourceBusy` means that it runs, but has yet to start.
pub(crate) async fn fetch_members(
    dialer: &Dialer,
    url: &str,
    time_limit: Duration,
) -> io::Result<PeerMemberList> {
    dialer.look_up(url).await;
    let response = PeerRequest::get("/members")
        .send(dialer, url, time_limit)
        .await?;
    match (response.status, response.cluster) {
        (200, Some(cluster)) => Ok(PeerMemberList {
            url: url.to_owned(),
            cluster,
            history: response.history,
            members: serde_json::from_slice(&response.body)?,
            founding_revision: response.founding_revision,
        }),
        (200, None) => Err(io::Error::other(
            "peer's member list response has no cluster ID",
        )),
        (503, _) => Err(io::Error::new(
            io::ErrorKind::ResourceBusy,
            response.unexpected_status_error(),
        )),
        _ => Err(response.unexpected_status_error()),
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

/// A peer's answer to a request for a log entry.
pub(crate) enum EntryAnswer {
    Entry(PeerEntry),
    /// The peer has no such entry, has another history, or runs etcd.
    Missing,
    /// The peer, which has this history, has removed this member.
    Removed(HistoryStamp),
}

/// Fetches the peer's latest in-memory committed entry at or below `up_to`.
///
/// # Errors
/// The peer is unreachable or its response is invalid.
pub(crate) async fn fetch_committed_entry(
    local: &LocalMemberContext,
    url: &str,
    up_to: LogIndex,
    time_limit: Duration,
) -> io::Result<EntryAnswer> {
    let get = |prefix: &str| {
        let headers = dialing::peer_request_headers(local, None);
        let request = PeerRequest::get(format!("{prefix}{}", up_to.0)).with_headers(headers);
        async move { request.send(&local.dialer, url, time_limit).await }
    };
    let mut response = get(ENTRY_PATH).await?;
    let is_refused = response.status == 403;
    // The peer shows whole entries only to callers that it trusts. Anyone may ask for the ID, which
    // also tells two histories apart.
    if is_refused {
        response = get(ENTRY_ID_PATH).await?;
    }
    let cluster = match (response.status, response.cluster) {
        (200, Some(cluster)) => cluster,
        (404 | 412, _) => return Ok(EntryAnswer::Missing),
        (410, Some(cluster)) if cluster == local.identity.cluster => {
            return Ok(EntryAnswer::Removed(response.history));
        }
        _ => return Err(response.unexpected_status_error()),
    };
    let (id, data) = if is_refused {
        (EntryId::decode(response.body)?, None)
    } else {
        let entry = raftpb::Entry::decode(response.body)?;
        (EntryId::of(&entry), Some(entry.data.unwrap_or_default()))
    };
    Ok(EntryAnswer::Entry(PeerEntry { cluster, id, data }))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerVersions {
    pub(crate) server: Version,
    /// `None` until the cluster version has been decided.
    pub(crate) cluster: Option<Version>,
    pub(crate) is_kvorum: bool,
    /// `None` from etcd, and from Kvorum up to 0.4.
    pub(crate) store: Option<NeighbourStore>,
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
    let response = PeerRequest::get("/version")
        .send(dialer, url, time_limit)
        .await?;
    let response = response.require_ok()?;
    let fields: serde_json::Value = serde_json::from_slice(&response.body)?;
    let version = |name: &str| fields.get(name)?.as_str()?.parse::<Version>().ok();
    let server = version("etcdserver")
        .ok_or_else(|| io::Error::other("peer's /version response has no server version"));
    Ok(PeerVersions {
        server: server?,
        cluster: version("etcdcluster"),
        is_kvorum: fields.get("kvorum").is_some(),
        store: response.store,
    })
}

/// Returns `None` if the peer does not answer.
pub(crate) async fn runs_kvorum(dialer: &Dialer, peer: &ClusterMember) -> Option<bool> {
    const TIMEOUT: Duration = Duration::from_secs(2);
    for url in &peer.peer_urls {
        if let Ok(versions) = fetch_versions(dialer, url, TIMEOUT).await {
            return Some(versions.is_kvorum);
        }
    }
    None
}

/// Asks the leader to promote a learner, on behalf of the client with this token. Apply refuses a second promotion.
pub(crate) fn promotion_request(id: MemberId, token: Option<&[u8]>) -> PeerRequest {
    let token = token.map(|token| ("Authorization", String::from_utf8_lossy(token).into()));
    PeerRequest::post(format!("/members/promote/{}", id.0)).with_headers(token)
}

/// Returns the leader's decision on a promotion.
///
/// # Errors
/// The leader has not decided, so the request should be repeated.
pub(crate) fn parse_promotion(
    response: PeerResponse,
) -> io::Result<Result<Vec<ClusterMember>, RequestError>> {
    match response.status {
        200 => Ok(Ok(serde_json::from_slice(&response.body)?)),
        404 => Ok(Err(RequestError::MemberNotFound)),
        // Both refusals have status 412, so only the text tells them apart.
        412 if response.text().contains("in sync with leader") => {
            Ok(Err(RequestError::LearnerNotReady))
        }
        412 => Ok(Err(RequestError::MemberNotLearner)),
        _ => Err(response.unexpected_status_error()),
    }
}
