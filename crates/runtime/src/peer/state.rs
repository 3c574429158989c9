//! Transfers a member's state to a peer that repairs itself. Request and offer are JSON in a header, and the response's
//! body is a snapshot stream. It comes in compressed blocks if both request and response say so.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::backend::BackendExport;
use kvorum_member::checkpoint::stream::{SendStep, SnapshotStreamEncoder};
use kvorum_member::repair::{StateOffer, StateRequest};
use kvorum_transport::{
    HttpBody, HttpConnection, HttpRequest, HttpResponseFuture, OutgoingHttpBody, OutgoingRequest,
    PageHandler, StreamingHttpResponse, http_responses,
};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::timeout;
use tracing::warn;

use super::Dialer;
use super::snapshot::COMPRESSION_HEADER;
use super::snapshot::compression::{BlockDecoder, BlockEncoder};
use super::throttle::SnapshotThrottle;
use crate::{WalLatency, lower_priority};

pub(crate) const PATH: &str = "/kvorum/state";
pub(crate) const HEADER: &str = "x-kvorum-repair";

/// The member is sending its state to another peer.
pub(crate) const STATUS_BUSY: u16 = 429;
/// The member is behind, or its state is disputed.
pub(crate) const STATUS_NOT_YET: u16 = 503;

/// For how long a peer is asked again: if it is down, until it has settled a dispute, and until it is free.
const PATIENCE_UNREACHABLE: Duration = Duration::from_secs(5);
const PATIENCE_NOT_YET: Duration = Duration::from_secs(30);
const PATIENCE_BUSY: Duration = Duration::from_secs(600);

const OFFER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long either side may stall. The sender verifies a whole segment before it sends any of it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const BUFFERED_CHUNKS_MAX: usize = 8;
const REFUSAL_BYTES_MAX: usize = 4096;

/// The peer port of a member that is being repaired, from which `doctor` learns to leave it alone.
pub(crate) struct RepairingPort;

impl PageHandler for RepairingPort {
    fn handle(&self, request: HttpRequest) -> HttpResponseFuture {
        // After `STATUS_NOT_YET`, two members that are both being repaired would wait for each other.
        let status = if request.path == PATH { 409 } else { 503 };
        let response = http_responses::error(status, "this member is waiting to be repaired");
        Box::pin(async { response })
    }
}

/// Why a peer has not sent its state.
pub(crate) struct FetchError {
    pub(crate) reason: String,
    /// Asking again is worthwhile until the repair is this old.
    pub(crate) patience: Duration,
}

impl From<io::Error> for FetchError {
    fn from(error: io::Error) -> Self {
        Self {
            reason: error.to_string(),
            patience: PATIENCE_UNREACHABLE,
        }
    }
}

pub(crate) struct StateDownload {
    pub(crate) offer: StateOffer,
    body: HttpBody,
    /// `None` if the peer does not compress.
    blocks: Option<BlockDecoder>,
    /// Received bytes that `blocks` has not taken yet.
    input: Bytes,
    _connection: HttpConnection,
}

impl StateDownload {
    pub(crate) async fn open(
        dialer: &Dialer,
        url: &str,
        request: &StateRequest,
    ) -> Result<Self, FetchError> {
        dialer.look_up(url).await;
        let opened = timeout(OFFER_TIMEOUT, Self::request_offer(dialer, url, request)).await;
        opened.map_err(io::Error::from)?
    }

    pub(crate) fn is_compressed(&self) -> bool {
        self.blocks.is_some()
    }

    /// Also returns `None` if the transfer breaks off or has a damaged block, which the stream's decoder then reports.
    pub(crate) async fn next_chunk(&mut self) -> Option<Bytes> {
        loop {
            if let Some(blocks) = &mut self.blocks
                && let Some(part) = blocks.decode_next(&mut self.input).ok()?
            {
                return Some(part);
            }
            let chunk = timeout(IDLE_TIMEOUT, self.body.next_chunk()).await;
            let chunk = chunk.ok()?.ok()??;
            match self.blocks {
                Some(_) => self.input = chunk,
                None => return Some(chunk),
            }
        }
    }

    async fn request_offer(
        dialer: &Dialer,
        url: &str,
        request: &StateRequest,
    ) -> Result<Self, FetchError> {
        let mut connection = dialer.dial_peer(url).await?;
        let request = OutgoingRequest {
            method: "GET",
            path: PATH.to_owned(),
            headers: vec![
                (HEADER, serde_json::json!(request).to_string()),
                (COMPRESSION_HEADER.0, COMPRESSION_HEADER.1.to_owned()),
            ],
            body: OutgoingHttpBody::Whole(Bytes::new()),
        };
        let response = connection.send(request).await?;
        let offer = response
            .header(HEADER)
            .and_then(|text| serde_json::from_str(text).ok());
        let is_compressed = response.header(COMPRESSION_HEADER.0) == Some(COMPRESSION_HEADER.1);
        let (status, body) = (response.status, response.body);
        if let (200, Some(offer)) = (status, offer) {
            let blocks = is_compressed.then(BlockDecoder::new).transpose();
            return Ok(Self {
                offer,
                body,
                blocks: blocks.map_err(io::Error::other)?,
                input: Bytes::new(),
                _connection: connection,
            });
        }
        let text = body
            .read_to_end(REFUSAL_BYTES_MAX)
            .await
            .unwrap_or_default();
        let reason = match status {
            404 => "it runs etcd or an older Kvorum".to_owned(),
            _ => format!(
                "it answers {status}, {:?}",
                String::from_utf8_lossy(&text).trim()
            ),
        };
        let patience = match status {
            STATUS_BUSY => PATIENCE_BUSY,
            STATUS_NOT_YET => PATIENCE_NOT_YET,
            // A member that replays its log does not know yet whether it has users.
            403 => PATIENCE_UNREACHABLE,
            _ => Duration::ZERO,
        };
        Err(FetchError { reason, patience })
    }
}

/// Answers `request`. It encodes `state` on a low-priority thread, which holds `permit` until it is done.
pub(crate) fn stream_state(
    request: &HttpRequest,
    offer: StateOffer,
    state: BackendExport,
    latency: WalLatency,
    permit: OwnedSemaphorePermit,
) -> io::Result<StreamingHttpResponse> {
    let is_compressed = request.header(COMPRESSION_HEADER.0) == Some(COMPRESSION_HEADER.1);
    let blocks = is_compressed.then(BlockEncoder::new).transpose()?;
    let mut headers = vec![(HEADER, serde_json::json!(offer).to_string())];
    headers.extend(is_compressed.then(|| (COMPRESSION_HEADER.0, COMPRESSION_HEADER.1.to_owned())));
    // A block's header takes a place of its own.
    let (chunks, body) = mpsc::channel(BUFFERED_CHUNKS_MAX * (1 + usize::from(is_compressed)));
    kvorum_threads::spawn("snapshot", move || {
        lower_priority();
        // Damage does not stop this member here: with the receiver down, the quorum may need it.
        if let Err(error) = encode_state(&state, SnapshotThrottle::new(latency), blocks, &chunks) {
            warn!(%error, "cannot send this member's state to a peer");
        }
        drop(permit);
    })?;
    Ok(StreamingHttpResponse {
        status: 200,
        headers,
        body: OutgoingHttpBody::Chunked(Box::new(body)),
    })
}

fn encode_state(
    state: &BackendExport,
    mut throttle: SnapshotThrottle,
    mut blocks: Option<BlockEncoder>,
    chunks: &mpsc::Sender<Bytes>,
) -> io::Result<()> {
    // This thread belongs to no runtime, and a send with a timeout needs a timer.
    let timer = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()?;
    let enqueue = |bytes| {
        timer
            .block_on(chunks.send_timeout(bytes, IDLE_TIMEOUT))
            .is_ok()
    };
    let mut encoder = SnapshotStreamEncoder::new(state);
    loop {
        match encoder.step().map_err(io::Error::other)? {
            SendStep::Read(_) => {}
            SendStep::Bytes(bytes) => {
                kvorum_threads::sleep(throttle.delay_before_sending(bytes.len() as u64));
                let is_open = match &mut blocks {
                    Some(blocks) => blocks.send(bytes, enqueue),
                    None => enqueue(bytes),
                };
                if !is_open {
                    return Err(io::Error::other("the peer has stopped reading"));
                }
            }
            SendStep::End => return Ok(()),
        }
    }
}
