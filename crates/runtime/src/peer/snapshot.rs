//! Snapshot transfer to a lagging follower. It is one request, whose body is the Raft message's length (8
//! bytes, big-endian), the message, and then the snapshot.
//!
//! There are two formats ([`SnapshotFormat`]): etcd's database file, which every member accepts, and our checkpoint
//! files, which a Kvorum member installs faster, and which are compressed on a slow link (`compression`).
//! The sender negotiates before each transfer, because the software at an address can change.
//! etcd does not know the negotiation request and gets the database file.
//!
//! The sender encodes a few chunks ahead of the peer, throttled and on low-priority threads so that clients
//! come first. The receiver stores the snapshot next to its own checkpoint and installs it once complete, one
//! at a time (see `snapshot_slot`). Both sides have a short idle timeout, so a vanished host blocks nothing.
//! For that reason the sender computes the file's size, which can be slow, before it dials.
//!
//! Source: etcd v3.7.1 `server/etcdserver/api/rafthttp/snapshot_sender.go`, `http.go` (`snapshotHandler`).

pub(super) mod compression;
mod install;
mod receiving;
mod sending;

use std::io;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::condition::Resource;
use tokio::sync::oneshot;

/// POST sends a snapshot as checkpoint files. GET returns the newest supported version of that request.
pub(super) const FILES_PATH: &str = "/kvorum/snapshot";

/// From this version on, a member accepts checkpoint files.
const FILES_VERSION: u32 = 1;
/// From this version on, it also accepts them with [`COMPRESSION_HEADER`].
const COMPRESSION_VERSION: u32 = 2;

const _: () = assert!(
    kvorum_member::checkpoint::stream::FORM == 1,
    "a new stream format needs a new version of the snapshot request"
);

/// Says that the checkpoint files come in the blocks of `compression`.
pub(super) const COMPRESSION_HEADER: (&str, &str) = ("x-kvorum-compression", "zstd");

/// How long a snapshot transfer may go without receiving a byte.
/// Source: etcd v3.7.1 `server/etcdserver/api/rafthttp/peer.go`, `ConnReadTimeout`.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The memory that the state of a snapshot takes, in bytes.
const MEMORY_HEADER: &str = "x-kvorum-memory-bytes";

/// Its disk space, which is memory too on a tmpfs.
const DISK_HEADER: &str = "x-kvorum-disk-bytes";

/// "Insufficient Storage": the snapshot does not fit on the receiver's disk or into its memory. etcd treats it like any other
/// failure.
const NO_SPACE_STATUS: u16 = 507;

pub(crate) use install::SnapshotInstaller;
pub(super) use receiving::handle_snapshot_request;
pub(super) use sending::{spawn_snapshot_sender, supported_format_response};

/// Snapshot chunks that may wait between the producing and the consuming thread.
const BUFFERED_CHUNKS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SnapshotFormat {
    /// The snapshot is sent as etcd's database file.
    Database,
    /// The snapshot is sent as Kvorum's checkpoint files; see `checkpoint::stream`.
    Files,
}

impl SnapshotFormat {
    fn name(self) -> &'static str {
        match self {
            SnapshotFormat::Database => "database",
            SnapshotFormat::Files => "files",
        }
    }

    fn request_path(self) -> &'static str {
        match self {
            SnapshotFormat::Database => "/raft/snapshot",
            SnapshotFormat::Files => FILES_PATH,
        }
    }
}

/// One chunk of a snapshot. `None` marks the end of the stream. If the channel closes without it, the
/// transfer was aborted.
type SnapshotChunk = Option<Bytes>;

/// Why a received snapshot was not installed.
#[derive(Debug, PartialEq, Eq)]
enum SnapshotRejection {
    /// The disk or the memory has no space for the snapshot.
    NoSpace(Resource, String),
    /// The snapshot was rejected for another reason.
    Other(String),
}

impl SnapshotRejection {
    fn http_status_and_message(&self) -> (u16, &str) {
        match self {
            SnapshotRejection::NoSpace(_, text) => (NO_SPACE_STATUS, text),
            SnapshotRejection::Other(text) => (500, text),
        }
    }
}

impl From<String> for SnapshotRejection {
    fn from(text: String) -> Self {
        SnapshotRejection::Other(text)
    }
}

impl From<compression::BlockError> for SnapshotRejection {
    fn from(error: compression::BlockError) -> Self {
        SnapshotRejection::Other(error.to_string())
    }
}

/// Runs a closure on a new thread, which inherits the caller's priority.
fn run_on_new_thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<oneshot::Receiver<T>> {
    let (sender, receiver) = oneshot::channel();
    let work = move || {
        let _ = sender.send(work());
    };
    kvorum_threads::spawn(name, work)?;
    Ok(receiver)
}
