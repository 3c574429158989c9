//! Streams a snapshot to a client as etcd's database file, at the client's pace.
//!
//! The state is captured once, between two applies, and writes continue meanwhile. A dedicated low-priority
//! thread walks it twice: first to compute the file's size, then to encode it. It sleeps between steps while
//! clients are writing.
//!
//! The thread encodes only as much as the stream has capacity for, so a stalled client costs one stream
//! queue, a few chunks and one page per tree level. The captured state is released when the file has been
//! sent, the client disconnects, or [`STALL_MAX`] or [`TRANSFER_MAX`] expires.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use kvorum_member::apply::RequestError;
use kvorum_member::backend::{Backend, BackendError, Encoding, Sizing};
use kvorum_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use kvorum_storage::bolt::{Layout, WriteError};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};
use sha2::{Digest as _, Sha256};
use tokio::sync::OwnedSemaphorePermit;
use tracing::{info, warn};

use super::{Api, decode, status};
use kvorum_runtime::{YieldToWrites, lower_priority};
use kvorum_transport::completion;
use kvorum_transport::{Body, Code, Credit, RequestStream, Status, StreamSink, Turn};

/// Payload size of each response except the last.
///
/// Source: etcd v3.7.1, `server/etcdserver/api/v3rpc/maintenance.go` (`snapshotSendBufferSize`).
const BLOB_BYTES: usize = 32 * 1024;
/// Bytes encoded per step while clients are writing.
const CHUNK_BYTES: usize = 4 * BLOB_BYTES;
/// Bytes encoded per step otherwise. Each chunk wakes the connection and the client once.
const LARGE_CHUNK_BYTES: usize = 2 * CHUNK_BYTES;
/// Chunks are hashed in batches to reduce thread wakeups. At most one batch is queued.
const HASHED_TOGETHER_BYTES: usize = 4 * CHUNK_BYTES;
/// The field number of `blob` in [`SnapshotResponse`].
const BLOB_FIELD: u32 = 3;
/// Maximum size of a field's tag and length prefix.
const FIELD_HEAD_BYTES: usize = 6;
/// Key-value pairs sized between two checks for a disconnected client.
const SIZED_ITEMS_MAX: usize = 1024;
/// How long a client may take to drain half of its queue
/// ([`STREAM_QUEUED_BYTES_MAX`](kvorum_transport::STREAM_QUEUED_BYTES_MAX)).
const STALL_MAX: Duration = Duration::from_secs(60);
/// Time limit for the whole transfer, which pins data that has since been overwritten and compacted.
const TRANSFER_MAX: Duration = Duration::from_secs(60 * 60);
/// Used once the stream has stopped sending notifications.
const SILENCE: Duration = Duration::from_millis(10);
/// Further requests are rejected.
pub(super) const AT_ONCE_MAX: usize = 16;

pub(super) struct SnapshotStream {
    api: Arc<Api>,
    replies: StreamSink,
    requested: bool,
    /// Signaled when the stream has capacity again or is closed. Buffers one signal.
    bell: SyncSender<()>,
    heard: Option<Receiver<()>>,
}

impl SnapshotStream {
    pub(super) fn new(api: &Arc<Api>, replies: StreamSink) -> Self {
        let (wake_sender, wake_receiver) = sync_channel(1);
        Self {
            api: Arc::clone(api),
            replies,
            requested: false,
            bell: wake_sender,
            heard: Some(wake_receiver),
        }
    }

    fn ring(&self) {
        // If the channel is full, a wakeup is already pending.
        let _ = self.bell.try_send(());
    }
}

impl RequestStream for SnapshotStream {
    fn message(&mut self, _turn: &mut Turn, message: Bytes, _credit: Credit) {
        match decode::<SnapshotRequest>(message) {
            Ok(SnapshotRequest {}) => self.requested = true,
            Err(malformed) => self.replies.finish(Err(malformed)),
        }
    }

    fn finished(&mut self, _turn: &mut Turn) {
        if !std::mem::take(&mut self.requested) {
            return;
        }
        let Some(wake_receiver) = self.heard.take() else {
            return;
        };
        let Ok(permit) = Arc::clone(&self.api.snapshots).try_acquire_owned() else {
            let refused = status(RequestError::TooManyRequests);
            return self.replies.finish(Err(refused));
        };
        let reader = Reader {
            replies: self.replies.clone(),
            wait: move |timeout: Duration| {
                // The wakeup sender is dropped with the stream, slightly before the sink reports it as
                // closed.
                if wake_receiver.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected) {
                    std::thread::sleep(timeout.min(SILENCE));
                }
            },
            stall_max: STALL_MAX,
            end: Instant::now() + TRANSFER_MAX,
            throttle: YieldToWrites::new(&self.api.metrics),
        };
        let api = Arc::clone(&self.api);
        let started = std::thread::Builder::new()
            .name("snapshot".to_owned())
            .spawn(move || {
                lower_priority();
                serve(&api, reader, permit);
            });
        if let Err(error) = started {
            self.replies.finish(Err(no_thread(&error)));
        }
    }

    fn room(&mut self) {
        self.ring();
    }

    fn closed(&mut self) {
        self.ring();
    }
}

#[derive(Debug)]
enum Halt {
    Gone,
    /// The status is sent to the client.
    Failed(Status),
}

impl From<BackendError> for Halt {
    fn from(error: BackendError) -> Self {
        match error {
            BackendError::Write(error) => error.into(),
            BackendError::Damaged(damage) => Self::Failed(status(damage.into())),
        }
    }
}

impl From<WriteError> for Halt {
    fn from(error: WriteError) -> Self {
        let text = format!("etcdserver: the state does not fit into a database file: {error}");
        Self::Failed(Status::new(Code::Internal, text))
    }
}

fn serve(api: &Api, mut reader: Reader<impl FnMut(Duration)>, permit: OwnedSemaphorePermit) {
    let started = Instant::now();
    let (sender, receiver) = mpsc::channel();
    api.member.inspect(move |core, _| {
        // The receiver may already be gone.
        let _ = sender.send(Backend::new(core.apply()));
    });
    let sent = match receiver.recv() {
        Ok(backend) => send(&backend.written_for_cluster(), &mut reader),
        Err(_) => Err(Halt::Failed(status(RequestError::Stopped))),
    };
    // Release before finishing the stream, so that the client can call again immediately.
    drop(permit);
    let took = started.elapsed();
    api.metrics.backend_snapshot.observe_duration(took);
    match sent {
        Ok(total_bytes) => {
            info!(total_bytes, took = %format_args!("{took:?}"), "successfully sent database snapshot to client");
            reader.replies.finish(Ok(()));
        }
        Err(Halt::Gone) => {
            info!(took = %format_args!("{took:?}"), "the client disconnected before receiving the whole snapshot");
        }
        Err(Halt::Failed(failure)) => {
            warn!(took = %format_args!("{took:?}"), error = failure.message(), "failed to send database snapshot to client");
            reader.replies.finish(Err(failure));
        }
    }
}

/// Returns the file's size in bytes.
fn send(backend: &Backend, reader: &mut Reader<impl FnMut(Duration)>) -> Result<u64, Halt> {
    let layout = measure(backend, reader)?;
    let (total_bytes, version) = (layout.file_bytes(), backend.version());
    info!(
        total_bytes,
        storage_version = version,
        revision = backend.revision(),
        "sending database snapshot to client"
    );
    let mut remaining_bytes = total_bytes;
    let mut hash = Hashing::start()?;
    let buffers = Arc::new(Buffers::default());
    let mut encoding = Encoding::new(backend, layout)?;
    let mut chunk_bytes = CHUNK_BYTES;
    loop {
        reader.room()?;
        let Some(chunk) = encoding.blob_for(chunk_bytes, buffers.take())? else {
            break;
        };
        let mut chunk = buffers.lend(chunk);
        hash.update(&chunk);
        completion::together(|| {
            while !chunk.is_empty() {
                let blob = chunk.split_to(chunk.len().min(BLOB_BYTES));
                remaining_bytes -= blob.len() as u64;
                reader
                    .replies
                    .send(message(remaining_bytes, &version, blob));
            }
        });
        let is_writing = reader.throttle.rest();
        chunk_bytes = if is_writing {
            CHUNK_BYTES
        } else {
            LARGE_CHUNK_BYTES
        };
    }
    let trailer = Bytes::copy_from_slice(&hash.finish()?);
    reader.replies.send(message(0, &version, trailer));
    Ok(total_bytes)
}

/// Encodes a [`SnapshotResponse`] with the blob last, so that it is sent without copying.
fn message(remaining_bytes: u64, version: &str, blob: Bytes) -> Body {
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
    Body::encode_before(front.encoded_len() + FIELD_HEAD_BYTES, write, blob.clone())
}

/// Reusing buffers avoids the page faults of a fresh allocation per chunk.
#[derive(Default)]
struct Buffers(Mutex<Vec<Vec<u8>>>);

impl Buffers {
    fn lock(&self) -> MutexGuard<'_, Vec<Vec<u8>>> {
        // Nothing that can panic runs under this lock.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self) -> Vec<u8> {
        self.lock().pop().unwrap_or_default()
    }

    /// The buffer returns to the pool once it has been sent and hashed.
    fn lend(self: &Arc<Self>, bytes: Vec<u8>) -> Bytes {
        let pool = Arc::clone(self);
        Bytes::from_owner(Lent { bytes, home: pool })
    }
}

struct Lent {
    bytes: Vec<u8>,
    home: Arc<Buffers>,
}

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        self.home.lock().push(std::mem::take(&mut self.bytes));
    }
}

/// Hashes the file on a second thread, because hashing costs as much as everything else combined.
struct Hashing {
    /// Not yet sent to the thread.
    chunks: Vec<Bytes>,
    give: SyncSender<Vec<Bytes>>,
    thread: JoinHandle<Digest>,
}

type Digest = [u8; 32];

impl Hashing {
    fn start() -> Result<Self, Halt> {
        let (sender, batches) = sync_channel::<Vec<Bytes>>(1);
        let thread = std::thread::Builder::new().name("snapshot-hash".to_owned());
        let thread = thread.spawn(move || {
            lower_priority();
            let mut hash = Sha256::new();
            for chunks in batches {
                chunks.iter().for_each(|chunk| hash.update(chunk));
            }
            hash.finalize().into()
        });
        Ok(Self {
            chunks: Vec::new(),
            give: sender,
            thread: thread.map_err(|error| Halt::Failed(no_thread(&error)))?,
        })
    }

    /// Blocks while the thread is too far behind.
    fn update(&mut self, chunk: &Bytes) {
        self.chunks.push(chunk.clone());
        if self.chunks.iter().map(Bytes::len).sum::<usize>() >= HASHED_TOGETHER_BYTES {
            self.give();
        }
    }

    fn give(&mut self) {
        // Fails only if the thread panicked, which ends the process.
        let _ = self.give.send(std::mem::take(&mut self.chunks));
    }

    fn finish(mut self) -> Result<Digest, Halt> {
        self.give();
        drop(self.give);
        let lost = || {
            Status::new(
                Code::Internal,
                "etcdserver: failed to compute the snapshot hash".to_owned(),
            )
        };
        self.thread.join().map_err(|_| Halt::Failed(lost()))
    }
}

fn no_thread(error: &io::Error) -> Status {
    let text = format!("etcdserver: cannot start a thread for the snapshot: {error}");
    Status::new(Code::Unavailable, text)
}

fn measure(backend: &Backend, reader: &mut Reader<impl FnMut(Duration)>) -> Result<Layout, Halt> {
    let mut sizing = Sizing::new(backend);
    while sizing.step(SIZED_ITEMS_MAX)? {
        if reader.replies.is_closed() {
            return Err(Halt::Gone);
        }
        reader.throttle.rest();
    }
    Ok(sizing.finish()?)
}

/// The client's stream and its time limits.
struct Reader<W> {
    replies: StreamSink,
    /// Blocks until there may be capacity or the timeout expires. Earlier wakeups are not lost.
    wait: W,
    stall_max: Duration,
    end: Instant,
    throttle: YieldToWrites,
}

impl<W: FnMut(Duration)> Reader<W> {
    fn room(&mut self) -> Result<(), Halt> {
        let stall_deadline = Instant::now() + self.stall_max;
        loop {
            if self.replies.is_closed() {
                return Err(Halt::Gone);
            }
            let now = Instant::now();
            if now >= self.end {
                return Err(too_slow("the whole snapshot", TRANSFER_MAX));
            }
            if !self.replies.room().is_empty() {
                return Ok(());
            }
            if now >= stall_deadline {
                return Err(too_slow("the pending data", self.stall_max));
            }
            (self.wait)(stall_deadline.min(self.end) - now);
        }
    }
}

fn too_slow(what: &str, limit: Duration) -> Halt {
    let seconds = limit.as_secs();
    let text =
        format!("etcdserver: snapshot aborted: the client did not read {what} in {seconds} s");
    Halt::Failed(Status::new(Code::Unavailable, text))
}

#[cfg(test)]
mod tests {
    use kvorum_member::apply::{Apply, Input, Local};
    use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
    use kvorum_proto::etcdserverpb::{InternalRaftRequest, PutRequest};
    use kvorum_proto::ids::{MemberId, RequestId};
    use kvorum_proto::raftpb;

    use super::*;
    use kvorum_metrics::Metrics;
    use kvorum_transport::{STREAM_QUEUED_BYTES_MAX, StreamOutput};

    const VALUE_BYTES: usize = 100_000;
    const VALUES: usize = 50;

    fn reader<W: FnMut(Duration)>(replies: StreamSink, stall_max: Duration, wait: W) -> Reader<W> {
        Reader {
            replies,
            wait,
            stall_max,
            end: Instant::now() + TRANSFER_MAX,
            throttle: YieldToWrites::new(&Arc::new(Metrics::new(false))),
        }
    }

    fn nobody_reads(_: Duration) {}

    fn backend() -> Backend {
        let mut apply = Apply::new(Local {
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
        apply.input(Input::Committed((1..=VALUES as u64).map(entry).collect()));
        Backend::new(&apply)
    }

    fn drain(output: &StreamOutput) -> usize {
        let mut bytes = 0;
        while let Some(Ok(message)) = output.take() {
            let message = SnapshotResponse::decode(message).expect("valid response");
            bytes += message.blob.len();
        }
        bytes
    }

    #[test]
    fn no_more_is_made_than_the_stream_has_room_for() {
        let (replies, output) = StreamSink::detached();
        let (mut read, mut waits) = (0, 0);
        let mut reader = reader(replies, STALL_MAX, |_| {
            let taken = drain(&output);
            assert!(taken <= STREAM_QUEUED_BYTES_MAX + LARGE_CHUNK_BYTES);
            read += taken;
            waits += 1;
        });
        let length = send(&backend(), &mut reader).expect("send snapshot") as usize;
        drop(reader);
        read += drain(&output);
        assert!(length > VALUES * VALUE_BYTES);
        assert_eq!(read, length + Sha256::output_size());
        assert!(waits >= VALUES * VALUE_BYTES / (STREAM_QUEUED_BYTES_MAX + LARGE_CHUNK_BYTES));
    }

    #[test]
    fn a_reader_that_does_not_read_is_given_up() {
        let (replies, output) = StreamSink::detached();
        let mut reader = reader(replies, Duration::ZERO, nobody_reads);
        let Err(Halt::Failed(failure)) = send(&backend(), &mut reader) else {
            panic!("snapshot was not aborted");
        };
        assert_eq!(failure.code(), Code::Unavailable);
        let text = "etcdserver: snapshot aborted: the client did not read the pending data in 0 s";
        assert_eq!(failure.message(), text);
        assert!(drain(&output) >= STREAM_QUEUED_BYTES_MAX - 2 * LARGE_CHUNK_BYTES);
    }

    #[test]
    fn a_reader_that_takes_too_long_for_all_of_it_is_given_up() {
        let (replies, _output) = StreamSink::detached();
        let mut reader = reader(replies, STALL_MAX, nobody_reads);
        reader.end = Instant::now();
        let result = send(&backend(), &mut reader);
        let too_slow =
            matches!(&result, Err(Halt::Failed(failure)) if failure.code() == Code::Unavailable);
        assert!(too_slow, "{result:?}");
    }

    #[test]
    fn a_caller_that_went_away_ends_it() {
        let (replies, output) = StreamSink::detached();
        let mut reader = reader(replies, STALL_MAX, nobody_reads);
        output.close();
        let result = send(&backend(), &mut reader);
        assert!(matches!(result, Err(Halt::Gone)), "{result:?}");
    }
}
