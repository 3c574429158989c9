//! A snapshot for a follower that fell behind: one request, whose body is the length of the
//! message (8 bytes, big-endian), the message, and then the snapshot.
//!
//! The snapshot has one of two forms ([`Form`]): etcd's database file, which every member takes, and the files of the snapshot
//! as they are, which a member of ours takes faster. The sender asks before each transfer: who sits behind an address
//! may have changed. An official member does not know the question and gets the database file.
//!
//! The sender encodes while the peer reads, a few pieces ahead, not faster than `Throttle` says, and on threads that
//! give way to others: clients go first. The receiver keeps what comes beside its own state and hands it on when it is whole; one at a time, see
//! [`intake`](super::intake). Neither side waits long for one that went silent, so a host that vanished holds up no
//! other; the sender finds out how long the file is before it dials, as that may take a while.
//!
//! Source: etcd v3.7.1 `server/etcdserver/api/rafthttp/snapshot_sender.go`, `http.go` (`snapshotHandler`).

mod receiving;
mod sending;

use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use kvorum_proto::raftpb;
use tokio::sync::{mpsc, oneshot};

/// Where the files of a snapshot are sent to, and where a member says in which form it takes them.
pub(super) const FILES_PATH: &str = "/kvorum/snapshot";

/// Longest silence within a transfer: of a sender that has more to send, and of a receiver that has more to take.
/// Source: etcd v3.7.1 `server/etcdserver/api/rafthttp/peer.go`, `ConnReadTimeout` and `ConnWriteTimeout`.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The answer of a member whose disk has no space for the snapshot ("Insufficient Storage"; Go clients take it as any failure).
const NO_SPACE_STATUS: u16 = 507;

pub(super) use receiving::receive;
pub(super) use sending::{forms, send};

/// Chunks that may wait between the producing and the consuming thread.
const PIECES_AHEAD: usize = 8;

/// What the snapshot is sent as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// etcd's database file.
    Database,
    /// The files of the snapshot; see `checkpoint::stream`.
    Files,
}

impl Form {
    fn name(self) -> &'static str {
        match self {
            Form::Database => "database",
            Form::Files => "files",
        }
    }

    fn path(self) -> &'static str {
        match self {
            Form::Database => "/raft/snapshot",
            Form::Files => FILES_PATH,
        }
    }
}

/// The next bytes of a stream, `None` at its end. A channel that closes without an end was given up.
pub(crate) type Piece = Option<Bytes>;

/// Why what was received did not become the state of the member.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SnapshotRejection {
    /// The disk has no space for it.
    NoSpace(String),
    /// Anything else.
    Refused(String),
}

impl SnapshotRejection {
    /// Status and text for the sender.
    fn answer(&self) -> (u16, &str) {
        match self {
            SnapshotRejection::NoSpace(text) => (NO_SPACE_STATUS, text),
            SnapshotRejection::Refused(text) => (500, text),
        }
    }
}

impl From<String> for SnapshotRejection {
    fn from(text: String) -> Self {
        SnapshotRejection::Refused(text)
    }
}

/// Makes what was received the state of the member.
pub(crate) trait TakeSnapshot: Send + Sync + 'static {
    /// Where files are received.
    fn directory(&self) -> &Path;

    /// Reads a whole database file, makes its state durable and tells the machines; blocks meanwhile. False when it is
    /// not needed any more.
    ///
    /// # Errors
    /// The file is damaged, or is not the snapshot that the message names, or there is no space for it.
    fn take(&self, file: &Path, message: Box<raftpb::Message>) -> Result<bool, SnapshotRejection>;

    /// The same with a stream of files, written down as they come.
    ///
    /// # Errors
    /// It was given up, is damaged, is not the snapshot that the message names, or there is no space for it.
    fn take_files(
        &self,
        pieces: mpsc::Receiver<Piece>,
        message: Box<raftpb::Message>,
    ) -> Result<bool, SnapshotRejection>;
}

/// Runs work that takes long on a thread of its own, of the priority of who asks.
fn on_thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<oneshot::Receiver<T>> {
    let (tell, told) = oneshot::channel();
    let work = move || {
        let _ = tell.send(work());
    };
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(work)?;
    Ok(told)
}
