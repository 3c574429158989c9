//! Handles incoming Raft traffic: messages, streams, snapshots and probes.
//!
//! Source: etcd v3.7.1 `server/etcdserver/api/rafthttp/http.go`.

use bytes::Bytes;
use kvorum_member::cluster::{SERVER_VERSION, Version};
use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb;
use prost::Message as _;
use tracing::warn;

use super::snapshot::{self, Form};
use super::wire::{self, StreamKind};
use super::{Links, contact, probe};
use crate::Identity;
use crate::command::Command;
use kvorum_transport::answers;
use kvorum_transport::{AnswerBody, HttpAnswer, HttpBody, HttpRequest, HttpResponse};

/// A posted message has the same size limit as a streamed one.
const MESSAGE_BYTES_MAX: usize = wire::MESSAGE_BYTES_MAX as usize;

/// Whether requests with this path are raft traffic.
pub(crate) fn is_raft_path(path: &str) -> bool {
    path == "/raft" || path.starts_with("/raft/") || path == snapshot::FILES_PATH
}

/// Handles a request whose path satisfies [`is_raft_path`].
pub(crate) async fn answer(links: &Links, request: &HttpRequest, body: HttpBody) -> HttpAnswer {
    let response = match request.path.as_str() {
        "/raft" => message(links, request, body).await,
        "/raft/snapshot" => snapshot::receive(links, request, body, Form::Database).await,
        snapshot::FILES_PATH if request.method == "GET" => snapshot::forms(links),
        snapshot::FILES_PATH => snapshot::receive(links, request, body, Form::Files).await,
        probe::PATH if request.method == "GET" => probing(),
        probe::PATH => answers::method_not_allowed("GET"),
        _ => return stream(links, request),
    };
    response.into()
}

pub(crate) fn of_cluster(identity: Identity, mut response: HttpResponse) -> HttpResponse {
    let cluster = identity.cluster.to_string();
    response.headers.push(("X-Etcd-Cluster-ID", cluster));
    response
}

/// Checks that the sender belongs to this cluster and has a compatible version.
pub(super) fn check_sender(links: &Links, request: &HttpRequest) -> Result<(), HttpResponse> {
    let local = links.local();
    let sender = request.header("x-server-from").unwrap_or_default();
    let version_header = |name| request.header(name).unwrap_or("2.0.0").parse::<Version>();
    let (theirs, their_min) = (version_header("x-server-version"), version_header("x-min-cluster-version"));
    let our_min: Result<Version, _> = contact::MIN_CLUSTER_VERSION.parse();
    let compatible = matches!(
        (theirs, their_min, our_min),
        (Ok(theirs), Ok(their_min), Ok(our_min))
            if theirs.of_cluster() >= our_min && SERVER_VERSION >= their_min
    );
    let refuse = |text: &str| {
        warn!(
            "remote-peer-server-name" = sender,
            error = text,
            "request from remote peer refused"
        );
        Err(of_cluster(
            links.local().identity,
            answers::error(412, text),
        ))
    };
    if !compatible {
        return refuse("incompatible version");
    }
    let cluster = request.header("x-etcd-cluster-id").unwrap_or_default();
    if cluster != local.identity.cluster.to_string() {
        return refuse("cluster ID mismatch");
    }
    Ok(())
}

/// Rejects a message that comes from a removed member or is addressed to another member.
pub(super) fn check_message(links: &Links, message: &raftpb::Message) -> Result<(), HttpResponse> {
    let local = links.local();
    let from = MemberId(message.from());
    if local.published.read_view().cluster.roster.is_removed(from) {
        warn!("removed-member-id" = %from, "rejected Raft message from removed member");
        let body = "{\"message\":\"cannot process message from removed member\"}";
        let mut response = answers::ok("application/json", body);
        response.status = 403;
        return Err(of_cluster(links.local().identity, response));
    }
    if local.identity.member.0 != message.to() {
        warn!("mismatch-member-id" = %MemberId(message.to()), "rejected Raft message to mismatch member");
        let response = answers::error(500, "error processing raft message");
        return Err(of_cluster(links.local().identity, response));
    }
    Ok(())
}

async fn message(links: &Links, request: &HttpRequest, body: HttpBody) -> HttpResponse {
    if request.method != "POST" {
        return answers::method_not_allowed("POST");
    }
    if let Err(refused) = check_sender(links, request) {
        return refused;
    }
    let refuse = |text| of_cluster(links.local().identity, answers::error(400, text));
    let Ok(bytes) = body.whole(MESSAGE_BYTES_MAX).await else {
        return refuse("error reading raft message");
    };
    let length = bytes.len() as u64;
    let Ok(message) = raftpb::Message::decode(bytes) else {
        return refuse("error unmarshalling raft message");
    };
    let local = links.local();
    let label = MemberId(message.from()).to_string();
    let metrics = local.published.metrics();
    metrics.peer_received_bytes.with(&[&label]).add(length);
    if let Err(refused) = check_message(links, &message) {
        metrics.peer_received_failures.with(&[&label]).increment();
        return refused;
    }
    match links.link(MemberId(message.from())) {
        Some(link) => {
            link.heard_of.notify_waiters();
            link.arrived(Box::new(message)).await;
        }
        // The sender is a new member whose addition has not been applied here yet.
        None => local.queue.send(Command::Message {
            message: Box::new(message),
            room: None,
        }),
    }
    of_cluster(links.local().identity, empty(204))
}

pub(super) fn empty(status: u16) -> HttpResponse {
    HttpResponse {
        status,
        headers: Vec::new(),
        body: Bytes::new(),
    }
}

fn probing() -> HttpResponse {
    let now = kvorum_logging::timestamp();
    answers::ok(
        "application/json",
        format!("{{\"OK\":true,\"Now\":\"{now}\"}}\n"),
    )
}

fn stream(links: &Links, request: &HttpRequest) -> HttpAnswer {
    let refuse = |response: HttpResponse| -> HttpAnswer {
        let mut response = of_cluster(links.local().identity, response);
        let version = SERVER_VERSION.to_string();
        response.headers.push(("X-Server-Version", version));
        response.into()
    };
    if request.method != "GET" {
        return refuse(answers::method_not_allowed("GET"));
    }
    if let Err(refused) = check_sender(links, request) {
        return refused.into();
    }
    let (directory, name) = request.path.rsplit_once('/').unwrap_or_default();
    let kind = StreamKind::ALL
        .into_iter()
        .find(|kind| kind.path() == directory);
    let Some(kind) = kind else {
        return refuse(answers::error(404, "invalid path"));
    };
    let Ok(from) = u64::from_str_radix(name, 16).map(MemberId) else {
        return refuse(answers::error(404, "invalid from"));
    };
    let local = links.local();
    if local.published.read_view().cluster.roster.is_removed(from) {
        warn!("remote-peer-id-stream-handler" = %local.identity.member, "remote-peer-id-from" = %from, "rejected stream from remote peer because it was removed");
        return refuse(empty(410));
    }
    let Some(link) = links.link(from) else {
        warn!("remote-peer-id-from" = %from, "failed to find remote peer in cluster");
        return refuse(answers::error(404, "error sender not found"));
    };
    if request.header("x-raft-to") != Some(local.identity.member.to_string().as_str()) {
        return refuse(answers::error(412, "to field mismatch"));
    }
    HttpAnswer {
        status: 200,
        headers: vec![
            ("X-Etcd-Cluster-ID", local.identity.cluster.to_string()),
            ("X-Server-Version", SERVER_VERSION.to_string()),
        ],
        body: AnswerBody::Pieces(Box::new(link.attach(kind))),
    }
}
