//! A cluster of one to seven members with disks, network, clients and an operator, in virtual time.
//!
//! Members run the server's own WAL, [`kvorum_member::core::Core`] and watch hub. A seeded scheduler picks
//! one action at a time: a state machine step, a disk job, a tick, a message, a client request or a fault.
//!
//! Client-visible behaviour is recorded in a [`RunHistory`] and checked after the run. Internal properties, such
//! as the WAL opening after a crash, are checked immediately.
//!
//! Each process start gets a unique boot number. Events carry it, so that they do not reach a restarted
//! process.

mod absences;
mod agreement;
mod backup;
mod client;
mod comeback;
mod damage;
mod digests;
mod drill;
mod explanations;
mod fault_injection;
mod faults;
mod forwarded_renewals;
mod guards;
mod hashes;
mod inputs;
mod joins;
mod liveness;
mod lost_quorum;
mod member;
mod network;
mod node;
mod operator;
mod pairs;
mod process;
mod quota;
mod recovery;
mod replicas;
mod rights;
mod run_config;
mod saved_changes;
mod shipping;
mod shortages;
mod stalls;
mod times;
mod traffic;
mod transfer;
mod trials;
mod upkeep;
mod users;
mod watcher;
mod wire;

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_member::cluster::MembershipChange;
use kvorum_member::core::{CoreInput, MemberComponent};
use kvorum_mvcc::watch;
use kvorum_proto::ids::{MemberId, Moment};
use kvorum_proto::raftpb::Message;

use crate::checkers::Violation;
use crate::event_log::EventLog;
use crate::history::{ClientResponse, RefusalReason, RunHistory};
use crate::random::SimRng;
use crate::workload::WorkloadKind;
use agreement::AgreedState;
pub(crate) use backup::export_backup_file;
use client::SimClient;
use damage::DamageState;
use digests::DigestChecker;
use drill::DrillState;
pub use drill::FaultDrill;
pub use faults::{FAULTS, FaultCoverage, WATCH_STORMS};
pub use inputs::CORE_INPUTS;
use joins::JoinState;
pub use node::DRIFT_MAX_PPM;
use node::{NodeIndex, SimNode};
use operator::OperatorState;
use process::{DiskJobOutput, MemberProcess, OperationId};
pub use process::{LOG_DIRECTORY, STATE_DIRECTORY};
use quota::QuotaRecoveryStep;
pub use run_config::{FaultIntensity, RunConfig, RunOptions, SingleFaultTrial};
use shipping::{Backups, BucketEvent};
use transfer::{SnapshotTransfer, TransferId};
use users::AuthAdministrator;
use watcher::WatchClient;

/// Event counts by name.
pub type EventCounts = BTreeMap<&'static str, u64>;

/// A simulated cluster and its environment.
pub struct Simulation {
    seed: u64,
    config: RunConfig,
    now: Moment,
    /// Scheduled events, ordered by time and then by insertion. Boxed, because the map shifts its values.
    events: BTreeMap<(Moment, u64), Box<SimEvent>>,
    events_scheduled: u64,
    nodes: Vec<SimNode>,
    /// The initial members.
    founders: Vec<MemberId>,
    /// The network links that are cut, and when each heals.
    cuts: BTreeMap<(NodeIndex, NodeIndex), Moment>,
    /// Lagging links: when the lag ends, and the extra delay.
    lags: BTreeMap<(NodeIndex, NodeIndex), (Moment, Duration)>,
    drill_state: DrillState,
    damage: DamageState,
    /// Snapshot transfers in progress.
    transfers: BTreeMap<TransferId, SnapshotTransfer>,
    transfers_begun: TransferId,
    backups: Backups,
    agreed: AgreedState,
    digests: DigestChecker,
    hash_audits: hashes::HashAudits,
    trials: trials::Trials,
    operator: OperatorState,
    joins: JoinState,
    users: AuthAdministrator,
    disturbances: u64,
    boots: u64,
    streams: u64,
    clients: Vec<SimClient>,
    watch_clients: Vec<WatchClient>,
    /// True in the final phase of a run, after workloads and fault injection have stopped.
    is_recovering: bool,
    /// Number of disk jobs started.
    jobs: u64,
    disk_work: (u64, u64),
    hanging_job: Option<u64>,
    scheduler_rng: SimRng,
    traffic_rng: SimRng,
    fault_rng: SimRng,
    network_rng: SimRng,
    upkeep_rng: SimRng,
    shortage_rng: SimRng,
    log: EventLog,
    history: RunHistory,
    counts: EventCounts,
    fault_coverage: FaultCoverage,
    requests_by_workload: EventCounts,
    /// Latest arrival time on each link, to detect reordering.
    arrivals: BTreeMap<(NodeIndex, NodeIndex), Moment>,
    tasks_run: u64,
    quota_recovery: QuotaRecoveryStep,
    violations: Vec<Violation>,
}

/// A scheduled event. Events addressed to a process that has exited are ignored.
enum SimEvent {
    Tick {
        boot: u64,
    },
    RunJob {
        boot: u64,
        lane: usize,
    },
    JobDone {
        boot: u64,
        lane: usize,
        done: DiskJobOutput,
    },
    /// A client sends its next request.
    SendRequest {
        client: usize,
    },
    /// A request reaches a member, from its client or from another member.
    RequestArrives {
        boot: u64,
        operation: OperationId,
        /// The follower that has passed the request on, if any.
        forwarded: Option<kvorum_member::consensus::FollowerTerm>,
    },
    /// A member serves a read whose read index is confirmed.
    Read {
        boot: u64,
        operation: OperationId,
    },
    ResponseArrives {
        operation: OperationId,
        result: Result<ClientResponse, RefusalReason>,
    },
    RequestTimeout {
        operation: OperationId,
    },
    StepWatchClient {
        client: usize,
    },
    WatchRequestArrives {
        boot: u64,
        request: watch::WatchHubInput,
    },
    WatchMessageArrives {
        client: usize,
        message: watch::EncodedWatchResponse,
    },
    Bucket(Box<BucketEvent>),
    InjectFault,
    /// Damages a member's checkpoint.
    Damage,
    /// A member has finished applying a batch, and may take the next.
    ApplyDone,
    /// Injects the next fault of a scripted fault sequence.
    Drill,
    /// Cuts all links of a member.
    Isolate {
        node_index: NodeIndex,
        length: Duration,
    },
    /// Transfers leadership, if the member still considers itself the leader.
    TransferLeadership {
        node_index: NodeIndex,
        to: MemberId,
    },
    /// The operator promotes or removes a member.
    Reconfigure {
        id: MemberId,
    },
    /// The operator asks a member to promote another one.
    Promote {
        node_index: NodeIndex,
        id: MemberId,
    },
    /// Cuts a flapping link again.
    Flap {
        link: (NodeIndex, NodeIndex),
        left: u32,
    },
    Start {
        node_index: NodeIndex,
    },
    /// Lifts a disk's capacity limit.
    FreeDisk {
        node_index: NodeIndex,
    },
    StepOperator,
    StepJoins,
    /// An administrator changes users or permissions.
    Administer,
    StepQuotaRecovery,
    LosePower {
        node_index: NodeIndex,
    },
    Kill {
        node_index: NodeIndex,
    },
    /// A peer's Raft message reaches a member.
    Deliver {
        to: NodeIndex,
        message: Box<Message>,
    },
    /// The transport reports an event, or a peer's answer arrives.
    Input {
        boot: u64,
        input: CoreInput,
    },
    /// A member that starts for the first time asks its peers whether it has run before.
    AskForRecords {
        boot: u64,
        since: Moment,
    },
    /// A restarted member compares its log with those of its peers.
    CompareLogs {
        boot: u64,
        since: Moment,
    },
    /// The next chunk of a snapshot reaches its receiver.
    SnapshotChunk {
        transfer: TransferId,
    },
    /// The receiver loads or persists a fully received snapshot.
    LoadSnapshot {
        transfer: TransferId,
    },
    /// The receiver of a snapshot notices the broken connection.
    TransferBroken {
        boot: u64,
        transfer: TransferId,
    },
    /// The receiver checks whether a snapshot transfer has stalled.
    TransferTimeout {
        boot: u64,
        transfer: TransferId,
    },
    StopRemoved {
        node_index: NodeIndex,
    },
}

/// Work that a member can do immediately.
#[derive(Clone, Copy, Debug)]
enum MemberTask {
    Machine(MemberComponent),
    /// The watch hub processes an input.
    Hub,
    /// The watch hub reads history for lagging watchers.
    HubPoll,
}

impl Simulation {
    /// Creates the simulation for a seed.
    #[must_use]
    pub fn new(seed: u64, options: &RunOptions, keeps_lines: bool) -> Self {
        let root = SimRng::new(seed);
        let config = RunConfig::generate(&mut root.derive_rng("mix"), options);
        let mut world = Self::with_config(seed, seed, config, keeps_lines);
        world.schedule_next_fault();
        world
    }

    /// Creates the simulation for a single-fault trial.
    #[must_use]
    pub fn for_trial(trial: SingleFaultTrial, keeps_lines: bool) -> Self {
        let mut world = Self::with_config(
            trial.seed,
            trial.crash_seed,
            RunConfig::for_trial(),
            keeps_lines,
        );
        if let Some((call, fault)) = trial.call {
            world.nodes[0].disk.schedule_fault(call, fault);
        }
        world.hanging_job = trial.hanging_job;
        // Kill the process once, so that the history includes a WAL replay.
        world.schedule_next_fault();
        world
    }

    /// `crash_seed` decides which unsynced bytes survive a power loss.
    fn with_config(seed: u64, crash_seed: u64, config: RunConfig, keeps_lines: bool) -> Self {
        let founders: Vec<_> = (1..=u64::from(config.members)).map(MemberId).collect();
        let root = SimRng::new(seed);
        let crash_seed = SimRng::new(crash_seed);
        let node = |id: &MemberId| SimNode::new(*id, &root, &crash_seed, false);
        let nodes = founders.iter().map(node).collect();
        let mut traffic = root.derive_rng("traffic");
        let mut history = RunHistory::default();
        let watch_clients = (0..config.watch_clients)
            .map(|_| {
                let storms = config.has_random_faults && traffic.chance(1, 6);
                WatchClient::with_random_watchers(storms, &mut traffic, &mut history)
            })
            .collect();
        let clients = (0..).zip(&config.workloads);
        let clients = clients.map(|(name, kind)| SimClient::new(name, *kind, config.value_bytes));
        let mut clients: Vec<SimClient> = clients.collect();
        // The last client only sends the simulator's own requests.
        let mut admin_client = SimClient::new(
            clients.len() as u32,
            WorkloadKind::Registers,
            config.value_bytes,
        );
        admin_client.runs_workload = false;
        clients.push(admin_client);
        let mut world = Self {
            seed,
            now: Moment::default(),
            events: BTreeMap::new(),
            events_scheduled: 0,
            nodes,
            founders,
            cuts: BTreeMap::new(),
            lags: BTreeMap::new(),
            drill_state: DrillState::new(root.derive_rng("drill")),
            damage: DamageState::new(root.derive_rng("damage")),
            transfers: BTreeMap::new(),
            transfers_begun: 0,
            backups: Backups::new(root.derive_rng("bucket"), &config),
            agreed: AgreedState::default(),
            digests: DigestChecker::default(),
            hash_audits: hashes::HashAudits::new(),
            trials: trials::Trials::new(),
            operator: OperatorState::default(),
            joins: JoinState::new(root.derive_rng("joins")),
            users: AuthAdministrator::new(root.derive_rng("users")),
            disturbances: 0,
            boots: 0,
            streams: 0,
            clients,
            watch_clients,
            is_recovering: false,
            jobs: 0,
            disk_work: (0, 0),
            hanging_job: None,
            scheduler_rng: root.derive_rng("schedule"),
            traffic_rng: traffic,
            fault_rng: root.derive_rng("weather"),
            network_rng: root.derive_rng("network"),
            upkeep_rng: root.derive_rng("upkeep"),
            shortage_rng: root.derive_rng("shortages"),
            log: EventLog::new(keeps_lines),
            history,
            counts: EventCounts::new(),
            fault_coverage: FaultCoverage::new(),
            requests_by_workload: EventCounts::new(),
            arrivals: BTreeMap::new(),
            tasks_run: 0,
            quota_recovery: QuotaRecoveryStep::default(),
            violations: Vec::new(),
            config,
        };
        world.log.write_line(world.now, || {
            format!("running seed {seed} with {:?}", world.config)
        });
        world.schedule_initial_events();
        world
    }

    /// Runs workloads and faults, then recovery and the final checks.
    pub fn run(&mut self) {
        let end = self.now + self.config.length;
        if self.config.drill.is_some_and(FaultDrill::has_deadlines) {
            self.run_liveness_drill(end);
        }
        if self.is_drill_active(FaultDrill::Absences) {
            self.run_absences_drill();
        }
        if self.config.loses_quorum {
            self.run_until(self.now + self.config.length * 2 / 5);
            self.lose_quorum_and_recover();
        }
        self.run_until(end);
        self.recover_and_verify();
    }

    /// Returns the event log.
    #[must_use]
    pub fn log_lines(&self) -> &[String] {
        self.log.lines()
    }

    /// Returns the numbers of disk calls and disk jobs before recovery began.
    #[must_use]
    pub fn disk_call_and_job_counts(&self) -> (u64, u64) {
        self.disk_work
    }

    /// Returns the recorded history.
    #[must_use]
    pub fn history(&self) -> &RunHistory {
        &self.history
    }

    /// Returns the violations detected during the run.
    #[must_use]
    pub fn violations(&self) -> &[Violation] {
        &self.violations
    }

    /// Returns how often each fault hit a pending request of each workload.
    #[must_use]
    pub fn fault_coverage(&self) -> &FaultCoverage {
        &self.fault_coverage
    }

    /// Returns the number of requests sent by each workload.
    #[must_use]
    pub fn requests_by_workload(&self) -> &EventCounts {
        &self.requests_by_workload
    }

    /// Returns all event counts, including those of the disks.
    #[must_use]
    pub fn event_counts(&self) -> EventCounts {
        let mut counts = self.counts.clone();
        for node in &self.nodes {
            let disk = node.disk.fault_counts();
            let more = [
                ("power losses", disk.crashes),
                (
                    "disk calls failed",
                    disk.failed_reads + disk.failed_syncs + disk.failed_writes,
                ),
                ("disk reads failed", disk.failed_reads),
                ("syncs failed", disk.failed_syncs),
                ("writes failed", disk.failed_writes),
                ("syncs ignored", disk.ignored_syncs),
                ("disk calls refused by a full disk", disk.full),
                ("sectors lost", disk.sectors_lost),
                ("sectors kept", disk.sectors_kept),
                ("files torn", disk.files_torn),
                ("directory changes lost", disk.names_lost),
            ];
            for (what, times) in more {
                *counts.entry(what).or_default() += times;
            }
        }
        let more = [
            ("revisions", self.history.published.len() as u64),
            ("virtual seconds", self.now.0.as_secs()),
            (
                "fragmented watch messages",
                self.watch_clients.iter().map(|it| it.assembled).sum(),
            ),
        ];
        for (what, times) in more {
            *counts.entry(what).or_default() += times;
        }
        counts
    }

    fn schedule_initial_events(&mut self) {
        match self.nodes.len() {
            1 => self.count_event("single-member clusters"),
            7 => self.count_event("seven-member clusters"),
            _ => {}
        }
        for node_index in 0..self.nodes.len() {
            self.nodes[node_index].is_launched = true;
            self.schedule(Duration::ZERO, SimEvent::Start { node_index });
        }
        self.start_joins();
        if self.config.has_operator {
            self.schedule_operator_step();
        }
        if self.config.has_users {
            self.schedule(Duration::ZERO, SimEvent::Administer);
        }
        self.schedule_drill_step();
        self.schedule_damage();
        if self.config.quota_bytes.is_some() {
            self.schedule_quota_recovery();
        }
        for client in 0..self.clients.len() {
            self.schedule_next_request(client);
        }
        for client in 0..self.watch_clients.len() {
            self.schedule(
                Duration::from_millis(1),
                SimEvent::StepWatchClient { client },
            );
        }
    }

    fn run_until(&mut self, end: Moment) {
        while self.now < end && self.violations.is_empty() {
            self.step(end);
        }
    }

    /// Runs one ready member task, or else advances to the next timer deadline or scheduled event.
    fn step(&mut self, end: Moment) {
        let is_due = self
            .events
            .first_key_value()
            .is_some_and(|((at, _), _)| *at <= self.now);
        if (!is_due || self.scheduler_rng.chance(1, 2))
            && let Some((node_index, task)) = self.pick_ready_task()
        {
            // Members run in parallel, so a step takes less time in a larger cluster.
            let micros = 60 / self.nodes.len() as u64;
            self.now =
                self.now + Duration::from_micros(self.scheduler_rng.between(1, micros.max(1)));
            self.maybe_pause_process(node_index);
            return self.run_member_task(node_index, task);
        }
        let deadline = self.next_deadline();
        let next = self.events.first_key_value().map(|((at, _), _)| *at);
        if let Some(deadline) = deadline.filter(|deadline| next.is_none_or(|at| *deadline < at)) {
            self.now = self.now.max(deadline);
            return;
        }
        match self.events.pop_first() {
            Some(((at, _), event)) => {
                self.now = self.now.max(at);
                self.handle_event(*event);
                self.check_warnings(None);
            }
            None => self.now = end,
        }
    }

    /// Returns the earliest timer deadline of any member, in simulation time.
    fn next_deadline(&self) -> Option<Moment> {
        let of_node = |node: &SimNode| {
            let shown = node.process.as_ref().and_then(MemberProcess::deadline)?;
            Some(node.clock.to_simulation_time(shown).max(node.paused_until))
        };
        self.nodes.iter().filter_map(of_node).min()
    }

    fn pick_ready_task(&mut self) -> Option<(NodeIndex, MemberTask)> {
        let count = self.nodes.len();
        let first = self.scheduler_rng.below(count as u64) as usize;
        let mut tasks = Vec::new();
        for step in 0..count {
            let node_index = (first + step) % count;
            self.collect_ready_tasks(node_index, &mut tasks);
            if !tasks.is_empty() {
                return Some((node_index, *self.scheduler_rng.pick(&tasks)));
            }
        }
        None
    }

    fn collect_ready_tasks(&self, node_index: NodeIndex, tasks: &mut Vec<MemberTask>) {
        let node = &self.nodes[node_index];
        let Some(process) = node
            .process
            .as_ref()
            .filter(|_| node.paused_until <= self.now)
        else {
            return;
        };
        let now = node.clock.to_local_time(self.now);
        let ready = process.core.ready_machines(now);
        let waits = |machine: &MemberComponent| {
            *machine == MemberComponent::Compaction && process.compacts_at > now
        };
        let ready =
            ready.filter(|machine| !waits(machine) && !self.is_stalled(node_index, *machine));
        tasks.extend(ready.map(MemberTask::Machine));
        if let Some(hub) = &process.hub {
            let ticks = hub.next_deadline().is_some_and(|deadline| deadline <= now);
            if ticks || !process.hub_inputs.is_empty() {
                tasks.push(MemberTask::Hub);
            }
            if hub.has_catch_up_work() {
                tasks.push(MemberTask::HubPoll);
            }
        }
    }

    /// Returns the member that must be unpaused to handle this event.
    fn event_recipient(&self, event: &SimEvent) -> Option<NodeIndex> {
        match event {
            SimEvent::Tick { boot }
            | SimEvent::RunJob { boot, .. }
            | SimEvent::JobDone { boot, .. }
            | SimEvent::RequestArrives { boot, .. }
            | SimEvent::Read { boot, .. }
            | SimEvent::WatchRequestArrives { boot, .. }
            | SimEvent::Input { boot, .. }
            | SimEvent::AskForRecords { boot, .. }
            | SimEvent::CompareLogs { boot, .. }
            | SimEvent::TransferBroken { boot, .. }
            | SimEvent::TransferTimeout { boot, .. } => self.node_index_by_boot(*boot),
            SimEvent::Deliver { to, .. } => Some(*to),
            SimEvent::SnapshotChunk { transfer } | SimEvent::LoadSnapshot { transfer } => {
                self.transfer_receiver(*transfer)
            }
            _ => None,
        }
    }

    fn handle_event(&mut self, event: SimEvent) {
        let until = self
            .event_recipient(&event)
            .map(|node_index| &self.nodes[node_index]);
        if let Some(until) = until.map(|node| node.paused_until)
            && until > self.now
        {
            return self.schedule_at(until, event);
        }
        match event {
            SimEvent::Tick { boot } => self.tick(boot),
            SimEvent::RunJob { boot, lane } => self.run_disk_job(boot, lane),
            SimEvent::JobDone { boot, lane, done } => self.on_disk_job_done(boot, lane, done),
            SimEvent::SendRequest { client } => self.send_next_request(client),
            SimEvent::RequestArrives {
                boot,
                operation,
                forwarded,
            } => self.handle_request(boot, operation, forwarded),
            SimEvent::Read { boot, operation } => self.execute_read(boot, operation),
            SimEvent::ResponseArrives { operation, result } => {
                self.deliver_response(operation, result);
            }
            SimEvent::RequestTimeout { operation } => self.abandon_request(operation),
            SimEvent::StepWatchClient { client } => self.step_watch_client(client),
            SimEvent::WatchRequestArrives { boot, request } => {
                self.deliver_watch_request(boot, request);
            }
            SimEvent::WatchMessageArrives { client, message } => {
                self.deliver_watch_message(client, &message);
            }
            SimEvent::Bucket(event) => self.handle_bucket_event(*event),
            SimEvent::InjectFault => self.inject_random_fault(),
            SimEvent::Damage => self.damage_random_member(),
            SimEvent::ApplyDone => {}
            SimEvent::Drill => self.run_drill_step(),
            SimEvent::Isolate { node_index, length } => self.isolate_member(node_index, length),
            SimEvent::TransferLeadership { .. }
            | SimEvent::Promote { .. }
            | SimEvent::Reconfigure { .. }
                if self.is_recovering => {}
            SimEvent::TransferLeadership { node_index, to } => {
                if self.is_leader(node_index) {
                    self.transfer_leadership(node_index, to);
                }
            }
            SimEvent::Reconfigure { id } => self.promote_learner_or_remove_voter(id),
            SimEvent::Promote { node_index, id } => {
                self.propose_membership_change(
                    node_index,
                    &MembershipChange::Promote(id),
                    "learners promoted",
                );
            }
            SimEvent::Flap { link, left } => self.flap_link(link, left),
            SimEvent::Start { node_index } => self.start_member(node_index),
            SimEvent::FreeDisk { node_index } => {
                self.nodes[node_index].disk.set_capacity(u64::MAX);
                self.log.write_line(self.now, || {
                    format!("member {node_index}: disk space freed")
                });
            }
            SimEvent::StepOperator => self.run_operator_step(),
            SimEvent::StepJoins => self.step_joins(),
            SimEvent::Administer => self.propose_auth_changes(),
            SimEvent::StepQuotaRecovery => self.run_quota_recovery_step(),
            SimEvent::LosePower { node_index } => self.cut_power(node_index),
            SimEvent::Kill { node_index } => self.kill_with_reason(node_index, "killed"),
            SimEvent::Deliver { to, message } => self.deliver_peer_message(to, message),
            SimEvent::Input { boot, input } => self.send_to_core(boot, input),
            SimEvent::AskForRecords { boot, since } => self.ask_for_records(boot, since),
            SimEvent::CompareLogs { boot, since } => self.compare_logs(boot, since),
            SimEvent::SnapshotChunk { transfer } => self.send_next_chunk(transfer),
            SimEvent::LoadSnapshot { transfer } => self.load_or_persist_received_snapshot(transfer),
            SimEvent::TransferTimeout { boot, transfer } => {
                self.abort_transfer_if_stalled(boot, transfer);
            }
            SimEvent::TransferBroken { boot, transfer } => self.on_transfer_broken(boot, transfer),
            SimEvent::StopRemoved { node_index } => self.stop_removed_member(node_index),
        }
    }

    fn send_to_core(&mut self, boot: u64, input: CoreInput) {
        if let Some(process) = self.process_by_boot(boot) {
            process.input(input);
        }
    }

    fn schedule(&mut self, delay: Duration, event: SimEvent) {
        self.schedule_at(self.now + delay, event);
    }

    fn schedule_at(&mut self, at: Moment, event: SimEvent) {
        self.events_scheduled += 1;
        self.events
            .insert((at, self.events_scheduled), event.into());
    }

    fn process_by_boot(&mut self, boot: u64) -> Option<&mut MemberProcess> {
        let node_index = self.node_index_by_boot(boot)?;
        self.nodes[node_index].process.as_mut()
    }

    fn running(&self, boot: u64) -> Option<(NodeIndex, &MemberProcess)> {
        let node_index = self.node_index_by_boot(boot)?;
        Some((node_index, self.nodes[node_index].process.as_ref()?))
    }

    /// Finds the node whose process has this boot number; `None` if that process has exited.
    fn node_index_by_boot(&self, boot: u64) -> Option<NodeIndex> {
        let is_it = |process: &MemberProcess| process.boot == boot;
        self.nodes
            .iter()
            .position(|node| node.process.as_ref().is_some_and(is_it))
    }

    fn count_event(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    fn report_violation(&mut self, property: &'static str, details: String) {
        self.log
            .write_line(self.now, || format!("VIOLATED {property}: {details}"));
        self.violations.push(Violation { property, details });
    }
}
