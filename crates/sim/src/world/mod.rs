//! A cluster of one to seven members with disks, network, clients and an operator, in virtual time.
//!
//! Members run the server's own WAL, [`kvorum_member::core::Core`] and watch hub. A seeded scheduler picks
//! one action at a time: a state machine step, a disk job, a tick, a message, a client request or a fault.
//!
//! Client-visible behaviour is recorded in a [`History`] and checked after the run. Internal properties, such
//! as the WAL opening after a crash, are checked immediately.
//!
//! Each process start gets a unique boot number. Events carry it, so that they do not reach a restarted
//! process.

mod agreed;
mod backup;
mod client;
mod comeback;
mod digests;
mod disturb;
mod drill;
mod faults;
mod member;
mod mix;
mod network;
mod node;
mod operator;
mod process;
mod quota;
mod rest;
mod rights;
mod traffic;
mod transfer;
mod users;
mod watcher;
mod wire;

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_member::cluster::Change;
use kvorum_member::consensus::SnapshotNumber;
use kvorum_member::core::{Input, Machine};
use kvorum_mvcc::watch;
use kvorum_proto::ids::{MemberId, Moment};
use kvorum_proto::raftpb::Message;

use crate::checkers::Violation;
use crate::event_log::EventLog;
use crate::history::{History, Refusal, Reply};
use crate::random::Random;
use crate::workload::Kind;
use agreed::Agreed;
use client::Client;
use digests::Digests;
pub use drill::Drill;
use drill::Drilling;
pub use faults::{FAULTS, Pairs, STORMS};
pub use mix::{Cut, Mix, Trial, Weather};
pub use node::DRIFT_MAX_PPM;
use node::{Node, Place};
use operator::Operator;
use process::{DiskDone, OperationId, Process};
pub use process::{LOG_DIRECTORY, STATE_DIRECTORY};
use quota::Cleaning;
use transfer::{Transfer, TransferId};
use users::Users;
use watcher::WatchClient;

/// Event counts by name.
pub type Counts = BTreeMap<&'static str, u64>;

/// A simulated cluster and its environment.
pub struct World {
    seed: u64,
    mix: Mix,
    now: Moment,
    /// Scheduled events, ordered by time and then by insertion.
    events: BTreeMap<(Moment, u64), Event>,
    planned: u64,
    nodes: Vec<Node>,
    /// The initial members.
    founders: Vec<MemberId>,
    /// Cut links, and when each heals.
    cuts: BTreeMap<(Place, Place), Moment>,
    /// Lagging links: when the lag ends, and the extra delay.
    lags: BTreeMap<(Place, Place), (Moment, Duration)>,
    drilling: Drilling,
    /// Snapshot transfers in progress.
    transfers: BTreeMap<TransferId, Transfer>,
    transfers_begun: TransferId,
    agreed: Agreed,
    digests: Digests,
    operator: Operator,
    users: Users,
    disturbances: u64,
    boots: u64,
    streams: u64,
    clients: Vec<Client>,
    watch_clients: Vec<WatchClient>,
    /// Workloads and fault injection have stopped.
    is_resting: bool,
    /// Number of disk jobs started.
    jobs: u64,
    disk_work: (u64, u64),
    hanging_job: Option<u64>,
    schedule: Random,
    traffic: Random,
    weather: Random,
    network: Random,
    log: EventLog,
    history: History,
    counts: Counts,
    pairs: Pairs,
    by_workload: Counts,
    /// Latest arrival time on each link, to detect reordering.
    arrivals: BTreeMap<(Place, Place), Moment>,
    turns: u64,
    cleaning: Cleaning,
    violations: Vec<Violation>,
}

/// A scheduled event. Events addressed to a process that has exited are ignored.
enum Event {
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
        done: DiskDone,
    },
    /// A client sends its next request.
    Act {
        client: usize,
    },
    /// A request reaches a member, from its client or from another member.
    Arrive {
        boot: u64,
        operation: OperationId,
        forwarded: bool,
    },
    /// The member answers a confirmed read.
    Read {
        boot: u64,
        operation: OperationId,
    },
    Answer {
        operation: OperationId,
        result: Result<Reply, Refusal>,
    },
    GiveUp {
        operation: OperationId,
    },
    WatchAct {
        client: usize,
    },
    ToHub {
        boot: u64,
        request: watch::Input,
    },
    Message {
        client: usize,
        message: watch::Message,
    },
    Disturb,
    /// The next fault of a drill.
    Drill,
    /// Cuts all links of a member.
    CutOff {
        place: Place,
        length: Duration,
    },
    /// Ignored unless the member still considers itself the leader.
    HandOver {
        place: Place,
        to: MemberId,
    },
    /// The operator promotes or removes a member.
    Reconfigure {
        id: MemberId,
    },
    /// The operator asks a member to promote another one.
    Promote {
        place: Place,
        id: MemberId,
    },
    /// Cuts a flapping link again.
    Flap {
        link: (Place, Place),
        left: u32,
    },
    Start {
        place: Place,
    },
    /// Lifts a disk's capacity limit.
    FreeDisk {
        place: Place,
    },
    Operate,
    /// An administrator changes users or permissions.
    Administer,
    Clean,
    LosePower {
        place: Place,
    },
    Kill {
        place: Place,
    },
    /// A message reaches a member.
    Deliver {
        to: Place,
        message: Box<Message>,
    },
    /// The transport reports that it could not send a message.
    Unreachable {
        boot: u64,
        peer: MemberId,
    },
    /// The transport reports that a peer closed its connections.
    Closed {
        boot: u64,
        peer: MemberId,
    },
    /// The next chunk of a snapshot reaches its receiver.
    Piece {
        transfer: TransferId,
    },
    /// The receiver takes the next step with a complete snapshot.
    TakeIn {
        transfer: TransferId,
    },
    /// The receiver of a snapshot notices the broken connection.
    TransferBroken {
        boot: u64,
        transfer: TransferId,
    },
    /// The receiver checks whether a transfer has stalled.
    Silence {
        boot: u64,
        transfer: TransferId,
    },
    /// The sender learns the result of a transfer.
    SnapshotSent {
        boot: u64,
        number: SnapshotNumber,
        received: bool,
    },
    /// A member learns from a peer that it was removed.
    TurnedAway {
        place: Place,
    },
}

/// Work that a member can do immediately.
#[derive(Clone, Copy, Debug)]
enum Turn {
    Machine(Machine),
    /// The watch hub processes an input.
    Hub,
    /// The watch hub reads history for lagging watchers.
    HubPoll,
}

impl World {
    /// Creates the simulation for a seed.
    #[must_use]
    pub fn new(seed: u64, options: &Cut, keeps_lines: bool) -> Self {
        let root = Random::new(seed);
        let config = Mix::draw(&mut root.split("mix"), options);
        let mut world = Self::with(seed, seed, config, keeps_lines);
        world.plan_disturbance();
        world
    }

    /// Creates the simulation for a single-fault trial.
    #[must_use]
    pub fn of_trial(trial: Trial, keeps_lines: bool) -> Self {
        let mut world = Self::with(trial.seed, trial.luck, Mix::trial(), keeps_lines);
        if let Some((call, fault)) = trial.call {
            world.nodes[0].disk.plan(call, fault);
        }
        world.hanging_job = trial.hanging_job;
        // One kill, so that the history includes a WAL replay.
        world.plan_disturbance();
        world
    }

    /// `crash_seed` decides which unsynced bytes survive a power loss.
    fn with(seed: u64, crash_seed: u64, config: Mix, keeps_lines: bool) -> Self {
        let founders: Vec<_> = (1..=u64::from(config.members)).map(MemberId).collect();
        let root = Random::new(seed);
        let crash_seed = Random::new(crash_seed);
        let node = |id: &MemberId| Node::new(*id, &root, &crash_seed, false);
        let nodes = founders.iter().map(node).collect();
        let mut traffic = root.split("traffic");
        let mut history = History::default();
        let watch_clients = (0..config.watch_clients)
            .map(|_| {
                let storms = config.disturbs && traffic.chance(1, 6);
                WatchClient::draw(storms, &mut traffic, &mut history)
            })
            .collect();
        let clients = (0..).zip(&config.workloads);
        let clients = clients.map(|(name, kind)| Client::new(name, *kind, config.value_bytes));
        let mut clients: Vec<Client> = clients.collect();
        // The last client only sends the simulator's own requests.
        let mut admin_client = Client::new(clients.len() as u32, Kind::Registers, config.value_bytes);
        admin_client.acts = false;
        clients.push(admin_client);
        let mut world = Self {
            seed,
            now: Moment::default(),
            events: BTreeMap::new(),
            planned: 0,
            nodes,
            founders,
            cuts: BTreeMap::new(),
            lags: BTreeMap::new(),
            drilling: Drilling::new(root.split("drill")),
            transfers: BTreeMap::new(),
            transfers_begun: 0,
            agreed: Agreed::default(),
            digests: Digests::default(),
            operator: Operator::default(),
            users: Users::new(root.split("users")),
            disturbances: 0,
            boots: 0,
            streams: 0,
            clients,
            watch_clients,
            is_resting: false,
            jobs: 0,
            disk_work: (0, 0),
            hanging_job: None,
            schedule: root.split("schedule"),
            traffic,
            weather: root.split("weather"),
            network: root.split("network"),
            log: EventLog::new(keeps_lines),
            history,
            counts: Counts::new(),
            pairs: Pairs::new(),
            by_workload: Counts::new(),
            arrivals: BTreeMap::new(),
            turns: 0,
            cleaning: Cleaning::default(),
            violations: Vec::new(),
            mix: config,
        };
        world
            .log
            .line(world.now, || format!("seed {seed}, {:?}", world.mix));
        world.begin();
        world
    }

    /// Runs workloads and faults, then recovery and the final checks.
    pub fn run(&mut self) {
        let end = self.now + self.mix.length;
        self.run_until(end);
        self.rest();
    }

    /// Returns the event log.
    #[must_use]
    pub fn lines(&self) -> &[String] {
        self.log.lines()
    }

    /// Returns the numbers of disk calls and disk jobs before recovery began.
    #[must_use]
    pub fn disk_work_before_rest(&self) -> (u64, u64) {
        self.disk_work
    }

    /// Returns the recorded history.
    #[must_use]
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Returns the violations detected during the run.
    #[must_use]
    pub fn violations(&self) -> &[Violation] {
        &self.violations
    }

    /// Returns how often each fault hit a pending request of each workload.
    #[must_use]
    pub fn pairs(&self) -> &Pairs {
        &self.pairs
    }

    /// Returns the number of requests sent by each workload.
    #[must_use]
    pub fn by_workload(&self) -> &Counts {
        &self.by_workload
    }

    /// Returns all event counts, including those of the disks.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let mut counts = self.counts.clone();
        for node in &self.nodes {
            let disk = node.disk.counts();
            let more = [
                ("power losses", disk.crashes),
                (
                    "disk calls failed",
                    disk.failed_reads + disk.failed_syncs + disk.failed_writes,
                ),
                ("disk reads failed", disk.failed_reads),
                ("syncs failed", disk.failed_syncs),
                ("writes failed", disk.failed_writes),
                ("syncs ignored", disk.lies),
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

    fn begin(&mut self) {
        match self.nodes.len() {
            1 => self.count("single-member clusters"),
            7 => self.count("seven-member clusters"),
            _ => {}
        }
        for node_index in 0..self.nodes.len() {
            self.nodes[node_index].is_called = true;
            self.plan(Duration::ZERO, Event::Start { place: node_index });
        }
        if self.mix.operates {
            self.plan_operation();
        }
        if self.mix.has_users {
            self.plan(Duration::ZERO, Event::Administer);
        }
        self.plan_drill();
        if self.mix.quota_bytes.is_some() {
            self.plan_cleaning();
        }
        for client in 0..self.clients.len() {
            self.plan_act(client);
        }
        for client in 0..self.watch_clients.len() {
            self.plan(Duration::from_millis(1), Event::WatchAct { client });
        }
    }

    fn run_until(&mut self, end: Moment) {
        while self.now < end && self.violations.is_empty() {
            self.step(end);
        }
    }

    /// One step of the scheduler.
    fn step(&mut self, end: Moment) {
        let is_due = self
            .events
            .first_key_value()
            .is_some_and(|((at, _), _)| *at <= self.now);
        if (!is_due || self.schedule.chance(1, 2))
            && let Some((node_index, task)) = self.pick_turn()
        {
            // Members run in parallel, so a step takes less time in a larger cluster.
            let micros = 60 / self.nodes.len() as u64;
            self.now = self.now + Duration::from_micros(self.schedule.between(1, micros.max(1)));
            self.stall(node_index);
            return self.take_turn(node_index, task);
        }
        let deadline = self.deadline();
        let next = self.events.first_key_value().map(|((at, _), _)| *at);
        if let Some(deadline) = deadline.filter(|deadline| next.is_none_or(|at| *deadline < at)) {
            self.now = self.now.max(deadline);
            return;
        }
        match self.events.pop_first() {
            Some(((at, _), event)) => {
                self.now = self.now.max(at);
                self.happen(event);
            }
            None => self.now = end,
        }
    }

    /// Returns the earliest timer deadline of any member, in simulation time.
    fn deadline(&self) -> Option<Moment> {
        let of_node = |node: &Node| {
            let shown = node.process.as_ref().and_then(Process::deadline)?;
            Some(node.clock.when(shown).max(node.paused_until))
        };
        self.nodes.iter().filter_map(of_node).min()
    }

    fn pick_turn(&mut self) -> Option<(Place, Turn)> {
        let count = self.nodes.len();
        let first = self.schedule.below(count as u64) as usize;
        let mut tasks = Vec::new();
        for step in 0..count {
            let node_index = (first + step) % count;
            self.turns(node_index, &mut tasks);
            if !tasks.is_empty() {
                return Some((node_index, *self.schedule.pick(&tasks)));
            }
        }
        None
    }

    fn turns(&self, node_index: Place, tasks: &mut Vec<Turn>) {
        let node = &self.nodes[node_index];
        let Some(process) = node
            .process
            .as_ref()
            .filter(|_| node.paused_until <= self.now)
        else {
            return;
        };
        let now = node.clock.shows(self.now);
        let ready = process.core.ready(now);
        let waits =
            |machine: &Machine| *machine == Machine::Compaction && process.compacts_at > now;
        let ready = ready.filter(|machine| !waits(machine) && !self.is_stalled(node_index, *machine));
        tasks.extend(ready.map(Turn::Machine));
        if let Some(hub) = &process.hub {
            let ticks = hub.next_deadline().is_some_and(|deadline| deadline <= now);
            if ticks || !process.hub_inputs.is_empty() {
                tasks.push(Turn::Hub);
            }
            if hub.has_work() {
                tasks.push(Turn::HubPoll);
            }
        }
    }

    /// Returns the member that must be unpaused to handle this event.
    fn taker(&self, event: &Event) -> Option<Place> {
        match event {
            Event::Tick { boot }
            | Event::RunJob { boot, .. }
            | Event::JobDone { boot, .. }
            | Event::Arrive { boot, .. }
            | Event::Read { boot, .. }
            | Event::ToHub { boot, .. }
            | Event::Unreachable { boot, .. }
            | Event::Closed { boot, .. }
            | Event::TransferBroken { boot, .. }
            | Event::Silence { boot, .. }
            | Event::SnapshotSent { boot, .. } => self.place_of_boot(*boot),
            Event::Deliver { to, .. } => Some(*to),
            Event::Piece { transfer } | Event::TakeIn { transfer } => self.receiver_of(*transfer),
            _ => None,
        }
    }

    fn happen(&mut self, event: Event) {
        let until = self.taker(&event).map(|node_index| &self.nodes[node_index]);
        if let Some(until) = until.map(|node| node.paused_until)
            && until > self.now
        {
            return self.plan_at(until, event);
        }
        match event {
            Event::Tick { boot } => self.tick(boot),
            Event::RunJob { boot, lane } => self.run_job(boot, lane),
            Event::JobDone { boot, lane, done } => self.job_done(boot, lane, done),
            Event::Act { client } => self.act(client),
            Event::Arrive {
                boot,
                operation,
                forwarded,
            } => self.arrive(boot, operation, forwarded),
            Event::Read { boot, operation } => self.read(boot, operation),
            Event::Answer { operation, result } => self.answered(operation, result),
            Event::GiveUp { operation } => self.give_up(operation),
            Event::WatchAct { client } => self.watch_act(client),
            Event::ToHub { boot, request } => self.reach_hub(boot, request),
            Event::Message { client, message } => self.message(client, &message),
            Event::Disturb => self.disturb(),
            Event::Drill => self.drill(),
            Event::CutOff { place: node_index, length } => self.cut_off(node_index, length),
            Event::HandOver { .. } | Event::Promote { .. } | Event::Reconfigure { .. }
                if self.is_resting => {}
            Event::HandOver { place: node_index, to } => {
                if self.leads(node_index) {
                    self.hand_lead_over(node_index, to);
                }
            }
            Event::Reconfigure { id } => self.reconfigure(id),
            Event::Promote { place: node_index, id } => {
                self.propose_change(node_index, &Change::Promote(id), "learners promoted");
            }
            Event::Flap { link, left } => self.flap(link, left),
            Event::Start { place: node_index } => self.start(node_index),
            Event::FreeDisk { place: node_index } => {
                self.nodes[node_index].disk.set_capacity(u64::MAX);
                self.log.line(self.now, || {
                    format!("member {node_index}: disk space freed")
                });
            }
            Event::Operate => self.operate(),
            Event::Administer => self.administer(),
            Event::Clean => self.clean(),
            Event::LosePower { place: node_index } => self.cut_power(node_index),
            Event::Kill { place: node_index } => self.kill_for(node_index, "killed"),
            Event::Deliver { to, message } => self.deliver(to, message),
            Event::Unreachable { boot, peer } => self.tell(boot, Input::Unreachable(peer)),
            Event::Closed { boot, peer } => self.tell(boot, Input::Closed(peer)),
            Event::Piece { transfer } => self.piece(transfer),
            Event::TakeIn { transfer } => self.take_in(transfer),
            Event::Silence { boot, transfer } => self.silence(boot, transfer),
            Event::TransferBroken { boot, transfer } => self.transfer_broken(boot, transfer),
            Event::SnapshotSent {
                boot,
                number,
                received,
            } => self.tell(boot, Input::SnapshotSent { number, received }),
            Event::TurnedAway { place: node_index } => self.retire(node_index),
        }
    }

    fn tell(&mut self, boot: u64, input: Input) {
        if let Some(process) = self.process_of(boot) {
            process.core.input(input);
        }
    }

    fn plan(&mut self, delay: Duration, event: Event) {
        self.plan_at(self.now + delay, event);
    }

    fn plan_at(&mut self, at: Moment, event: Event) {
        self.planned += 1;
        self.events.insert((at, self.planned), event);
    }

    fn process_of(&mut self, boot: u64) -> Option<&mut Process> {
        let node_index = self.place_of_boot(boot)?;
        self.nodes[node_index].process.as_mut()
    }

    /// Returns `None` if that process has exited.
    fn place_of_boot(&self, boot: u64) -> Option<Place> {
        let is_it = |process: &Process| process.boot == boot;
        self.nodes
            .iter()
            .position(|node| node.process.as_ref().is_some_and(is_it))
    }

    fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    fn violated(&mut self, property: &'static str, details: String) {
        self.log
            .line(self.now, || format!("VIOLATED {property}: {details}"));
        self.violations.push(Violation { property, story: details });
    }
}
