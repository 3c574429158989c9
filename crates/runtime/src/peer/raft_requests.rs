//! Handles incoming Raft traffic: messages, streams, snapshots and probes.
//!
//! Source: etcd v3.7.1 `server/etcdserver/api/rafthttp/http.go`.

use std::convert::identity;
use std::time::UNIX_EPOCH;

use kvorum_member::cluster::{PEER_VERSION_MIN, SERVER_VERSION, Version};
use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb;
use prost::Message as _;
use tracing::warn;

use super::snapshot::{self, SnapshotFormat};
use super::wire::{self, StreamKind};
use super::{PeerLinks, dialing, history, probe};
use crate::commands::command::CoreCommand;
use crate::{MemberIdentity, PublishedState};
use kvorum_transport::http_responses;
use kvorum_transport::{
    HttpBody, HttpRequest, HttpResponse, OutgoingHttpBody, StreamingHttpResponse,
};

/// Size limit of a Raft message sent by HTTP POST, the same as on a Raft stream.
const MESSAGE_BYTES_MAX: usize = wire::MESSAGE_BYTES_MAX as usize;

/// Whether requests with this path are raft traffic.
pub(crate) fn is_raft_path(path: &str) -> bool {
    path == "/raft" || path.starts_with("/raft/") || path == snapshot::FILES_PATH
}

/// Handles a request whose path satisfies [`is_raft_path`].
pub(crate) async fn handle_raft_request(
    links: &PeerLinks,
    request: &HttpRequest,
    body: HttpBody,
) -> StreamingHttpResponse {
    let response = match request.path.as_str() {
        "/raft" => handle_posted_message(links, request, body).await,
        "/raft/snapshot" => {
            snapshot::handle_snapshot_request(links, request, body, SnapshotFormat::Database).await
        }
        snapshot::FILES_PATH if request.method == "GET" => {
            Ok(snapshot::supported_format_response(links))
        }
        snapshot::FILES_PATH => {
            snapshot::handle_snapshot_request(links, request, body, SnapshotFormat::Files).await
        }
        probe::PATH if request.method == "GET" => Ok(probe_response(links)),
        probe::PATH => Err(http_responses::method_not_allowed("GET")),
        _ => return handle_stream_request(links, request).unwrap_or_else(Into::into),
    };
    response.unwrap_or_else(identity).into()
}

pub(crate) fn with_cluster_id_header(
    identity: MemberIdentity,
    response: HttpResponse,
) -> HttpResponse {
    response.with_header("X-Etcd-Cluster-ID", identity.cluster.to_string())
}

/// Checks that the sender belongs to this cluster and has a compatible version.
pub(super) fn check_sender_cluster_and_version(
    links: &PeerLinks,
    request: &HttpRequest,
) -> Result<(), HttpResponse> {
    let local = links.local_context();
    let sender = request.header("x-server-from").unwrap_or_default();
    let version_header = |name| request.header(name).unwrap_or("2.0.0").parse::<Version>();
    let (theirs, their_min) = (
        version_header("x-server-version"),
        version_header("x-min-cluster-version"),
    );
    let compatible = matches!(
        (theirs, their_min),
        (Ok(theirs), Ok(their_min))
            if theirs >= PEER_VERSION_MIN && SERVER_VERSION >= their_min
    );
    let refuse = |text: &str| {
        warn!(
            "remote-peer-server-name" = sender,
            error = text,
            "refused a raft request from a peer with an incompatible version or another cluster ID"
        );
        Err(local.refusal(412, text))
    };
    if !compatible {
        return refuse("incompatible version");
    }
    let cluster = request.header("x-etcd-cluster-id").unwrap_or_default();
    if cluster != local.identity.cluster.to_string() {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        (local.published.metrics().other_cluster_time).set(now.as_secs_f64());
        return refuse("cluster ID mismatch");
    }
    Ok(())
}

/// Rejects a message that comes from a removed member or is addressed to another member. Makes sure that any other can
/// be answered.
pub(super) fn admit_message(
    links: &PeerLinks,
    request: &HttpRequest,
    message: &raftpb::Message,
) -> Result<(), HttpResponse> {
    let local = links.local_context();
    let from = MemberId(message.from());
    if is_removed_member(&local.published, from) {
        check_may_announce_removal(&local.published, request)?;
        warn!("removed-member-id" = %from, "rejected Raft message from removed member");
        let body = "{\"message\":\"cannot process message from removed member\"}";
        let mut response = http_responses::ok("application/json", body);
        response.status = 403;
        return Err(with_cluster_id_header(local.identity, response));
    }
    if local.identity.member.0 != message.to() {
        warn!("mismatch-member-id" = %MemberId(message.to()), "rejected Raft message to mismatch member");
        return Err(local.refusal(500, "error processing raft message"));
    }
    if let Some(sender) = dialing::sender_id(request) {
        links.note_sender(sender, request);
    }
    Ok(())
}

async fn handle_posted_message(
    links: &PeerLinks,
    request: &HttpRequest,
    body: HttpBody,
) -> Result<HttpResponse, HttpResponse> {
    http_responses::require_method(request, "POST")?;
    check_sender_cluster_and_version(links, request)?;
    let local = links.local_context();
    let bytes = body.read_to_end(MESSAGE_BYTES_MAX).await;
    let bytes = bytes.map_err(|_| local.refusal(400, "error reading raft message"))?;
    let length = bytes.len() as u64;
    let message = raftpb::Message::decode(bytes)
        .map_err(|_| local.refusal(400, "error unmarshalling raft message"))?;
    let label = MemberId(message.from()).to_string();
    let metrics = local.published.metrics();
    metrics
        .peer_received_bytes
        .with_labels(&[&label])
        .add(length);
    if let Err(refused) = admit_message(links, request, &message) {
        metrics
            .peer_received_failures
            .with_labels(&[&label])
            .increment();
        return Err(refused);
    }
    match links.link(MemberId(message.from())) {
        Some(link) => {
            link.peer_alive.notify_waiters();
            link.deliver_to_core(Box::new(message)).await;
        }
        // The log is still being replayed, or the sender has not said where it is.
        None => local.queue.send(CoreCommand::Message {
            message: Box::new(message),
            permit: None,
        }),
    }
    Ok(local.acknowledgement())
}

fn is_removed_member(state: &PublishedState, id: MemberId) -> bool {
    state.read_view().cluster.membership.is_removed(id)
}

/// Fails with the answer for a caller whose ID is removed here, but who must not be told so.
pub(crate) fn check_may_announce_removal(
    state: &PublishedState,
    request: &HttpRequest,
) -> Result<(), HttpResponse> {
    let (own, caller) = (state.history(), history::of_request(request));
    match own.may_announce_removal(caller, state.has_leader()) {
        true => Ok(()),
        false => Err(history_mismatch_response(state.identity())),
    }
}

pub(crate) fn history_mismatch_response(identity: MemberIdentity) -> HttpResponse {
    with_cluster_id_header(identity, http_responses::error(412, "history mismatch"))
}

pub(crate) fn removed_member_response() -> HttpResponse {
    http_responses::error(410, "removed member")
}

fn probe_response(links: &PeerLinks) -> HttpResponse {
    let now = kvorum_logging::current_timestamp();
    let linked = serde_json::Value::from_iter(links.connected_peers().iter().map(|id| id.0));
    let field = probe::LINKED_FIELD;
    http_responses::ok(
        "application/json",
        format!("{{\"OK\":true,\"Now\":\"{now}\",\"{field}\":{linked}}}\n"),
    )
}

fn handle_stream_request(
    links: &PeerLinks,
    request: &HttpRequest,
) -> Result<StreamingHttpResponse, HttpResponse> {
    let refuse = |response: HttpResponse| {
        let response = with_cluster_id_header(links.local_context().identity, response);
        Err(response.with_header("X-Server-Version", SERVER_VERSION.to_string()))
    };
    if request.method != "GET" {
        return refuse(http_responses::method_not_allowed("GET"));
    }
    check_sender_cluster_and_version(links, request)?;
    let (directory, name) = request.path.rsplit_once('/').unwrap_or_default();
    let kind = StreamKind::ALL
        .into_iter()
        .find(|kind| kind.path() == directory);
    let Some(kind) = kind else {
        return refuse(http_responses::error(404, "invalid path"));
    };
    let Ok(from) = u64::from_str_radix(name, 16).map(MemberId) else {
        return refuse(http_responses::error(404, "invalid from"));
    };
    let local = links.local_context();
    if is_removed_member(&local.published, from) {
        check_may_announce_removal(&local.published, request)?;
        warn!("remote-peer-id-stream-handler" = %local.identity.member, "remote-peer-id-from" = %from, "rejected stream from remote peer because it was removed");
        return refuse(removed_member_response());
    }
    links.note_sender(from, request);
    // As in etcd, an unlisted peer gets its answers through the pipeline.
    let Some(link) = links.link(from).filter(|link| link.is_listed()) else {
        warn!("remote-peer-id-from" = %from, "failed to find remote peer in cluster");
        return refuse(http_responses::error(404, "error sender not found"));
    };
    let to = request.header("x-raft-to").unwrap_or_default();
    if to != local.identity.member.to_string() {
        // Bitnami's start script waits for this log message, so its text must not change.
        warn!(
            "local-member-id" = %local.identity.member,
            "remote-peer-id-header" = to,
            "remote-peer-id-from" = %from,
            "ignored streaming request; ID mismatch"
        );
        return refuse(http_responses::error(412, "to field mismatch"));
    }
    Ok(StreamingHttpResponse {
        status: 200,
        headers: vec![
            ("X-Etcd-Cluster-ID", local.identity.cluster.to_string()),
            ("X-Server-Version", SERVER_VERSION.to_string()),
        ],
        body: OutgoingHttpBody::Chunked(Box::new(link.open_outbound_stream(kind))),
    })
}
