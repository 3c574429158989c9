//! Sends Raft messages as individual HTTP requests to a peer that has not opened its streams.
//!
//! Source: etcd v3.7.1 `server/etcdserver/api/rafthttp/pipeline.go`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kvorum_member::history::HistoryStamp;
use kvorum_proto::raftpb;
use prost::Message as _;
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;
use tracing::warn;

use super::link::{LinkConnection, PeerLink};
use super::{dialing, history};
use kvorum_transport::{OutgoingHttpBody, OutgoingRequest};

/// Maximum number of messages waiting to be posted. Source: as above, `pipelineBufSize`.
pub(super) const QUEUED_MESSAGES_MAX: usize = 64;

/// Maximum number of concurrent HTTP requests that post Raft messages to one peer.
pub(super) const CONNECTIONS: usize = 2;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

const ERROR_BODY_BYTES_MAX: usize = 4096;

pub(super) type PipelineQueue = Arc<Mutex<mpsc::Receiver<Box<raftpb::Message>>>>;

/// Posts queued Raft messages to the peer one at a time until the link is stopped.
pub(super) async fn send_queued_messages(link: Arc<PeerLink>, queue: PipelineQueue) {
    let mut idle_connection: Option<LinkConnection> = None;
    loop {
        let Some(message) = queue.lock().await.recv().await else {
            return;
        };
        let stream_opened = link.stream_opened.notified();
        // The peer may have opened a stream since the message was queued.
        let Err(message) = link.send_on_stream(message) else {
            continue;
        };
        let connection = match idle_connection.take().filter(|it| it.http.is_open()) {
            Some(connection) => Some(connection),
            None => tokio::select! {
                dialed = link.dial() => dialed.inspect_err(|it| link.on_post_failed(it)).ok(),
                // The peer has reached this member, so its stream can carry the message without waiting for the dial.
                () = stream_opened => None,
            },
        };
        let Some(mut connection) = connection else {
            if !link.retry_on_stream_or_hold_proposal(message) {
                link.sent_failures.increment();
                link.report_unreachable();
            }
            continue;
        };
        match post_raft_message(&link, &mut connection, &message).await {
            Ok(()) => {
                idle_connection = Some(connection);
                link.status.mark_active();
                link.peer_alive.notify_waiters();
            }
            Err(error) => {
                // The message is not sent again, because the peer may have received it, and a proposal must never be
                // duplicated.
                link.urls.skip_failed_url(&connection.url);
                link.sent_failures.increment();
                link.on_post_failed(&error);
                link.report_unreachable();
            }
        }
    }
}

async fn post_raft_message(
    link: &PeerLink,
    connection: &mut LinkConnection,
    message: &raftpb::Message,
) -> io::Result<()> {
    let local = link.local_context();
    let body = message.encode_to_vec();
    let length = body.len() as u64;
    let mut headers = dialing::peer_request_headers(local, None);
    headers.push(("Content-Type", "application/protobuf".to_owned()));
    let request = OutgoingRequest {
        method: "POST",
        path: "/raft".to_owned(),
        headers,
        body: OutgoingHttpBody::Whole(body.into()),
    };
    let (head, text) = timeout(RESPONSE_TIMEOUT, exchange(connection, request))
        .await
        .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    check_post_status_and_stop_if_removed(link, head, &text)?;
    link.sent_bytes.add(length);
    Ok(())
}

/// Posts a Raft message or a snapshot. Returns the status, the peer's history and the text of an error.
pub(super) async fn exchange(
    connection: &mut LinkConnection,
    request: OutgoingRequest,
) -> io::Result<((u16, HistoryStamp), bytes::Bytes)> {
    let response = connection.http.send(request).await?;
    let head = (response.status, history::of_response(&response));
    let text = response.body.read_to_end(ERROR_BODY_BYTES_MAX).await;
    Ok((head, text.unwrap_or_default()))
}

/// Checks that the peer accepted a posted Raft message or snapshot. Stops this member if the peer reports
/// that it was removed.
pub(super) fn check_post_status_and_stop_if_removed(
    link: &PeerLink,
    (status, history): (u16, HistoryStamp),
    text: &[u8],
) -> io::Result<()> {
    let text = String::from_utf8_lossy(text);
    let text = text.trim();
    match status {
        204 => Ok(()),
        412 => {
            warn!("remote-peer-id" = %link.id, error = text, "request sent was ignored by remote peer");
            Err(io::Error::other(text.to_owned()))
        }
        403 if text.contains("removed member") => {
            link.local_context().report_removal_notice(link.id, history);
            Err(io::Error::other(
                "the member has been permanently removed from the cluster",
            ))
        }
        status => Err(io::Error::other(format!(
            "unexpected http status {status} while posting: {text}"
        ))),
    }
}
