//! Streams a snapshot to a client as etcd's database file, at the client's pace.
//!
//! The state is captured once, between two applies, and writes continue meanwhile. A dedicated
//! thread walks it twice: first to compute the file's size, then to encode it. It sleeps between steps while
//! clients are writing.
//!
//! The thread encodes only as much as the stream has capacity for, so a stalled client costs one stream
//! queue, a few chunks and one page per tree level. The captured state is released when the file has been
//! sent, the client disconnects, or [`STALL_MAX`] or [`TRANSFER_MAX`] expires.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{Context, Digest, SHA256};
use bytes::{Bytes, BytesMut};
use kvorum_member::apply::RequestError;
use kvorum_member::backend::{BackendEncoder, BackendError, BackendExport, BackendSizer};
use kvorum_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use kvorum_storage::bolt::FileLayout;
use kvorum_threads::JoinHandle;
use kvorum_threads::Mutex;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};
use tokio::sync::OwnedSemaphorePermit;
use tracing::{info, warn};

use super::{GrpcApi, decode, to_grpc_status};
use kvorum_runtime::YieldToWrites;
use kvorum_transport::completion;
use kvorum_transport::{Code, ReplyBody, RequestPermit, RequestStream, Status, StreamSink, Turn};

/// Each download has two threads, and keeps an old state of the store alive.
pub(super) const DOWNLOADS_MAX: usize = 16;

/// Payload size of each snapshot response except the last.
///
/// Source: etcd v3.7.1, `server/etcdserver/api/v3rpc/maintenance.go` (`snapshotSendBufferSize`).
const BLOB_BYTES: usize = 32 * 1024;
/// Snapshot bytes encoded per step while clients are writing.
const CHUNK_BYTES: usize = 4 * BLOB_BYTES;
/// Snapshot bytes encoded per step while no client is writing. Each chunk wakes the connection and the client
/// once.
const LARGE_CHUNK_BYTES: usize = 2 * CHUNK_BYTES;
/// Chunks that may wait for the hashing thread, so that it does not run dry while the encoder wakes up.
const UNHASHED_CHUNKS_MAX: usize = 4;
/// The field number of `blob` in [`SnapshotResponse`].
const BLOB_FIELD: u32 = 3;
/// Maximum size of a field's tag and length prefix.
const FIELD_HEAD_BYTES: usize = 6;
/// Key-value pairs measured for the snapshot's size between two checks for a disconnected client.
const SIZED_ITEMS_MAX: usize = 1024;
/// Sizing yields to writes only for this long. The client hears nothing meanwhile, and may give up.
const SIZING_YIELD_MAX: Duration = Duration::from_secs(5);
/// How long a client may take to drain half of its queued snapshot data
/// ([`STREAM_QUEUED_BYTES_MAX`](kvorum_transport::STREAM_QUEUED_BYTES_MAX)).
const STALL_MAX: Duration = Duration::from_secs(60);
/// Time limit for the whole snapshot transfer, which pins data that has since been overwritten and compacted.
const TRANSFER_MAX: Duration = Duration::from_secs(60 * 60);
/// How often to check whether a snapshot stream has closed, once it has stopped sending notifications.
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct SnapshotStream {
    api: Arc<GrpcApi>,
    replies: StreamSink,
    requested: bool,
    /// Signaled when the stream has capacity again or is closed. Buffers one signal.
    wake_sender: SyncSender<()>,
    wake_receiver: Option<Receiver<()>>,
}

impl SnapshotStream {
    pub(super) fn new(api: &Arc<GrpcApi>, replies: StreamSink) -> Self {
        let (wake_sender, wake_receiver) = sync_channel(1);
        Self {
            api: Arc::clone(api),
            replies,
            requested: false,
            wake_sender,
            wake_receiver: Some(wake_receiver),
        }
    }

    fn wake_encoder_thread(&self) {
        // If the channel is full, a wakeup is already pending.
        let _ = self.wake_sender.try_send(());
    }
}

impl RequestStream for SnapshotStream {
    fn on_message(&mut self, _turn: &mut Turn, message: Bytes, _credit: RequestPermit) {
        match decode::<SnapshotRequest>(message) {
            Ok(SnapshotRequest {}) => self.requested = true,
            Err(malformed) => self.replies.finish(Err(malformed)),
        }
    }

    fn on_half_close(&mut self, _turn: &mut Turn) {
        if !std::mem::take(&mut self.requested) {
            return;
        }
        let Some(wake_receiver) = self.wake_receiver.take() else {
            return;
        };
        let permit = Arc::clone(&self.api.snapshots).try_acquire_owned().ok();
        let downloads = DOWNLOADS_MAX - self.api.snapshots.available_permits();
        let Some(permit) = permit.filter(|_| self.api.member.memory().admits_snapshots(downloads))
        else {
            let refused = to_grpc_status(RequestError::TooManyRequests);
            return self.replies.finish(Err(refused));
        };
        let reader = SnapshotRecipient {
            replies: self.replies.clone(),
            wait: move |timeout: Duration| {
                // The wakeup sender is dropped with the stream, slightly before the sink reports it as
                // closed.
                if wake_receiver.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected) {
                    std::thread::sleep(timeout.min(CLOSE_POLL_INTERVAL));
                }
            },
            stall_max: STALL_MAX,
            deadline: Instant::now() + TRANSFER_MAX,
            throttle: YieldToWrites::new(&self.api.metrics),
        };
        let api = Arc::clone(&self.api);
        let started = kvorum_threads::spawn("snapshot", move || {
            capture_and_send_snapshot(&api, reader, permit);
        });
        if let Err(error) = started {
            self.replies.finish(Err(thread_spawn_error(&error)));
        }
    }

    fn on_send_capacity(&mut self) {
        self.wake_encoder_thread();
    }

    fn on_close(&mut self) {
        self.wake_encoder_thread();
    }
}

#[derive(Debug)]
enum SnapshotSendError {
    ClientDisconnected,
    /// The snapshot transfer failed; this status is sent to the client.
    Failed(Status),
}

impl From<BackendError> for SnapshotSendError {
    fn from(error: BackendError) -> Self {
        if let BackendError::Damaged(damage) = error {
            return Self::Failed(to_grpc_status(damage.into()));
        }
        let text =
            format!("etcdserver: cannot encode the snapshot as a bbolt database file: {error}");
        Self::Failed(Status::new(Code::Internal, text))
    }
}

fn capture_and_send_snapshot(
    api: &GrpcApi,
    mut reader: SnapshotRecipient<impl FnMut(Duration)>,
    permit: OwnedSemaphorePermit,
) {
    let started = Instant::now();
    let (sender, receiver) = mpsc::channel();
    api.member.inspect_core(move |core, _| {
        // The receiver may already be gone.
        let _ = sender.send(BackendExport::new(core.applied_state()));
    });
    let sent = match receiver.recv() {
        Ok(backend) => send_database_and_hash(&backend.with_cluster_format_version(), &mut reader),
        Err(_) => Err(SnapshotSendError::Failed(to_grpc_status(
            RequestError::Stopped,
        ))),
    };
    // Release the snapshot permit before finishing the stream, so that the client can call again immediately.
    drop(permit);
    let took = started.elapsed();
    api.metrics.backend_snapshot.observe_duration(took);
    match sent {
        Ok(total_bytes) => {
            info!(total_bytes, took = %format_args!("{took:?}"), "successfully sent database snapshot to client");
            reader.replies.finish(Ok(()));
        }
        Err(SnapshotSendError::ClientDisconnected) => {
            info!(took = %format_args!("{took:?}"), "the client disconnected before receiving the whole snapshot");
        }
        Err(SnapshotSendError::Failed(failure)) => {
            warn!(took = %format_args!("{took:?}"), error = failure.message(), "failed to send database snapshot to client");
            reader.replies.finish(Err(failure));
        }
    }
}

/// Streams the database file and its checksum. Returns the file's size in bytes.
fn send_database_and_hash(
    backend: &BackendExport,
    reader: &mut SnapshotRecipient<impl FnMut(Duration)>,
) -> Result<u64, SnapshotSendError> {
    let layout = compute_file_layout(backend, reader)?;
    let (total_bytes, version) = (layout.file_bytes(), backend.storage_version());
    info!(
        total_bytes,
        storage_version = version,
        revision = backend.revision(),
        "sending database snapshot to client"
    );
    let mut remaining_bytes = total_bytes;
    let hash = BackgroundHasher::start()?;
    let buffers = Arc::new(ChunkBufferPool::default());
    let mut encoding = BackendEncoder::new(backend, layout)?;
    let mut chunk_bytes = CHUNK_BYTES;
    loop {
        reader.wait_for_capacity()?;
        let Some(chunk) = encoding.next_chunk_with_buffer(chunk_bytes, buffers.take())? else {
            break;
        };
        let mut chunk = buffers.wrap_as_pooled_bytes(chunk);
        hash.update(&chunk);
        completion::with_deferred_wakeups(|| {
            while !chunk.is_empty() {
                let blob = chunk.split_to(chunk.len().min(BLOB_BYTES));
                remaining_bytes -= blob.len() as u64;
                reader
                    .replies
                    .send(encode_snapshot_response(remaining_bytes, &version, blob));
            }
        });
        chunk_bytes = match reader.throttle.sleep_if_writes_active() {
            true => CHUNK_BYTES,
            false => LARGE_CHUNK_BYTES,
        };
    }
    let trailer = Bytes::copy_from_slice(hash.finish()?.as_ref());
    reader
        .replies
        .send(encode_snapshot_response(0, &version, trailer));
    Ok(total_bytes)
}

/// Encodes a [`SnapshotResponse`] with the blob last, so that it is sent without copying.
fn encode_snapshot_response(remaining_bytes: u64, version: &str, blob: Bytes) -> ReplyBody {
    let front = SnapshotResponse {
        header: None,
        remaining_bytes,
        blob: Bytes::new(),
        version: version.to_owned(),
    };
    let write = |buffer: &mut BytesMut| {
        front.encode_raw(buffer);
        encode_key(BLOB_FIELD, WireType::LengthDelimited, buffer);
        encode_varint(blob.len() as u64, buffer);
    };
    ReplyBody::encode_with_tail(front.encoded_len() + FIELD_HEAD_BYTES, write, blob.clone())
}

/// Pools the buffers of snapshot chunks, which avoids the page faults of a fresh allocation per chunk.
#[derive(Default)]
struct ChunkBufferPool(Mutex<Vec<Vec<u8>>>);

impl ChunkBufferPool {
    fn take(&self) -> Vec<u8> {
        self.0.lock().pop().unwrap_or_default()
    }

    /// The buffer returns to the pool once it has been sent and hashed.
    fn wrap_as_pooled_bytes(self: &Arc<Self>, bytes: Vec<u8>) -> Bytes {
        let pool = Arc::clone(self);
        Bytes::from_owner(PooledChunkBuffer { bytes, pool })
    }
}

struct PooledChunkBuffer {
    bytes: Vec<u8>,
    pool: Arc<ChunkBufferPool>,
}

impl AsRef<[u8]> for PooledChunkBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for PooledChunkBuffer {
    fn drop(&mut self) {
        self.pool.0.lock().push(std::mem::take(&mut self.bytes));
    }
}

/// Hashes the snapshot file on a second thread, because hashing costs as much as everything else combined.
struct BackgroundHasher {
    sender: SyncSender<Bytes>,
    thread: JoinHandle<Digest>,
}

impl BackgroundHasher {
    fn start() -> Result<Self, SnapshotSendError> {
        let (sender, chunks) = sync_channel::<Bytes>(UNHASHED_CHUNKS_MAX);
        let thread = kvorum_threads::spawn("snapshot-hash", move || {
            let mut hash = Context::new(&SHA256);
            chunks.iter().for_each(|chunk| hash.update(&chunk));
            hash.finish()
        });
        let thread = thread.map_err(|it| SnapshotSendError::Failed(thread_spawn_error(&it)))?;
        Ok(Self { sender, thread })
    }

    /// Adds a chunk to the hash. Blocks while the hashing thread is too far behind.
    fn update(&self, chunk: &Bytes) {
        // Fails only if the thread panicked, which stops the member.
        let _ = self.sender.send(chunk.clone());
    }

    fn finish(self) -> Result<Digest, SnapshotSendError> {
        drop(self.sender);
        let text = "etcdserver: failed to compute the snapshot hash";
        let lost = |_| SnapshotSendError::Failed(Status::new(Code::Internal, text.to_owned()));
        self.thread.join().map_err(lost)
    }
}

fn thread_spawn_error(error: &io::Error) -> Status {
    let text = format!("etcdserver: cannot start a thread for the snapshot: {error}");
    Status::new(Code::Unavailable, text)
}

fn compute_file_layout(
    backend: &BackendExport,
    reader: &mut SnapshotRecipient<impl FnMut(Duration)>,
) -> Result<FileLayout, SnapshotSendError> {
    let (mut sizing, started) = (BackendSizer::new(backend), Instant::now());
    while sizing.step(SIZED_ITEMS_MAX)? {
        if reader.replies.is_closed() {
            return Err(SnapshotSendError::ClientDisconnected);
        }
        if started.elapsed() < SIZING_YIELD_MAX {
            reader.throttle.sleep_if_writes_active();
        }
    }
    reader.throttle.restart_step();
    Ok(sizing.finish()?)
}

/// The stream to a client that downloads a snapshot, and its time limits.
struct SnapshotRecipient<W> {
    replies: StreamSink,
    /// Blocks until the stream may have capacity or the timeout expires. Earlier wakeups are not lost.
    wait: W,
    stall_max: Duration,
    deadline: Instant,
    throttle: YieldToWrites,
}

impl<W: FnMut(Duration)> SnapshotRecipient<W> {
    fn wait_for_capacity(&mut self) -> Result<(), SnapshotSendError> {
        let stall_deadline = Instant::now() + self.stall_max;
        loop {
            if self.replies.is_closed() {
                return Err(SnapshotSendError::ClientDisconnected);
            }
            let now = Instant::now();
            if now >= self.deadline {
                return Err(slow_client_error("the whole snapshot", TRANSFER_MAX));
            }
            if !self.replies.capacity().is_exhausted() {
                return Ok(());
            }
            if now >= stall_deadline {
                return Err(slow_client_error("the pending data", self.stall_max));
            }
            (self.wait)(stall_deadline.min(self.deadline) - now);
            self.throttle.restart_step();
        }
    }
}

fn slow_client_error(what: &str, limit: Duration) -> SnapshotSendError {
    let seconds = limit.as_secs();
    let text =
        format!("etcdserver: snapshot aborted: the client did not read {what} in {seconds} s");
    SnapshotSendError::Failed(Status::new(Code::Unavailable, text))
}

#[cfg(test)]
mod tests {
    use kvorum_member::apply::{Apply, ApplyInput, LocalIdentity};
    use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
    use kvorum_proto::etcdserverpb::{InternalRaftRequest, PutRequest};
    use kvorum_proto::ids::{MemberId, RequestId};
    use kvorum_proto::raftpb;

    use super::*;
    use kvorum_metrics::Metrics;
    use kvorum_transport::{STREAM_QUEUED_BYTES_MAX, StreamReplyReceiver};

    const VALUE_BYTES: usize = 100_000;
    const VALUES: usize = 50;

    fn test_recipient<W: FnMut(Duration)>(
        replies: StreamSink,
        stall_max: Duration,
        wait: W,
    ) -> SnapshotRecipient<W> {
        SnapshotRecipient {
            replies,
            wait,
            stall_max,
            deadline: Instant::now() + TRANSFER_MAX,
            throttle: YieldToWrites::new(&Arc::new(Metrics::new(false))),
        }
    }

    fn wait_without_reading(_: Duration) {}

    fn populated_backend() -> BackendExport {
        let mut apply = Apply::new(LocalIdentity {
            member: MemberId(1),
            first_request: RequestId(1),
        });
        let put = PutRequest {
            key: "k".into(),
            value: vec![7; VALUE_BYTES].into(),
            ..PutRequest::default()
        };
        let request = InternalRaftRequest {
            payload: Some(Payload::Put(put)),
            ..InternalRaftRequest::default()
        };
        let data = Bytes::from(request.encode_to_vec());
        let entry = |index| raftpb::Entry {
            term: Some(1),
            index: Some(index),
            data: Some(data.clone()),
            ..raftpb::Entry::default()
        };
        apply.input(ApplyInput::Committed(
            (1..=VALUES as u64).map(entry).collect(),
        ));
        BackendExport::new(&apply)
    }

    fn drain_and_count_blob_bytes(output: &StreamReplyReceiver) -> usize {
        let mut bytes = 0;
        while let Some(Ok(message)) = output.try_recv() {
            let message = SnapshotResponse::decode(message).expect("valid response");
            bytes += message.blob.len();
        }
        bytes
    }

    #[test]
    fn snapshot_encoding_respects_stream_backpressure() {
        let (replies, output) = StreamSink::channel();
        let (mut read, mut waits) = (0, 0);
        let mut reader = test_recipient(replies, STALL_MAX, |_| {
            let taken = drain_and_count_blob_bytes(&output);
            assert!(taken <= STREAM_QUEUED_BYTES_MAX + LARGE_CHUNK_BYTES);
            read += taken;
            waits += 1;
        });
        let length = send_database_and_hash(&populated_backend(), &mut reader)
            .expect("send snapshot") as usize;
        drop(reader);
        read += drain_and_count_blob_bytes(&output);
        assert!(length > VALUES * VALUE_BYTES);
        assert_eq!(read, length + SHA256.output_len());
        assert!(waits >= VALUES * VALUE_BYTES / (STREAM_QUEUED_BYTES_MAX + LARGE_CHUNK_BYTES));
    }

    #[test]
    fn stalled_client_aborts_snapshot_download() {
        let (replies, output) = StreamSink::channel();
        let mut reader = test_recipient(replies, Duration::ZERO, wait_without_reading);
        let Err(SnapshotSendError::Failed(failure)) =
            send_database_and_hash(&populated_backend(), &mut reader)
        else {
            panic!("snapshot was not aborted");
        };
        assert_eq!(failure.code(), Code::Unavailable);
        let text = "etcdserver: snapshot aborted: the client did not read the pending data in 0 s";
        assert_eq!(failure.message(), text);
        assert!(
            drain_and_count_blob_bytes(&output) >= STREAM_QUEUED_BYTES_MAX - 2 * LARGE_CHUNK_BYTES
        );
    }

    #[test]
    fn snapshot_is_aborted_after_overall_deadline() {
        let (replies, _output) = StreamSink::channel();
        let mut reader = test_recipient(replies, STALL_MAX, wait_without_reading);
        reader.deadline = Instant::now();
        let result = send_database_and_hash(&populated_backend(), &mut reader);
        let too_slow = matches!(&result, Err(SnapshotSendError::Failed(failure)) if failure.code() == Code::Unavailable);
        assert!(too_slow, "{result:?}");
    }

    #[test]
    fn client_disconnect_aborts_snapshot() {
        let (replies, output) = StreamSink::channel();
        let mut reader = test_recipient(replies, STALL_MAX, wait_without_reading);
        output.close();
        let result = send_database_and_hash(&populated_backend(), &mut reader);
        assert!(
            matches!(result, Err(SnapshotSendError::ClientDisconnected)),
            "{result:?}"
        );
    }

    /// Guards against a download that stalls for a multiple of each pause of its reader.
    #[test]
    fn wait_for_the_client_does_not_count_as_work() {
        let (replies, output) = StreamSink::channel();
        replies.send(encode_snapshot_response(
            0,
            "",
            vec![0; STREAM_QUEUED_BYTES_MAX].into(),
        ));
        let read_at = std::cell::Cell::new(None);
        let mut reader = test_recipient(replies, STALL_MAX, |_| {
            drain_and_count_blob_bytes(&output);
            read_at.set(Some(Instant::now()));
        });
        reader.wait_for_capacity().unwrap();
        assert!(reader.throttle.step_started_at() >= read_at.get().unwrap());
    }
}
