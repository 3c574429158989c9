//! A member's state machines and the queues between them.
//!
//! The server's core thread and the simulator both drive a [`Core`]. The router sends each output to a queue,
//! where it waits until its state machine is stepped. The server steps until all are idle ([`Core::run`]);
//! the simulator picks the order.
//!
//! # The life of a put
//!
//! 1. The put arrives as [`Input::Propose`], with a request ID and the encoded request.
//! 2. *Consensus* assigns an index and a term, and requests an append with a ticket.
//! 3. *Log* groups appends into one [`Output::Job`]. The shell writes and syncs it, then reports
//!    [`Input::JobDone`]. Appends that arrive meanwhile form the next group.
//! 4. Once the ticket is durable, *consensus* counts the local copy. It delivers the entry when a quorum has
//!    it.
//! 5. *Apply* updates the state, publishes a view, and only then emits [`Output::Reply`]. Events go to
//!    [`Output::Watch`].
//! 6. The applied index goes back to consensus, which trims the in-memory log.
//!
//! # The life of a read
//!
//! 1. [`Input::Read`] arrives with a token. *Consensus* gets one read index for all pending reads; a single
//!    voter that has committed in its term knows it immediately.
//! 2. *Apply* holds the token until it has applied that index: [`Output::ReadReady`].
//! 3. The shell reads the newest published view in the request's own thread.
//!
//! # Why there are no deadlocks
//!
//! Only external inputs can pile up, and the state machines reject them beyond their limits. The persisted
//! and applied positions take one slot each, committed entries are flow-controlled, and internal proposals
//! may be dropped. So no step blocks, and [`Core::run`] terminates.
//!
//! # Checkpoints
//!
//! In-memory state is written in the background, in the order described in [`crate::checkpoint`]:
//! [`Output::StateJob`], [`Input::StateDone`], a WAL snapshot record, and only then the removal of old files.
//!
//! # Receiving a snapshot
//!
//! A member that falls too far behind gets a snapshot ([`Input::Snapshot`]). It may cover local proposals,
//! which are then never applied individually and get no reply. So the member requests a read index after
//! installing it. Once that index is applied, [`Output::AnswersLost`] fails the proposals that are still
//! waiting. Entries after the snapshot get their replies as usual.
//!
//! # Replay
//!
//! After a restart, previously committed entries are applied again. Their replies and events are dropped,
//! because no client is waiting. [`Core::replay`] reports the progress.

mod durability;
mod messages;
mod replaced;
mod router;
mod steps;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kvorum_proto::ids::{LogIndex, Moment};
use kvorum_proto::raftpb;
use kvorum_storage::segment::{HISTORY_SEGMENT_BYTES, SegmentId};
use kvorum_storage::wal::{self, JobId, Ticket};

use crate::apply::{self, Apply};
use crate::checkpoint::{self, Checkpoints};
use crate::consensus::{
    self, Consensus, InitialMember, PeerProgress, Proposal, RestoreError, Status,
};
use crate::lease::{self, Deadlines};
use crate::spare::Spare;
use router::{Delivery, LogInput, Router};

pub use messages::{Input, Output};
pub use router::REMOVED;

/// Default number of records per compaction step, which takes well under a millisecond.
const COMPACT_STEP_RECORDS: usize = 500;

/// The revision of a store that nothing was written to.
const EMPTY_REVISION: i64 = 1;

/// Identifies one of a member's state machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Machine {
    /// Orders requests.
    Consensus,
    /// Writes the WAL.
    Log,
    /// Applies committed entries.
    Apply,
    /// Expires leases.
    Lease,
    /// Removes compacted history in bounded background steps.
    Compaction,
    /// Writes checkpoints.
    Checkpoint,
}

impl Machine {
    /// All state machines in the server's stepping order, which starts disk writes first.
    pub const ALL: [Machine; 6] = [
        Machine::Consensus,
        Machine::Log,
        Machine::Apply,
        Machine::Lease,
        Machine::Checkpoint,
        Machine::Compaction,
    ];
}

/// The progress of the log replay after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replay {
    /// The last entry applied.
    pub applied: LogIndex,
    /// The last entry that was committed before the restart.
    pub end: LogIndex,
}

/// All state machines of one member; see the module documentation.
#[derive(Debug)]
pub struct Core {
    consensus: Consensus,
    log: wal::Log,
    apply: Apply,
    lease: Deadlines,
    lease_ticked: Option<Moment>,
    router: Router,
    compact_step_records: usize,
    checkpoints: Checkpoints,
    /// Segments being written.
    writing: BTreeSet<SegmentId>,
    /// Segments still being written for a state that a snapshot has replaced.
    orphans: BTreeSet<SegmentId>,
    segment_bytes: u64,
    /// The WAL's last index and buffered bytes at the previous tick, if anything was buffered.
    waiting: Option<(LogIndex, usize)>,
    /// The log is durable up to here.
    durable: Ticket,
    /// Installed snapshots whose files have not replaced the old checkpoint yet.
    adopting: VecDeque<LogIndex>,
    /// Received snapshots that consensus has not accepted yet.
    received: BTreeMap<LogIndex, Box<Apply>>,
    /// The configured name and peer URLs, in case the membership lacks this member.
    own_name: String,
    own_urls: Vec<String>,
    queues: Queues,
    deliveries: Spare<Delivery>,
    outputs: VecDeque<Output>,
}

#[derive(Debug, Default)]
struct Queues {
    consensus: VecDeque<consensus::Input>,
    persisted: Option<Ticket>,
    applied: Option<LogIndex>,
    appends: VecDeque<LogInput>,
    jobs_done: VecDeque<JobId>,
    flush: bool,
    apply: VecDeque<apply::Input>,
    lease: VecDeque<lease::Input>,
    state_done: VecDeque<checkpoint::Done>,
}

impl Core {
    /// Starts a member of a new cluster, on an empty WAL.
    ///
    /// # Errors
    /// If the configuration is invalid.
    pub fn bootstrap(
        config: consensus::Config,
        members: &[InitialMember],
        log: wal::Log,
        apply: Apply,
        lease: Deadlines,
    ) -> Result<Self, RestoreError> {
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
        config: consensus::Config,
        log: wal::Log,
        apply: Apply,
        lease: Deadlines,
    ) -> Result<Self, RestoreError> {
        Ok(Self::new(Consensus::join(config)?, log, apply, lease))
    }

    /// Restarts from a recovered WAL. `apply` must be at the index of its snapshot record.
    ///
    /// # Errors
    /// If the log is invalid. After [`RestoreError::Unfinished`], bootstrap or join on the same WAL.
    pub fn restore(
        config: consensus::Config,
        recovered: wal::Recovered,
        log: wal::Log,
        apply: Apply,
        lease: Deadlines,
    ) -> Result<Self, RestoreError> {
        Self::restore_alone(config, recovered, Vec::new(), log, apply, lease)
    }

    /// Restarts as the only member, using the `changes` of a [`Rescue`](crate::rescue::Rescue). Without
    /// changes this is a normal restart.
    ///
    /// # Errors
    /// As for [`restore`](Self::restore).
    pub fn restore_alone(
        config: consensus::Config,
        recovered: wal::Recovered,
        changes: Vec<raftpb::Entry>,
        log: wal::Log,
        apply: Apply,
        lease: Deadlines,
    ) -> Result<Self, RestoreError> {
        let wal::Recovered {
            snapshot,
            hard_state,
            entries,
            ..
        } = recovered;
        let mut consensus =
            Consensus::restore_alone(config, &snapshot, hard_state, entries, changes)?;
        if apply.read_view().keys.current_revision() > EMPTY_REVISION {
            consensus.was_restored();
        }
        Ok(Self::new(consensus, log, apply, lease))
    }

    fn new(consensus: Consensus, log: wal::Log, apply: Apply, lease: Deadlines) -> Self {
        let router = Router::new(apply.read_view().keys);
        let checkpoints = Checkpoints::new(apply.applied(), apply.files());
        let mut core = Core {
            consensus,
            log,
            apply,
            lease,
            lease_ticked: None,
            router,
            compact_step_records: COMPACT_STEP_RECORDS,
            checkpoints,
            writing: BTreeSet::new(),
            orphans: BTreeSet::new(),
            segment_bytes: 0,
            waiting: None,
            durable: Ticket::default(),
            adopting: VecDeque::new(),
            received: BTreeMap::new(),
            own_name: String::new(),
            own_urls: Vec::new(),
            queues: Queues::default(),
            deliveries: Spare::default(),
            outputs: VecDeque::new(),
        };
        if !core.apply.grants().is_empty() {
            let leases = core.apply.grants().to_deadlines();
            core.queues.lease.push_back(leases);
        }
        core.set_segment_bytes(HISTORY_SEGMENT_BYTES);
        core.drain_log();
        core
    }

    /// Sets the number of records per compaction step (at least one). Affects only speed, not the result.
    pub fn set_compact_step(&mut self, records_max: usize) {
        self.compact_step_records = records_max.max(1);
    }

    /// Returns a finished WAL job so that its buffers can be reused.
    pub fn reuse(&mut self, job: wal::Job) {
        self.log.reuse(job);
    }

    /// Like [`Input::Propose`], but leaves an empty list with spare capacity in `proposals`.
    pub fn propose(&mut self, proposals: &mut Vec<Proposal>) {
        let spare = self.consensus.spare_proposals();
        self.input(Input::Propose(std::mem::replace(proposals, spare)));
    }

    /// Queues an input for its state machine.
    pub fn input(&mut self, input: Input) {
        let consensus = match input {
            Input::Tick => {
                self.flush_when_idle();
                consensus::Input::Tick
            }
            Input::Propose(proposals) => consensus::Input::Propose(proposals),
            Input::ProposeConfChange(change) => consensus::Input::ProposeConfChange(change),
            Input::Read(token) => consensus::Input::Read(token),
            Input::Message(message) => consensus::Input::Message(message),
            Input::Snapshot { message, state } => {
                let metadata = message
                    .snapshot
                    .as_ref()
                    .and_then(|it| it.metadata.as_ref());
                let index = state.applied();
                if metadata.map(raftpb::SnapshotMetadata::index) != Some(index.0) {
                    return self.snapshot_done(index, false);
                }
                self.received.entry(index).or_insert(state);
                consensus::Input::Snapshot(message)
            }
            Input::Unreachable(peer) => consensus::Input::Unreachable(peer),
            Input::SnapshotSent { number, received } => {
                consensus::Input::SnapshotSent { number, received }
            }
            Input::PeerRecord(peer, record) => consensus::Input::PeerRecord(peer, record),
            Input::History(history) => consensus::Input::History(history),
            Input::Closed(peer) => consensus::Input::Closed(peer),
            Input::AdvanceElection => consensus::Input::AdvanceElection,
            Input::TransferLeader(to) => consensus::Input::TransferLeader(to),
            Input::JobDone(job) => return self.queues.jobs_done.push_back(job),
            Input::StateDone(done) => return self.queues.state_done.push_back(done),
            Input::Defragment => {
                // A checkpoint lets replaced segments be deleted.
                self.checkpoints.ask();
                return self.queues.apply.push_back(apply::Input::Defragment);
            }
            Input::Checkpoint => return self.checkpoints.ask(),
            Input::DiskShort(is_short) => {
                self.log.set_short(is_short);
                if is_short {
                    self.checkpoints.ask();
                }
                return self.drain_log();
            }
            Input::Flush => return self.queues.flush = true,
            Input::KeepAlive { token, id } => {
                return self
                    .queues
                    .lease
                    .push_back(lease::Input::KeepAlive { token, id });
            }
            Input::TimeToLive { token, id } => {
                return self
                    .queues
                    .lease
                    .push_back(lease::Input::TimeToLive { token, id });
            }
            Input::Forget(token) => {
                return self.queues.lease.push_back(lease::Input::Forget(token));
            }
        };
        self.queues.consensus.push_back(consensus);
    }

    /// A new commit index is normally batched with the next write. If none comes for a whole tick, flush it,
    /// because [`crate::rescue`] relies on it.
    fn flush_when_idle(&mut self) {
        let (last, bytes) = (self.log.last_index(), self.log.waiting_bytes());
        let waiting = (bytes > 0).then_some((last, bytes));
        if waiting.is_some() && waiting == self.waiting {
            self.queues.flush = true;
        }
        self.waiting = waiting;
    }

    /// Whether ticks have any effect. While they do not, the shell may skip them and need not catch up later.
    pub fn needs_ticks(&self) -> bool {
        self.consensus.needs_ticks() || self.log.waiting_bytes() > 0
    }

    /// Whether a machine has something to do.
    pub fn is_ready(&self, machine: Machine, now: Moment) -> bool {
        let queues = &self.queues;
        match machine {
            Machine::Consensus => {
                !queues.consensus.is_empty()
                    || queues.persisted.is_some()
                    || queues.applied.is_some()
                    || self.consensus.has_work()
            }
            Machine::Log => {
                !queues.appends.is_empty() || !queues.jobs_done.is_empty() || queues.flush
            }
            // Backpressure: stop applying while segment writes lag behind.
            Machine::Apply => !queues.apply.is_empty() && !self.apply.is_backlogged(),
            Machine::Checkpoint => !queues.state_done.is_empty() || self.checkpoint_is_due(now),
            Machine::Lease => !queues.lease.is_empty() || self.lease_is_due(now),
            Machine::Compaction => self.apply.compaction_pending(),
        }
    }

    /// The machines that have something to do, in the server's order.
    pub fn ready(&self, now: Moment) -> impl Iterator<Item = Machine> {
        Machine::ALL
            .into_iter()
            .filter(move |&machine| self.is_ready(machine, now))
    }

    /// Processes the queued inputs of one state machine. Apply handles only one input per step.
    pub fn step(&mut self, machine: Machine, now: Moment) {
        match machine {
            Machine::Consensus => self.step_consensus(),
            Machine::Log => self.step_log(),
            Machine::Apply => self.step_apply(),
            Machine::Lease => self.step_lease(now),
            Machine::Compaction => self.step_compaction(),
            Machine::Checkpoint => self.step_checkpoint(now),
        }
    }

    /// Steps all state machines until they are idle, with at most one compaction step.
    pub fn run(&mut self, now: Moment) {
        self.run_foreground(now);
        if self.apply.compaction_pending() {
            self.step(Machine::Compaction, now);
            self.run_foreground(now);
        }
    }

    fn run_foreground(&mut self, now: Moment) {
        loop {
            let foreground = |machine: &Machine| *machine != Machine::Compaction;
            let Some(machine) = self.ready(now).find(foreground) else {
                return;
            };
            self.step(machine, now);
        }
    }

    /// Returns the next output for the shell, if any.
    pub fn take_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// When to call [`Self::run`] again if no input arrives. Does not account for ticks.
    pub fn deadline(&self) -> Option<Moment> {
        if self.apply.compaction_pending() {
            return Some(Moment::default());
        }
        self.foreground_deadline()
    }

    /// Like [`Self::deadline`], but ignores compaction, for a shell that paces it separately.
    pub fn foreground_deadline(&self) -> Option<Moment> {
        let checkpoint = self.checkpoint_deadline();
        [self.lease.next_deadline(), checkpoint]
            .into_iter()
            .flatten()
            .min()
    }

    /// The replay's progress, or `None` if no replay is running.
    pub fn replay(&self) -> Option<Replay> {
        let (applied, end) = (self.apply.applied(), self.consensus.replay_end());
        (applied < end).then_some(Replay { applied, end })
    }

    /// The current leadership and log positions.
    pub fn status(&self) -> Status {
        self.consensus.status()
    }

    /// Replication progress by ascending member ID; empty unless this member is the leader.
    pub fn progress(&self) -> Vec<PeerProgress> {
        self.consensus.progress()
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
    pub fn leases(&self) -> &Deadlines {
        &self.lease
    }

    /// The replicated state.
    pub fn apply(&self) -> &Apply {
        &self.apply
    }

    /// Panics if an invariant is violated. Does a full scan; for tests and the simulator.
    pub fn check_invariants(&self) {
        self.consensus.check_invariants();
        self.log.check_invariants();
        self.apply.check_invariants();
        self.lease.check_invariants();
        self.checkpoints.check_invariants(self.apply.applied());
        self.check_log_follows_consensus();
        self.check_apply_follows_consensus();
    }

    fn check_log_follows_consensus(&self) {
        let last = self.status().last;
        let queued = !self.queues.appends.is_empty();
        assert!(
            queued || self.log.last_index() <= last,
            "the WAL is ahead of the Raft log"
        );
    }

    fn check_apply_follows_consensus(&self) {
        let applied = self.apply.applied();
        assert!(
            self.status().applied <= applied,
            "Raft's applied index is ahead of the state"
        );
        assert!(
            applied <= self.status().committed,
            "applied an uncommitted entry"
        );
    }
}
