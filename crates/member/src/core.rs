//! A member's state machines and the queues between them.
//!
//! The server's core thread and the simulator both drive a [`Core`]. The router sends each output to a queue,
//! where it waits until its state machine is stepped. The server steps them in the order of [`Core::ready_machines`];
//! the simulator picks the order.
//!
//! # The life of a put
//!
//! 1. The put arrives as [`CoreInput::Propose`], with a request ID and the encoded request.
//! 2. *Consensus* assigns an index and a term, and requests an append with a ticket.
//! 3. *Log* groups appends into one [`CoreOutput::Job`]. The shell writes and syncs it, then reports
//!    [`CoreInput::JobDone`]. Appends that arrive meanwhile form the next group.
//! 4. Once the ticket is durable, *consensus* counts the local copy. It delivers the entry when a quorum has
//!    it, whether or not that includes this member.
//! 5. *Apply* updates the state, publishes a view, and only then emits [`CoreOutput::Reply`]. Events go to
//!    [`CoreOutput::Watch`].
//! 6. The applied index goes back to consensus, which trims the in-memory log.
//!
//! # The life of a read
//!
//! 1. [`CoreInput::Read`] arrives with a token. *Consensus* gets one read index for all pending reads; a single
//!    voter that has committed in its term knows it immediately.
//! 2. *Apply* holds the token until it has applied that index: [`CoreOutput::ReadReady`].
//! 3. The shell reads the newest published view in the request's own thread.
//!
//! # Why there are no deadlocks
//!
//! Only external inputs can pile up, and the state machines reject them beyond their limits. The persisted
//! and applied positions take one slot each, committed entries are flow-controlled, and internal proposals
//! may be dropped. So no step blocks, and [`Core::run_until_idle`] terminates.
//!
//! # Checkpoints
//!
//! In-memory state is written in the background, in the order described in [`crate::checkpoint`]:
//! [`CoreOutput::StateJob`], [`CoreInput::StateDone`], a WAL snapshot record, and only then the removal of old files.
//!
//! # Receiving a snapshot
//!
//! A member that falls too far behind gets a snapshot ([`CoreInput::Snapshot`]). It may cover local proposals,
//! which are then never applied individually and get no reply. So the member requests a read index after
//! installing it. Once that index is applied, [`CoreOutput::RepliesLost`] fails the proposals that are still
//! waiting. Entries after the snapshot get their replies as usual.
//!
//! # Replay
//!
//! After a restart, previously committed entries are applied again. Their replies and events are dropped,
//! because no client is waiting. [`Core::replay_progress`] reports the progress.

mod data_dir_check;
mod dating;
mod durability;
mod health_probes;
mod messages;
mod router;
mod steps;
#[cfg(test)]
pub(crate) mod tests;
mod unapplied_revokes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kvorum_mvcc::View;
use kvorum_proto::ids::{LogIndex, MemberId, Moment, Term};
use kvorum_proto::raftpb;
use kvorum_storage::segment::{HISTORY_SEGMENT_BYTES, SegmentId};
use kvorum_storage::wal::{self, AppendTicket, JobId};

use crate::apply::{self, Apply};
use crate::checkpoint::{self, Checkpointer};
use crate::condition::Condition;
use crate::consensus::{
    self, Consensus, InitialMember, PeerProgress, Proposal, RaftRestoreError, RaftStatus,
};
use crate::history::HistoryStamp;
use crate::lease::{self, LeaseDeadlines};
use crate::times::{Floor, RevisionTimes};
use health_probes::HealthProbes;
use router::WalInput;
use unapplied_revokes::UnappliedRevokes;

pub use messages::{CoreInput, CoreOutput};

/// Default number of records per compaction step, which takes well under a millisecond.
const COMPACT_STEP_RECORDS: usize = 500;

/// Default number of keys visited or KiB read per apply step. A full batch of plain puts fits.
pub const APPLY_SLICE_COST: usize = 4096;

/// An idle member keeps at least this much of its log in memory.
const IDLE_LOG_BYTES_MIN: u64 = 256 << 10;

/// The revision of a store that nothing was written to.
const EMPTY_REVISION: i64 = 1;

/// Identifies one of a member's state machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberComponent {
    /// The state machine that orders requests through Raft.
    Consensus,
    /// The state machine that writes the WAL.
    Log,
    /// The state machine that applies committed entries.
    Apply,
    /// The state machine that expires leases.
    Lease,
    /// Removes compacted history in bounded background steps.
    Compaction,
    /// The state machine that writes checkpoints.
    Checkpoint,
}

impl MemberComponent {
    /// All state machines in the server's stepping order, which starts disk writes first.
    pub const ALL: [MemberComponent; 6] = [
        MemberComponent::Consensus,
        MemberComponent::Log,
        MemberComponent::Apply,
        MemberComponent::Lease,
        MemberComponent::Checkpoint,
        MemberComponent::Compaction,
    ];
}

/// The progress of the log replay after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplayProgress {
    /// The last entry applied.
    pub applied: LogIndex,
    /// The last entry that was committed before the restart.
    pub end: LogIndex,
}

/// All state machines of one member; see the module documentation.
pub struct Core {
    consensus: Consensus,
    log: wal::WriteAheadLog,
    apply: Apply,
    /// Whether apply has taken a step since the last tick.
    has_apply_stepped: bool,
    lease: LeaseDeadlines,
    lease_ticked: Option<Moment>,
    unapplied_revokes: UnappliedRevokes,
    /// TTL requests, each with the index that must be applied first.
    ttl_requests: VecDeque<(LogIndex, lease::LeaseInput)>,
    health_probes: HealthProbes,
    times: RevisionTimes,
    /// The end of this leader's log at its election, until its first commit.
    election_floor: Option<Floor>,
    expires_leases: bool,
    /// The term and whether it has a leader, as last sent to the watch hub.
    watch_leadership: (Term, bool),
    /// The store as last published, from which watchers read history.
    published_keys: View,
    compact_step_records: usize,
    checkpoints: Checkpointer,
    /// Segments being written.
    writing: BTreeSet<SegmentId>,
    /// Segments still being written for a state that a snapshot has replaced.
    orphans: BTreeSet<SegmentId>,
    segment_bytes: u64,
    segment_records: u64,
    /// See [`CoreInput::LowDiskSpace`].
    tight_merge_bytes: Option<u64>,
    /// The WAL's last index and buffered bytes at the previous tick, if anything was buffered.
    unflushed_at_last_tick: Option<(LogIndex, usize)>,
    /// The ticket of the last append that the WAL has taken.
    submitted: AppendTicket,
    /// The ticket of the last durable WAL append.
    durable: AppendTicket,
    /// Installed snapshots whose files have not replaced the old checkpoint yet.
    adopting: VecDeque<LogIndex>,
    /// Received snapshots that consensus has not accepted yet.
    received: BTreeMap<LogIndex, Box<Apply>>,
    /// The configured name and peer URLs, in case the membership lacks this member.
    own_name: String,
    own_urls: Vec<String>,
    /// The stamp in the last [`CoreOutput::History`].
    announced_history: HistoryStamp,
    /// The disk had no space for the history, so the next checkpoint tries again.
    is_history_unsaved: bool,
    queues: InputQueues,
    outputs: VecDeque<CoreOutput>,
}

#[derive(Debug, Default)]
struct InputQueues {
    consensus: VecDeque<consensus::ConsensusInput>,
    persisted: Option<AppendTicket>,
    applied: Option<LogIndex>,
    appends: VecDeque<WalInput>,
    jobs_done: VecDeque<JobId>,
    flush: bool,
    apply: VecDeque<apply::ApplyInput>,
    lease: VecDeque<lease::LeaseInput>,
    state_done: VecDeque<checkpoint::StateJobDone>,
}

impl Core {
    /// Starts a member of a new cluster, on an empty WAL.
    ///
    /// # Errors
    /// If the configuration is invalid.
    pub fn bootstrap(
        config: consensus::RaftConfig,
        members: &[InitialMember],
        log: wal::WriteAheadLog,
        apply: Apply,
        lease: LeaseDeadlines,
    ) -> Result<Self, RaftRestoreError> {
        Ok(Self::new(
            Consensus::bootstrap(config, members)?,
            log,
            apply,
            lease,
        ))
    }

    /// Starts a member that joins an existing cluster, on an empty WAL.
    ///
    /// # Errors
    /// If the configuration is invalid.
    pub fn join(
        config: consensus::RaftConfig,
        log: wal::WriteAheadLog,
        apply: Apply,
        lease: LeaseDeadlines,
    ) -> Result<Self, RaftRestoreError> {
        Ok(Self::new(Consensus::join(config)?, log, apply, lease))
    }

    /// Restarts from a recovered WAL. `apply` must be at the index of its snapshot record. `changes` is empty, unless a
    /// [`Rescue`](crate::rescue::ForceNewClusterPlan) makes this the only member.
    ///
    /// # Errors
    /// If the log is invalid. After [`RaftRestoreError::BootstrapUnfinished`], bootstrap or join on the same WAL.
    pub fn restore(
        config: consensus::RaftConfig,
        recovered: wal::RecoveredRaftState,
        changes: Vec<raftpb::Entry>,
        log: wal::WriteAheadLog,
        apply: Apply,
        lease: LeaseDeadlines,
    ) -> Result<Self, RaftRestoreError> {
        let wal::RecoveredRaftState {
            snapshot,
            hard_state,
            entries,
            ..
        } = recovered;
        let mut consensus =
            Consensus::restore_as_single_member(config, &snapshot, hard_state, entries, changes)?;
        // A log with only the founding entries leads to an empty store, so keys can only have come from a snapshot.
        // Consensus ignores this after the first start.
        if apply.read_view().keys.current_revision() > EMPTY_REVISION {
            consensus.mark_restored_from_snapshot();
        }
        Ok(Self::new(consensus, log, apply, lease))
    }

    fn new(
        consensus: Consensus,
        log: wal::WriteAheadLog,
        apply: Apply,
        lease: LeaseDeadlines,
    ) -> Self {
        let published_keys = apply.read_view().keys;
        let checkpoints = Checkpointer::new(apply.applied_index(), apply.segment_files());
        let mut core = Core {
            consensus,
            log,
            apply,
            lease,
            has_apply_stepped: false,
            lease_ticked: None,
            unapplied_revokes: UnappliedRevokes::default(),
            ttl_requests: VecDeque::new(),
            health_probes: HealthProbes::default(),
            times: RevisionTimes::default(),
            election_floor: None,
            expires_leases: false,
            watch_leadership: (Term(0), false),
            published_keys,
            compact_step_records: COMPACT_STEP_RECORDS,
            checkpoints,
            writing: BTreeSet::new(),
            orphans: BTreeSet::new(),
            segment_bytes: 0,
            segment_records: u64::MAX,
            tight_merge_bytes: None,
            unflushed_at_last_tick: None,
            submitted: AppendTicket::default(),
            durable: AppendTicket::default(),
            adopting: VecDeque::new(),
            received: BTreeMap::new(),
            own_name: String::new(),
            own_urls: Vec::new(),
            announced_history: HistoryStamp::Unsupported,
            is_history_unsaved: false,
            queues: InputQueues::default(),
            outputs: VecDeque::new(),
        };
        if !core.apply.grants().is_empty() {
            // The deadlines are not part of a checkpoint, and replay reports only the leases that are granted after it.
            let leases = core.apply.grants().to_restore_input();
            core.queues.lease.push_back(leases);
        }
        core.set_apply_slice_cost(APPLY_SLICE_COST);
        core.set_flush_threshold_bytes(HISTORY_SEGMENT_BYTES);
        core.route_wal_outputs();
        core
    }

    /// Sets the number of records per compaction step (at least one). Affects only speed, not the result.
    pub fn set_compaction_step_records(&mut self, records_max: usize) {
        self.compact_step_records = records_max.max(1);
    }

    /// Emits all applied entries as notices; see [`Apply::record_applied_entries`].
    pub fn record_applied_entries(&mut self) {
        self.apply.record_applied_entries();
    }

    /// Limits the work of one apply step; see [`Apply::set_slice_cost`].
    pub fn set_apply_slice_cost(&mut self, cost_max: usize) {
        self.apply.set_slice_cost(cost_max);
    }

    /// See [`Consensus::set_memory_critical`].
    pub fn set_memory_critical(&mut self, is_critical: bool) {
        self.consensus.set_memory_critical(is_critical);
    }

    /// Frees what a member keeps only for speed. Meant for one that has applied nothing for a while.
    pub fn release_idle_memory(&mut self) {
        // A follower gets a small store faster as a snapshot.
        let store_bytes = self.apply.read_view().keys.quota_bytes();
        self.consensus
            .trim_idle_log(store_bytes.max(IDLE_LOG_BYTES_MIN));
        self.apply.store_mut().release_spare_memory();
        self.queues.lease.shrink_to_fit();
    }

    /// Returns a finished WAL job so that its buffers can be reused.
    pub fn recycle_wal_job(&mut self, job: wal::WalJob) {
        self.log.recycle_buffer(job);
    }

    /// Like [`CoreInput::Propose`], but leaves an empty list with spare capacity in `proposals`.
    pub fn propose(&mut self, proposals: &mut Vec<Proposal>) {
        let spare = self.consensus.take_proposal_buffer();
        self.input(CoreInput::Propose(std::mem::replace(proposals, spare)));
    }

    /// Queues an input for its state machine.
    ///
    /// # Panics
    /// If the highest bit of a read token is set.
    pub fn input(&mut self, input: CoreInput) {
        let consensus = match input {
            CoreInput::Tick => {
                self.request_wal_flush_after_idle_tick();
                let has_stepped = std::mem::take(&mut self.has_apply_stepped);
                self.consensus.is_apply_blocked = !has_stepped && !self.queues.apply.is_empty();
                consensus::ConsensusInput::Tick
            }
            CoreInput::Propose(proposals) => consensus::ConsensusInput::Propose(proposals),
            CoreInput::ProposeConfChange(change) => {
                consensus::ConsensusInput::ProposeConfChange(change)
            }
            CoreInput::LogRead(result) => consensus::ConsensusInput::LogRead(result),
            CoreInput::Read(token) => {
                assert!(
                    token.0 < router::CONFIRM_TOKENS,
                    "the highest bit of a read token is reserved for the core's own reads"
                );
                consensus::ConsensusInput::Read(token)
            }
            CoreInput::Message(message) => consensus::ConsensusInput::Message(message),
            CoreInput::Snapshot { message, state } => {
                let metadata = message
                    .snapshot
                    .as_ref()
                    .and_then(|it| it.metadata.as_ref());
                let index = state.applied_index();
                // Consensus sees only the message. If the state were at another index, the log would continue it at the
                // wrong entry.
                if metadata.map(raftpb::SnapshotMetadata::index) != Some(index.0) {
                    return self.emit_received_snapshot_outcome(index, false);
                }
                if self.is_from_other_history(&message, &state) {
                    let differs = consensus::HistoryCheck::Differs(self.apply.applied_index());
                    self.input(CoreInput::History(differs));
                    return self.emit_received_snapshot_outcome(index, false);
                }
                // The state waits here until consensus has accepted or refused the message. A repeated snapshot keeps
                // the first copy.
                self.received.entry(index).or_insert(state);
                consensus::ConsensusInput::Snapshot(message)
            }
            CoreInput::Unreachable(peer) => consensus::ConsensusInput::Unreachable(peer),
            CoreInput::NotForwarded(context) => consensus::ConsensusInput::NotForwarded(context),
            CoreInput::Blocked(period) => {
                return self
                    .queues
                    .lease
                    .push_back(lease::LeaseInput::Blocked(period));
            }
            CoreInput::SnapshotSent { number, received } => {
                consensus::ConsensusInput::SnapshotSent { number, received }
            }
            CoreInput::PeerRecord(peer, record) => {
                consensus::ConsensusInput::PeerRecord(peer, record)
            }
            CoreInput::History(history) => consensus::ConsensusInput::History(history),
            CoreInput::Shortage(resource, it) => {
                self.consensus.set_zeroed_wal_bytes(self.log.zeroed_bytes());
                if resource == consensus::Resource::Disk {
                    self.log
                        .set_lacks_inodes(it.is_some_and(|it| !it.has_inodes));
                }
                consensus::ConsensusInput::Shortage(resource, it)
            }
            CoreInput::NoRoomForSnapshot(it) => consensus::ConsensusInput::NoRoomForSnapshot(it),
            CoreInput::PeerShortage(peer, it) => consensus::ConsensusInput::PeerShortage(peer, it),
            CoreInput::PeerDisconnected(peer) => consensus::ConsensusInput::PeerDisconnected(peer),
            CoreInput::Removed(by, history) => consensus::ConsensusInput::Removed(by, history),
            CoreInput::AdvanceElection => consensus::ConsensusInput::AdvanceElection,
            CoreInput::TransferLeader(to) => consensus::ConsensusInput::TransferLeader(to),
            CoreInput::JobDone(job) => return self.queues.jobs_done.push_back(job),
            CoreInput::StateDone(done) => return self.queues.state_done.push_back(*done),
            CoreInput::Defragment => {
                // A checkpoint lets replaced segments be deleted.
                self.checkpoints.request_checkpoint();
                return self.queues.apply.push_back(apply::ApplyInput::Defragment);
            }
            CoreInput::Checkpoint => {
                self.checkpoints.request_checkpoint();
                if self.apply.applied_index() > self.last_checkpoint() {
                    return;
                }
                // A checkpoint must be newer than the last one, so an idle member needs an entry first.
                consensus::ConsensusInput::AdvanceLog
            }
            CoreInput::LowDiskSpace(merge_bytes) => {
                self.tight_merge_bytes = merge_bytes;
                self.log.set_disk_space_low(merge_bytes.is_some());
                if merge_bytes.is_some() {
                    self.checkpoints.request_checkpoint();
                }
                return self.route_wal_outputs();
            }
            CoreInput::Compared(data) => return self.consensus.data = data,
            CoreInput::Joining(is_joining) => return self.consensus.is_joining = is_joining,
            CoreInput::Flush => return self.queues.flush = true,
            CoreInput::KeepAlive { token, id } => {
                return self
                    .queues
                    .lease
                    .push_back(lease::LeaseInput::KeepAlive { token, id });
            }
            CoreInput::ForwardedKeepAlive {
                token,
                id,
                follower,
            } => {
                return self.queue_forwarded_keep_alive(token, id, follower);
            }
            CoreInput::TimeToLive { token, id } => {
                // A faster member may have acknowledged a grant or revoke that this one has yet to apply.
                let request = lease::LeaseInput::TimeToLive { token, id };
                self.ttl_requests
                    .push_back((self.status().committed, request));
                return self.release_ttl_requests(self.apply.applied_index());
            }
        };
        self.queues.consensus.push_back(consensus);
    }

    /// A new commit index is normally batched with the next write. If none comes for a whole tick, flush it,
    /// because [`crate::rescue`] relies on it.
    fn request_wal_flush_after_idle_tick(&mut self) {
        let (last, bytes) = (self.log.last_index(), self.log.buffered_bytes());
        let waiting = (bytes > 0).then_some((last, bytes));
        if waiting.is_some() && waiting == self.unflushed_at_last_tick {
            self.queues.flush = true;
        }
        self.unflushed_at_last_tick = waiting;
    }

    /// Whether Raft ticks have any effect. While they do not, the shell may skip them and need not catch up
    /// later.
    pub fn needs_ticks(&self) -> bool {
        self.consensus.needs_ticks()
            || self.log.buffered_bytes() > 0
            || !self.queues.apply.is_empty()
    }

    /// Whether a state machine has pending work.
    pub fn is_ready(&self, machine: MemberComponent, now: Moment) -> bool {
        let queues = &self.queues;
        match machine {
            MemberComponent::Consensus => {
                !queues.consensus.is_empty()
                    || queues.persisted.is_some()
                    || queues.applied.is_some()
                    || self.consensus.has_work()
            }
            MemberComponent::Log => {
                !queues.appends.is_empty() || !queues.jobs_done.is_empty() || queues.flush
            }
            // Backpressure: stop applying while segment writes lag behind.
            MemberComponent::Apply => !queues.apply.is_empty() && !self.apply.is_backlogged(),
            // It would seal or publish half a revision.
            MemberComponent::Checkpoint if self.apply.is_mid_entry() => false,
            MemberComponent::Checkpoint => {
                !queues.state_done.is_empty()
                    || self.checkpoint_is_due(now)
                    || self.checkpoints.is_manifest_due(|| self.status().persisted)
            }
            MemberComponent::Lease => !queues.lease.is_empty() || self.lease_tick_is_due(now),
            MemberComponent::Compaction => self.apply.compaction_pending(),
        }
    }

    /// Whether a [`CoreInput::Defragment`] still waits behind log entries.
    pub fn is_defragment_pending(&self) -> bool {
        let mut waiting = self.queues.apply.iter();
        waiting.any(|input| matches!(input, apply::ApplyInput::Defragment))
    }

    /// The state machines with pending work, in the server's stepping order.
    pub fn ready_machines(&self, now: Moment) -> impl Iterator<Item = MemberComponent> {
        MemberComponent::ALL
            .into_iter()
            .filter(move |&machine| self.is_ready(machine, now))
    }

    /// Whether the next step of this state machine is short enough for a thread that has other duties.
    pub fn is_next_step_quick(&self, machine: MemberComponent) -> bool {
        match machine {
            MemberComponent::Consensus | MemberComponent::Log | MemberComponent::Lease => true,
            MemberComponent::Apply => self
                .queues
                .apply
                .front()
                .is_none_or(|it| it.is_quick_to_apply()),
            MemberComponent::Compaction | MemberComponent::Checkpoint => false,
        }
    }

    /// Processes the queued inputs of one state machine. Apply handles only one input or slice per step.
    pub fn step(&mut self, machine: MemberComponent, now: Moment) {
        match machine {
            MemberComponent::Consensus => self.step_consensus(now),
            MemberComponent::Log => self.step_log(),
            MemberComponent::Apply => self.step_apply(),
            MemberComponent::Lease => self.step_lease(now),
            MemberComponent::Compaction => self.step_compaction(),
            MemberComponent::Checkpoint => self.step_checkpoint(now),
        }
    }

    /// Steps all state machines until they are idle, with at most one compaction step.
    pub fn run_until_idle(&mut self, now: Moment) {
        // Compaction comes last in the stepping order, so it waits until the others are idle.
        let mut may_compact = true;
        loop {
            let may_run = |it: &MemberComponent| may_compact || *it != MemberComponent::Compaction;
            let Some(machine) = self.ready_machines(now).find(may_run) else {
                return;
            };
            may_compact &= machine != MemberComponent::Compaction;
            self.step(machine, now);
        }
    }

    /// Returns the next output for the shell, if any.
    pub fn take_output(&mut self) -> Option<CoreOutput> {
        self.outputs.pop_front()
    }

    /// When to call [`Self::run_until_idle`] again if no input arrives. Does not account for ticks.
    pub fn deadline(&self) -> Option<Moment> {
        if self.apply.compaction_pending() {
            // The earliest possible moment means that the next step of the compaction is due at once.
            return Some(Moment::default());
        }
        self.deadline_ignoring_compaction()
    }

    /// Like [`Self::deadline`], but ignores compaction, for a shell that paces it separately.
    pub fn deadline_ignoring_compaction(&self) -> Option<Moment> {
        let checkpoint = self.checkpoint_deadline();
        [self.lease.next_deadline(), checkpoint]
            .into_iter()
            .flatten()
            .min()
    }

    /// Starts [`Apply::journal`], with at most `events_max` events per entry. Clear it after each step of apply.
    pub fn enable_journal(&mut self, events_max: usize) {
        self.apply.journal.enable(events_max);
    }

    /// Empties [`Apply::journal`].
    pub fn clear_journal(&mut self) {
        self.apply.journal.clear_finished();
    }

    /// The progress of the log replay, or `None` if no replay is running.
    pub fn replay_progress(&self) -> Option<ReplayProgress> {
        let (applied, end) = (self.apply.applied_index(), self.consensus.replay_end());
        (applied < end).then_some(ReplayProgress { applied, end })
    }

    /// The current leadership and log positions.
    pub fn status(&self) -> RaftStatus {
        self.consensus.status()
    }

    /// The member's condition. Its role is that of the applied state, so it changes before any reply that shows the change.
    pub fn condition(&self) -> Condition {
        let membership = &self.apply.cluster().membership;
        let own = membership.member(self.apply.local_identity().member);
        self.consensus
            .condition_with_vote(own.is_some_and(|it| !it.is_learner))
    }

    /// Consensus, for questions about the peers.
    pub fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// Replication progress by ascending member ID; empty unless this member is the leader.
    pub fn replication_progress(&self) -> Vec<PeerProgress> {
        self.consensus.replication_progress()
    }

    /// Makes this member a learner on [trial](crate::trial), instead of a read replica. Call it before the first input.
    pub fn begin_trial(&mut self) {
        self.consensus.begin_trial();
    }

    /// Sets the `--max-learners` that apply holds etcd's additions to. Call it before the first input.
    pub fn set_learners_max(&mut self, learners_max: usize) {
        self.apply.learner_limit.learners_max = Some(learners_max);
    }

    /// Whether this member's disk is an old copy that has not caught up yet.
    pub fn is_old_copy(&self) -> bool {
        self.consensus.is_old_copy()
    }

    /// The learners that this member knows to be read replicas.
    pub fn known_replicas(&self) -> BTreeSet<MemberId> {
        self.consensus.known_replicas()
    }

    /// The voters and learners, each list ascending.
    pub fn conf_state(&self) -> raftpb::ConfState {
        self.consensus.conf_state()
    }

    /// The log entry at this index, while it is in memory. For tests and the simulator.
    pub fn entry(&self, index: LogIndex) -> Option<raftpb::Entry> {
        self.consensus.entry(index)
    }

    /// The lease deadlines.
    pub fn leases(&self) -> &LeaseDeadlines {
        &self.lease
    }

    /// The replicated state.
    pub fn applied_state(&self) -> &Apply {
        &self.apply
    }

    /// Panics unless the checkpoint, applied, committed, durable and last indexes are in order. This takes constant time,
    /// so the server calls it after every step of a state machine.
    pub fn check_positions(&self) {
        self.consensus.assert_index_order();
        self.assert_applied_index_in_bounds();
    }

    /// Panics if an invariant is violated. Only tests and the simulator call this: it scans the whole state, which would
    /// stall a server, and it relies on sound files and honest peers.
    pub fn check_invariants(&self) {
        self.consensus.check_invariants();
        self.log.check_invariants();
        self.apply.check_invariants();
        self.lease.check_invariants();
        self.checkpoints.check_invariants();
        self.assert_wal_not_ahead_of_raft();
        self.assert_applied_index_in_bounds();
    }

    fn assert_wal_not_ahead_of_raft(&self) {
        let last = self.status().last;
        let queued = !self.queues.appends.is_empty();
        assert!(
            queued || self.log.last_index() <= last,
            "the WAL's last index is ahead of the in-memory Raft log"
        );
    }

    fn assert_applied_index_in_bounds(&self) {
        let applied = self.apply.applied_index();
        assert!(
            self.status().applied <= applied,
            "Raft's applied index is ahead of the state machine's"
        );
        assert!(
            applied <= self.status().committed,
            "applied an uncommitted entry"
        );
        assert!(
            self.last_checkpoint() <= applied,
            "checkpoint is ahead of the applied index"
        );
    }
}
