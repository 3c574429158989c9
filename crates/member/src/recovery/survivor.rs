//! Builds and stores the state of the recovered cluster.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use kvorum_mvcc::{RecordImportError, Revision, StoreReadError, View};
use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_proto::mvccpb::KeyValue;
use kvorum_proto::raftpb::{Entry, HardState};
use kvorum_storage::checkpoint::CheckpointDir;
use kvorum_storage::segment::SegmentId;
use kvorum_storage::vfs::{ScratchVfs, Vfs};
use kvorum_storage::wal::{AppendTicket, OpenWal, RecoveredRaftState};

use super::plan::{LogPosition, PeerAnswer, RecoveryObstacle, RecoveryPlan, RecoveryToken};
use crate::apply::Apply;
use crate::checkpoint::{
    self, OfflineState, OpenError, ReceiveError, ReplayError, StateJobExecutor,
};
use crate::cluster::{ClusterMember, Membership, PeerMemberList};
use crate::history::{HistoryFiles, HistoryRecord, HistoryStamp, Relation};
use crate::known_divergence::KnownDivergence;
use crate::official::{
    ConversionError, OFFLINE_IDENTITY, exists, is_unused_and_empty, list_if_present, read_history,
    remove_file, sync_wal,
};
use crate::rescue::{ForceNewClusterError, Learners, plan_single_member};

/// Without a usable clock, a recovery skips at least this many revisions, which the lost members may have given to clients.
const REVISION_BUMP: i64 = 1_000_000_000;
/// A recovery skips this many terms. A lost leader then cannot overwrite the log, and clients that compare terms see no step back.
const TERM_BUMP: u64 = 1_000_000;

/// Revisions after a recovery count microseconds from this Unix time, the start of 2026.
const REVISION_EPOCH: Duration = Duration::from_secs(1_767_225_600);
/// However wrong the clock is, revisions stay exact in JavaScript.
const CLOCK_REVISION_MAX: u128 = 1 << 52;
/// More than any cluster hands out.
const CLOCK_REVISION_STEP: u64 = 1 << 40;

/// Records compacted per step.
const STEP: usize = 1_000;
/// The file in the state directory that lets a member continue its chain of backups.
const BACKUP_POSITION: &str = "backup";

/// Reasons a recovery does not take place.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The peers' answers speak against it.
    #[error(transparent)]
    Obstacle(#[from] RecoveryObstacle),
    /// The member is not in its own member list.
    #[error(transparent)]
    Membership(#[from] ForceNewClusterError),
    /// The member's data is known to be wrong.
    #[error(transparent)]
    Diverged(KnownDivergence),
    /// A log entry cannot be applied.
    #[error("cannot apply the log: {0}")]
    Entry(String),
    /// An entry of the member's own log cannot be applied, usually because it reads a damaged value.
    #[error("cannot apply the log: {reason}")]
    Stuck {
        /// Why not.
        reason: String,
        /// The keys after the entries before it.
        keys: Box<View>,
    },
    /// The revision cannot be raised.
    #[error(transparent)]
    Bump(#[from] RecordImportError),
    /// The history cannot be compacted.
    #[error(transparent)]
    Compaction(#[from] StoreReadError),
    /// The checkpoint cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The member is a founder that has never been part of a cluster.
    #[error(
        "this member has no data; mount its volume, or make the plan on a member that has data"
    )]
    NoData,
    /// The directory has not been taken over yet.
    #[error(
        "the data directory is in etcd's format; start Kvorum on it once, which needs no quorum, and stop it again"
    )]
    EtcdFormat,
    /// The new checkpoint cannot be written.
    #[error(transparent)]
    Write(#[from] ReceiveError),
    /// Another file operation failed.
    #[error(transparent)]
    Disk(#[from] ConversionError),
}

impl From<ReplayError> for RecoveryError {
    fn from(error: ReplayError) -> Self {
        match error {
            ReplayError::State(error) => Self::Write(error.into()),
            ReplayError::Entry(reason) => Self::Entry(reason),
        }
    }
}

/// What a [`Survivor`] is loaded for.
pub enum Purpose {
    /// To [`recover`](Survivor::recover). Like a start, loading removes leftover files. A long log leaves new ones, which
    /// the next start removes unless the recovery has taken place.
    Recover,
    /// Only to read. The new segments are unlinked at once. They are written into this directory, or else into the state
    /// directory.
    Inspect(Option<CheckpointDir<ScratchVfs>>),
}

/// A stopped member with its whole log applied.
#[derive(Debug)]
pub struct Survivor {
    state: Apply,
    history: HistoryRecord,
    token: RecoveryToken,
    last: LogPosition,
    known_commit: LogIndex,
    log: RecoveredRaftState,
    committed_membership: Membership,
    peers: Vec<ClusterMember>,
    removals: Vec<Entry>,
}

impl Survivor {
    /// Loads the checkpoint and applies `log`.
    ///
    /// # Errors
    /// The member's data is unfit for a recovery.
    pub fn load<V: Vfs>(
        files: &HistoryFiles<V>,
        mut log: RecoveredRaftState,
        purpose: Purpose,
    ) -> Result<Self, RecoveryError> {
        let (vfs, directory) = (&files.vfs, files.state_directory());
        let history = read_history(files, &log)?;
        let divergence = KnownDivergence::find(files, log.metadata.node);
        let unlisted = ConversionError::wrap_io_error(directory.path(), "list");
        if let Some(divergence) = divergence.map_err(unlisted)? {
            return Err(RecoveryError::Diverged(divergence));
        }
        if is_unused_and_empty(files) {
            return Err(RecoveryError::NoData);
        }
        let (token, last) = (RecoveryToken::of(&log, &history), LogPosition::end_of(&log));
        let local = log.metadata.node;
        let is_recovery = matches!(purpose, Purpose::Recover);
        let verified = checkpoint::verify(&directory, None, &log)?;
        let mut state = if is_recovery {
            // A killed process may have renamed the manifest without a sync.
            directory.sync_directory().map_err(OpenError::from)?;
            // Before the replay, which may need the space of an interrupted snapshot or of an earlier attempt.
            let opened = verified.open(&directory, log, OFFLINE_IDENTITY)?;
            log = opened.recovered;
            opened.apply
        } else {
            verified.into_state(&mut log, OFFLINE_IDENTITY)
        };
        let first = first_unused_segment(vfs, directory.path(), state.applied_index())?;
        state.store_mut().set_min_segment_id(first);
        let known_commit = LogIndex(log.hard_state.commit());
        let committed = (log.hard_state.commit() - log.snapshot.index()) as usize;
        log.hard_state.term = Some(log.hard_state.term() + TERM_BUMP);
        let members = &state.cluster().membership;
        let removals = plan_single_member(local, members, &mut log, Learners::Promote)?.changes;
        let entries = log.entries.split_at(committed);
        let (state, committed_membership) = match purpose {
            Purpose::Inspect(Some(scratch)) => replay_log(state, entries, &scratch, false),
            _ => replay_log(state, entries, &directory, is_recovery),
        }?;

        // An uncommitted change may or may not have taken effect elsewhere, so the members of both lists are asked.
        let members = committed_membership
            .members()
            .chain(state.cluster().membership.members());
        let mut peers: BTreeMap<_, _> = members
            .map(|member| (member.id(), member.clone()))
            .collect();
        peers.remove(&local);
        let mut peers: Vec<_> = peers.into_values().collect();
        peers.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(Self {
            state,
            history,
            token,
            last,
            known_commit,
            log,
            committed_membership,
            peers,
            removals,
        })
    }

    /// The members to ask for their position. A recovery removes them all.
    pub fn peers(&self) -> &[ClusterMember] {
        &self.peers
    }

    /// Adds to [`peers`](Self::peers) the members that have joined without this one's knowledge.
    pub fn learn_members(&mut self, list: &PeerMemberList) {
        // The members of another cluster or history are not this member's peers.
        if list.cluster != self.log.metadata.cluster
            || self.history.stamp.compare(list.history) == Relation::Different
        {
            return;
        }
        for member in &list.members {
            let is_known = |it: &ClusterMember| {
                it.id() == member.id()
                    || it
                        .peer_urls
                        .iter()
                        .any(|url| member.peer_urls.contains(url))
            };
            if !self.peers.iter().any(is_known)
                && !self.committed_membership.members().any(is_known)
            {
                self.peers.push(member.clone());
            }
        }
    }

    /// The state after the whole log, with the members that it had.
    pub fn into_state(self) -> Apply {
        self.state
    }

    /// The last log entry that a recovery keeps.
    pub fn last_kept_index(&self) -> LogIndex {
        self.state.applied_index()
    }

    /// Weighs the answers of the [`peers`](Self::peers).
    ///
    /// # Panics
    /// If a peer has not been asked.
    pub fn plan(&self, answers: &BTreeMap<MemberId, PeerAnswer>) -> RecoveryPlan<'_> {
        let answers = self
            .peers
            .iter()
            .map(|peer| (peer, answers[&peer.id()].clone()));
        let mut plan = RecoveryPlan {
            token: self.token,
            history: self.history.stamp,
            last: self.last,
            known_commit: self.known_commit,
            log: &self.log,
            membership: &self.committed_membership,
            peers: answers.collect(),
            revision: self.state.read_view().keys.current_revision(),
            backup_revision: Ok(0),
        };
        plan.ignore_other_clusters();
        plan
    }

    /// Makes this member the only one at the Unix time `now`, and returns the new revision. The caller has checked the
    /// operator's token against `wal`, which has to be read again afterwards.
    ///
    /// # Errors
    /// After [`RecoveryError::Obstacle`] the token is void. Otherwise a file operation failed, and the recovery has
    /// happened completely or not at all.
    pub fn recover<V: Vfs>(
        mut self,
        files: &HistoryFiles<V>,
        mut wal: OpenWal<V>,
        answers: &BTreeMap<MemberId, PeerAnswer>,
        now: Duration,
    ) -> Result<i64, RecoveryError> {
        if let Err(obstacle) = self.plan(answers).check_ready() {
            // The flag tends to stay set, and would strike whenever this member is cut off during a start.
            self.history.refused_recoveries += 1;
            files.save(&self.history).map_err(ConversionError::from)?;
            return Err(obstacle.into());
        }
        // This is saved first, so that a start after a crash can still begin the new history if the recovery took
        // place.
        self.history.is_forking = true;
        files.save(&self.history).map_err(ConversionError::from)?;
        let directory = files.state_directory();
        // Backups replay the log, which does not have the revision bump.
        let backup = directory.path().join(BACKUP_POSITION);
        if exists(&files.vfs, &backup)? {
            remove_file(&files.vfs, &backup)?;
        }

        let mut replay = OfflineState::new(self.state, directory.clone());
        replay.apply_entries(&self.removals)?;
        // Even with nobody left to remove, the state must be at an entry that the old log does not have.
        let (index, term) = (
            Some(replay.state().applied_index().0 + 1),
            self.log.hard_state.term,
        );
        replay.apply_entries(&[Entry {
            index,
            term,
            ..Entry::default()
        }])?;
        self.state = replay.into_state();
        let revision = bump_revision(&mut self.state, now)?;
        let is_stored =
            checkpoint::persist_snapshot(&StateJobExecutor::new(directory), &mut self.state)?;
        assert!(
            is_stored,
            "the recovered state must be ahead of the checkpoint"
        );

        let record = self.state.snapshot_record();
        let hard_state = HardState {
            term,
            vote: Some(self.log.metadata.node.0),
            commit: index,
        };
        wal.log
            .append_received_snapshot(AppendTicket(1), &record, hard_state);
        sync_wal(&mut wal)?;
        // Not earlier: a member whose recovery is interrupted must still fit into its old cluster.
        let random = now.as_nanos() as u64 ^ self.log.metadata.node.0;
        self.history.stamp = HistoryStamp::Known(self.history.stamp.fork(random));
        self.history.is_forking = false;
        files.save(&self.history).map_err(ConversionError::from)?;
        Ok(revision)
    }
}

/// Applies the log in two parts, because the plan counts its quorum in the membership at the commit index, which this
/// returns too. New segments go into `directory`.
fn replay_log<V: Vfs>(
    state: Apply,
    (known, uncertain): (&[Entry], &[Entry]),
    directory: &CheckpointDir<V>,
    keeps_segments: bool,
) -> Result<(Apply, Membership), RecoveryError> {
    let old_files = state.segment_files().len();
    let mut replay = OfflineState::new(state, directory.clone());
    let replayed = replay.apply_entries(known).and_then(|_| {
        let membership = replay.state().cluster().membership.clone();
        replay.apply_entries(uncertain).map(|_| membership)
    });
    let state = replay.into_state();
    // A replay that has filled the disk must not leave it full.
    if !keeps_segments || replayed.is_err() {
        for file in &state.segment_files()[old_files..] {
            directory
                .remove_segment(file.id)
                .map_err(ReceiveError::from)?;
        }
    }
    match replayed {
        Err(ReplayError::Entry(reason)) => {
            let keys = Box::new(state.read_view().keys);
            Err(RecoveryError::Stuck { reason, keys })
        }
        replayed => Ok((state, replayed?)),
    }
}

/// Skips the IDs of leftover segments, which may not be removed yet. Those of a later snapshot are out of reach.
fn first_unused_segment<V: Vfs>(
    vfs: &V,
    state: &Path,
    checkpoint: LogIndex,
) -> Result<SegmentId, ConversionError> {
    let names = list_if_present(vfs, state)?;
    let ids = names.iter().filter_map(|it| SegmentId::from_file_name(it));
    let end = checkpoint::first_snapshot_segment_id(checkpoint.0 + 1);
    let last = ids.filter(|id| *id < end).max();
    Ok(SegmentId(last.map_or(0, |id| id.0 + 1)))
}

/// The revision with which a cluster goes on after a recovery at the Unix time `now`.
///
/// A second recovery from an older copy knows nothing of the first. Only the clock can put it beyond the revisions that
/// the first has handed out since, and no cluster makes a million per second.
pub fn revision_after_recovery(kept: i64, now: Duration) -> i64 {
    let micros = now.saturating_sub(REVISION_EPOCH).as_micros();
    let clock = micros.min(CLOCK_REVISION_MAX) as i64;
    // A revision ahead of the clock would be out of reach for a later restore that has lost all trace of this one.
    if clock > kept.max(REVISION_BUMP * 2) {
        return clock;
    }
    // A clock is wrong. Adding only the bump would give two attempts the same result.
    let lack = (kept + REVISION_BUMP - clock).max(0).unsigned_abs();
    clock + lack.next_multiple_of(CLOCK_REVISION_STEP) as i64
}

/// The compaction makes every watcher list again, since it may have seen events that are lost.
fn bump_revision(state: &mut Apply, now: Duration) -> Result<i64, RecoveryError> {
    let store = state.store_mut();
    let revision = revision_after_recovery(store.current_revision(), now);
    store.import_record(Revision::start_of(revision), false, &KeyValue::default())?;
    store.compact(revision)?;
    while store
        .compact_step(STEP)
        .map_err(StoreReadError::Damaged)?
        .pending
    {}
    Ok(revision)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{REVISION_BUMP, REVISION_EPOCH, revision_after_recovery};

    /// Guards against a second restore that jumps ahead of the clock, which a third one on new disks cannot know.
    #[test]
    fn revisions_follow_the_clock_unless_it_is_wrong() {
        let at = |seconds: u64| REVISION_EPOCH + Duration::from_secs(30_000_000 + seconds);
        let first = revision_after_recovery(1_000, at(0));
        let second = revision_after_recovery(first + 1_000, at(10));
        let from_old_snapshot = revision_after_recovery(1_000, at(20));
        assert!(first + 1_000 < second && second + 1_000 < from_old_snapshot);
        for (kept, now) in [
            (second, at(0)),
            (1_000, Duration::ZERO),
            (1_000, REVISION_EPOCH + Duration::from_secs(1)),
        ] {
            assert!(
                revision_after_recovery(kept, now) >= kept + REVISION_BUMP,
                "{now:?}"
            );
        }
    }
}
