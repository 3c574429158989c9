//! How [`Core`] steps each machine and passes its outputs on.

use kvorum_mvcc::EventBatch;
use kvorum_proto::ids::{LogIndex, Moment};
use kvorum_proto::raftpb;

use super::router::{self, CONFIRM_TOKENS, Delivery, INSTALLED_TOKENS, LogInput};
use super::{Core, Output};
use crate::apply::{self, Effect};
use crate::backend::Backend;
use crate::consensus::{self, ReadToken, SnapshotNumber};
use crate::lease;

impl Core {
    pub(super) fn step_consensus(&mut self) {
        while let Some(input) = self.queues.consensus.pop_front() {
            self.consensus.input(input);
        }
        // Progress comes after the other inputs: consensus must know a membership change before the applied index that
        // covers it, and entries that become durable only now must not get earlier requests refused.
        if let Some(index) = self.queues.applied.take() {
            self.consensus.input(consensus::Input::Applied(index));
        }
        if let Some(ticket) = self.queues.persisted.take() {
            self.consensus.input(consensus::Input::Persisted(ticket));
        }
        self.consensus.poll();
        let mut deliveries = self.deliveries.take();
        while let Some(output) = self.consensus.take_output() {
            self.router.route_consensus(output, &mut deliveries);
        }
        for delivery in deliveries.drain(..) {
            self.deliver(delivery);
        }
        self.deliveries.put_back(deliveries);
    }

    pub(super) fn step_log(&mut self) {
        // Appends come first, so that the group that starts when a job is done includes them.
        while let Some(append) = self.queues.appends.pop_front() {
            match append {
                LogInput::Append(append) => self.log.append(append),
                LogInput::Snapshot {
                    ticket,
                    snapshot,
                    hard_state,
                    received,
                } => {
                    self.checkpoints
                        .recording(LogIndex(snapshot.index()), ticket);
                    if received {
                        self.log
                            .append_received_snapshot(ticket, &snapshot, hard_state);
                    } else {
                        self.log
                            .append_snapshot(ticket, &snapshot, Some(hard_state));
                    }
                }
            }
        }
        while let Some(job) = self.queues.jobs_done.pop_front() {
            self.log.done(job);
        }
        if std::mem::take(&mut self.queues.flush) {
            self.log.flush();
        }
        self.drain_log();
        self.checkpoint_recorded();
    }

    pub(super) fn drain_log(&mut self) {
        while let Some(output) = self.log.take_output() {
            let delivery = self.router.route_log(output);
            self.deliver(delivery);
        }
    }

    pub(super) fn step_apply(&mut self) {
        if let Some(input) = self.queues.apply.pop_front() {
            let replayed = self.replay().is_some();
            let installs = matches!(input, apply::Input::Install(_));
            let entries = match &input {
                apply::Input::Committed(entries) => entries.len(),
                _ => 0,
            };
            self.apply.input(input);
            if installs {
                self.state_installed();
            }
            self.drain_apply(replayed, entries);
        }
    }

    pub(super) fn step_compaction(&mut self) {
        let records_max = self.compact_step_records;
        self.apply.input(apply::Input::CompactStep { records_max });
        self.drain_apply(false, 0);
        if !self.apply.compaction_pending() {
            self.plan_copy();
        }
    }

    /// `entries` is the number of applied entries, each of which creates at most one revision.
    pub(super) fn drain_apply(&mut self, replayed: bool, entries: usize) {
        let mut batches = Vec::new();
        while let Some(effect) = self.apply.take_effect() {
            match effect {
                Effect::ReadReady(tokens) => {
                    self.reads_ready(tokens);
                    continue;
                }
                Effect::Events(batch) if !replayed => {
                    if batches.is_empty() {
                        // Another thread frees the list, so it cannot be reused.
                        batches.reserve(entries);
                    }
                    batches.push(batch);
                    continue;
                }
                // Watchers must get changes before they learn that these are compacted.
                Effect::CompactionScheduled { .. } => self.deliver_events(&mut batches),
                _ => {}
            }
            if let Some(delivery) = self.router.route_apply(effect, replayed) {
                self.deliver(delivery);
            }
        }
        self.deliver_events(&mut batches);
        self.drain_store();
        let freed = std::iter::from_fn(|| self.apply.store_mut().take_freed());
        self.outputs.extend(freed.map(Output::Free));
    }

    fn deliver_events(&mut self, batches: &mut Vec<EventBatch>) {
        if !batches.is_empty() {
            let delivery = self.router.route_events(std::mem::take(batches));
            self.deliver(delivery);
        }
    }

    /// Handles internal read tokens and passes the others to the shell.
    fn reads_ready(&mut self, mut tokens: Vec<ReadToken>) {
        for token in tokens.extract_if(.., |token| token.0 >= CONFIRM_TOKENS) {
            if token.0 >= INSTALLED_TOKENS {
                self.outputs.push_back(Output::AnswersLost);
                continue;
            }
            let round = router::round_of(token);
            self.queues.lease.push_back(lease::Input::Confirmed(round));
        }
        if !tokens.is_empty() {
            self.outputs.push_back(Output::ReadReady(tokens));
        }
    }

    pub(super) fn step_lease(&mut self, now: Moment) {
        while let Some(input) = self.queues.lease.pop_front() {
            self.lease.input(now, input);
        }
        if self.lease_is_due(now) {
            self.lease_ticked = Some(now);
            self.lease.input(now, lease::Input::Tick);
        }
        while let Some(output) = self.lease.take_output() {
            let delivery = self.router.route_lease(output);
            self.deliver(delivery);
        }
    }

    /// Whether the lease deadlines have work because time has passed. True once per moment, so that [`Core::run`] ends.
    pub(super) fn lease_is_due(&self, now: Moment) -> bool {
        let due = self
            .lease
            .next_deadline()
            .is_some_and(|deadline| deadline <= now);
        due && self.lease_ticked != Some(now)
    }

    /// Passes a received snapshot to apply and discards older ones.
    fn install(&mut self, index: LogIndex) {
        let newer = self.received.split_off(&LogIndex(index.0 + 1));
        let mut older = std::mem::replace(&mut self.received, newer);
        let state = older.remove(&index);
        for index in older.into_keys() {
            self.snapshot_done(index, false);
        }
        match state {
            Some(state) => {
                self.queues.apply.push_back(apply::Input::Install(state));
            }
            None => self.outputs.push_back(Output::Stop {
                reason: format!("cannot install snapshot {}: its data was never received", index.0),
            }),
        }
    }

    pub(super) fn snapshot_done(&mut self, index: LogIndex, installed: bool) {
        self.outputs
            .push_back(Output::SnapshotDone { index, installed });
    }

    /// Uses the state's own metadata, which may be newer than Raft's applied index.
    fn send_snapshot(&mut self, number: SnapshotNumber, mut message: Box<raftpb::Message>) {
        let state = Backend::new(&self.apply);
        message.snapshot = Some(raftpb::Snapshot {
            data: None,
            metadata: Some(state.metadata()),
        });
        self.outputs.push_back(Output::SendSnapshot {
            number,
            message,
            state,
        });
    }

    fn deliver(&mut self, delivery: Delivery) {
        let queues = &mut self.queues;
        match delivery {
            Delivery::Consensus(consensus::Input::Persisted(ticket)) => {
                queues.persisted = queues.persisted.max(Some(ticket));
                self.durable = self.durable.max(ticket);
            }
            Delivery::Consensus(consensus::Input::Applied(index)) => {
                queues.applied = queues.applied.max(Some(index));
            }
            Delivery::Consensus(input) => queues.consensus.push_back(input),
            Delivery::Append(append) => queues.appends.push_back(append),
            Delivery::Install(index) => self.install(index),
            Delivery::Drop(index) => {
                if self.received.remove(&index).is_some() {
                    self.snapshot_done(index, false);
                }
            }
            Delivery::SendSnapshot(number, message) => self.send_snapshot(number, message),
            Delivery::Apply(input) => {
                if let apply::Input::Committed(entries) = &input {
                    self.checkpoints.note_entries(entries);
                }
                queues.apply.push_back(input);
            }
            Delivery::Lease(input) => queues.lease.push_back(input),
            Delivery::WrongDisk(reason) => self.wrong_disk(reason),
            Delivery::Outside(output) => self.outputs.push_back(output),
        }
    }
}
