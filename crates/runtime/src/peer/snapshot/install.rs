//! Installs a snapshot received from the leader.
//!
//! Source: etcd v3.7.1 `server/etcdserver/server.go` (`applySnapshot`).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use kvorum_member::apply::{Apply, LocalIdentity};
use kvorum_member::checkpoint::stream::SnapshotStreamDecoder;
use kvorum_member::checkpoint::{self, StateJobExecutor};
use kvorum_member::condition::Resource;
use kvorum_member::{core, official};
use kvorum_proto::ids::LogIndex;
use kvorum_proto::progress::Progress;
use kvorum_proto::raftpb;
use kvorum_storage::vfs::{OpenMode, OsVfs, Vfs as _};
use tokio::sync::mpsc;
use tracing::{error, info, warn};

use super::compression::BlockDecoder;
use super::{SnapshotChunk, SnapshotRejection};
use crate::PublishedState;
use crate::commands::command::CoreCommand;
use crate::commands::command_queue::CommandQueue;
use kvorum_logging::format_error_chain;

/// The `MemberHandle` owns this through the peer links, so a handle here would never be freed.
pub(crate) struct SnapshotInstaller {
    pub(crate) published: Arc<PublishedState>,
    pub(crate) queue: Arc<CommandQueue>,
    pub(crate) serves_v2: bool,
    pub(crate) local: LocalIdentity,
    pub(crate) run_bytes: u64,
    pub(crate) executor: StateJobExecutor<OsVfs>,
    pub(crate) vfs: OsVfs,
    pub(crate) directory: PathBuf,
}

impl SnapshotInstaller {
    /// Converts a database file, makes it durable and passes it to the state machines. Blocks. Returns false
    /// if the snapshot is no longer needed.
    ///
    /// # Errors
    /// The file is damaged, does not match the message, or does not fit on the disk.
    pub(super) fn install_from_database(
        &self,
        file: &Path,
        message: Box<raftpb::Message>,
    ) -> Result<bool, SnapshotRejection> {
        let file = self.vfs.open(file, OpenMode::Read);
        let file = file.map_err(|error| error.to_string())?;
        let index = snapshot_index(&message);
        let state =
            checkpoint::import_snapshot(&self.executor, file, index, self.local, self.run_bytes);
        let Some(mut state) =
            state.map_err(|error| self.reject_snapshot_and_stop_if_disk_failed(&error))?
        else {
            return Ok(false);
        };
        fix_stale_membership(&mut state, &message);
        if let Some(snapshot) = &message.snapshot {
            official::load_v2_store_from_snapshot(&mut state, snapshot, self.serves_v2)
                .map_err(|error| SnapshotRejection::Other(error.to_string()))?;
        }
        self.persist_and_send_to_core(state, message)
    }

    /// Like `install_from_database`, for a stream of checkpoint files that are written as they arrive. With `blocks`,
    /// the stream is decompressed first, so the checks for disk space see its real size.
    ///
    /// # Errors
    /// The stream was aborted, is damaged, does not match the message, or does not fit on the disk.
    pub(super) fn install_from_file_stream(
        &self,
        mut chunks: mpsc::Receiver<SnapshotChunk>,
        blocks: Option<BlockDecoder>,
        message: Box<raftpb::Message>,
    ) -> Result<bool, SnapshotRejection> {
        let reject = |error| self.reject_snapshot_and_stop_if_disk_failed(&error);
        let receiving = SnapshotStreamDecoder::begin(&self.executor, snapshot_index(&message));
        let Some(mut receiving) = receiving.map_err(reject)? else {
            // Drain the unneeded snapshot, or the sender would never see the response.
            while chunks.blocking_recv().flatten().is_some() {}
            return Ok(false);
        };
        let mut progress = Progress::bytes("Receiving a snapshot", 0);
        let read = read_stream(chunks, blocks, |bytes| {
            let metrics = self.published.metrics();
            metrics.snapshot_received_bytes.add(bytes.len() as f64);
            progress.add(bytes.len());
            receiving.push_bytes(&bytes).map_err(reject)
        });
        if let Err(rejection) = read {
            receiving.abort().map_err(reject)?;
            return Err(rejection);
        }
        let state = receiving.finish(self.local).map_err(reject)?;
        self.persist_and_send_to_core(state, message)
    }

    /// Returns false if the snapshot is no longer needed.
    fn persist_and_send_to_core(
        &self,
        mut state: Apply,
        message: Box<raftpb::Message>,
    ) -> Result<bool, SnapshotRejection> {
        let started = Instant::now();
        let received = checkpoint::persist_snapshot(&self.executor, &mut state);
        if !received.map_err(|error| self.reject_snapshot_and_stop_if_disk_failed(&error))? {
            return Ok(false);
        }
        let metrics = self.published.metrics();
        metrics.snap_db_fsync.observe_duration(started.elapsed());
        info!(index = state.applied_index().0, "saved snapshot");
        metrics.snapshot_applying.set(1.0);
        self.queue
            .send(CoreCommand::Input(core::CoreInput::Snapshot {
                message,
                state: Box::new(state),
            }));
        Ok(true)
    }

    /// Converts the error into a rejection, and stops the member if the local disk failed.
    fn reject_snapshot_and_stop_if_disk_failed(
        &self,
        error: &checkpoint::ReceiveError,
    ) -> SnapshotRejection {
        let text = format_error_chain(error);
        if error.is_out_of_space() {
            // A full disk leaves the current checkpoint intact, so the member goes on, and the sender tries again
            // later.
            return SnapshotRejection::NoSpace(Resource::Disk, text);
        }
        if error.is_fatal_disk_error() {
            // Stop the member, because the disk's contents are unknown after such an error.
            error!(error = text, "cannot write the received snapshot to disk");
            self.queue
                .send(CoreCommand::DiskFailed(text.clone().into()));
        }
        SnapshotRejection::Other(text)
    }
}

/// Passes the snapshot stream to `consume` until its end or the first error.
fn read_stream(
    mut chunks: mpsc::Receiver<SnapshotChunk>,
    mut blocks: Option<BlockDecoder>,
    mut consume: impl FnMut(Bytes) -> Result<(), SnapshotRejection>,
) -> Result<(), SnapshotRejection> {
    let aborted = || "incoming snapshot transfer aborted".to_owned();
    while let Some(mut chunk) = chunks.blocking_recv().ok_or_else(aborted)? {
        let Some(blocks) = &mut blocks else {
            consume(chunk)?;
            continue;
        };
        while let Some(part) = blocks.decode_next(&mut chunk)? {
            consume(part)?;
        }
    }
    Ok(blocks.as_ref().map_or(Ok(()), BlockDecoder::finish)?)
}

/// The database of an etcd leader older than 3.6 may list members that were removed long ago.
fn fix_stale_membership(state: &mut Apply, message: &raftpb::Message) {
    let Some(snapshot) = &message.snapshot else {
        return;
    };
    match official::correct_membership_from_snapshot(&state.cluster().membership, snapshot) {
        Ok(None) => {}
        Ok(Some(members)) => {
            warn!(
                "the member list in the database received from the leader differs from its Raft \
                 snapshot; using the snapshot's list"
            );
            state.set_membership(members);
        }
        Err(error) => warn!(%error, "cannot read the member list in the leader's Raft snapshot"),
    }
}

fn snapshot_index(message: &raftpb::Message) -> LogIndex {
    let snapshot = message.snapshot.as_ref();
    let metadata = snapshot.and_then(|snapshot| snapshot.metadata.as_ref());
    LogIndex(metadata.map_or(0, raftpb::SnapshotMetadata::index))
}
