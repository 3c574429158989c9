//! Reads a peer's streams. The reader dials, so a member can receive messages as soon as it can connect out.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tracing::{info, warn};

use super::contact;
use super::link::Link;
use super::wire::{Decoder, Frame, StreamKind, WireError};
use kvorum_transport::{AnswerBody, HttpConnection, IncomingResponse, OutgoingRequest};

/// Initial reconnect delay. It doubles with each failure, up to [`RETRY_MAX`].
/// Source: etcd v3.7.1 `rafthttp/stream.go`, `streamReader.run` (a constant 100 ms).
const RETRY_MIN: Duration = Duration::from_millis(100);

/// A request from the peer cuts the delay short.
const RETRY_MAX: Duration = Duration::from_secs(1);

const REFUSAL_BYTES_MAX: usize = 4096;

/// Why a stream ended or could not be opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum StreamError {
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
    Silent,
    /// The peer reports that this member was removed.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    /// The peer does not know this member yet.
    #[error("member not found")]
    Unknown,
    /// The peer has an unexpected member id or cluster id, or an incompatible version.
    #[error("{0}")]
    Refused(String),
}

impl StreamError {
    fn is_closed_by_peer(&self) -> bool {
        match self {
            Self::Ended => true,
            Self::Io(error) => error.kind() != io::ErrorKind::TimedOut,
            _ => false,
        }
    }
}

/// Runs until the link is stopped.
pub(super) async fn run(link: Arc<Link>, kind: StreamKind) {
    let mut backoff = RETRY_MIN;
    loop {
        match open(&link, kind).await {
            Ok((connection, response)) => {
                backoff = RETRY_MIN;
                link.status.activate();
                info!(
                    "stream-reader-type" = kind.name(),
                    "local-member-id" = %link.local().identity.member,
                    "remote-peer-id" = %link.id,
                    "established TCP streaming connection with remote peer"
                );
                let guard = Reading::begin(&link);
                let error = read(&link, kind, response).await;
                drop(connection);
                warn!(
                    "stream-reader-type" = kind.name(),
                    "remote-peer-id" = %link.id,
                    error = %error,
                    "lost TCP streaming connection with remote peer"
                );
                link.status.deactivate("read", &error);
                guard.end(&error);
            }
            Err(StreamError::Removed) => return link.local().removed(),
            Err(error) => {
                link.status.deactivate("dial", &error);
                if let StreamError::Refused(reason) = &error {
                    warn!("remote-peer-id" = %link.id, error = reason, "request sent was ignored by remote peer");
                }
            }
        }
        // Reconnect early if the peer shows that it is back.
        let _ = timeout(backoff, link.heard_of.notified()).await;
        backoff = (2 * backoff).min(RETRY_MAX);
    }
}

struct Reading<'a>(&'a Link);

impl<'a> Reading<'a> {
    fn begin(link: &'a Link) -> Self {
        link.reading_begins();
        Self(link)
    }

    fn end(self, error: &StreamError) {
        self.0.reading_ends(error.is_closed_by_peer());
    }
}

async fn open(
    link: &Link,
    kind: StreamKind,
) -> Result<(HttpConnection, IncomingResponse), StreamError> {
    let local = link.local();
    let mut connection = link.dial().await?;
    let request = OutgoingRequest {
        method: "GET",
        path: format!("{}/{}", kind.path(), local.identity.member),
        headers: contact::headers(local, Some(link.id)),
        body: AnswerBody::Whole(bytes::Bytes::new()),
    };
    let timed_out = |_| StreamError::Silent;
    let response = timeout(local.read_timeout, connection.send(request))
        .await
        .map_err(timed_out)??;
    match response.status {
        200 => Ok((connection, response)),
        410 => Err(StreamError::Removed),
        404 => Err(StreamError::Unknown),
        412 => {
            let body = response.body.whole(REFUSAL_BYTES_MAX);
            let text = timeout(local.read_timeout, body).await.map_err(timed_out)?;
            let text = text.unwrap_or_default();
            let text = String::from_utf8_lossy(&text).trim().to_owned();
            Err(StreamError::Refused(text))
        }
        status => Err(StreamError::Refused(format!(
            "unexpected HTTP status {status} when opening the stream"
        ))),
    }
}

async fn read(link: &Link, kind: StreamKind, mut response: IncomingResponse) -> StreamError {
    let local = link.local();
    let mut decoder = Decoder::new(kind, link.id.0, local.identity.member.0);
    loop {
        let chunk = match timeout(local.read_timeout, response.body.piece()).await {
            Err(_) => return StreamError::Silent,
            Ok(Err(error)) => return error.into(),
            Ok(Ok(None)) => return StreamError::Ended,
            Ok(Ok(Some(chunk))) => chunk,
        };
        link.received_bytes.add(chunk.len() as u64);
        decoder.push(&chunk);
        loop {
            match decoder.frame() {
                Ok(None) => break,
                Ok(Some(Frame::Heartbeat)) => {}
                Ok(Some(Frame::Message(message))) => link.arrived(message).await,
                Err(error) => return error.into(),
            }
        }
    }
}
