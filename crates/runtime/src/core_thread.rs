//! The thread that turns the machines.
//!
//! One turn: take what has come in (bounded), give proposals to the machines as one batch, let ticks and deadlines
//! that are due pass, step the machines until nothing is left to do, and hand out what they want done. While a group
//! is being synced the next one gathers in the log machine, so a slow disk makes larger groups, not a longer queue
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

/// How long a member that was removed still talks to its peers.
/// Source: etcd v3.7.1 `server/etcdserver/server.go`, `applyEntryNormal` and `stopWithDelay`.
const REMOVED_STOP_DELAY: Duration = Duration::from_secs(1);

/// While writes to the log usually take longer than this, only the core thread drives the machines.
pub(super) const WRITE_MAX: Duration = Duration::from_millis(4);

/// Commands taken in one turn.
const BATCH_COMMANDS_MAX: usize = 4096;

/// Pause between two looks at the files of the state, for the metrics.
const FILES_MEASURE_PAUSE: Duration = Duration::from_secs(1);

/// Times that the thread keeps, and how much it does at a time.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// One tick (`--heartbeat-interval`).
    pub tick: Duration,
    /// How long a request may take: 5 s and two election timeouts.
    pub request_timeout: Duration,
    /// `--election-timeout`.
    pub election_timeout: Duration,
    /// Pause between two steps of a compaction (`--compaction-sleep-interval`).
    pub compaction_pause: Duration,
    /// Records that one step of a compaction visits (`--compaction-batch-limit`).
    pub compaction_step_records: usize,
    /// When checkpoints are made.
    pub checkpoint: checkpoint::Policy,
    /// Applies that take longer are logged (`--warning-apply-duration`); zero: all are.
    pub warning_apply_duration: Duration,
}

/// Why the thread has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// It was asked to.
    Asked,
    /// An invariant broke or the disk failed.
    Broken(String),
    /// This member was removed from the cluster.
    Removed,
}

/// The machines with everything that waits for them.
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
    /// When the last state of a leader came in.
    snapshot_came: Moment,
    reads: Waiters<ReadToken, ReadWaiter>,
    leases: NumberMap<lease::Token, LeaseWaiter>,
    next_token: u64,
    next_tick: Moment,
    /// The steps of a compaction.
    compaction: Slices,
    leader: MemberId,
    /// When it was elected, as this member learned.
    elected: Option<Instant>,
    heartbeats: Heartbeats,
    /// What the metrics were last told of the cluster.
    measured: Option<Arc<ClusterState>>,
    /// Nobody hears from this member, so that nobody misses it while it waits for its disk.
    alone: bool,
    /// Commands taken in this turn.
    taken: usize,
    /// Whether a group of the log was written on this thread in this turn.
    wrote_here: bool,
    /// When the core thread wakes by itself.
    sleeps_until: Moment,
    times: measure::Times,
    baseline: Option<measure::Baseline>,
    /// When the last checkpoint became durable; at first the start.
    checkpoint_at: Moment,
    /// The files are not counted before this.
    next_files_measure: Moment,
    /// When the compaction that is going on had its first step.
    compacting_since: Option<Instant>,
    stop: Option<StopReason>,
    /// When a member that was removed ends.
    removed_at: Option<Moment>,
    roster_changed: bool,
    /// Peers that lost a message in this turn.
    unreachable: BTreeSet<MemberId>,
}

impl CoreThread {
    /// Around machines that are restored or bootstrapped.
    pub(super) fn new(
        mut core: Core,
        (published, queue): (Arc<PublishedState>, Arc<CommandQueue>),
        links: Links,
        clock: Clock,
        settings: Settings,
        (disks, state): (DiskThreads, StateThreads),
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
            disks,
            state,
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

    /// The first turn; then what [`rest`](Self::rest) says.
    pub(super) fn begin(&mut self) -> Option<Duration> {
        self.turn();
        self.rest()
    }

    /// A turn of the core thread: takes a command and those behind it in the queue. Returns how many it took.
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

    /// Whether somebody else than the core thread may turn the machines: nothing may take long.
    pub(super) fn may_be_turned_by_workers(&self) -> bool {
        self.alone
            && self.stop.is_none()
            && !self.core.apply().compaction_pending()
            && self.disks.load().latency().present() <= WRITE_MAX
    }

    /// A turn of a worker with a short command. Returns whether the core thread, which sleeps, has to be told.
    pub(super) fn turn_for_worker(&mut self, command: Command) -> bool {
        self.taken = 0;
        let now = self.clock.now();
        self.take(command, now);
        self.turn();
        self.stop.is_some() || self.next_end() < self.sleeps_until
    }

    /// How long the core thread may sleep unless something comes in; `None` at the end.
    pub(crate) fn rest(&mut self) -> Option<Duration> {
        self.sleeps_until = self.next_end();
        let sleep = self.clock.until(self.sleeps_until);
        self.stop.is_none().then_some(sleep)
    }

    /// Until when nothing needs to be done unless something comes in.
    fn next_end(&self) -> Moment {
        // Without ticks it looks after the metrics, which tell of times that pass.
        let mut next = match self.core.needs_ticks() {
            true => self.next_tick,
            false => self.next_files_measure,
        };
        let compaction = self
            .core
            .apply()
            .compaction_pending()
            .then_some(self.compaction.next());
        let ends = [
            self.core.foreground_deadline(),
            compaction,
            self.waiters.next_end(),
            self.reads.next_end(),
            self.removed_at,
        ];
        for end in ends.into_iter().flatten() {
            next = next.min(end);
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
            Command::Propose { id, data, proposed } => {
                self.waiters
                    .add(id, proposed, now + self.settings.request_timeout);
                self.proposals.push(Proposal { id, data });
            }
            Command::ProposeChange {
                id,
                change,
                proposed,
            } => {
                let end = now + self.settings.request_timeout;
                self.waiters.add(id, proposed, end);
                self.core.input(core::Input::ProposeConfChange(change));
            }
            Command::Message { message, room } => {
                if self.published.is_leader() {
                    self.published.latency().received(&message, Instant::now());
                }
                if message.r#type() == kvorum_proto::raftpb::MessageType::MsgApp {
                    self.published.metrics().appends_received.increment();
                }
                self.core.input(core::Input::Message(message));
                drop(room);
            }
            Command::Input(news) => {
                if matches!(news, core::Input::Snapshot { .. }) {
                    self.snapshot_came = now;
                }
                self.core.input(news);
            }
            Command::Removed => self.removed(),
            Command::Read(then) => {
                let token = ReadToken(self.token());
                self.reads
                    .add(token, then, now + self.settings.request_timeout);
                self.core.input(core::Input::Read(token));
            }
            Command::Lease { id, ask, then } => {
                let token = lease::Token(self.token());
                self.leases.insert(token, then);
                self.core.input(ask(token, id));
            }
            Command::Inspect(look) => look(&self.core, self.core.status()),
            Command::Defragment(then) => {
                self.core.input(core::Input::Defragment);
                self.turn();
                then();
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

    /// Version, alarms and members; a replay runs through those of the past.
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

    /// Compaction gets a step when nothing else wants one, and then a pause.
    fn next_machine(&self, now: Moment) -> Option<Machine> {
        self.core
            .ready(now)
            .find(|machine| *machine != Machine::Compaction || self.compaction.next() <= now)
    }

    /// Gives one tick for each interval that has passed; after a long pause of the process not all of them, so that
    /// a member that slept does not take itself for isolated. Intervals begin when ticks begin to be needed.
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
        for proposed in self.waiters.expired(now) {
            let why = self.timeout(proposed.since);
            self.leave_unanswered(proposed, why);
        }
        for then in self.reads.expired(now) {
            self.published.metrics().slow_read_indexes.increment();
            then(Err(RequestError::Timeout));
        }
    }

    /// Tells those who proposed something before the last state came in that nobody knows what became of it: their
    /// answers went by with the entries that the state stands for.
    fn answers_lost(&mut self) {
        let lost = self
            .waiters
            .expired(self.snapshot_came + self.settings.request_timeout);
        if !lost.is_empty() {
            let requests = lost.len();
            warn!(
                requests,
                "answers were lost with the entries that a snapshot stands for"
            );
        }
        for proposed in lost {
            self.leave_unanswered(proposed, RequestError::Timeout);
        }
    }

    fn leave_unanswered(&mut self, proposed: Proposed, why: RequestError) {
        let Proposed {
            waiter,
            kind,
            since,
        } = proposed;
        self.published.metrics().proposals_failed.increment();
        self.times
            .requested(self.published.metrics(), kind, false, since.elapsed());
        waiter.refuse(why);
    }

    /// What to say of a proposal that came at `since` and has run out of time.
    fn timeout(&self, since: Instant) -> RequestError {
        let election_timeout = self.settings.election_timeout;
        timeouts::reason(
            (&self.published, &self.links),
            since,
            self.elected,
            election_timeout,
        )
    }

    /// Ends the member for good, a moment later: what is on its way to peers shall arrive.
    fn removed(&mut self) {
        if self.removed_at.is_none() {
            self.removed_at = Some(self.clock.now() + REMOVED_STOP_DELAY);
        }
    }

    fn end_if_removed(&mut self, now: Moment) {
        if self.removed_at.is_some_and(|end| end <= now) && self.stop.is_none() {
            warn!(
                error = "the member has been permanently removed from the cluster",
                "server error"
            );
            warn!("data-dir used by this member must be removed");
            self.stop = Some(StopReason::Removed);
        }
    }

    /// Lets the peers follow the roster. A replay runs through rosters of the past, which nobody needs links to.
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
        let roster = &self.published.read_view().cluster.roster;
        self.links.follow(roster);
        self.published
            .latency()
            .retain(|id| roster.member(id).is_some());
    }

    fn broken(&mut self, reason: String) {
        error!(reason, "stopping: the member cannot go on");
        self.stop = Some(StopReason::Broken(reason));
    }

    /// Answers everybody who waits, lets the disk finish what it has, and ends.
    pub(super) fn finish(mut self, commands: &Receiver<Command>) -> StopReason {
        self.queue.close();
        for proposed in self.waiters.drain() {
            proposed.waiter.refuse(RequestError::Stopped);
        }
        for then in self.reads.drain() {
            then(Err(RequestError::Stopped));
        }
        for (_, then) in self.leases.drain() {
            then.take(Err(RequestError::Stopped));
        }
        while let Ok(command) = commands.try_recv() {
            command.refuse();
        }
        self.published.watch().stop();
        // What still waits in memory is the commit index: with it the next start knows at once what is decided.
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
