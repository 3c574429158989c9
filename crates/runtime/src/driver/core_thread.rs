//! The thread that drives the state machines.
//!
//! Each iteration takes a bounded number of commands, submits their proposals as one batch, fires due ticks
//! and deadlines, steps the state machines until they are idle, and dispatches their outputs. While one WAL
//! group is being synced the next accumulates, so a slow disk causes larger groups rather than a longer queue
//! of syncs.

mod cluster_log;
mod condition;
mod idle_memory;
mod outputs;
mod shutdown;
mod stages;
mod wal_jobs;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant, UNIX_EPOCH};

use kvorum_insight::Recorder;
use kvorum_member::apply::{AppliedEntry, Apply, ClusterState, RequestError};
use kvorum_member::checkpoint;
use kvorum_member::consensus::{PENDING_APPLY_ENTRIES_MAX, Proposal, ReadToken};
use kvorum_member::core::{self, Core, MemberComponent};
use kvorum_member::lease;
use kvorum_member::stop::FatalError;
use kvorum_metrics::LogPositions;
use kvorum_proto::ids::{MemberId, Moment, RequestId};
use tracing::{error, warn};

use super::choice::MemberLoad;
use crate::commands::command::CoreCommand;
use crate::commands::command_queue::CommandQueue;
use crate::commands::waiters::{
    ExpiringWaiters, LeaseWaiter, PendingProposal, ReadIndexCallback, SequentialIdMap,
};
use crate::disk::checkpoint_threads::CheckpointThreads;
use crate::disk::wal_threads::WalThreads;
use crate::driver::compaction_pacer::{CompactionPacer, SliceReport};
use crate::driver::timeouts;
use crate::memory::MemoryPressure;
use crate::peer::{PeerLinks, PendingFlush};
use crate::telemetry::heartbeats::LateHeartbeatDetector;
use crate::telemetry::measure;
use crate::{MonotonicClock, PublishedState};

/// How long a removed member keeps its ports open, so that its last replies reach the clients. A leader's last messages
/// must reach its followers too.
/// Source: etcd v3.7.1 `server/etcdserver/server.go`, `applyEntryNormal` and `stopWithDelay`.
const REMOVED_STOP_DELAY: Duration = Duration::from_secs(1);

/// Maximum number of commands per iteration of the core thread.
const BATCH_COMMANDS_MAX: usize = 4096;

/// After applying for this long, an iteration ends, so that ticks, peer messages and keep-alives get their turn.
const ITERATION_APPLY_TIME_MAX: Duration = Duration::from_millis(10);

/// How often the segment and checkpoint metrics are refreshed.
const FILE_METRICS_INTERVAL: Duration = Duration::from_secs(1);

/// Intervals, timeouts and batch sizes of the core thread.
#[derive(Clone, Copy, Debug)]
pub struct CoreSettings {
    /// The Raft tick interval (`--heartbeat-interval`).
    pub tick: Duration,
    /// The request timeout: 5 s plus two election timeouts.
    pub request_timeout: Duration,
    /// The Raft election timeout (`--election-timeout`).
    pub election_timeout: Duration,
    /// `--kvorum-disk-timeout`; zero for none.
    pub disk_timeout: Duration,
    /// Pause between compaction steps (`--compaction-sleep-interval`).
    pub compaction_pause: Duration,
    /// Records visited per compaction step (`--compaction-batch-limit`).
    pub compaction_step_records: usize,
    /// Decides when to write a checkpoint.
    pub checkpoint: checkpoint::CheckpointPolicy,
    /// Requests that take longer to apply are logged (`--warning-apply-duration`). Zero logs all of them.
    pub warning_apply_duration: Duration,
    /// Calls that take longer are recorded with their stages (`--warning-unary-request-duration`).
    pub warning_unary_duration: Duration,
}

/// Receives all applied entries, on the thread that drives the state machines. It must not block.
pub type EntrySink = Box<dyn FnMut(&[AppliedEntry]) + Send>;

/// Why the core thread stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// A shutdown was requested.
    Requested,
    /// An invariant was violated or the disk failed.
    Fatal(String),
    /// This member was removed from the cluster.
    Removed,
}

/// The state machines and the requests waiting on them.
pub(crate) struct CoreThread {
    core: Core,
    recorder: Recorder,
    published: Arc<PublishedState>,
    queue: Arc<CommandQueue>,
    links: PeerLinks,
    clock: MonotonicClock,
    settings: CoreSettings,
    wal_threads: WalThreads,
    checkpoint_threads: CheckpointThreads,
    entry_sink: Option<EntrySink>,
    proposals: Vec<Proposal>,
    waiters: ExpiringWaiters<RequestId, PendingProposal>,
    last_snapshot_received_at: Moment,
    reads: ExpiringWaiters<ReadToken, ReadIndexCallback>,
    defragment_waiters: Vec<Box<dyn FnOnce() + Send>>,
    leases: SequentialIdMap<lease::LeaseRequestToken, LeaseWaiter>,
    next_token: u64,
    next_tick: Moment,
    compaction: CompactionPacer,
    memory_pressure: Arc<MemoryPressure>,
    /// The number of checks for unused memory since a view was published.
    idle_checks: u32,
    leader: MemberId,
    /// When this member learned of the latest leader.
    leader_elected_at: Option<Instant>,
    heartbeats: LateHeartbeatDetector,
    /// The cluster state last exported to the metrics.
    last_reported_cluster: Option<Arc<ClusterState>>,
    /// Whether this is a single-member cluster. If so, the core thread may block on a WAL write, since no
    /// peer awaits its messages.
    has_no_peers: bool,
    commands_in_iteration: usize,
    /// Whether this iteration has already written a WAL group on this thread.
    wrote_inline: bool,
    /// The core thread's next scheduled wakeup.
    sleeps_until: Moment,
    request_histograms: measure::RequestHistograms,
    baseline: Option<measure::CounterBaseline>,
    /// When the last checkpoint became durable; initially the start time.
    last_checkpoint_at: Moment,
    next_file_metrics_at: Moment,
    /// When the running compaction took its first step.
    compacting_since: Option<Instant>,
    /// The time spent on the slices of a partly applied entry.
    sliced_entry_time: Duration,
    /// The newest note in the timeline for slow calls.
    noted_positions: LogPositions,
    /// The lowest log index that a reply of the current step can belong to.
    first_entry_of_step: u64,
    stop: Option<StopReason>,
    stop_after_removal_at: Option<Moment>,
    membership_changed: bool,
    /// A view was published that the store and cluster metrics do not reflect yet.
    has_unreported_view: bool,
    /// Peers for which a message was dropped in this iteration.
    unreachable: BTreeSet<MemberId>,
    /// Set while another thread drives the state machines.
    inline_outputs: Option<Vec<PendingFlush>>,
}

impl CoreThread {
    /// Wraps restored or freshly bootstrapped state machines.
    pub(crate) fn new(
        mut core: Core,
        (published, queue): (Arc<PublishedState>, Arc<CommandQueue>),
        links: PeerLinks,
        clock: MonotonicClock,
        (settings, memory_pressure): (CoreSettings, Arc<MemoryPressure>),
        (wal_threads, checkpoint_threads): (WalThreads, CheckpointThreads),
        entry_sink: Option<EntrySink>,
    ) -> Self {
        let compaction =
            CompactionPacer::new(settings.compaction_step_records, settings.compaction_pause);
        core.set_compaction_step_records(compaction.slice_records());
        core.set_checkpoint_policy(settings.checkpoint);
        if entry_sink.is_some() {
            core.record_applied_entries();
        }
        Self {
            recorder: Recorder::new(&mut core, Arc::clone(published.insight())),
            core,
            published,
            queue,
            links,
            clock,
            settings,
            wal_threads,
            checkpoint_threads,
            entry_sink,
            proposals: Vec::new(),
            waiters: ExpiringWaiters::default(),
            last_snapshot_received_at: Moment::default(),
            reads: ExpiringWaiters::default(),
            defragment_waiters: Vec::new(),
            leases: SequentialIdMap::default(),
            next_token: 0,
            next_tick: clock.now() + settings.tick,
            compaction,
            memory_pressure,
            idle_checks: 0,
            leader: MemberId(0),
            leader_elected_at: None,
            heartbeats: LateHeartbeatDetector::default(),
            last_reported_cluster: None,
            has_no_peers: false,
            commands_in_iteration: 0,
            wrote_inline: false,
            sleeps_until: Moment::default(),
            request_histograms: measure::RequestHistograms::default(),
            baseline: None,
            last_checkpoint_at: clock.now(),
            next_file_metrics_at: Moment::default(),
            compacting_since: None,
            sliced_entry_time: Duration::ZERO,
            noted_positions: LogPositions::default(),
            first_entry_of_step: 0,
            stop: None,
            stop_after_removal_at: None,
            membership_changed: true,
            has_unreported_view: true,
            unreachable: BTreeSet::new(),
            inline_outputs: None,
        }
    }

    pub(crate) fn applied_state(&self) -> &Apply {
        self.core.applied_state()
    }

    /// Runs the core thread's first iteration and returns how long to sleep, or `None` to stop.
    pub(crate) fn run_first_iteration(&mut self) -> Option<Duration> {
        self.drive_state_machines();
        self.schedule_next_wakeup()
    }

    /// Runs one iteration on `first` and the commands queued after it. Returns the number of commands
    /// dequeued.
    pub(crate) fn process_queued_commands(
        &mut self,
        first: Option<CoreCommand>,
        commands: &Receiver<CoreCommand>,
    ) -> usize {
        self.published.metrics().core_thread_iterations.increment();
        self.commands_in_iteration = 0;
        let now = self.clock.now();
        let (mut next, mut received) = (first, 0);
        while let Some(command) = next {
            received += 1;
            self.handle_command(command, now);
            next = if self.commands_in_iteration < BATCH_COMMANDS_MAX {
                commands.try_recv().ok()
            } else {
                None
            };
        }
        self.drive_state_machines();
        received
    }

    pub(super) fn load(&self, workers: usize) -> MemberLoad {
        let log = self.core.status();
        let unapplied = log.last.0.saturating_sub(log.applied.0) as usize;
        MemberLoad {
            workers,
            has_peers: !self.has_no_peers,
            backlog: unapplied.max(self.waiters.len() + self.reads.len() + self.leases.len()),
            is_stopping: self.stop.is_some(),
            is_compacting: self.core.applied_state().compaction_pending(),
            average_wal_write: self.wal_threads.wal_load().latency().recent_average(),
        }
    }

    /// Runs one iteration of the state machines on the sender's thread. Returns whether the core thread must be
    /// woken, and the messages to flush once the state machines are unlocked.
    #[must_use]
    pub(crate) fn process_command_inline(
        &mut self,
        command: CoreCommand,
    ) -> (bool, Vec<PendingFlush>) {
        self.published.metrics().inline_iterations.increment();
        assert!(
            self.inline_outputs.is_none(),
            "inline iterations must not be nested"
        );
        self.inline_outputs = Some(Vec::new());
        self.commands_in_iteration = 0;
        let now = self.clock.now();
        self.handle_command(command, now);
        // With peers, a slow step is left to the core thread, because this thread may be the one that reads their
        // messages.
        let is_idle = self.step_state_machines(!self.has_no_peers);
        // The core thread chose its sleep before this command, which may have left work or set an earlier deadline.
        let needs_wakeup =
            !is_idle || self.stop.is_some() || self.next_deadline() < self.sleeps_until;
        (needs_wakeup, self.inline_outputs.take().unwrap_or_default())
    }

    /// Returns how long the core thread may sleep if no command arrives, or `None` if it must stop.
    pub(crate) fn schedule_next_wakeup(&mut self) -> Option<Duration> {
        self.sleeps_until = self.next_deadline();
        let sleep = self.clock.duration_until(self.sleeps_until);
        self.stop.is_none().then_some(sleep)
    }

    fn next_deadline(&self) -> Moment {
        if self
            .core
            .is_ready(MemberComponent::Apply, Moment::default())
            || !self.proposals.is_empty()
        {
            // Apply has used up its time, or proposals are held for it, so the next iteration starts at once.
            return Moment::default();
        }
        // Even without ticks, wake up to refresh time-based metrics such as the checkpoint age.
        let next = match self.core.needs_ticks() {
            true => self.next_tick,
            false => self.next_file_metrics_at,
        };
        let compaction = self
            .core
            .applied_state()
            .compaction_pending()
            .then_some(self.compaction.next_slice_at());
        let deadlines = [
            self.core.deadline_ignoring_compaction(),
            compaction,
            self.waiters.next_deadline(),
            self.reads.next_deadline(),
            self.stop_after_removal_at,
        ];
        deadlines.into_iter().flatten().fold(next, Moment::min)
    }

    fn handle_command(&mut self, command: CoreCommand, now: Moment) {
        self.commands_in_iteration += 1;
        match command {
            CoreCommand::Batch(mut commands) => {
                for command in commands.drain(..) {
                    self.handle_command(command, now);
                }
                self.queue.list_pool().put_back(commands);
            }
            CoreCommand::Propose { id, data, pending } => {
                self.waiters
                    .add(id, pending, now + self.settings.request_timeout);
                self.proposals.push(Proposal { id, data });
            }
            CoreCommand::ProposeChange {
                id,
                change,
                pending,
            } => {
                let deadline = now + self.settings.request_timeout;
                self.waiters.add(id, pending, deadline);
                self.core.input(core::CoreInput::ProposeConfChange(*change));
            }
            CoreCommand::Message { message, permit } => {
                if self.published.is_leader() {
                    self.published
                        .leader_latency()
                        .on_message_received(&message, Instant::now());
                }
                if message.r#type() == kvorum_proto::raftpb::MessageType::MsgApp {
                    self.published.metrics().appends_received.increment();
                }
                self.core.input(core::CoreInput::Message(message));
                // The message has left the command queue, so it no longer counts against what the peer may send.
                drop(permit);
            }
            CoreCommand::Input(input) => {
                if matches!(input, core::CoreInput::Snapshot { .. }) {
                    // Proposals from before this moment may be inside the snapshot; see
                    // `fail_proposals_predating_snapshot`.
                    self.last_snapshot_received_at = now;
                }
                self.core.input(input);
            }
            CoreCommand::Read(waiter) => {
                let token = ReadToken(self.next_read_or_lease_token());
                self.reads
                    .add(token, waiter, now + self.settings.request_timeout);
                self.core.input(core::CoreInput::Read(token));
            }
            CoreCommand::HealthProbe(waiter) => {
                let token = ReadToken(self.next_read_or_lease_token()).for_health_probe();
                self.reads
                    .add(token, waiter, now + self.settings.request_timeout);
                self.core.input(core::CoreInput::Read(token));
            }
            CoreCommand::Lease {
                id,
                request,
                waiter,
            } => {
                let token = lease::LeaseRequestToken(self.next_read_or_lease_token());
                let replaced = self.leases.insert(token, waiter);
                assert!(replaced.is_none(), "a lease request's token must be new");
                self.core.input(request.into_input(token, id));
            }
            CoreCommand::Inspect(inspect) => inspect(&self.core, self.core.status()),
            CoreCommand::Defragment(waiter) => {
                self.core.input(core::CoreInput::Defragment);
                self.defragment_waiters.push(waiter);
            }

            CoreCommand::WalJobDone(job) => self.on_wal_job_done(job),
            CoreCommand::DiskFailed(error) => self.stop_with_fatal_error(error),
            CoreCommand::Wake => {}
            // A fatal error or a removal remains the reason, because it decides how the process ends.
            CoreCommand::Stop => self.stop = self.stop.take().or(Some(StopReason::Requested)),
        }
    }

    fn next_read_or_lease_token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    fn drive_state_machines(&mut self) {
        self.step_state_machines(false);
    }

    /// Steps the state machines until they are idle or apply has had its time. Returns false if it stopped early,
    /// before a slow step.
    fn step_state_machines(&mut self, only_quick_steps: bool) -> bool {
        self.wrote_inline = false;
        let now = self.clock.now();
        self.core
            .set_wall_clock(now, UNIX_EPOCH.elapsed().unwrap_or_default());
        if !self.proposals.is_empty() && !self.should_hold_proposals(now) {
            self.core.propose(&mut self.proposals);
        }
        self.core
            .set_memory_critical(self.memory_pressure.is_critical());
        self.tick_if_due(now);
        let mut apply_time = Duration::ZERO;
        while let Some(machine) = self.next_ready_machine(now, apply_time) {
            if only_quick_steps && !self.core.is_next_step_quick(machine) {
                return false;
            }
            if machine == MemberComponent::Compaction {
                self.run_compaction_step(now);
                continue;
            }
            let started = Instant::now();
            self.core.step(machine, now);
            self.core.check_positions();
            let elapsed = started.elapsed();
            if machine == MemberComponent::Apply {
                apply_time += elapsed;
            }
            self.dispatch_step_outputs_and_record_latency(machine, started, elapsed);
        }
        self.sync_peers_with_membership();
        self.act_on_condition();
        self.time_out_expired_requests(now);
        self.stop_if_removed(now);
        self.update_metrics();
        true
    }

    /// Whether consensus would refuse proposals for a backlog that apply is working off. They wait then, but only
    /// as many as have not timed out.
    fn should_hold_proposals(&self, now: Moment) -> bool {
        if !self.core.is_ready(MemberComponent::Apply, now) {
            return false;
        }
        let log = self.core.status();
        log.committed.0 > log.applied.0 + PENDING_APPLY_ENTRIES_MAX
            && self.proposals.len() <= self.waiters.len()
    }

    fn run_compaction_step(&mut self, now: Moment) {
        let started = Instant::now();
        let before = self.core.applied_state().store_counters().compacted_records;
        self.core.step(MemberComponent::Compaction, now);
        let elapsed = started.elapsed();
        self.compacting_since.get_or_insert(started);
        self.dispatch_step_outputs_and_record_latency(
            MemberComponent::Compaction,
            started,
            elapsed,
        );
        measure::record_compaction_step(self.published.metrics(), elapsed);
        let state = self.core.applied_state();
        let counts = state.store_counters();
        self.compaction.on_slice(SliceReport {
            ended_at: self.clock.now(),
            took: started.elapsed(),
            has_removed: counts.compacted_records > before,
            changes: counts.puts + counts.deletes,
            compacted_revision: state.read_view().keys.compact_revision(),
            is_memory_tight: self.memory_pressure.is_tight(),
        });
        if !state.compaction_pending() {
            self.compaction.on_finished();
        }
    }

    fn update_metrics(&mut self) {
        let metrics = self.published.metrics();
        measure::update_raft_gauges(metrics, &self.core, self.waiters.len());
        if self.has_unreported_view {
            measure::update_store_gauges(metrics, &self.core);
            self.log_cluster_changes_and_update_gauges();
            // The cluster's state is not reported during a replay, so this stays due until the replay has ended.
            self.has_unreported_view = self.core.replay_progress().is_some();
        }
        let metrics = self.published.metrics();
        self.baseline = self
            .baseline
            .or_else(|| measure::CounterBaseline::capture_after_replay(&self.core));
        if let Some(baseline) = &self.baseline {
            measure::update_write_and_lease_counters(metrics, &self.core, baseline);
        }
        let now = self.clock.now();
        if self.next_file_metrics_at <= now {
            self.next_file_metrics_at = now + FILE_METRICS_INTERVAL;
            measure::update_replica_gauges(metrics, &self.core);
            let old_copy = metrics.data_defect.with_labels(&["old-copy"]);
            old_copy.set(f64::from(self.core.is_old_copy()));
            measure::update_segment_and_checkpoint_gauges(
                metrics,
                &self.core,
                now.since(self.last_checkpoint_at),
            );
            self.published
                .set_needs_file_soon(self.core.needs_file_soon());
            self.release_unused_memory();
        }
    }

    /// Exports and logs changes to the version, alarms and membership. Skipped during replay, whose states
    /// are outdated.
    fn log_cluster_changes_and_update_gauges(&mut self) {
        let cluster = self.core.applied_state().read_view().cluster;
        let known = self.last_reported_cluster.as_ref();
        if self.core.replay_progress().is_none()
            && !known.is_some_and(|known| Arc::ptr_eq(known, &cluster))
        {
            let local = self.published.identity().member;
            measure::update_version_auth_alarm_and_peer_gauges(
                self.published.metrics(),
                local,
                &cluster,
            );
            cluster_log::log_downgrade_readiness_and_corrupt_alarms(
                self.last_reported_cluster.as_deref(),
                &cluster,
            );
            self.last_reported_cluster = Some(cluster);
        }
    }

    /// Picks the next state machine to step. Compaction has the lowest priority and pauses after each step.
    fn next_ready_machine(&self, now: Moment, apply_time: Duration) -> Option<MemberComponent> {
        self.core.ready_machines(now).find(|machine| match machine {
            MemberComponent::Compaction => self.compaction.next_slice_at() <= now,
            // A member that replays its log serves nobody yet.
            MemberComponent::Apply => {
                apply_time < ITERATION_APPLY_TIME_MAX || self.core.replay_progress().is_some()
            }
            _ => true,
        })
    }

    /// Raft ticks missed during a long process pause are not made up, or the member would think it had been
    /// partitioned. The first interval starts when ticks become necessary.
    fn tick_if_due(&mut self, now: Moment) {
        if !self.core.needs_ticks() {
            self.next_tick = now + self.settings.tick;
            return;
        }
        if now < self.next_tick {
            return;
        }
        self.core.input(core::CoreInput::Tick);
        // The next tick is due one interval after this one was, so that small delays do not slow down the Raft clock.
        self.next_tick = (self.next_tick + self.settings.tick).max(now);
    }

    fn time_out_expired_requests(&mut self, now: Moment) {
        for pending in self.waiters.take_expired(now) {
            let error = self.timeout_error(pending.received_at);
            self.fail_proposal(pending, error);
        }
        for waiter in self.reads.take_expired(now) {
            self.published.metrics().slow_read_indexes.increment();
            waiter(Err(RequestError::Timeout));
        }
    }

    /// Fails the proposals made before the last received snapshot. Their entries may be covered by it and
    /// never applied locally, so their outcome is unknown.
    fn fail_proposals_predating_snapshot(&mut self) {
        // All proposals have the same timeout, so those from before the snapshot are the ones that expire by then.
        let lost = self
            .waiters
            .take_expired(self.last_snapshot_received_at + self.settings.request_timeout);
        // The member repeats its own proposals, such as the one that publishes it at each start.
        let requests = lost.iter().filter(|it| it.waiter.has_client()).count();
        if requests > 0 {
            warn!(
                requests,
                "installed a snapshot from the leader while proposals were pending; their \
                 outcome is unknown"
            );
        }
        for pending in lost {
            self.fail_proposal(pending, RequestError::Timeout);
        }
    }

    fn fail_proposal(&mut self, pending: PendingProposal, error: RequestError) {
        self.published.metrics().proposals_failed.increment();
        self.request_histograms.record_request_duration(
            self.published.metrics(),
            pending.kind,
            false,
            pending.received_at.elapsed(),
        );
        pending.waiter.send_error(error);
    }

    /// Picks the error for a timed-out proposal.
    fn timeout_error(&self, received_at: Instant) -> RequestError {
        let election_timeout = self.settings.election_timeout;
        timeouts::classify_proposal_timeout(
            (&self.published, &self.links),
            received_at,
            self.leader_elected_at,
            election_timeout,
        )
    }

    fn refuse_clients_and_schedule_stop(&mut self) {
        // Both a peer's notice and the applied entry may report the removal, and the second must not postpone the stop.
        if self.stop_after_removal_at.is_none() {
            self.stop_after_removal_at = Some(self.clock.now() + REMOVED_STOP_DELAY);
            self.act_on_condition();
            // Watch streams end, so that their clients resume on another member.
            self.published.watch_handle().stop();
        }
    }

    fn stop_if_removed(&mut self, now: Moment) {
        if self
            .stop_after_removal_at
            .is_some_and(|deadline| deadline <= now)
            && self.stop.is_none()
        {
            warn!(
                error = "the member has been permanently removed from the cluster",
                "server error"
            );
            // Keep etcd's message, but add the exception: operators often read only the last line of a log.
            let unless = "a recovery has left this member out, and it may have writes that the cluster lacks";
            warn!(unless, "data-dir used by this member must be removed");
            self.stop = Some(StopReason::Removed);
        }
    }

    /// Updates the peer links, except during WAL replay: past memberships need no links.
    fn sync_peers_with_membership(&mut self) {
        self.unreachable.clear();
        if !self.membership_changed || self.core.replay_progress().is_some() {
            return;
        }
        self.membership_changed = false;
        let learner = self.published.is_learner();
        self.published.metrics().is_learner.set(f64::from(learner));
        let membership = &self.published.read_view().cluster.membership;
        self.links.sync_with_membership(membership);
        self.published
            .leader_latency()
            .retain_followers(|id| membership.member(id).is_some());
    }

    fn stop_with_fatal_error(&mut self, error: impl Into<FatalError>) {
        let error: FatalError = error.into();
        let (cause, reason) = (error.cause, error.to_string());
        error!(reason, "stopping the member after a fatal error");
        if let Some(cause) = cause {
            self.published.set_stop_cause(cause);
        }
        self.stop = Some(StopReason::Fatal(reason));
    }
}
