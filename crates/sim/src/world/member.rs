//! Steps a member's state machines and handles their outputs.

use std::sync::Arc;
use std::time::Duration;

use kvorum_member::apply::{ApplyEffect, ApplyResponse, ReadView, RequestError};
use kvorum_member::checkpoint;
use kvorum_member::core::{CoreInput, CoreOutput, MemberComponent};
use kvorum_member::lease;
use kvorum_mvcc::{HistoryPageLimits, StoreJob, watch};
use kvorum_proto::ids::{LogIndex, Moment, RequestId};
use kvorum_storage::wal::WalDiskOp;

use super::network::SLOWDOWN_FACTOR;
use super::node::NodeIndex;
use super::process::{DiskJob, DiskJobOutput, MemberProcess, SimProposalWaiter};
use super::shipping::is_shipper_token;
use super::transfer::IncomingSnapshot;
use super::{MemberTask, SimEvent, Simulation, times, wire};
use crate::history::{ClientResponse, RecordedKeyChange, RefusalReason};

/// The heartbeat interval.
const TICK: Duration = Duration::from_millis(100);
/// Duration of a hung job in a single-fault trial. Longer than the client timeout.
const HANG: Duration = Duration::from_secs(9);
/// How long a removed member keeps running, as in the server.
const REMOVED_STOP_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of historical events the watch hub reads per step.
const POLL_BUDGET_MAX: u64 = 20;
/// Steps between invariant checks. Sampling is enough because a broken invariant stays broken.
const INVARIANTS_ONE_IN: u64 = 32;
/// An invariant check reads the whole store, so its interval grows each time this many revisions are added.
const INVARIANTS_REVISIONS: u64 = 200;

impl MemberProcess {
    /// Returns the next timer deadline, in the member's local time.
    pub(super) fn deadline(&self) -> Option<Moment> {
        let hub = self.hub.as_ref().and_then(watch::WatchHub::next_deadline);
        let core = match self.core.applied_state().compaction_pending() {
            // Other deadlines are handled at the next compaction step.
            true => Some(self.compacts_at),
            false => self.core.deadline(),
        };
        [core, hub].into_iter().flatten().min()
    }
}

impl Simulation {
    pub(super) fn schedule_tick(&mut self, boot: u64) {
        self.schedule(TICK, SimEvent::Tick { boot });
    }

    pub(super) fn tick(&mut self, boot: u64) {
        if let Some(node_index) = self.node_index_by_boot(boot) {
            // Like the server, skip ticks that the core does not need.
            let process = self.nodes[node_index].process.as_ref();
            if process.is_some_and(|process| process.core.needs_ticks()) {
                self.send_to_core(boot, CoreInput::Tick);
            }
            let clock = self.nodes[node_index].clock;
            let next = clock.to_simulation_time(clock.to_local_time(self.now) + TICK);
            self.schedule_at(next, SimEvent::Tick { boot });
            self.check_times(node_index);
            self.poll_shipper(node_index);
            self.run_upkeep(node_index, boot);
        }
    }

    pub(super) fn run_member_task(&mut self, node_index: NodeIndex, task: MemberTask) {
        let now = self.nodes[node_index].clock.to_local_time(self.now);
        let budget = self.scheduler_rng.between(1, POLL_BUDGET_MAX) as usize;
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        match task {
            MemberTask::Machine(machine) => {
                if machine == MemberComponent::Compaction {
                    let pause = self
                        .scheduler_rng
                        .between(0, self.config.compact_pause_micros);
                    process.compacts_at = now + Duration::from_micros(pause);
                }
                process
                    .core
                    .set_wall_clock(now, times::wall_clock(self.now));
                process.core.step(machine, now);
            }
            MemberTask::Hub => {
                if let Some(hub) = &mut process.hub {
                    let tick = hub.next_deadline().is_some_and(|deadline| deadline <= now);
                    let input = if tick {
                        Some(watch::WatchHubInput::Tick)
                    } else {
                        process.hub_inputs.pop_front()
                    };
                    input.into_iter().for_each(|input| hub.step(now, input));
                }
            }
            MemberTask::HubPoll => {
                if let Some(hub) = &mut process.hub {
                    hub.catch_up(budget);
                }
            }
        }
        self.tasks_run += 1;
        let rarer = 1 + self.history.published.len() as u64 / INVARIANTS_REVISIONS;
        if self.config.checks_invariants
            && self.tasks_run.is_multiple_of(INVARIANTS_ONE_IN * rarer)
            && !matches!(task, MemberTask::Machine(MemberComponent::Compaction))
        {
            process.check_invariants();
        }
        if process.core.applied_state().is_mid_entry() {
            self.count_event("steps amid a sliced entry");
        }
        self.log.write_line(self.now, || match task {
            MemberTask::Machine(machine) => format!("member {node_index}: step {machine:?}"),
            MemberTask::Hub => format!("member {node_index}: step WatchHub"),
            MemberTask::HubPoll => format!("member {node_index}: step WatchHub, history"),
        });
        self.check_warnings(Some(node_index));
        self.handle_core_outputs(node_index);
        self.check_distance_from_disk(node_index);
        self.handle_watch_outputs(node_index);
        self.start_serving_if_ready(node_index);
    }

    fn handle_core_outputs(&mut self, node_index: NodeIndex) {
        while let Some(output) = self.nodes[node_index]
            .process
            .as_mut()
            .and_then(|process| process.core.take_output())
        {
            match output {
                CoreOutput::Job(job) => self.submit_disk_job(node_index, DiskJob::Log(job)),
                CoreOutput::ReadLog(read) => self.submit_disk_job(node_index, DiskJob::Read(read)),
                CoreOutput::StateJob(job) => self.submit_disk_job(node_index, DiskJob::State(*job)),
                CoreOutput::Publish(view) => {
                    self.publish_view(node_index, Arc::unwrap_or_clone(view));
                }
                CoreOutput::Reply { id, result } => self.on_proposal_result(node_index, id, result),
                CoreOutput::Abandoned(id) => self.abandon_proposal_of_former_leader(node_index, id),
                CoreOutput::RepliesLost => self.abandon_proposals_before_snapshot(node_index),
                CoreOutput::ReadReady(tokens) => {
                    for token in tokens {
                        match is_shipper_token(token) {
                            true => self.finish_shipper_read(node_index, token, true),
                            false => self.on_read_index_ready(node_index, token.0),
                        }
                    }
                }
                CoreOutput::ReadRefused { token, .. } if is_shipper_token(token) => {
                    self.finish_shipper_read(node_index, token, false);
                }
                CoreOutput::ReadRefused { token, error } => {
                    self.respond_by_token(node_index, token.0, Err(wire::refusal_reason(&error)));
                }
                CoreOutput::Watch(input) => self.check_and_queue_watch_input(node_index, *input),
                CoreOutput::Lease(answer) => self.on_lease_output(node_index, &answer),
                CoreOutput::Leadership(leadership) => {
                    self.log.write_line(self.now, || {
                        format!("member {node_index}: leadership changed to {leadership:?}")
                    });
                    self.record_and_check_new_leader(node_index, &leadership);
                    if leadership.settled {
                        self.check_leader_completeness(node_index, leadership.term);
                    }
                }
                CoreOutput::Notice(ApplyEffect::Entries(entries)) => {
                    self.ship_entries(node_index, &entries);
                }
                CoreOutput::Notice(ApplyEffect::CompactionFinished { .. }) => {
                    self.count_event("compactions finished");
                }
                CoreOutput::Notice(ApplyEffect::MembershipChanged) => {
                    if let Some(process) = &mut self.nodes[node_index].process {
                        process.has_new_membership = true;
                    }
                }
                CoreOutput::Notice(ApplyEffect::Checkpointed(_)) => self.count_event("checkpoints"),
                CoreOutput::Accepted { .. } | CoreOutput::Free(_) | CoreOutput::Notice(_) => {}
                CoreOutput::SnapshotDone { index, installed } => {
                    if let Some(process) = &mut self.nodes[node_index].process {
                        process
                            .incoming
                            .take_if(|it| matches!(it, IncomingSnapshot::Installing));
                        process.snapshot_slot.on_core_finished();
                    }
                    self.log.write_line(self.now, || {
                        format!(
                            "member {node_index}: snapshot at index {} installed: {installed}",
                            index.0
                        )
                    });
                    self.count_event(if installed {
                        "snapshots installed"
                    } else {
                        "snapshots discarded"
                    });
                }
                CoreOutput::Send(message) => self.send_peer_message(node_index, message),
                CoreOutput::SendSnapshot {
                    number,
                    message,
                    state,
                } => {
                    self.send_snapshot(node_index, number, message, *state);
                }
                CoreOutput::Shortage(notice) => self.send_shortage_notice(node_index, notice),
                CoreOutput::History(_) | CoreOutput::PriorityMove => {}
                // Messages from before a recovery may still be on their way.
                CoreOutput::OtherHistory if self.history.recovered_at.is_some() => {}
                CoreOutput::OtherHistory => self.report_violation(
                    "one history must have one ID",
                    format!("member {node_index} takes a peer for another history"),
                ),
                CoreOutput::Removed => {
                    if let Some(process) = &mut self.nodes[node_index].process {
                        process.is_removed = true;
                    }
                    self.schedule(REMOVED_STOP_DELAY, SimEvent::StopRemoved { node_index });
                }
                CoreOutput::Stop(error) => {
                    self.report_violation("members must not stop unexpectedly", error.reason);
                }
            }
        }
    }

    fn on_proposal_result(
        &mut self,
        node_index: NodeIndex,
        id: RequestId,
        result: Result<ApplyResponse, RequestError>,
    ) {
        self.check_write_access(id, &result);
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        let waiter = process.proposed.remove(&id);
        if waiter.is_none() && process.unanswered.remove(&id) {
            return self.count_event("responses after being reported lost");
        }
        match waiter {
            Some(SimProposalWaiter::Client(operation)) => {
                self.respond_to_proposal(operation, result);
            }
            Some(SimProposalWaiter::Operator(change)) => self.on_operator_response(change, result),
            Some(SimProposalWaiter::Alarm(counter)) if result.is_ok() => self.count_fault(counter),
            Some(SimProposalWaiter::Alarm(_) | SimProposalWaiter::Administrator) => {}
            None => self.report_violation(
                "a request must get at most one response",
                format!("response to request {id}, which is not pending: {result:?}"),
            ),
        }
    }

    /// A snapshot may or may not include pending proposals, so their outcome is unknown.
    fn abandon_proposals_before_snapshot(&mut self, node_index: NodeIndex) {
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        for waiter in process.take_waiters_from_before_snapshot() {
            self.abandon_waiter(waiter, "responses lost to a snapshot");
        }
    }

    fn abandon_proposal_of_former_leader(&mut self, node_index: NodeIndex, id: RequestId) {
        if let Some(process) = &mut self.nodes[node_index].process
            && let Some(waiter) = process.proposed.remove(&id)
        {
            process.unanswered.insert(id);
            self.abandon_waiter(waiter, "proposals lost with a leader");
        }
    }

    fn abandon_waiter(&mut self, waiter: SimProposalWaiter, counter: &'static str) {
        match waiter {
            SimProposalWaiter::Client(operation) => {
                self.count_event(counter);
                self.abandon_request(operation);
            }
            SimProposalWaiter::Operator(change) => {
                self.on_operator_response(change, Err(RequestError::Timeout));
            }
            SimProposalWaiter::Alarm(_) | SimProposalWaiter::Administrator => {}
        }
    }

    /// Keeps apply busy in proportion to the size of the entries after `from` and up to `to`.
    fn charge_apply_time(&mut self, node_index: NodeIndex, from: LogIndex, to: LogIndex) {
        let node = &mut self.nodes[node_index];
        let Some(process) = &node.process else {
            return;
        };
        let entries = (from.0 + 1..=to.0).filter_map(|index| process.core.entry(LogIndex(index)));
        let bytes: usize = entries.map(|entry| entry.data().len()).sum();
        let done = self.now + self.config.apply_time_per_byte * bytes as u32;
        if done > node.stalled_until.max(self.now) {
            node.stalled_until = done;
            self.schedule_at(done, SimEvent::ApplyDone);
        }
    }

    /// Makes a view visible to readers, and checks and records its new revisions.
    fn publish_view(&mut self, node_index: NodeIndex, view: ReadView) {
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        let from = (process.published + 1).max(view.keys.compact_revision());
        if view.keys.current_revision() < process.published {
            let details = format!(
                "store revision went back to {} after readers could see {}",
                view.keys.current_revision(),
                process.published
            );
            return self.report_violation("the store revision must not decrease", details);
        }
        process.published = view.keys.current_revision();
        let applied = (process.view.applied, view.applied);
        let everything = HistoryPageLimits {
            revisions_max: usize::MAX,
            bytes_max: usize::MAX,
            revision_events_max: usize::MAX,
        };
        let history = view.keys.history_page(from, everything);
        process.view = view;
        self.check_applied_entries(node_index, applied.0, applied.1);
        self.check_changes_are_saved(node_index, applied.0, applied.1);
        self.charge_apply_time(node_index, applied.0, applied.1);
        self.check_auth_status(node_index);
        self.check_digests(node_index, applied.0, applied.1);
        self.track_withheld_revisions(node_index);
        match history {
            Ok(history) => {
                for batch in &history.batches {
                    self.record_published_revision(batch.revision, wire::changes_in_batch(batch));
                }
            }
            Err(error) => self.report_violation(
                "history must be readable from the compaction revision",
                error.to_string(),
            ),
        }
    }

    /// Records a revision's changes, or compares them with those already recorded.
    fn record_published_revision(&mut self, revision: i64, changes: Vec<RecordedKeyChange>) {
        // As after a restore, the bump is a record without a key.
        if self.history.recovered_at == Some(revision) {
            return;
        }
        self.check_no_denied_puts_published(&changes);
        match self.history.published.get(&revision) {
            // A compacted revision retains only some of its records.
            Some((_, before)) if !changes.iter().all(|change| before.contains(change)) => {
                let details = format!(
                    "revision {revision}, already visible to readers, changed from \
                         {before:?} to {changes:?}"
                );
                self.report_violation("revisions visible to readers must not change", details);
            }
            Some(_) => {}
            None => {
                self.history.published.insert(revision, (self.now, changes));
            }
        }
    }

    fn check_and_queue_watch_input(&mut self, node_index: NodeIndex, input: watch::WatchHubInput) {
        if let watch::WatchHubInput::Events { batches, .. } = &input {
            for batch in batches {
                let changes = wire::changes_in_batch(batch);
                let published = self.history.published.get(&batch.revision);
                if published.is_none_or(|(_, published)| *published != changes) {
                    let details = format!(
                        "revision {} is inconsistent: watchers saw {changes:?}, but readers saw {published:?}",
                        batch.revision
                    );
                    return self.report_violation(
                        "watchers and readers must see the same changes",
                        details,
                    );
                }
            }
        }
        if let Some(process) = &mut self.nodes[node_index].process {
            process.hub_inputs.push_back(input);
        }
    }

    fn on_lease_output(&mut self, node_index: NodeIndex, answer: &lease::LeaseOutput) {
        match answer {
            lease::LeaseOutput::KeptAlive {
                token, ttl_seconds, ..
            } => {
                self.check_renewing_leader(node_index, token.0);
                self.respond_by_token(
                    node_index,
                    token.0,
                    Ok(ClientResponse::KeptAlive {
                        ttl_seconds: *ttl_seconds,
                    }),
                );
            }
            // As in etcd, no quorum confirms the answer, so that of a deposed leader may be stale.
            lease::LeaseOutput::TimeToLive { token, .. } if self.is_deposed(node_index) => {
                let refusal = RefusalReason::Other("deposed".to_owned());
                self.respond_by_token(node_index, token.0, Err(refusal));
            }
            lease::LeaseOutput::TimeToLive {
                token, ttl_seconds, ..
            } => {
                let ttl_seconds = *ttl_seconds;
                self.respond_by_token(
                    node_index,
                    token.0,
                    Ok(ClientResponse::TimeToLive { ttl_seconds }),
                );
            }
            lease::LeaseOutput::NotPrimary(token) => {
                let refusal = RefusalReason::Other("not primary".to_owned());
                self.respond_by_token(node_index, token.0, Err(refusal));
            }
            other => self.report_violation(
                "lease responses must match a request",
                format!("unexpected lease output: {other:?}"),
            ),
        }
    }

    fn respond_by_token(
        &mut self,
        node_index: NodeIndex,
        token: u64,
        result: Result<ClientResponse, RefusalReason>,
    ) {
        let operation = self.nodes[node_index]
            .process
            .as_mut()
            .and_then(|process| process.pending_by_token.remove(&token));
        match operation {
            Some(operation) => self.send_response(operation, result),
            None => self.report_violation(
                "a request must get at most one response",
                format!("response for request token {token}, which is not pending: {result:?}"),
            ),
        }
    }

    fn submit_disk_job(&mut self, node_index: NodeIndex, job: DiskJob) {
        let lane = job.lane();
        match &job {
            DiskJob::Log(job) if matches!(job.work, WalDiskOp::Rotate { .. }) => {
                self.count_event("WAL files created");
            }
            DiskJob::State(checkpoint::StateJob::Store(StoreJob::Write(_))) => {
                self.count_event("runs sealed");
            }
            DiskJob::State(checkpoint::StateJob::Merge(_)) => self.count_event("segment merges"),
            DiskJob::State(checkpoint::StateJob::Store(StoreJob::Remove(_))) => {
                self.count_event("segment removals");
            }
            DiskJob::State(checkpoint::StateJob::Hashes(_)) => self.count_event("hashes saved"),
            DiskJob::Read(_) => self.count_event("WAL reads for followers"),
            DiskJob::Log(_) | DiskJob::State(_) => {}
        }
        if let Some(process) = &mut self.nodes[node_index].process {
            process.lanes[lane].waiting.push_back(job);
        }
        self.start_next_disk_job(node_index, lane);
    }

    /// Starts the lane's next disk job, unless the lane is busy or empty.
    fn start_next_disk_job(&mut self, node_index: NodeIndex, lane: usize) {
        let (low, high) = self.config.job_micros;
        let node = &mut self.nodes[node_index];
        let Some(process) = &mut node.process else {
            return;
        };
        let (boot, jobs) = (process.boot, &mut process.lanes[lane]);
        if jobs.busy || jobs.waiting.is_empty() {
            return;
        }
        jobs.busy = true;
        let mut delay = Duration::from_micros(self.scheduler_rng.between(low, high));
        if node.slow_until > self.now {
            delay *= SLOWDOWN_FACTOR;
        }
        delay += match jobs.waiting.front() {
            Some(DiskJob::State(_)) => node.disk_hung_until.max(node.data_disk_hung_until),
            _ => node.disk_hung_until.max(node.wal_disk_hung_until),
        }
        .since(self.now);
        if self.hanging_job == Some(self.jobs) {
            node.hang = Some(HANG);
        }
        self.jobs += 1;
        let hang = node.hang.take();
        delay += hang.unwrap_or_default();
        // A member without peers often writes the WAL on the thread that drives its state machines.
        if lane == 0
            && delay > TICK
            && self.config.has_random_faults
            && process.core.status().leadership.alone
            && self.upkeep_rng.chance(1, 2)
        {
            process.input(CoreInput::Blocked(delay));
            node.paused_until = node.paused_until.max(self.now + delay);
        }
        if delay > Duration::from_micros(high) {
            self.note_trouble(node_index, self.now + delay);
        }
        if hang.is_some() {
            self.count_fault("disk jobs hung");
        }
        self.schedule(delay, SimEvent::RunJob { boot, lane });
    }

    pub(super) fn run_disk_job(&mut self, boot: u64, lane: usize) {
        let Some(node_index) = self.node_index_by_boot(boot) else {
            return;
        };
        self.trigger_armed_install_crash(node_index, lane);
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        let job = process.lanes[lane]
            .waiting
            .pop_front()
            .expect("a busy simulated disk thread must have a queued job");
        let name = self.log.keeps_lines().then(|| describe_disk_job(&job));
        let name = name.unwrap_or_default();
        let result = process.run_job(job);
        self.log.write_line(self.now, || match &result {
            Ok(_) => format!("member {node_index}: disk job finished: {name}"),
            Err(error) => format!("member {node_index}: disk job failed: {name}: {error:?}"),
        });
        match result {
            Ok(done) => {
                let (low, high) = self.config.job_micros;
                let delay = Duration::from_micros(self.scheduler_rng.between(low, high) / 4);
                self.schedule(delay, SimEvent::JobDone { boot, lane, done });
            }
            Err(error) => self.stop_after_disk_error(node_index, &error),
        }
    }

    pub(super) fn on_disk_job_done(&mut self, boot: u64, lane: usize, done: DiskJobOutput) {
        let Some(node_index) = self.node_index_by_boot(boot) else {
            return;
        };
        if let Some(process) = &mut self.nodes[node_index].process {
            process.lanes[lane].busy = false;
            process.input(match done {
                DiskJobOutput::Read(result) => CoreInput::LogRead(result),
                DiskJobOutput::Log(job) => CoreInput::JobDone(job),
                DiskJobOutput::State(done) => CoreInput::StateDone(Box::new(done)),
            });
            self.start_next_disk_job(node_index, lane);
        }
    }

    fn handle_watch_outputs(&mut self, node_index: NodeIndex) {
        loop {
            let output = self.nodes[node_index]
                .process
                .as_mut()
                .and_then(|process| process.hub.as_mut()?.take_output());
            match output {
                Some(watch::WatchHubOutput::Message(message)) => self.send_watch_message(message),
                Some(watch::WatchHubOutput::Damaged(damage)) => {
                    self.report_violation(
                        "the watch event history must be readable",
                        damage.to_string(),
                    );
                }
                Some(watch::WatchHubOutput::NoLeader { stream }) => {
                    self.cancel_leaderless_stream(stream);
                }
                None => return,
            }
        }
    }

    fn start_serving_if_ready(&mut self, node_index: NodeIndex) {
        let seed = self.seed;
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        process.update_routes();
        if process.start_serving_if_ready(seed) {
            self.log
                .write_line(self.now, || format!("member {node_index}: serving clients"));
        }
    }
}

fn describe_disk_job(job: &DiskJob) -> String {
    let job = match job {
        DiskJob::Log(job) => job,
        DiskJob::Read(read) => return format!("read the WAL from entry {}", read.1.first.0),
        DiskJob::State(job) => return describe_checkpoint_job(job),
    };
    let what = match &job.work {
        WalDiskOp::Write {
            segment,
            offset,
            bytes,
        } => format!(
            "write {} bytes to WAL file {segment} at offset {offset}",
            bytes.len()
        ),
        WalDiskOp::Rotate { full, next, .. } => {
            format!("rotate the WAL from file {full} to {next}")
        }
        WalDiskOp::ZeroFill {
            segment,
            offset,
            length,
        } => format!("write {length} zero bytes to WAL file {segment} at offset {offset}"),
        WalDiskOp::PrepareNextFile { .. } => "prepare the next WAL file".to_owned(),
        WalDiskOp::Remove { segment } => format!("remove WAL file {segment}"),
    };
    format!("{} {what}", job.id.0)
}

fn describe_checkpoint_job(job: &checkpoint::StateJob) -> String {
    match job {
        checkpoint::StateJob::Store(StoreJob::Write(image)) => {
            format!("write segment {}", image.id())
        }
        checkpoint::StateJob::Merge(StoreJob::Write(image)) => {
            format!("merge into segment {}", image.id())
        }
        checkpoint::StateJob::Store(StoreJob::Remove(ids))
        | checkpoint::StateJob::Merge(StoreJob::Remove(ids)) => format!("remove segments {ids:?}"),
        checkpoint::StateJob::Manifest(manifest) => {
            format!("write the manifest at index {}", manifest.index)
        }
        checkpoint::StateJob::History(record) => format!("save the history {}", record.stamp),
        checkpoint::StateJob::StartMarks(it) => format!("save the marks {:?}", it.marks),
        checkpoint::StateJob::Removal => "record the removal".to_owned(),
        checkpoint::StateJob::Hashes(_) => "save the hashes".to_owned(),
        checkpoint::StateJob::AdoptSnapshot => "adopt the received snapshot".to_owned(),
    }
}
