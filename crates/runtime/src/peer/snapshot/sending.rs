//! Sends a snapshot to a lagging follower.

use std::io::{self};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{BufMut as _, Bytes, BytesMut};
use kvorum_member::backend::{BackendEncoder, BackendError, BackendExport, BackendSizer};
use kvorum_member::checkpoint::stream::{SendStep, SnapshotStreamEncoder};
use kvorum_member::consensus::SnapshotNumber;
use kvorum_member::core;
use kvorum_proto::raftpb;
use prost::Message as _;
use tokio::runtime::Builder;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::super::link::PeerLink;
use super::super::raft_requests::with_cluster_id_header;
use super::super::throttle::SnapshotThrottle;
use super::super::{PeerLinks, PeerRequest, dialing, pipeline};
use crate::errors::stop_on_damage;
use crate::lower_priority;
use kvorum_transport::http_responses;
use kvorum_transport::{BodyChunkSource, HttpResponse, OutgoingHttpBody, OutgoingRequest};

use super::compression::BlockEncoder;
use super::{
    BUFFERED_CHUNKS_MAX, COMPRESSION_HEADER, COMPRESSION_VERSION, DISK_HEADER, FILES_PATH,
    FILES_VERSION, IDLE_TIMEOUT, MEMORY_HEADER, NO_SPACE_STATUS, SnapshotFormat, run_on_new_thread,
};

const CHUNK_BYTES: usize = 64 * 1024;

/// Key-value pairs visited per step when computing the size of the snapshot's database file.
const SIZING_PAIRS: usize = 10_000;

/// A full socket takes more only once a third of its buffer has drained, which may be over a megabyte. So a slow link
/// seems stalled for much longer than it does to the receiver, which ends a transfer that has really stalled.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the peer may take to install the snapshot after its last byte. TCP keepalive detects a dead host
/// sooner.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Delay before resending a snapshot to a full peer. It grows with the work that the attempt has wasted, and is otherwise
/// short, because the quorum may wait for that peer.
fn no_space_retry_delay(wasted: Duration) -> Duration {
    (4 * wasted).clamp(Duration::from_secs(1), Duration::from_secs(10))
}

/// What a peer accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PeerSupport {
    format: SnapshotFormat,
    has_compression: bool,
}

/// The size of a sent snapshot.
#[derive(Clone, Copy, Default)]
struct SentBytes {
    plain: u64,
    /// After compression.
    wire: u64,
}

/// The HTTP body of an outgoing snapshot, fed by the encoder thread.
struct SnapshotRequestBody {
    first: Option<Bytes>,
    rest: mpsc::Receiver<Bytes>,
    /// Updated for every snapshot chunk sent; true after the last.
    progress: watch::Sender<bool>,
}

impl BodyChunkSource for SnapshotRequestBody {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let chunk = match self.first.take() {
            Some(first) => Some(first),
            None => ready!(self.rest.poll_recv(cx)),
        };
        self.progress.send_replace(chunk.is_none());
        Poll::Ready(chunk)
    }
}

/// Completes if the peer stops reading, or does not confirm the snapshot in time.
async fn wait_for_transfer_timeout(mut progress: watch::Receiver<bool>) {
    while !*progress.borrow_and_update() {
        match timeout(WRITE_TIMEOUT, progress.changed()).await {
            Ok(Ok(())) => {}
            // The snapshot's HTTP body was dropped with its connection. The pending HTTP request reports the
            // error.
            Ok(Err(_)) => break,
            Err(_) => return,
        }
    }
    // The whole body is sent, and the peer answers only once it has made the snapshot durable.
    sleep(INSTALL_TIMEOUT).await;
}

/// Sends a snapshot in the background and reports the result to consensus.
///
/// The transfer, including its connection, runs on a dedicated low-priority thread. On a shared worker, a
/// connection that is always writable would delay client requests by milliseconds.
pub(in crate::peer) fn spawn_snapshot_sender(
    link: &Arc<PeerLink>,
    number: SnapshotNumber,
    message: Box<raftpb::Message>,
    snapshot: BackendExport,
) {
    let started = Instant::now();
    let label = link.id.to_string();
    let metrics = link.local_context().published.metrics();
    metrics
        .snapshot_send_inflights
        .with_labels(&[&label])
        .add(1.0);
    info!("remote-peer-id" = %link.id, "sending database snapshot");
    let thread_link = Arc::clone(link);
    let send = move || {
        lower_priority();
        let runtime = Builder::new_current_thread().enable_all().build();
        let posting = async {
            tokio::select! {
                sent = post_snapshot(&thread_link, *message, snapshot) => sent,
                () = kvorum_threads::stopping() => Err(io::Error::other("the member has stopped")),
            }
        };
        let sent = runtime.and_then(|runtime| runtime.block_on(posting));
        report_send_result(&thread_link, number, sent, started);
    };
    if let Err(error) = run_on_new_thread("snapshot-send", send) {
        report_send_result(link, number, Err(error), started);
    }
}

/// Logs the result of sending a snapshot, and reports it to the metrics and consensus. If the peer's disk is
/// full, sleeps before telling consensus, which delays the retry.
fn report_send_result(
    link: &PeerLink,
    number: SnapshotNumber,
    sent: io::Result<(SnapshotFormat, SentBytes)>,
    started: Instant,
) {
    let (to, took) = (link.id, started.elapsed());
    let label = to.to_string();
    let metrics = link.local_context().published.metrics();
    metrics
        .snapshot_send_inflights
        .with_labels(&[&label])
        .add(-1.0);
    match &sent {
        Ok((form, bytes)) => {
            let form = form.name();
            info!("remote-peer-id" = %to, form, bytes = bytes.plain, "wire-bytes" = bytes.wire, took = %format_args!("{took:?}"), "sent database snapshot");
            link.status.mark_active();
            metrics
                .snapshot_send_success
                .with_labels(&[&label])
                .increment();
            metrics
                .snapshot_send_duration
                .with_labels(&[&label])
                .observe_duration(took);
        }
        Err(error) => {
            warn!("remote-peer-id" = %to, %error, "failed to send database snapshot");
            metrics
                .snapshot_send_failures
                .with_labels(&[&label])
                .increment();
            // The streams notice a broken link. If they stay open, nothing would mark an inactive peer active again.
            if error.kind() == io::ErrorKind::StorageFull {
                kvorum_threads::sleep(no_space_retry_delay(took));
            }
        }
    }
    let received = sent.is_ok();
    link.local_context()
        .send_core_input(core::CoreInput::SnapshotSent { number, received });
}

async fn post_snapshot(
    link: &PeerLink,
    mut message: raftpb::Message,
    mut snapshot: BackendExport,
) -> io::Result<(SnapshotFormat, SentBytes)> {
    let PeerSupport {
        format,
        has_compression,
    } = negotiate_snapshot_format(link).await?;
    if format == SnapshotFormat::Database {
        // An etcd member may run an older release.
        snapshot = snapshot.with_cluster_format_version();
        message.snapshot = Some(snapshot.raft_snapshot());
    }
    let footprint = snapshot.footprint();
    let mut head = BytesMut::new();
    head.put_u64(message.encoded_len() as u64);
    message.encode_raw(&mut head);
    let blocks = has_compression.then(BlockEncoder::new).transpose()?;
    // A block's header takes a place of its own.
    let (chunks, mut rest) =
        mpsc::channel(BUFFERED_CHUNKS_MAX * (1 + usize::from(has_compression)));
    let throttle = SnapshotThrottle::new(link.local_context().latency.clone());
    let encoded = run_on_new_thread("snapshot", move || {
        let out = ThrottledChunkSender {
            chunks,
            throttle,
            blocks,
            bytes_sent: SentBytes::default(),
        };
        let streamed = match format {
            SnapshotFormat::Database => {
                stream_snapshot_as_database_file(&snapshot, head.freeze(), out)
            }
            SnapshotFormat::Files => {
                stream_snapshot_as_checkpoint_files(&snapshot, head.freeze(), out)
            }
        };
        streamed.map_err(|error| match error {
            // Every further attempt would fail too. The peer needs another leader, and this member a repair.
            BackendError::Damaged(damage) => stop_on_damage(damage),
            BackendError::Write(error) => io::Error::other(error),
        })
    })?;
    // `None` if encoding failed. The peer then rejects the truncated body, so the transfer still fails.
    let first = rest.recv().await;
    let mut connection = link.dial().await?;
    let (progress_sender, progress) = watch::channel(false);
    let body = SnapshotRequestBody {
        first,
        rest,
        progress: progress_sender,
    };
    let mut headers = dialing::peer_request_headers(link.local_context(), None);
    headers.push(("Content-Type", "application/octet-stream".to_owned()));
    headers.push((MEMORY_HEADER, footprint.memory_bytes.to_string()));
    headers.push((DISK_HEADER, footprint.disk_bytes.to_string()));
    if has_compression {
        headers.push((COMPRESSION_HEADER.0, COMPRESSION_HEADER.1.to_owned()));
    }
    let request = OutgoingRequest {
        method: "POST",
        path: format.request_path().to_owned(),
        headers,
        body: OutgoingHttpBody::Chunked(Box::new(body)),
    };
    let ((status, history), text) = tokio::select! {
        result = pipeline::exchange(&mut connection, request) => result?,
        () = wait_for_transfer_timeout(progress) => return Err(io::ErrorKind::TimedOut.into()),
    };
    if status == NO_SPACE_STATUS {
        let text = String::from_utf8_lossy(&text);
        return Err(io::Error::new(io::ErrorKind::StorageFull, text.trim()));
    }
    pipeline::check_post_status_and_stop_if_removed(link, (status, history), &text)?;
    let bytes = encoded.await.map_err(io::Error::other)??;
    link.sent_bytes.add(bytes.wire);
    Ok((format, bytes))
}

async fn negotiate_snapshot_format(link: &PeerLink) -> io::Result<PeerSupport> {
    let headers = dialing::peer_request_headers(link.local_context(), None);
    let request = PeerRequest::get(FILES_PATH).with_headers(headers);
    let response = link.request(&request, IDLE_TIMEOUT, Ok).await?;
    Ok(parse_format_response(response.status, &response.body))
}

fn parse_format_response(status: u16, text: &[u8]) -> PeerSupport {
    let text = std::str::from_utf8(text).ok().filter(|_| status == 200);
    let newest = text.and_then(|text| text.trim().parse().ok()).unwrap_or(0);
    PeerSupport {
        format: match newest >= FILES_VERSION {
            true => SnapshotFormat::Files,
            // A peer that runs etcd does not know the path, and every peer reads etcd's database file.
            false => SnapshotFormat::Database,
        },
        has_compression: newest >= COMPRESSION_VERSION,
    }
}

pub(in crate::peer) fn supported_format_response(links: &PeerLinks) -> HttpResponse {
    let text = format!("{COMPRESSION_VERSION}\n");
    with_cluster_id_header(
        links.local_context().identity,
        http_responses::ok("text/plain", text),
    )
}

struct ThrottledChunkSender {
    chunks: mpsc::Sender<Bytes>,
    throttle: SnapshotThrottle,
    /// `None` if the peer accepts no compression.
    blocks: Option<BlockEncoder>,
    bytes_sent: SentBytes,
}

impl ThrottledChunkSender {
    /// Waits for the throttle, then sends the chunk. Returns false if the receiver is gone.
    fn send(&mut self, bytes: Bytes) -> bool {
        self.bytes_sent.plain += bytes.len() as u64;
        // The throttle protects the disk, so it counts the bytes before compression.
        let pause = self.throttle.delay_before_sending(bytes.len() as u64);
        if !pause.is_zero() {
            kvorum_threads::sleep(pause);
        }
        let mut enqueue = |bytes: Bytes| {
            self.bytes_sent.wire += bytes.len() as u64;
            self.chunks.blocking_send(bytes).is_ok()
        };
        match &mut self.blocks {
            Some(blocks) => blocks.send(bytes, enqueue),
            None => enqueue(bytes),
        }
    }
}

/// Streams `head` and then the database file at the pace of the peer. Stops if the peer disconnects.
fn stream_snapshot_as_database_file(
    snapshot: &BackendExport,
    head: Bytes,
    mut out: ThrottledChunkSender,
) -> Result<SentBytes, BackendError> {
    let mut sizing = BackendSizer::new(snapshot);
    while sizing.step(SIZING_PAIRS)? {
        // Sizing sends nothing, so only this check notices that the transfer has been given up.
        if out.chunks.is_closed() {
            return Ok(out.bytes_sent);
        }
    }
    let layout = sizing.finish()?;
    let mut encoding = BackendEncoder::new(snapshot, layout)?;
    if out.chunks.blocking_send(head).is_err() {
        return Ok(out.bytes_sent);
    }
    while let Some(chunk) = encoding.next_chunk(CHUNK_BYTES)? {
        if !out.send(chunk) {
            break;
        }
    }
    Ok(out.bytes_sent)
}

/// Streams `head` and then the checkpoint files at the pace of the peer. Stops if the peer disconnects.
fn stream_snapshot_as_checkpoint_files(
    snapshot: &BackendExport,
    head: Bytes,
    mut out: ThrottledChunkSender,
) -> Result<SentBytes, BackendError> {
    let mut sending = SnapshotStreamEncoder::new(snapshot);
    if out.chunks.blocking_send(head).is_err() {
        return Ok(out.bytes_sent);
    }
    loop {
        let keep_going = match sending.step()? {
            SendStep::Read(_) => !out.chunks.is_closed(),
            SendStep::Bytes(bytes) => out.send(bytes),
            SendStep::End => false,
        };
        if !keep_going {
            break;
        }
    }
    Ok(out.bytes_sent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_file_snapshots_require_peer_to_advertise_support() {
        for (status, text, format, has_compression) in [
            (200, "1\n", SnapshotFormat::Files, false),
            (200, "2\n", SnapshotFormat::Files, true),
            (200, "3", SnapshotFormat::Files, true),
            (200, "0", SnapshotFormat::Database, false),
            (200, "", SnapshotFormat::Database, false),
            (200, "<html>", SnapshotFormat::Database, false),
            (404, "404 page not found\n", SnapshotFormat::Database, false),
            (404, "2", SnapshotFormat::Database, false),
            (405, "Method Not Allowed\n", SnapshotFormat::Database, false),
        ] {
            assert_eq!(
                parse_format_response(status, text.as_bytes()),
                PeerSupport {
                    format,
                    has_compression
                },
                "{status} {text:?}"
            );
        }
    }
}
