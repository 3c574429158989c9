//! Receives a peer's state beside the checkpoint, and swaps the two.

use std::path::Path;

use kvorum_proto::ids::LogIndex;
use kvorum_proto::raftpb::{ConfState, HardState};
use kvorum_proto::walpb;
use kvorum_storage::checkpoint::{CheckpointDir, CheckpointFileError, Manifest};
use kvorum_storage::reserve::RESERVE_NAME;
use kvorum_storage::vfs::Vfs;
use kvorum_storage::wal::{AppendTicket, OpenWal};

use super::RepairError;
use super::offer::StateOffer;
use super::plan::{RepairPlan, fits_committed_log};
use crate::checkpoint::stream::SnapshotStreamDecoder;
use crate::checkpoint::{self, StateJobExecutor};
use crate::cluster::Membership;
use crate::official::{
    ConversionError, OFFLINE_IDENTITY, STATE, exists, recreate_directory, remove_directory, rename,
    sync_directory, sync_wal, term_at, unused_numbered_name, write_file, write_format_file,
};

/// In `state` itself, the IDs of received segments could collide with those of a checkpoint that is further ahead.
pub const STAGED_STATE: &str = "state.repair";
pub(crate) const KEPT_STATE: &str = "state.damaged";

/// A peer's state that is being received. [`install_staged_state`] installs it, or removes it if it is incomplete.
pub struct IncomingState<V: Vfs> {
    directory: CheckpointDir<V>,
    decoder: SnapshotStreamDecoder<V>,
}

impl<V: Vfs> IncomingState<V> {
    /// Accepts an offer, and prepares a directory for it below `member`.
    ///
    /// # Errors
    /// [`RepairPlan::check_offer`] refuses it, or a file operation failed.
    pub fn begin(
        vfs: &V,
        member: &Path,
        plan: &RepairPlan<'_>,
        offer: &StateOffer,
    ) -> Result<Self, RepairError> {
        plan.check_offer(offer)?;
        let staged = member.join(STAGED_STATE);
        recreate_directory(vfs, &staged)?;
        write_format_file(vfs, &staged)?;
        for name in &plan.record_names {
            write_file(vfs, &staged.join(name), &[])?;
        }
        let directory = CheckpointDir::new(vfs.clone(), staged);
        let executor = StateJobExecutor::new(directory.clone());
        let decoder = SnapshotStreamDecoder::begin(&executor, LogIndex(offer.index))?;
        let decoder = decoder.expect("a new directory has no newer checkpoint");
        Ok(Self { directory, decoder })
    }

    /// Consumes the next bytes of the snapshot stream.
    ///
    /// # Errors
    /// The stream is corrupt, or cannot be written.
    pub fn push_bytes(&mut self, bytes: &[u8]) -> Result<(), RepairError> {
        Ok(self.decoder.push_bytes(bytes)?)
    }

    /// Verifies the state and marks it as complete.
    ///
    /// # Errors
    /// The stream is incomplete, or cannot be written.
    pub fn finish(self) -> Result<(), RepairError> {
        let mut state = self.decoder.finish(OFFLINE_IDENTITY)?;
        checkpoint::persist_snapshot(&StateJobExecutor::new(self.directory.clone()), &mut state)?;
        Ok(self.directory.install_received_manifest()?)
    }
}

/// Makes a completely received state the checkpoint, and removes any other. Returns the log index of an installed
/// state. It takes the WAL because that has to be read again afterwards.
///
/// # Errors
/// A file operation failed. The next call completes the work.
pub fn install_staged_state<V: Vfs>(
    vfs: &V,
    member: &Path,
    mut wal: OpenWal<V>,
) -> Result<Option<LogIndex>, RepairError> {
    let (staged, state) = (member.join(STAGED_STATE), member.join(STATE));
    let manifest = match CheckpointDir::new(vfs.clone(), staged.clone()).load_manifest() {
        // Only a readable manifest marks the state as complete, so a damaged one leads to its removal below.
        Err(CheckpointFileError::Manifest { .. }) => None,
        loaded => loaded?,
    };
    // An older release ignores the directory, and may have run since it was received.
    let manifest = manifest.filter(|it| fits_committed_log(&wal.recovered, it.index, it.term));
    let membership = manifest
        .as_ref()
        .and_then(checkpoint::membership_in_manifest);
    let (Some(manifest), Some(membership)) = (manifest, membership) else {
        remove_directory(vfs, &staged)?;
        return Ok(None);
    };
    // The process that received it may have been killed before its last sync.
    sync_directory(vfs, &staged)?;
    // This fails on a mount point, so it comes before the WAL record makes the old checkpoint useless.
    if exists(vfs, &state)? {
        sync_directory(vfs, &state)?;
        let kept = member.join(unused_numbered_name(vfs, member, KEPT_STATE)?);
        rename(vfs, &state, &kept)?;
        // The reserved disk space is of use only in the directory that the member will run with.
        if exists(vfs, &kept.join(RESERVE_NAME))? {
            rename(vfs, &kept.join(RESERVE_NAME), &staged.join(RESERVE_NAME))?;
        }
    }
    sync_directory(vfs, member)?;
    log_snapshot_record(&mut wal, &manifest, &membership)?;
    rename(vfs, &staged, &state)?;
    sync_directory(vfs, member)?;
    Ok(Some(manifest.index))
}

fn log_snapshot_record<V: Vfs>(
    wal: &mut OpenWal<V>,
    manifest: &Manifest,
    membership: &Membership,
) -> Result<(), ConversionError> {
    let ids = |is_learner| {
        let members = membership
            .members()
            .filter(|member| member.is_learner == is_learner);
        members.map(|member| member.id().0).collect()
    };
    let record = walpb::Snapshot {
        index: Some(manifest.index.0),
        term: Some(manifest.term.0),
        conf_state: Some(ConfState {
            voters: ids(false),
            learners: ids(true),
            ..ConfState::default()
        }),
    };
    let before = wal.recovered.hard_state;
    let (term, vote) = if manifest.term.0 > before.term() {
        // That term already has its leader, so nobody needs this member's vote in it.
        (record.term, Some(wal.recovered.metadata.node.0))
    } else {
        (before.term, before.vote)
    };
    let hard_state = HardState {
        term,
        vote,
        commit: before.commit.max(record.index),
    };
    assert!(
        manifest.index.0 >= wal.recovered.snapshot.index(),
        "the WAL must continue a repaired checkpoint without a gap"
    );
    if term_at(&wal.recovered, manifest.index) == Some(manifest.term) {
        // The later entries stay: a leader may have counted them towards a quorum.
        wal.log
            .append_snapshot(AppendTicket(1), &record, Some(hard_state));
    } else {
        assert!(
            manifest.index.0 > before.commit(),
            "a repair must not replace committed entries"
        );
        wal.log
            .append_received_snapshot(AppendTicket(1), &record, hard_state);
    }
    sync_wal(wal)
}
