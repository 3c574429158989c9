//! Installs a snapshot received from the leader.
//!
//! Source: etcd v3.7.1 `server/etcdserver/server.go` (`applySnapshot`).

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use kvorum_member::apply::{Apply, Local};
use kvorum_member::checkpoint::stream::Receiving;
use kvorum_member::checkpoint::{self, Executor};
use kvorum_member::{core, official};
use kvorum_proto::ids::LogIndex;
use kvorum_proto::raftpb;
use kvorum_storage::bolt::Source;
use kvorum_storage::segment::HISTORY_SEGMENT_BYTES;
use kvorum_storage::vfs::OsVfs;
use tokio::sync::mpsc;
use tracing::{error, info, warn};

use super::Member;
use crate::peer::{Piece, SnapshotRejection, TakeSnapshot};
use kvorum_logging::with_causes;

pub(super) struct Receiver {
    pub(super) member: Member,
    pub(super) local: Local,
    pub(super) executor: Executor<OsVfs>,
    pub(super) directory: PathBuf,
}

struct Received(File);

impl Source for Received {
    fn length(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(buffer, offset)
    }
}

impl TakeSnapshot for Receiver {
    fn directory(&self) -> &Path {
        &self.directory
    }

    fn take(&self, file: &Path, message: Box<raftpb::Message>) -> Result<bool, SnapshotRejection> {
        let file = File::open(file).map_err(|error| error.to_string())?;
        let (file, index) = (Received(file), entry_of(&message));
        let state = checkpoint::take_in(
            &self.executor,
            file,
            index,
            self.local,
            HISTORY_SEGMENT_BYTES,
        );
        let Some(mut state) = state.map_err(|error| self.refused(&error))? else {
            return Ok(false);
        };
        correct_members(&mut state, &message);
        if let Some(snapshot) = &message.snapshot {
            official::receive_v2_data(&mut state, snapshot, self.member.settings().serves_v2)
                .map_err(|error| SnapshotRejection::Refused(error.to_string()))?;
        }
        self.install(state, message)
    }

    fn take_files(
        &self,
        mut chunks: mpsc::Receiver<Piece>,
        message: Box<raftpb::Message>,
    ) -> Result<bool, SnapshotRejection> {
        let receiving = Receiving::begin(&self.executor, entry_of(&message));
        let Some(mut receiving) = receiving.map_err(|error| self.refused(&error))? else {
            // Drain the unneeded snapshot, or the sender would never see the response.
            while chunks.blocking_recv().flatten().is_some() {}
            return Ok(false);
        };
        let result = loop {
            match chunks.blocking_recv() {
                Some(Some(bytes)) => match receiving.input(&bytes) {
                    Ok(()) => {}
                    Err(error) => break Err(self.refused(&error)),
                },
                Some(None) => break Ok(()),
                None => break Err("transfer aborted".to_owned().into()),
            }
        };
        if let Err(rejection) = result {
            let cleanup = receiving.give_up();
            cleanup.map_err(|error| self.refused(&error))?;
            return Err(rejection);
        }
        let state = receiving.finish(self.local);
        self.install(state.map_err(|error| self.refused(&error))?, message)
    }
}

impl Receiver {
    /// Returns false if the snapshot is no longer needed.
    fn install(
        &self,
        mut state: Apply,
        message: Box<raftpb::Message>,
    ) -> Result<bool, SnapshotRejection> {
        let started = Instant::now();
        let received = checkpoint::receive(&self.executor, &mut state);
        if !received.map_err(|error| self.refused(&error))? {
            return Ok(false);
        }
        let metrics = self.member.metrics();
        metrics.snap_db_fsync.observe_duration(started.elapsed());
        info!(index = state.applied().0, "saved snapshot");
        metrics.snapshot_applying.set(1.0);
        self.member.tell_machines(core::Input::Snapshot {
            message,
            state: Box::new(state),
        });
        Ok(true)
    }

    /// Converts the error into a rejection, and stops the member if the local disk failed.
    fn refused(&self, error: &checkpoint::ReceiveError) -> SnapshotRejection {
        let text = with_causes(error);
        if error.is_no_room() {
            return SnapshotRejection::NoSpace(text);
        }
        if error.is_of_own_disk() {
            // The disk's contents are now unknown.
            error!(error = text, "cannot write the received snapshot to disk");
            self.member.disk_failed(text.clone());
        }
        SnapshotRejection::Refused(text)
    }
}

/// The database of an etcd leader older than 3.6 may list members that were removed long ago.
fn correct_members(state: &mut Apply, message: &raftpb::Message) {
    let Some(snapshot) = &message.snapshot else {
        return;
    };
    match official::corrected_members(&state.cluster().roster, snapshot) {
        Ok(None) => {}
        Ok(Some(members)) => {
            warn!("the leader's database lists wrong members; using those of its snapshot");
            state.correct_members(members);
        }
        Err(error) => warn!(%error, "cannot read the members of the leader's snapshot"),
    }
}

fn entry_of(message: &raftpb::Message) -> LogIndex {
    let snapshot = message.snapshot.as_ref();
    let metadata = snapshot.and_then(|snapshot| snapshot.metadata.as_ref());
    LogIndex(metadata.map_or(0, raftpb::SnapshotMetadata::index))
}
