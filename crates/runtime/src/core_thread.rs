//! The thread that drives the state machines.
//!
//! Each iteration takes a bounded number of commands, submits their proposals as one batch, fires due ticks
//! and deadlines, steps the state machines until they are idle, and dispatches their outputs. While one WAL
//! group is being synced the next accumulates, so a slow disk causes larger groups rather than a longer queue
//! of syncs.

mod cluster_log;
mod outputs;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use kvorum_member::apply::{ClusterState, RequestError};
use kvorum_member::checkpoint;
use kvorum_member::consensus::{Proposal, ReadToken};
use kvorum_member::core::{self, Core, Machine};
use kvorum_member::lease;
use kvorum_proto::ids::{MemberId, Moment, RequestId};
use tracing::{error, warn};

use super::command::Command;
use super::command_queue::CommandQueue;
use super::disk::DiskThreads;
use super::heartbeats::Heartbeats;
use super::peer::Links;
use super::slices::Slices;
use super::state_disk::StateThreads;
use super::waiters::{LeaseWaiter, NumberMap, Proposed, ReadWaiter, Waiters};
use super::{Clock, PublishedState, measure, timeouts};

/// How long a removed member keeps talking to its peers.
/// Source: etcd v3.7.1 `server/etcdserver/server.go`, `applyEntryNormal` and `stopWithDelay`.
const REMOVED_STOP_DELAY: Duration = Duration::from_secs(1);

/// While the average WAL write takes longer than this, only the core thread drives the state machines.
pub(super) const WRITE_MAX: Duration = Duration::from_millis(4);

/// Maximum number of commands per iteration.
const BATCH_COMMANDS_MAX: usize = 4096;

/// How often the segment and checkpoint metrics are refreshed.
const FILES_MEASURE_PAUSE: Duration = Duration::from_secs(1);

/// Intervals, timeouts and batch sizes of the core thread.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The Raft tick interval (`--heartbeat-interval`).
    pub tick: Duration,
    /// The request timeout: 5 s plus two election timeouts.
    pub request_timeout: Duration,
    /// `--election-timeout`.
    pub election_timeout: Duration,
    /// Pause between compaction steps (`--compaction-sleep-interval`).
    pub compaction_pause: Duration,
    /// Records visited per compaction step (`--compaction-batch-limit`).
    pub compaction_step_records: usize,
    /// Decides when to write a checkpoint.
    pub checkpoint: checkpoint::Policy,
    /// Slower applies are logged (`--warning-apply-duration`). Zero logs all of them.
    pub warning_apply_duration: Duration,
}

/// Why the core thread stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// A shutdown was requested.
    Asked,
    /// An invariant was violated or the disk failed.
    Broken(String),
    /// This member was removed from the cluster.
    Removed,
}

/// The state machines and the requests waiting on them.
pub(super) struct CoreThread {
    core: Core,
    published: Arc<PublishedState>,
    queue: Arc<CommandQueue>,
    links: Links,
    clock: Clock,
    settings: Settings,
    disks: DiskThreads,
    state: StateThreads,
    proposals: Vec<Proposal>,
    waiters: Waiters<RequestId, Proposed>,
    snapshot_came: Moment,
    reads: Waiters<ReadToken, ReadWaiter>,
    leases: NumberMap<lease::Token, LeaseWaiter>,
    next_token: u64,
    next_tick: Moment,
    compaction: Slices,
    leader: MemberId,
    /// When this member learned of the latest leader.
    elected: Option<Instant>,
    heartbeats: Heartbeats,
    /// The cluster state last exported to the metrics.
    measured: Option<Arc<ClusterState>>,
    /// No peer depends on this member's messages, so it may block on its disk.
    alone: bool,
    taken: usize,
    /// Whether this iteration has already written a WAL group on this thread.
    wrote_here: bool,
    /// The core thread's next scheduled wakeup.
    sleeps_until: Moment,
    times: measure::Times,
    baseline: Option<measure::Baseline>,
    /// When the last checkpoint became durable; initially the start time.
    checkpoint_at: Moment,
    next_files_measure: Moment,
    /// When the running compaction took its first step.
    compacting_since: Option<Instant>,
    stop: Option<StopReason>,
    removed_at: Option<Moment>,
    roster_changed: bool,
    /// Peers for which a message was dropped in this iteration.
    unreachable: BTreeSet<MemberId>,
}

impl CoreThread {
    /// Wraps restored or freshly bootstrapped state machines.
    pub(super) fn new(
        mut core: Core,
        (published, queue): (Arc<PublishedState>, Arc<CommandQueue>),
        links: Links,
        clock: Clock,
        settings: Settings,
        (wal_threads, checkpoint_threads): (DiskThreads, StateThreads),
    ) -> Self {
        let compaction = Slices::new(settings.compaction_step_records, settings.compaction_pause);
        core.set_compact_step(compaction.records());
        core.set_checkpoint_policy(settings.checkpoint);
        Self {
            core,
            published,
            queue,
            links,
            clock,
            settings,
            disks: wal_threads,
            state: checkpoint_threads,
            proposals: Vec::new(),
            waiters: Waiters::default(),
            snapshot_came: Moment::default(),
            reads: Waiters::default(),
            leases: NumberMap::default(),
            next_token: 0,
            next_tick: clock.now() + settings.tick,
            compaction,
            leader: MemberId(0),
            elected: None,
            heartbeats: Heartbeats::default(),
            measured: None,
            alone: false,
            taken: 0,
            wrote_here: false,
            sleeps_until: Moment::default(),
            times: measure::Times::default(),
            baseline: None,
            checkpoint_at: clock.now(),
            next_files_measure: Moment::default(),
            compacting_since: None,
            stop: None,
            removed_at: None,
            roster_changed: true,
            unreachable: BTreeSet::new(),
        }
    }

    /// Runs the first iteration and returns how long to sleep, or `None` to stop.
    pub(super) fn begin(&mut self) -> Option<Duration> {
        self.turn();
        self.rest()
    }

    /// Runs one iteration on `first` and the commands queued after it. Returns the number of commands
    /// dequeued.
    pub(super) fn turn_for_queue(
        &mut self,
        first: Option<Command>,
        commands: &Receiver<Command>,
    ) -> usize {
        self.taken = 0;
        let now = self.clock.now();
        let (mut next, mut received) = (first, 0);
        while let Some(command) = next {
            received += 1;
            self.take(command, now);
            next = if self.taken < BATCH_COMMANDS_MAX {
                commands.try_recv().ok()
            } else {
                None
            };
        }
        self.turn();
        received
    }

    /// Whether a worker may drive the state machines, which requires that no step can take long.
    pub(super) fn may_be_turned_by_workers(&self) -> bool {
        self.alone
            && self.stop.is_none()
            && !self.core.apply().compaction_pending()
            && self.disks.load().latency().present() <= WRITE_MAX
    }

    /// Runs one iteration on a worker thread. Returns whether the core thread must be woken.
    pub(super) fn turn_for_worker(&mut self, command: Command) -> bool {
        self.taken = 0;
        let now = self.clock.now();
        self.take(command, now);
        self.turn();
        self.stop.is_some() || self.next_end() < self.sleeps_until
    }

    /// Returns how long the core thread may sleep if no command arrives, or `None` if it must stop.
    pub(crate) fn rest(&mut self) -> Option<Duration> {
        self.sleeps_until = self.next_end();
        let sleep = self.clock.until(self.sleeps_until);
        self.stop.is_none().then_some(sleep)
    }

    fn next_end(&self) -> Moment {
        // Even without ticks, wake up to refresh time-based metrics such as the checkpoint age.
        let mut next = match self.core.needs_ticks() {
            true => self.next_tick,
            false => self.next_files_measure,
        };
        let compaction = self
            .core
            .apply()
            .compaction_pending()
            .then_some(self.compaction.next());
        let deadlines = [
            self.core.foreground_deadline(),
            compaction,
            self.waiters.next_end(),
            self.reads.next_end(),
            self.removed_at,
        ];
        for deadline in deadlines.into_iter().flatten() {
            next = next.min(deadline);
        }
        next
    }

    fn take(&mut self, command: Command, now: Moment) {
        self.taken += 1;
        match command {
            Command::Many(mut commands) => {
                for command in commands.drain(..) {
                    self.take(command, now);
                }
                self.queue.spare_lists().put_back(commands);
            }
            Command::Propose { id, data, proposed: pending } => {
                self.waiters
                    .add(id, pending, now + self.settings.request_timeout);
                self.proposals.push(Proposal { id, data });
            }
            Command::ProposeChange {
                id,
                change,
                proposed: pending,
            } => {
                let deadline = now + self.settings.request_timeout;
                self.waiters.add(id, pending, deadline);
                self.core.input(core::Input::ProposeConfChange(change));
            }
            Command::Message { message, room: permit } => {
                if self.published.is_leader() {
                    self.published.latency().received(&message, Instant::now());
                }
                if message.r#type() == kvorum_proto::raftpb::MessageType::MsgApp {
                    self.published.metrics().appends_received.increment();
                }
                self.core.input(core::Input::Message(message));
                drop(permit);
            }
            Command::Input(input) => {
                if matches!(input, core::Input::Snapshot { .. }) {
                    self.snapshot_came = now;
                }
                self.core.input(input);
            }
            Command::Removed => self.removed(),
            Command::Read(waiter) => {
                let token = ReadToken(self.token());
                self.reads
                    .add(token, waiter, now + self.settings.request_timeout);
                self.core.input(core::Input::Read(token));
            }
            Command::Lease { id, ask: make_input, then: waiter } => {
                let token = lease::Token(self.token());
                self.leases.insert(token, waiter);
                self.core.input(make_input(token, id));
            }
            Command::Inspect(inspect) => inspect(&self.core, self.core.status()),
            Command::Defragment(waiter) => {
                self.core.input(core::Input::Defragment);
                self.turn();
                waiter();
            }
            Command::StateDone(done) => self.core.input(core::Input::StateDone(done)),
            Command::JobDone(job) => self.job_done(job),
            Command::Failed(reason) => self.broken(reason),
            Command::Wake => {}
            Command::Stop => self.stop = self.stop.take().or(Some(StopReason::Asked)),
        }
    }

    fn token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    fn turn(&mut self) {
        self.wrote_here = false;
        let now = self.clock.now();
        if !self.proposals.is_empty() {
            self.core.propose(&mut self.proposals);
        }
        self.tick(now);
        while let Some(machine) = self.next_machine(now) {
            if machine == Machine::Compaction {
                self.compact(now);
                continue;
            }
            let started = Instant::now();
            self.core.step(machine, now);
            self.carry_out(machine, started, started.elapsed());
        }
        self.follow_roster();
        self.expire(now);
        self.end_if_removed(now);
        self.measure();
    }

    fn compact(&mut self, now: Moment) {
        let started = Instant::now();
        let before = self.core.apply().counts().compacted_records;
        self.core.step(Machine::Compaction, now);
        let elapsed = started.elapsed();
        self.compacting_since.get_or_insert(started);
        self.carry_out(Machine::Compaction, started, elapsed);
        measure::compaction_step(self.published.metrics(), elapsed);
        let removed = self.core.apply().counts().compacted_records - before;
        self.compaction.done(self.clock.now(), removed);
    }

    fn measure(&mut self) {
        let metrics = self.published.metrics();
        measure::standing(metrics, &self.core, self.waiters.len());
        self.measure_cluster();
        let metrics = self.published.metrics();
        self.baseline = self
            .baseline
            .or_else(|| measure::Baseline::take(&self.core));
        if let Some(baseline) = &self.baseline {
            measure::done(metrics, &self.core, baseline);
        }
        let now = self.clock.now();
        if self.next_files_measure <= now {
            self.next_files_measure = now + FILES_MEASURE_PAUSE;
            measure::files(metrics, &self.core, now.since(self.checkpoint_at));
        }
    }

    /// Exports and logs changes to the version, alarms and membership. Skipped during replay, whose states
    /// are outdated.
    fn measure_cluster(&mut self) {
        let cluster = self.core.apply().read_view().cluster;
        let known = self.measured.as_ref();
        if self.core.replay().is_none() && !known.is_some_and(|known| Arc::ptr_eq(known, &cluster))
        {
            let local = self.published.identity().member;
            measure::cluster(self.published.metrics(), local, &cluster);
            cluster_log::changed(self.measured.as_deref(), &cluster);
            self.measured = Some(cluster);
        }
    }

    /// Compaction has the lowest priority and pauses after each step.
    fn next_machine(&self, now: Moment) -> Option<Machine> {
        self.core
            .ready(now)
            .find(|machine| *machine != Machine::Compaction || self.compaction.next() <= now)
    }

    /// Ticks missed during a long process pause are not made up, or the member would think it had been
    /// partitioned. The first interval starts when ticks become necessary.
    fn tick(&mut self, now: Moment) {
        if !self.core.needs_ticks() {
            self.next_tick = now + self.settings.tick;
            return;
        }
        if now < self.next_tick {
            return;
        }
        self.core.input(core::Input::Tick);
        self.next_tick = (self.next_tick + self.settings.tick).max(now);
    }

    fn expire(&mut self, now: Moment) {
        for pending in self.waiters.expired(now) {
            let error = self.timeout(pending.since);
            self.leave_unanswered(pending, error);
        }
        for waiter in self.reads.expired(now) {
            self.published.metrics().slow_read_indexes.increment();
            waiter(Err(RequestError::Timeout));
        }
    }

    /// Fails the proposals made before the last received snapshot. Their entries may be covered by it and
    /// never applied locally, so their outcome is unknown.
    fn answers_lost(&mut self) {
        let lost = self
            .waiters
            .expired(self.snapshot_came + self.settings.request_timeout);
        if !lost.is_empty() {
            let requests = lost.len();
            warn!(
                requests,
                "installed a snapshot while requests were pending; their outcome is unknown"
            );
        }
        for pending in lost {
            self.leave_unanswered(pending, RequestError::Timeout);
        }
    }

    fn leave_unanswered(&mut self, pending: Proposed, error: RequestError) {
        let Proposed {
            waiter,
            kind,
            since: received_at,
        } = pending;
        self.published.metrics().proposals_failed.increment();
        self.times
            .requested(self.published.metrics(), kind, false, received_at.elapsed());
        waiter.refuse(error);
    }

    /// Picks the error for a timed-out proposal.
    fn timeout(&self, received_at: Instant) -> RequestError {
        let election_timeout = self.settings.election_timeout;
        timeouts::reason(
            (&self.published, &self.links),
            received_at,
            self.elected,
            election_timeout,
        )
    }

    /// The delay lets in-flight messages reach the peers.
    fn removed(&mut self) {
        if self.removed_at.is_none() {
            self.removed_at = Some(self.clock.now() + REMOVED_STOP_DELAY);
        }
    }

    fn end_if_removed(&mut self, now: Moment) {
        if self.removed_at.is_some_and(|deadline| deadline <= now) && self.stop.is_none() {
            warn!(
                error = "the member has been permanently removed from the cluster",
                "server error"
            );
            warn!("data-dir used by this member must be removed");
            self.stop = Some(StopReason::Removed);
        }
    }

    /// Skipped during replay, because past memberships need no links.
    fn follow_roster(&mut self) {
        self.unreachable.clear();
        if !self.roster_changed || self.core.replay().is_some() {
            return;
        }
        self.roster_changed = false;
        let learner = self.published.is_learner();
        self.published
            .metrics()
            .is_learner
            .set(f64::from(u8::from(learner)));
        let membership = &self.published.read_view().cluster.roster;
        self.links.follow(membership);
        self.published
            .latency()
            .retain(|id| membership.member(id).is_some());
    }

    fn broken(&mut self, reason: String) {
        error!(reason, "stopping the member after a fatal error");
        self.stop = Some(StopReason::Broken(reason));
    }

    /// Fails all pending requests and waits for outstanding WAL writes.
    pub(super) fn finish(mut self, commands: &Receiver<Command>) -> StopReason {
        self.queue.close();
        for pending in self.waiters.drain() {
            pending.waiter.refuse(RequestError::Stopped);
        }
        for waiter in self.reads.drain() {
            waiter(Err(RequestError::Stopped));
        }
        for (_, waiter) in self.leases.drain() {
            waiter.take(Err(RequestError::Stopped));
        }
        while let Ok(command) = commands.try_recv() {
            command.refuse();
        }
        self.published.watch().stop();
        // Flush the commit index, so that the next start immediately knows which entries are committed.
        self.core.input(core::Input::Flush);
        while let Some(machine) = self.next_machine(self.clock.now()) {
            self.core.step(machine, self.clock.now());
            while let Some(output) = self.core.take_output() {
                if let core::Output::Job(job) = output {
                    self.disks.submit(job);
                }
            }
        }
        self.disks.join();
        self.stop.unwrap_or(StopReason::Asked)
    }
}
