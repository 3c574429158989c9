//! Reads a peer's streams. The reader dials, so a member can receive messages as soon as it can connect out.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kvorum_member::history::HistoryStamp;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::link::{LinkConnection, PeerLink};
use super::wire::{Frame, RaftStreamDecoder, StreamKind, WireError};
use super::{dialing, history, request};
use kvorum_transport::{IncomingResponse, OutgoingHttpBody, OutgoingRequest};

/// Initial reconnect delay. It doubles with each failure, up to [`RETRY_MAX`].
/// Source: etcd v3.7.1 `rafthttp/stream.go`, `streamReader.run` (a constant 100 ms).
const RETRY_MIN: Duration = Duration::from_millis(100);

/// Maximum delay before reconnecting. A request from the peer cuts it short.
const RETRY_MAX: Duration = Duration::from_secs(1);

/// Maximum delay that a request from the peer cannot cut short.
const PAUSE_MAX: Duration = Duration::from_millis(500);

const ERROR_BODY_BYTES_MAX: usize = 4096;

/// Why a Raft stream from a peer ended or could not be opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerStreamError {
    /// The peer cannot be reached, or the connection broke.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The peer sent a malformed frame.
    #[error("{0}")]
    Wire(#[from] WireError),
    /// The peer ended the stream.
    #[error("EOF")]
    Ended,
    #[error("i/o timeout")]
    TimedOut,
    /// The peer reports that this member was removed.
    #[error("the member has been permanently removed from the cluster")]
    Removed(HistoryStamp),
    /// The peer does not know this member yet.
    #[error("member not found")]
    UnknownToPeer,
    /// The peer has an unexpected member id or cluster id, or an incompatible version.
    #[error("{0}")]
    Refused(String),
}

impl PeerStreamError {
    fn is_closed_by_peer(&self) -> bool {
        match self {
            Self::Ended => true,
            // A timeout may come from a partition, behind which the peer still runs and may still lead.
            Self::Io(error) => error.kind() != io::ErrorKind::TimedOut,
            _ => false,
        }
    }
}

/// Reads one stream from the peer and reconnects after errors, until the link is stopped.
pub(super) async fn read_stream_with_reconnect(link: Arc<PeerLink>, kind: StreamKind) {
    let (mut backoff, mut pause) = (RETRY_MIN, Duration::ZERO);
    loop {
        match open_inbound_stream(&link, kind).await {
            Ok((connection, response)) => {
                (backoff, pause) = (RETRY_MIN, Duration::ZERO);
                link.status.mark_active();
                info!(
                    "stream-reader-type" = kind.name(),
                    "local-member-id" = %link.local_context().identity.member,
                    "remote-peer-id" = %link.id,
                    "established TCP streaming connection with remote peer"
                );
                link.on_inbound_stream_opened();
                let error = read_messages_until_closed(&link, kind, response).await;
                drop(connection);
                warn!(
                    "stream-reader-type" = kind.name(),
                    "remote-peer-id" = %link.id,
                    error = %error,
                    "lost TCP streaming connection with remote peer"
                );
                link.status.mark_inactive("read", &error);
                link.on_inbound_stream_closed(error.is_closed_by_peer());
            }
            // The loop goes on, because consensus ignores the word of an unrelated cluster.
            Err(PeerStreamError::Removed(history)) => {
                link.local_context().report_removal_notice(link.id, history);
            }
            Err(error) => {
                link.status.mark_inactive("dial", &error);
                if let PeerStreamError::Refused(reason) = &error {
                    warn!("remote-peer-id" = %link.id, error = reason, "request sent was ignored by remote peer");
                }
            }
        }
        // Reconnect early if the peer shows that it is back.
        let peer_alive = link.peer_alive.notified();
        // A peer that listens elsewhere, or has yet to learn of this member, shows that with each message. Dialing that
        // often would use up the ports.
        sleep(pause).await;
        pause = match timeout(backoff, peer_alive).await {
            Ok(()) => (2 * pause).clamp(RETRY_MIN, PAUSE_MAX),
            Err(_) => Duration::ZERO,
        };
        backoff = (2 * backoff).min(RETRY_MAX);
    }
}

async fn open_inbound_stream(
    link: &PeerLink,
    kind: StreamKind,
) -> Result<(LinkConnection, IncomingResponse), PeerStreamError> {
    let mut connection = link.dial().await?;
    let response = request_stream(link, &mut connection, kind).await;
    let response = response.inspect_err(|_| link.urls.skip_failed_url(&connection.url))?;
    Ok((connection, response))
}

async fn request_stream(
    link: &PeerLink,
    connection: &mut LinkConnection,
    kind: StreamKind,
) -> Result<IncomingResponse, PeerStreamError> {
    let local = link.local_context();
    let request = OutgoingRequest {
        method: "GET",
        path: format!("{}/{}", kind.path(), local.identity.member),
        headers: dialing::peer_request_headers(local, Some(link.id)),
        body: OutgoingHttpBody::Whole(bytes::Bytes::new()),
    };
    let timed_out = |_| PeerStreamError::TimedOut;
    let response = timeout(local.read_timeout, connection.http.send(request))
        .await
        .map_err(timed_out)??;
    match response.status {
        200 => Ok(response),
        // Some other HTTP server at the peer's address must not be able to stop this member.
        410 if request::parse_cluster_header(&response)? == Some(local.identity.cluster) => {
            Err(PeerStreamError::Removed(history::of_response(&response)))
        }
        404 => Err(PeerStreamError::UnknownToPeer),
        412 => {
            let body = response.body.read_to_end(ERROR_BODY_BYTES_MAX);
            let text = timeout(local.read_timeout, body).await.map_err(timed_out)?;
            let text = text.unwrap_or_default();
            let text = String::from_utf8_lossy(&text).trim().to_owned();
            Err(PeerStreamError::Refused(text))
        }
        status => Err(PeerStreamError::Refused(format!(
            "unexpected HTTP status {status} when opening the Raft stream"
        ))),
    }
}

async fn read_messages_until_closed(
    link: &PeerLink,
    kind: StreamKind,
    mut response: IncomingResponse,
) -> PeerStreamError {
    let local = link.local_context();
    let mut decoder = RaftStreamDecoder::new(kind, link.id.0, local.identity.member.0);
    // Postponing one timer is cheaper than registering a new one for each chunk.
    let mut idle = std::pin::pin!(sleep(local.read_timeout));
    loop {
        idle.as_mut().reset(Instant::now() + local.read_timeout);
        let chunk = tokio::select! {
            // Data that has arrived counts before the timer, so that a pause of this process is not blamed on the peer.
            biased;
            chunk = response.body.next_chunk() => chunk,
            () = &mut idle => return PeerStreamError::TimedOut,
        };
        let chunk = match chunk {
            Err(error) => return error.into(),
            Ok(None) => return PeerStreamError::Ended,
            Ok(Some(chunk)) => chunk,
        };
        link.received_bytes.add(chunk.len() as u64);
        decoder.push(&chunk);
        loop {
            match decoder.next_frame() {
                Ok(None) => break,
                Ok(Some(Frame::Heartbeat)) => {}
                Ok(Some(Frame::Message(message))) => link.deliver_to_core(message).await,
                Err(error) => return error.into(),
            }
        }
    }
}
