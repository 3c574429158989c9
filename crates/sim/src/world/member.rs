//! Steps a member's state machines and handles their outputs.

use std::time::Duration;

use kvorum_member::apply::{Effect, ReadView, RequestError, Response};
use kvorum_member::checkpoint;
use kvorum_member::core::{Input, Machine, Output};
use kvorum_member::lease;
use kvorum_mvcc::{HistoryBounds, StoreJob, watch};
use kvorum_proto::ids::{Moment, RequestId};
use kvorum_storage::wal::Work;

use super::network::SLOWNESS;
use super::node::Place;
use super::process::{DiskDone, DiskJob, Process, Waiter};
use super::transfer::Incoming;
use super::{Event, Turn, World, wire};
use crate::history::{Change, Refusal, Reply};

/// The heartbeat interval.
const TICK: Duration = Duration::from_millis(100);
/// Duration of a hung job in a single-fault trial. Longer than the client timeout.
const HANG: Duration = Duration::from_secs(9);
/// etcd's message when a removed member stops.
const REMOVED: &str = "the member has been permanently removed from the cluster";
/// Maximum number of historical events the watch hub reads per step.
const POLL_BUDGET_MAX: u64 = 20;
/// Steps between invariant checks. Sampling is enough because a broken invariant stays broken.
const INVARIANTS_ONE_IN: u64 = 32;
/// A check reads the whole store, so the interval grows each time this many revisions are added.
const INVARIANTS_REVISIONS: u64 = 200;

impl Process {
    /// Returns the next timer deadline, in the member's local time.
    pub(super) fn deadline(&self) -> Option<Moment> {
        let hub = self.hub.as_ref().and_then(watch::WatchHub::next_deadline);
        let core = match self.core.apply().compaction_pending() {
            // Other deadlines are handled at the next compaction step.
            true => Some(self.compacts_at),
            false => self.core.deadline(),
        };
        [core, hub].into_iter().flatten().min()
    }
}

impl World {
    pub(super) fn plan_tick(&mut self, boot: u64) {
        self.plan(TICK, Event::Tick { boot });
    }

    pub(super) fn tick(&mut self, boot: u64) {
        if let Some(node_index) = self.place_of_boot(boot) {
            // Like the server, skip ticks that the core does not need.
            let process = self.nodes[node_index].process.as_ref();
            if process.is_some_and(|process| process.core.needs_ticks()) {
                self.tell(boot, Input::Tick);
            }
            let clock = self.nodes[node_index].clock;
            let next = clock.when(clock.shows(self.now) + TICK);
            self.plan_at(next, Event::Tick { boot });
        }
    }

    pub(super) fn take_turn(&mut self, node_index: Place, task: Turn) {
        let now = self.nodes[node_index].clock.shows(self.now);
        let budget = self.schedule.between(1, POLL_BUDGET_MAX) as usize;
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        match task {
            Turn::Machine(machine) => {
                if machine == Machine::Compaction {
                    let pause = self.schedule.between(0, self.mix.compact_pause_micros);
                    process.compacts_at = now + Duration::from_micros(pause);
                }
                process.core.step(machine, now);
            }
            Turn::Hub => {
                if let Some(hub) = &mut process.hub {
                    let tick = hub.next_deadline().is_some_and(|deadline| deadline <= now);
                    let input = if tick {
                        Some(watch::Input::Tick)
                    } else {
                        process.hub_inputs.pop_front()
                    };
                    input.into_iter().for_each(|input| hub.step(now, input));
                }
            }
            Turn::HubPoll => {
                if let Some(hub) = &mut process.hub {
                    hub.poll(budget);
                }
            }
        }
        self.turns += 1;
        let rarer = 1 + self.history.published.len() as u64 / INVARIANTS_REVISIONS;
        if self.mix.checks_invariants
            && self.turns.is_multiple_of(INVARIANTS_ONE_IN * rarer)
            && !matches!(task, Turn::Machine(Machine::Compaction))
        {
            process.check_invariants();
        }
        self.log.line(self.now, || match task {
            Turn::Machine(machine) => format!("member {node_index}: step {machine:?}"),
            Turn::Hub => format!("member {node_index}: step WatchHub"),
            Turn::HubPoll => format!("member {node_index}: step WatchHub, history"),
        });
        self.carry_out(node_index);
        self.hand_out(node_index);
        self.open_door(node_index);
    }

    fn carry_out(&mut self, node_index: Place) {
        while let Some(output) = self.nodes[node_index]
            .process
            .as_mut()
            .and_then(|process| process.core.take_output())
        {
            match output {
                Output::Job(job) => self.submit(node_index, DiskJob::Log(job)),
                Output::StateJob(job) => self.submit(node_index, DiskJob::State(job)),
                Output::Publish(view) => self.publish(node_index, view),
                Output::Reply { id, result } => self.replied(node_index, id, result),
                Output::AnswersLost => self.answers_lost(node_index),
                Output::ReadReady(tokens) => {
                    for token in tokens {
                        self.read_ready(node_index, token.0);
                    }
                }
                Output::ReadRefused { token, error } => {
                    self.answer_token(node_index, token.0, Err(wire::refusal(&error)));
                }
                Output::Watch(input) => self.tell_hub(node_index, input),
                Output::Lease(answer) => self.lease_answer(node_index, &answer),
                Output::Leadership(leadership) => {
                    self.log
                        .line(self.now, || format!("member {node_index}: {leadership:?}"));
                    self.note_leadership(node_index, &leadership);
                    if leadership.settled {
                        self.settled(node_index, leadership.term);
                    }
                }
                Output::Notice(Effect::CompactionFinished { .. }) => {
                    self.count("compactions finished");
                }
                Output::Notice(Effect::Checkpointed(_)) => self.count("checkpoints"),
                Output::Accepted { .. } | Output::Free(_) | Output::Notice(_) => {}
                Output::SnapshotDone { index, installed } => {
                    if let Some(process) = &mut self.nodes[node_index].process {
                        process
                            .incoming
                            .take_if(|it| matches!(it, Incoming::Installing));
                    }
                    self.log.line(self.now, || {
                        format!(
                            "member {node_index}: snapshot at {} installed: {installed}",
                            index.0
                        )
                    });
                    self.count(if installed {
                        "snapshots installed"
                    } else {
                        "snapshots discarded"
                    });
                }
                Output::Send(message) => self.transmit(node_index, message),
                Output::SendSnapshot {
                    number,
                    message,
                    state,
                } => {
                    self.send_snapshot(node_index, number, message, state);
                }
                Output::Stop { reason } if reason == REMOVED => self.retire(node_index),
                Output::Stop { reason } => self.violated("members do not stop unexpectedly", reason),
            }
        }
    }

    fn replied(&mut self, node_index: Place, id: RequestId, result: Result<Response, RequestError>) {
        self.judge_write_access(id, &result);
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        let waiter = process.proposed.remove(&id);
        if waiter.is_none() && process.unanswered.remove(&id) {
            return self.count("responses after being reported lost");
        }
        match waiter {
            Some(Waiter::Client(operation)) => self.reply(operation, result),
            Some(Waiter::Operator(change)) => self.operator_hears(change, result),
            Some(Waiter::Alarm(counter)) if result.is_ok() => self.struck(counter),
            Some(Waiter::Alarm(_) | Waiter::Administrator) => {}
            None => self.violated("one response per request", format!("{id}: {result:?}")),
        }
    }

    /// A snapshot may or may not include pending proposals, so their outcome is unknown.
    fn answers_lost(&mut self, node_index: Place) {
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        for waiter in process.take_unanswered() {
            match waiter {
                Waiter::Client(operation) => {
                    self.count("responses lost to a snapshot");
                    self.give_up(operation);
                }
                Waiter::Operator(change) => {
                    self.operator_hears(change, Err(RequestError::Timeout));
                }
                Waiter::Alarm(_) | Waiter::Administrator => {}
            }
        }
    }

    /// Makes a view visible to readers, and checks and records its new revisions.
    fn publish(&mut self, node_index: Place, view: ReadView) {
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        let from = (process.published + 1).max(view.keys.compact_revision());
        if view.keys.current_revision() < process.published {
            let details = format!(
                "{} after {}",
                view.keys.current_revision(),
                process.published
            );
            return self.violated("the store revision never decreases", details);
        }
        process.published = view.keys.current_revision();
        let applied = (process.view.applied, view.applied);
        let everything = HistoryBounds {
            revisions_max: usize::MAX,
            bytes_max: usize::MAX,
        };
        let history = view.keys.history(from, everything);
        process.view = view;
        self.agree(node_index, applied.0, applied.1);
        self.judge_auth_status(node_index);
        self.check_digests(node_index, applied.0, applied.1);
        match history {
            Ok(history) => {
                for batch in &history.batches {
                    self.record(batch.revision, wire::changes(batch));
                }
            }
            Err(error) => self.violated(
                "history is readable from the compaction revision",
                error.to_string(),
            ),
        }
    }

    /// Records a revision's changes, or compares them with those already recorded.
    fn record(&mut self, revision: i64, changes: Vec<Change>) {
        self.judge_published_values(&changes);
        match self.history.published.get(&revision) {
            // A compacted revision retains only some of its records.
            Some((_, before)) if !changes.iter().all(|change| before.contains(change)) => {
                let details = format!("revision {revision} was {before:?} and is {changes:?}");
                self.violated("published revisions never change", details);
            }
            Some(_) => {}
            None => {
                self.history.published.insert(revision, (self.now, changes));
            }
        }
    }

    fn tell_hub(&mut self, node_index: Place, input: watch::Input) {
        if let watch::Input::Events { batches, .. } = &input {
            for batch in batches {
                let changes = wire::changes(batch);
                let published = self.history.published.get(&batch.revision);
                if published.is_none_or(|(_, published)| *published != changes) {
                    let details = format!(
                        "revision {}: {changes:?} to watchers, {published:?} to readers",
                        batch.revision
                    );
                    return self.violated("watchers and readers see the same changes", details);
                }
            }
        }
        if let Some(process) = &mut self.nodes[node_index].process {
            process.hub_inputs.push_back(input);
        }
    }

    fn lease_answer(&mut self, node_index: Place, answer: &lease::Output) {
        match answer {
            lease::Output::KeptAlive {
                token, ttl_seconds, ..
            } => {
                self.answer_token(
                    node_index,
                    token.0,
                    Ok(Reply::KeptAlive {
                        ttl_seconds: *ttl_seconds,
                    }),
                );
            }
            lease::Output::NotPrimary(token) => {
                let refusal = Refusal::Other("not primary".to_owned());
                self.answer_token(node_index, token.0, Err(refusal));
            }
            other => self.violated("lease responses match a request", format!("{other:?}")),
        }
    }

    fn answer_token(&mut self, node_index: Place, token: u64, result: Result<Reply, Refusal>) {
        let operation = self.nodes[node_index]
            .process
            .as_mut()
            .and_then(|process| process.asked.remove(&token));
        match operation {
            Some(operation) => self.answer(operation, result),
            None => self.violated(
                "one response per request",
                format!("token {token}: {result:?}"),
            ),
        }
    }

    fn submit(&mut self, node_index: Place, job: DiskJob) {
        let lane = job.lane();
        match &job {
            DiskJob::Log(job) if matches!(job.work, Work::Cut { .. }) => {
                self.count("WAL files created");
            }
            DiskJob::State(checkpoint::Job::Store(StoreJob::Write(_))) => {
                self.count("runs sealed");
            }
            DiskJob::State(checkpoint::Job::Copy(_)) => self.count("segment merges"),
            DiskJob::State(checkpoint::Job::Store(StoreJob::Remove(_))) => {
                self.count("segment removals");
            }
            DiskJob::Log(_) | DiskJob::State(_) => {}
        }
        if let Some(process) = &mut self.nodes[node_index].process {
            process.lanes[lane].waiting.push_back(job);
        }
        self.start_lane(node_index, lane);
    }

    /// Does nothing if the lane is busy or empty.
    fn start_lane(&mut self, node_index: Place, lane: usize) {
        let (low, high) = self.mix.job_micros;
        let node = &mut self.nodes[node_index];
        let Some(process) = &mut node.process else {
            return;
        };
        let (boot, jobs) = (process.boot, &mut process.lanes[lane]);
        if jobs.busy || jobs.waiting.is_empty() {
            return;
        }
        jobs.busy = true;
        let mut delay = Duration::from_micros(self.schedule.between(low, high));
        if node.slow_until > self.now {
            delay *= SLOWNESS;
        }
        if self.hanging_job == Some(self.jobs) {
            node.hang = Some(HANG);
        }
        self.jobs += 1;
        if let Some(hang) = node.hang.take() {
            self.struck("disk jobs hung");
            delay += hang;
        }
        self.plan(delay, Event::RunJob { boot, lane });
    }

    pub(super) fn run_job(&mut self, boot: u64, lane: usize) {
        let Some(node_index) = self.place_of_boot(boot) else {
            return;
        };
        self.disturb_install(node_index, lane);
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        let job = process.lanes[lane]
            .waiting
            .pop_front()
            .expect("a busy lane has a queued job");
        let name = name_of(&job);
        let result = process.run_job(job);
        self.log.line(self.now, || match &result {
            Ok(_) => format!("member {node_index}: job {name}: done"),
            Err(error) => format!("member {node_index}: job {name}: {error:?}"),
        });
        match result {
            Ok(done) => {
                let (low, high) = self.mix.job_micros;
                let delay = Duration::from_micros(self.schedule.between(low, high) / 4);
                self.plan(delay, Event::JobDone { boot, lane, done });
            }
            Err(_) if self.nodes[node_index].disk.is_crashed() => self.lose_power(node_index),
            Err(_) => {
                self.note_disk(node_index);
                self.count("processes stopped by a failed job");
                self.kill(node_index);
            }
        }
    }

    pub(super) fn job_done(&mut self, boot: u64, lane: usize, done: DiskDone) {
        let Some(node_index) = self.place_of_boot(boot) else {
            return;
        };
        if let Some(process) = &mut self.nodes[node_index].process {
            process.lanes[lane].busy = false;
            process.core.input(match done {
                DiskDone::Log(job) => Input::JobDone(job),
                DiskDone::State(done) => Input::StateDone(done),
            });
            self.start_lane(node_index, lane);
        }
    }

    fn hand_out(&mut self, node_index: Place) {
        loop {
            let output = self.nodes[node_index]
                .process
                .as_mut()
                .and_then(|process| process.hub.as_mut()?.take_output());
            match output {
                Some(watch::Output::Message(message)) => self.send_message(message),
                Some(watch::Output::Damaged(damage)) => {
                    self.violated("the history can be read", damage.to_string());
                }
                Some(watch::Output::NoLeader { stream }) => self.cancel_stream(stream),
                None => return,
            }
        }
    }

    fn open_door(&mut self, node_index: Place) {
        let seed = self.seed;
        let Some(process) = &mut self.nodes[node_index].process else {
            return;
        };
        if process.open_door(seed) {
            self.log
                .line(self.now, || format!("member {node_index}: serving clients"));
        }
    }
}

fn name_of(job: &DiskJob) -> String {
    let job = match job {
        DiskJob::Log(job) => job,
        DiskJob::State(job) => return name_of_state(job),
    };
    let what = match &job.work {
        Work::Write {
            segment,
            offset,
            bytes,
        } => format!("write {} bytes to {segment} at {offset}", bytes.len()),
        Work::Cut { full, next, .. } => format!("end {full}, begin {next}"),
        Work::ZeroAhead {
            segment,
            offset,
            length,
        } => format!("{length} zeros to {segment} at {offset}"),
        Work::Prepare { .. } => "prepare the next file".to_owned(),
        Work::Remove { segment } => format!("remove {segment}"),
    };
    format!("{} {what}", job.id.0)
}

fn name_of_state(job: &checkpoint::Job) -> String {
    match job {
        checkpoint::Job::Store(StoreJob::Write(image)) => format!("write segment {}", image.id()),
        checkpoint::Job::Copy(StoreJob::Write(image)) => format!("merge into segment {}", image.id()),
        checkpoint::Job::Store(StoreJob::Remove(ids))
        | checkpoint::Job::Copy(StoreJob::Remove(ids)) => format!("remove segments {ids:?}"),
        checkpoint::Job::Manifest(manifest) => format!("manifest at {}", manifest.index),
        checkpoint::Job::Adopt => "adopt the received snapshot".to_owned(),
    }
}
