//! Drives raft-rs. See the parent module for an overview.

mod catch_up;
mod commit_probes;
mod committed_changes;
mod condition;
mod delivery;
mod etcd_leader;
mod history;
mod inputs;
mod lost_leader;
mod pacing;
mod peer_reads;
mod priority;
mod ready;
mod removal;
mod replica_notices;
mod start_marks;
mod step_aside;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kvorum_proto::ids::{LogIndex, MemberId, Moment, RequestId, Term};
use kvorum_proto::{raftpb, walpb};
use kvorum_storage::wal::{AppendTicket, WalAppend};
use raft::eraftpb::{self, ConfState, HardState};
use raft::{RawNode, StateRole};

use super::bootstrap::{self, InitialMember, RaftRestoreError};
use super::commit_queue::CommitQueue;
use super::disk_health::DiskHealth;
use super::fast_election::FastElection;
use super::first_start::FirstStartGuard;
use super::leader_priority::LeaderPreference;
use super::link_health::LinkHealth;
use super::memory::MemoryLog;
use super::pending_appends::PendingAppends;
use super::reads::PendingReads;
use super::refusals::Proposer;
use super::replicas::LeaderSupport;
use super::retention::LogRetention;
use super::shortage::ShortageRule;
use super::submitted::SubmittedProposals;
use super::{
    ConsensusInput, ConsensusOutput, Leadership, MESSAGES_IN_FLIGHT_MAX, PeerProgress, Proposal,
    RaftConfig, RaftRole, RaftStatus, SnapshotNumber, convert, raft_logger,
};
use crate::condition::{Data, Disk};
use crate::spare::ReusableVec;
use committed_changes::CommittedChanges;
use history::HistoryTracker;
use pacing::FollowerPace;
use peer_reads::PeerReads;
use start_marks::MarkTracker;

/// The committed entries in one `Ready` are limited to apply's byte budget divided by this.
const READIES_PER_CREDIT: u64 = 4;
/// A member with priority 0, one that cannot apply, or one that `link_health` has just replaced, campaigns this many
/// election timeouts late. By then every other voter has had its turn.
const ARBITER_DELAY_TIMEOUTS: usize = 2;

/// The Raft state machine of one member. Call [`input`](Self::input), then [`poll`](Self::poll), then drain
/// [`take_output`](Self::take_output).
pub struct Consensus {
    config: RaftConfig,
    node: RawNode<MemoryLog>,
    /// Raft ticks since startup.
    now: u64,
    /// Proposals not yet passed to raft-rs, with their arrival tick, oldest first.
    queued: VecDeque<(u64, QueuedProposal)>,
    queued_bytes: usize,
    submitted: SubmittedProposals,
    /// Forwarded proposals that were refused since the last poll, by follower.
    refused: BTreeMap<MemberId, Vec<RequestId>>,
    retention: LogRetention,
    paces: BTreeMap<u64, FollowerPace>,
    /// The size of the replicated state.
    state_bytes: u64,
    is_memory_critical: bool,
    /// What the shell has found out about the data; the comparisons run there.
    pub(crate) data: Data,
    /// Whether the member has added itself to the cluster, and may still wait for its vote.
    pub(crate) is_joining: bool,
    pub(crate) is_removed: bool,
    /// Whether apply has had work since the previous tick, and has taken no step.
    pub(crate) is_apply_blocked: bool,
    /// While there is no leader, the tick at which the last one was lost.
    leader_lost_at: Option<u64>,
    etcd_leader: etcd_leader::EtcdLeaderGuard,
    preference: LeaderPreference,
    disk: DiskHealth,
    link: LinkHealth,
    shortage: ShortageRule,
    /// The member that was last asked to take over; at first, this member itself.
    last_successor: MemberId,
    reads: PendingReads,
    peer_reads: PeerReads,
    leader_support: LeaderSupport,
    /// The members that have called themselves read replicas. Some may have been promoted or removed since.
    announced_replicas: BTreeSet<MemberId>,
    /// The last term in which this member, as the leader, confirmed a read replica.
    term_with_replicas: Option<Term>,
    pending_appends: PendingAppends,
    commit_queue: CommitQueue,
    changes: CommittedChanges,
    /// The last committed index queued for apply.
    delivered: LogIndex,
    leadership: Leadership,
    /// Term and index of the last append that this member acknowledged as a follower.
    last_acknowledged: (u64, u64),
    /// Received snapshots whose WAL record is not durable yet, oldest first.
    installing: VecDeque<(AppendTicket, LogIndex)>,
    /// A checkpoint that still needs its WAL record.
    checkpointed: Option<walpb::Snapshot>,
    /// The index of the last snapshot, whose configuration includes all earlier changes.
    conf_snapshot_index: LogIndex,
    fast_election: Option<FastElection>,
    /// The leader's request to take over, with its arrival tick, while this member cannot campaign.
    deferred_handover: Option<(u64, eraftpb::Message)>,
    /// The tick of the last message from the leader.
    leader_heard_at: u64,
    /// The last peer that was removed while it led. Its late messages would call off the election of a successor.
    removed_leader: Option<MemberId>,
    /// The commit index at startup, up to which the log is replayed.
    replay_end: LogIndex,
    /// The first WAL write of a new or forced new cluster. Raft does nothing else until it is durable.
    bootstrap_ticket: Option<AppendTicket>,
    /// Set until the log is replayed and, for a single voter, the first campaign has started.
    starting: bool,
    /// Set while the log has nothing but the founding entries.
    first_start: Option<FirstStartGuard>,
    history: HistoryTracker,
    starts: MarkTracker,
    /// The peers whose logs have been compared with ours; `None` when no comparison is pending.
    verified_peers: Option<BTreeSet<u64>>,
    /// The peers that are known to have this member's history.
    proven_peers: BTreeSet<u64>,
    /// Set when the data directory turns out to be lost or outdated, or a peer says that this member was removed. All
    /// further inputs are ignored.
    halted: bool,
    /// Whether `poll` has run, which is needed once at startup.
    polled: bool,
    /// Counts the snapshots sent so far. The map holds the number of the latest one in flight to each peer.
    snapshots_sent: u64,
    snapshots_in_flight: BTreeMap<MemberId, SnapshotNumber>,
    spare_proposals: ReusableVec<Proposal>,
    spare_proposers: ReusableVec<Proposer>,
    outputs: VecDeque<ConsensusOutput>,
}

struct QueuedProposal {
    proposer: Proposer,
    /// If set, the proposal is dropped unless this member is the leader in that term.
    required_term: Option<u64>,
    /// The proposal removes this member, which has not tried to hand over its leadership yet.
    needs_handover: bool,
    entry: eraftpb::Entry,
}

impl QueuedProposal {
    fn size_bytes(&self) -> usize {
        self.entry.data.len() + self.entry.context.len()
    }
}

impl Consensus {
    /// Starts a member of a new cluster. The log begins with one configuration change per initial member.
    ///
    /// # Errors
    /// If the configuration is invalid.
    pub fn bootstrap(
        config: RaftConfig,
        members: &[InitialMember],
    ) -> Result<Self, RaftRestoreError> {
        let (entries, hard_state) = bootstrap::initial_entries(members);
        let mut voters: Vec<u64> = members.iter().map(|member| member.id.0).collect();
        voters.sort_unstable();
        let conf_state = ConfState {
            voters,
            ..Default::default()
        };
        let (converted, state) =
            bootstrap::validate_and_convert_log((0, 0), entries.clone(), hard_state)?;
        let mut consensus = Self::from_log(config, (0, 0), converted, state, conf_state)?;
        // The founding entries are committed from the start, but they are new, so there is nothing to replay.
        consensus.replay_end = LogIndex(0);
        consensus.append_before_start(hard_state, entries);
        Ok(consensus)
    }

    /// Starts a member that joins an existing cluster with an empty log.
    ///
    /// # Errors
    /// If the configuration is invalid.
    pub fn join(config: RaftConfig) -> Result<Self, RaftRestoreError> {
        let nothing = (HardState::default(), ConfState::default());
        Self::from_log(config, (0, 0), Vec::new(), nothing.0, nothing.1)
    }

    /// Restarts from the recovered WAL. The configuration comes from `snapshot`; without one, it is rebuilt
    /// by replaying configuration changes.
    ///
    /// # Errors
    /// [`RaftRestoreError`] if the log is invalid.
    pub fn restore(
        config: RaftConfig,
        snapshot: &walpb::Snapshot,
        hard_state: raftpb::HardState,
        entries: Vec<raftpb::Entry>,
    ) -> Result<Self, RaftRestoreError> {
        let trimmed = (snapshot.index(), snapshot.term());
        let (entries, state) = bootstrap::validate_and_convert_log(trimmed, entries, hard_state)?;
        let conf_state = snapshot
            .conf_state
            .as_ref()
            .map(convert::conf_state_from_wire);
        Self::from_log(
            config,
            trimmed,
            entries,
            state,
            conf_state.unwrap_or_default(),
        )
    }

    /// Like [`restore`](Self::restore), but appends `changes` as committed to make this the only member.
    /// Nothing else happens until they are durable.
    ///
    /// # Errors
    /// [`RaftRestoreError`] if the log is invalid.
    pub fn restore_as_single_member(
        config: RaftConfig,
        snapshot: &walpb::Snapshot,
        mut hard_state: raftpb::HardState,
        mut entries: Vec<raftpb::Entry>,
        changes: Vec<raftpb::Entry>,
    ) -> Result<Self, RaftRestoreError> {
        let Some(last) = changes.last().map(raftpb::Entry::index) else {
            return Self::restore(config, snapshot, hard_state, entries);
        };
        hard_state.commit = Some(last);
        entries.extend(changes.iter().cloned());
        let mut consensus = Self::restore(config, snapshot, hard_state, entries)?;
        // The operator has declared this log to be the cluster's, so no peer has to vouch for it.
        consensus.first_start = None;
        consensus.append_before_start(hard_state, changes);
        Ok(consensus)
    }

    /// Writes entries to the WAL that must be durable before anything else happens.
    fn append_before_start(&mut self, hard_state: raftpb::HardState, entries: Vec<raftpb::Entry>) {
        let ticket = self.pending_appends.next_ticket();
        self.bootstrap_ticket = Some(ticket);
        self.outputs.push_back(ConsensusOutput::Append(WalAppend {
            ticket,
            hard_state: Some(hard_state),
            entries,
            must_sync: true,
        }));
    }

    fn from_log(
        config: RaftConfig,
        trimmed: (u64, u64),
        entries: Vec<eraftpb::Entry>,
        hard_state: HardState,
        conf_state: ConfState,
    ) -> Result<Self, RaftRestoreError> {
        let settings = raft::Config {
            id: config.member.0,
            election_tick: config.election_ticks,
            // raft-rs refuses a longer timeout than this, and `ticks_until_campaign` adds the delay of an arbiter.
            max_election_tick: (2 + ARBITER_DELAY_TIMEOUTS) * config.election_ticks,
            heartbeat_tick: config.heartbeat_ticks,
            applied: trimmed.0,
            max_size_per_msg: config.message_bytes_max,
            max_inflight_msgs: MESSAGES_IN_FLIGHT_MAX,
            check_quorum: true,
            pre_vote: config.pre_vote,
            read_only_option: raft::ReadOnlyOption::Safe,
            // The batching of raft-rs builds invalid messages; see `append_merging`.
            batch_append: false,
            // raft-rs refuses a limit that is lower than the size of one message.
            max_uncommitted_size: config.unapplied_bytes_max.max(config.message_bytes_max),
            max_committed_size_per_ready: config.apply_credit_bytes / READIES_PER_CREDIT,
            ..Default::default()
        };
        let commit = LogIndex(hard_state.commit);
        let credit = config.apply_credit_bytes;
        let is_founder = bootstrap::is_founder(config.member, &conf_state, &entries);
        let log = MemoryLog::new(trimmed, entries, hard_state, conf_state);
        let node = RawNode::new(&settings, log, &raft_logger::logger())
            .map_err(|error| RaftRestoreError::Raft(error.to_string()))?;
        let log = &node.raft.raft_log;
        let first_start = FirstStartGuard::from_last_entry(log.last_index(), log.last_term());
        let mut consensus = Consensus {
            reads: PendingReads::new(config.member, config.boot_nonce),
            peer_reads: PeerReads::default(),
            submitted: SubmittedProposals::default(),
            refused: BTreeMap::new(),
            retention: LogRetention::default(),
            paces: BTreeMap::new(),
            state_bytes: 0,
            is_memory_critical: false,
            data: Data::Sound,
            is_joining: false,
            is_removed: false,
            is_apply_blocked: false,
            leader_lost_at: None,
            preference: LeaderPreference::default(),
            disk: DiskHealth::new(&config),
            link: LinkHealth::default(),
            shortage: ShortageRule::new(config.election_ticks as u64),
            last_successor: config.member,
            leader_support: LeaderSupport::default(),
            announced_replicas: BTreeSet::new(),
            etcd_leader: etcd_leader::EtcdLeaderGuard::default(),
            term_with_replicas: None,
            config,
            node,
            now: 0,
            queued: VecDeque::new(),
            queued_bytes: 0,
            pending_appends: PendingAppends::default(),
            commit_queue: CommitQueue::new(commit, credit),
            changes: CommittedChanges::default(),
            delivered: LogIndex(trimmed.0),
            installing: VecDeque::new(),
            checkpointed: None,
            conf_snapshot_index: LogIndex(trimmed.0),
            fast_election: None,
            deferred_handover: None,
            leader_heard_at: 0,
            removed_leader: None,
            leadership: Leadership::default(),
            last_acknowledged: (0, 0),
            replay_end: commit,
            bootstrap_ticket: None,
            starting: true,
            // A member that has joined can crash when it has stored only the founding entries.
            first_start: first_start.filter(|_| is_founder),
            history: HistoryTracker::default(),
            starts: MarkTracker::default(),
            verified_peers: None,
            proven_peers: BTreeSet::new(),
            halted: false,
            polled: false,
            snapshots_sent: 0,
            snapshots_in_flight: BTreeMap::new(),
            spare_proposals: ReusableVec::default(),
            spare_proposers: ReusableVec::default(),
            outputs: VecDeque::new(),
        };
        consensus.leadership = consensus.current_leadership();
        consensus.set_seeded_election_timeout();
        consensus.note_replayed_changes();
        Ok(consensus)
    }

    /// Records that the cluster was restored from a saved snapshot at the end of this log.
    pub fn mark_restored_from_snapshot(&mut self) {
        if let Some(first) = &mut self.first_start {
            first.mark_restored();
        }
    }

    /// On a first start, blocks messages with each peer until [`ConsensusInput::PeerRecord`] confirms that the peer
    /// lists this member as unstarted. Returns whether the check is needed.
    pub fn require_peer_records(&mut self) -> bool {
        let first = self.first_start.as_mut();
        first.is_some_and(FirstStartGuard::require_peer_records)
    }

    /// On a restart, blocks appends, votes and elections until [`ConsensusInput::History`] reports that the logs were
    /// compared. Returns whether the check is needed; it is not for a new or forced new cluster.
    ///
    /// Peers restored from a snapshot while this member was down have a different history, possibly with the
    /// same terms and indexes. Raft would splice the two together.
    pub fn require_history_check(&mut self) -> bool {
        // A founder is covered by the rules of `first_start`, and a joining member has no entries to compare.
        let is_old = self.first_start.is_none() && self.node.raft.raft_log.last_index() > 0;
        let is_needed = is_old && self.bootstrap_ticket.is_none();
        self.verified_peers = is_needed.then(BTreeSet::new);
        is_needed
    }

    /// Whether the log has nothing but the founding entries.
    pub fn is_first_start(&self) -> bool {
        self.first_start.is_some()
    }

    /// Returns an empty proposal list that reuses an earlier allocation.
    pub fn take_proposal_buffer(&mut self) -> Vec<Proposal> {
        self.spare_proposals.take()
    }

    /// Records that a proposal was applied, so that it is never reported as [`ConsensusOutput::Abandoned`].
    pub fn mark_proposal_applied(&mut self, id: RequestId) {
        self.submitted.remove(id);
    }

    /// Sets the time by which rounds of reads are paced. Nothing else depends on it, and no read's result does.
    pub fn set_clock(&mut self, now: Moment) {
        self.reads.set_clock(now);
    }

    /// Handles one consensus input. Its outputs appear after [`poll`](Self::poll).
    pub fn input(&mut self, input: ConsensusInput) {
        if self.halted {
            return;
        }
        match input {
            ConsensusInput::Tick => self.tick(),
            ConsensusInput::LogRead(result) => self.on_log_read(*result),
            ConsensusInput::Propose(proposals) => self.propose(proposals),
            ConsensusInput::ProposeAsLeader(data) => self.propose_as_leader(data),
            ConsensusInput::ProposeConfChange(change) => self.propose_conf_change(&change),
            ConsensusInput::Read(token) => {
                if let Err(reason) = self.reads.push(self.now, token) {
                    self.outputs
                        .push_back(ConsensusOutput::ReadRefused { token, reason });
                }
            }
            ConsensusInput::Persisted(ticket) => self.on_wal_persisted(ticket),
            ConsensusInput::Applied(index) => self.on_applied(index),
            ConsensusInput::Checkpointed(snapshot) => self.checkpointed = Some(snapshot),
            ConsensusInput::ConfChanged { index, change } => {
                self.on_conf_change_applied(index, &change);
            }
            ConsensusInput::Message(message) => {
                // Raft consumes the message, and only afterwards is it clear whether the log has accepted the sender's
                // entries.
                let origin = self.note_origin(&message);
                if self.screen_by_history(&message) {
                    self.on_peer_message(*message);
                    origin.into_iter().for_each(|it| self.learn_history(it));
                }
            }
            ConsensusInput::Snapshot(message) => {
                let origin = self.note_origin(&message);
                self.on_snapshot_message(&message);
                origin.into_iter().for_each(|it| self.learn_history(it));
            }
            ConsensusInput::Unreachable(peer) => self.node.report_unreachable(peer.0),
            ConsensusInput::NotForwarded(context) => self.on_forwarding_refused(&context),
            ConsensusInput::SnapshotSent { number, received } => {
                self.on_snapshot_sent(number, received);
            }
            ConsensusInput::PeerDisconnected(peer) => self.on_peer_disconnected(peer),
            ConsensusInput::Removed(by, history) => self.on_removal_notice(by, history),
            ConsensusInput::AdvanceLog => self.advance_log(),
            ConsensusInput::AdvanceElection => self.fast_forward_election_timer(),
            ConsensusInput::TransferLeader(to) => self.node.transfer_leader(to.0),
            ConsensusInput::Campaign => self.campaign(),
            ConsensusInput::PeerRecord(peer, record) => {
                self.on_start_status_from_peer(peer, record);
            }
            ConsensusInput::Shortage(resource, shortage) => {
                self.shortage.on_measured(resource, shortage);
                self.check_shortage();
            }
            ConsensusInput::NoRoomForSnapshot(resource) => {
                self.shortage.on_snapshot_refused(self.now, resource);
            }
            ConsensusInput::PeerShortage(peer, notice) => self.on_shortage_of_peer(peer, notice),
            ConsensusInput::History(history) => self.on_history_check(history),
        }
        self.hold_removal_of_leader();
        // Any input may have made entries durable, or made raft-rs draw a new election timeout.
        self.end_first_start_if_new_term_is_durable();
        self.set_seeded_election_timeout();
    }

    /// Advances Raft and produces the outputs for all inputs so far.
    pub fn poll(&mut self) {
        self.polled = true;
        if self.bootstrap_ticket.is_some() || self.halted {
            // A message or a commit must not leave before the first entries are durable, and none leaves after a halt.
            return;
        }
        self.finish_startup_once_replayed();
        self.end_first_start_if_new_term_is_durable();
        self.resume_deferred_handover();
        self.report_leadership_change();
        // Each `Ready` can allow more work: a new leader releases the queued proposals, and a first commit the reads.
        loop {
            self.pace_followers();
            self.serve_early_read_requests();
            self.flush_proposals();
            self.request_read_index_for_pending_reads();
            self.set_seeded_election_timeout();
            if !self.node.has_ready() {
                break;
            }
            let progress = self.process_ready();
            if !progress && self.commit_queue.has_apply_backlog() {
                // Only committed entries remain, and apply is backlogged.
                break;
            }
        }
        self.send_refusals();
        self.read_wal_for_followers();
        self.update_history();
        self.update_start_marks();
        // This comes after the loop, so that the entries that the record's commit index covers precede it in the WAL.
        self.append_checkpoint_record();
        self.deliver_entries_ahead_of_disk();
        while let Some(batch) = self.commit_queue.next_batch(self.first_held_change()) {
            self.outputs.push_back(ConsensusOutput::Commit(batch));
        }
    }

    /// Whether [`poll`](Self::poll) is needed without any input, which is the case only at startup.
    pub fn has_work(&self) -> bool {
        !self.polled
    }

    /// Returns the next consensus output, if any.
    ///
    /// # Panics
    /// If it is a message that a peer would have to refuse. etcd would not, and could acknowledge entries that it lacks.
    pub fn take_output(&mut self) -> Option<ConsensusOutput> {
        let mut output = loop {
            let next = self.outputs.pop_front()?;
            if let Some(output) = self.withhold_unsaved_commit(next) {
                break output;
            }
        };
        let (error, message) = match &mut output {
            ConsensusOutput::Send(message) => (convert::check_message(message).err(), message),
            ConsensusOutput::SendSnapshot(_, message) => {
                (convert::check_snapshot_message(message).err(), message)
            }
            _ => return Some(output),
        };
        assert_eq!(error, None, "a raft message to a peer must be valid");
        // Raft leaves the field `vote` unused in messages, so it carries the stamp. An empty stamp is left out.
        message.vote = Some(self.history_stamp().into()).filter(|bits| *bits != 0);
        self.add_mark_of_recipient(message);
        Some(output)
    }

    /// A number that differs between any two starts of a member.
    pub fn boot_nonce(&self) -> u64 {
        self.config.boot_nonce
    }

    /// The current leadership and log positions.
    pub fn status(&self) -> RaftStatus {
        let raft = &self.node.raft;
        let log = &raft.raft_log;
        RaftStatus {
            leadership: self.leadership,
            trimmed: LogIndex(self.node.store().trimmed_index()),
            last: LogIndex(log.last_index()),
            persisted: LogIndex(log.persisted),
            committed: LogIndex(log.committed),
            applied: LogIndex(log.applied),
            proposals_pending: self.queued.len() as u64 + (log.last_index() - log.committed),
        }
    }

    /// Whether Raft ticks have any effect. An idle leader without peers needs none: it has no heartbeats,
    /// elections or timeouts.
    pub fn needs_ticks(&self) -> bool {
        let has_peers = self.node.raft.prs().iter().count() > 1;
        let has_pending =
            !self.queued.is_empty() || !self.reads.is_empty() || !self.submitted.is_empty();
        let may_stall = !self.pending_appends.is_empty() || self.disk.is_apply_blocked();
        has_peers || has_pending || may_stall || !self.leadership.alone || !self.shortage.is_idle()
    }

    /// The term of the last log entry.
    pub fn last_entry_term(&self) -> Term {
        Term(self.node.raft.raft_log.last_term())
    }

    /// Whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// The last index that was trimmed from the in-memory log.
    pub fn trimmed_index(&self) -> LogIndex {
        LogIndex(self.node.store().trimmed_index())
    }

    /// The commit index at startup, up to which entries are replayed.
    pub fn replay_end(&self) -> LogIndex {
        self.replay_end
    }

    /// The voters and learners as of the last applied configuration change, each list ascending.
    pub fn conf_state(&self) -> raftpb::ConfState {
        convert::conf_state_to_wire(&self.node.raft.prs().conf().to_conf_state())
    }

    /// Replication progress by ascending member ID; empty unless this member is the leader.
    pub fn replication_progress(&self) -> Vec<PeerProgress> {
        if !self.is_leader() {
            return Vec::new();
        }
        let local_id = self.config.member;
        let tracker = self.node.raft.prs();
        let learners = tracker.conf().to_conf_state().learners;
        let mut peers: Vec<_> = tracker
            .iter()
            .map(|(id, progress)| PeerProgress {
                member: MemberId(*id),
                is_learner: learners.contains(id),
                matched: LogIndex(progress.matched),
                is_active: MemberId(*id) == local_id || progress.recent_active,
                is_present: self.retention.is_present(self.now, *id, &self.config),
                is_sick: self.shortage.is_peer_short(MemberId(*id))
                    || self.retention.is_delayed(*id),
                priority: self.preference.priority_of(MemberId(*id)),
            })
            .collect();
        peers.sort_unstable_by_key(|peer| peer.member);
        peers
    }

    /// The entry at this index, while it is in memory. For tests and the simulator.
    pub fn entry(&self, index: LogIndex) -> Option<raftpb::Entry> {
        let entry = self.node.store().entry(index.0)?;
        Some(convert::entry_to_wire(entry.clone()))
    }

    /// Panics if an invariant is violated. Scans the in-memory log; for tests and the simulator.
    pub fn check_invariants(&self) {
        self.assert_index_order();
        self.assert_log_trimming_is_valid();
        self.assert_election_timeout_is_seeded();
        assert!(
            self.pending_appends.tickets_are_ordered(),
            "pending WAL appends are not in the order in which they were issued"
        );
        assert!(
            self.reads.is_consistent(),
            "a read index request covers more reads than are pending"
        );
        assert!(
            self.node.store().is_ordered(),
            "the in-memory raft log has an index gap or a decreasing term"
        );
    }

    pub(crate) fn assert_index_order(&self) {
        let log = &self.node.raft.raft_log;
        assert!(
            log.applied <= self.delivered.0,
            "the applied index is beyond the last entry that raft handed over for applying"
        );
        assert!(
            self.delivered.0 <= log.committed,
            "raft handed over an uncommitted entry for applying"
        );
        assert!(
            self.node.store().trimmed_index() <= log.persisted.max(self.conf_snapshot_index.0),
            "an entry left the in-memory raft log before it was durable in the WAL"
        );
        assert!(
            log.committed <= log.last_index(),
            "commit index is beyond the end of the raft log"
        );
        assert!(
            log.persisted <= log.last_index(),
            "persisted index is beyond the end of the raft log"
        );
    }

    fn assert_election_timeout_is_seeded(&self) {
        let drawn = self.ticks_until_campaign();
        let timeout = self.node.raft.randomized_election_timeout();
        assert_eq!(
            timeout, drawn,
            "raft's randomized election timeout must be the one derived from the member's random \
             seed"
        );
    }

    fn assert_log_trimming_is_valid(&self) {
        let trimmed = self.node.store().trimmed_index();
        let applied = self.node.raft.raft_log.applied;
        assert!(
            self.node.store().has_correct_offsets(),
            "the tracked sizes of the entries in the in-memory raft log are wrong"
        );
        assert!(
            trimmed <= applied || trimmed == self.conf_snapshot_index.0,
            "the in-memory raft log dropped an entry that is neither applied nor in a snapshot"
        );
    }
}

// Queries on the Raft state.
impl Consensus {
    fn current_leadership(&self) -> Leadership {
        let raft = &self.node.raft;
        let settled = raft.state == StateRole::Leader && raft.apply_to_current_term();
        let has_replicas = self.term_with_replicas == Some(Term(raft.term));
        // A learner may apply its promotion and later writes first, and would then show them to clients.
        let may_be_promoting = raft.has_pending_conf() && raft.prs().iter().nth(1).is_some();
        Leadership {
            term: Term(raft.term),
            leader: MemberId(raft.leader_id),
            role: match raft.state {
                StateRole::Follower => RaftRole::Follower,
                StateRole::PreCandidate => RaftRole::PreCandidate,
                StateRole::Candidate => RaftRole::Candidate,
                StateRole::Leader => RaftRole::Leader,
            },
            settled,
            alone: settled && self.is_only_voter() && !has_replicas && !may_be_promoting,
        }
    }

    /// The progress of the voters that could take over; empty unless this member is the leader.
    fn other_voters(&self) -> impl Iterator<Item = PeerProgress> + use<> {
        let local = self.config.member;
        let peers = self.replication_progress().into_iter();
        peers.filter(move |it| !it.is_learner && it.member != local)
    }

    fn is_only_voter(&self) -> bool {
        self.node.raft.promotable() && self.node.raft.prs().is_singleton()
    }

    /// A sole voter leads before its term is durable. After a crash it would lead that term again, with other entries.
    fn may_repeat_term(&self) -> bool {
        let (term, log) = (self.node.raft.term, &self.node.raft.raft_log);
        self.is_only_voter() && log.term(log.persisted).ok() != Some(term)
    }

    fn is_quorum(&self, members: [u64; 2]) -> bool {
        let members = members.into_iter().collect();
        self.node.raft.prs().has_quorum(&members)
    }

    /// A single voter wins immediately, and raft-rs then requires its whole log to be durable. Campaigning
    /// also scans the unapplied entries, which are missing while a snapshot waits to be installed.
    fn may_campaign(&self) -> bool {
        let log = &self.node.raft.raft_log;
        if log.applied < self.node.store().trimmed_index() || self.is_held_back_as_copy() {
            return false;
        }
        // With a hung disk it could not store its own vote, and each attempt would spoil the term for a candidate that can.
        if self.disk.wal_condition() >= Disk::Stalled && !self.is_leader() {
            return false;
        }
        // The peers may have another history until the logs are compared. A sole voter has nobody to compare with.
        if self.verified_peers.is_some() && !self.is_only_voter() {
            return false;
        }
        if let Some(first) = &self.first_start {
            let members = self.node.raft.prs().iter().map(|(id, _)| *id);
            let peers = members.filter(|id| *id != self.config.member.0);
            if !first.may_campaign(peers, self.config.requires_all_founders) {
                return false;
            }
        }
        !self.is_only_voter() || self.is_leader() || log.persisted == log.last_index()
    }

    /// Unlike its timer, a direct campaign of raft-rs does not check that this member is a voter.
    fn may_campaign_now(&self) -> bool {
        self.may_campaign() && self.node.raft.promotable() && !self.has_unapplied_change()
    }

    /// raft-rs drops proposals when there is no leader or during a leadership transfer. See also
    /// `first_start`.
    fn may_propose(&self) -> bool {
        let raft = &self.node.raft;
        let may_begin = self.bootstrap_ticket.is_none()
            && self.first_start.is_none()
            && !self.awaits_first_request();
        may_begin && raft.leader_id != raft::INVALID_ID && raft.lead_transferee.is_none()
    }

    /// A read index needs a leader that has committed an entry in its term.
    fn may_request_read_index(&self) -> bool {
        let raft = &self.node.raft;
        match raft.state {
            StateRole::Leader => raft.commit_to_current_term(),
            StateRole::Follower => raft.leader_id != raft::INVALID_ID,
            StateRole::Candidate | StateRole::PreCandidate => false,
        }
    }

    /// Only a durable entry proves after a restart that the first start is over.
    fn end_first_start_if_new_term_is_durable(&mut self) {
        let log = &self.node.raft.raft_log;
        if self.first_start.is_some() && log.term(log.persisted).is_ok_and(FirstStartGuard::is_over)
        {
            self.first_start = None;
        }
    }

    /// Overrides the random election timeout that raft-rs picks on every reset, for determinism.
    fn set_seeded_election_timeout(&mut self) {
        let timeout = self.ticks_until_campaign();
        self.node.raft.set_randomized_election_timeout(timeout);
    }

    fn ticks_until_campaign(&self) -> usize {
        let is_last = self.config.leader_priority == 0
            || self.link.holds_back()
            || self.disk.is_apply_stalled();
        let delay = usize::from(is_last) * ARBITER_DELAY_TIMEOUTS;
        self.seeded_election_timeout() + delay * self.config.election_ticks
    }

    fn seeded_election_timeout(&self) -> usize {
        let RaftConfig {
            seed,
            member,
            election_ticks,
            ..
        } = self.config;
        election_timeout(seed, member, Term(self.node.raft.term), election_ticks)
    }
}

fn to_send_output(message: raftpb::Message) -> ConsensusOutput {
    ConsensusOutput::Send(Box::new(message))
}

/// A deterministic pseudo-random election timeout in `ticks..2 * ticks`.
fn election_timeout(seed: u64, member: MemberId, term: Term, ticks: usize) -> usize {
    // Mix with SplitMix64's finalizer, so that adjacent IDs and terms get unrelated timeouts.
    let mut hash = seed;
    for word in [member.0, term.0] {
        hash = (hash ^ word).wrapping_add(0x9e37_79b9_7f4a_7c15);
        hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        hash ^= hash >> 31;
    }
    ticks + (hash % ticks as u64) as usize
}
