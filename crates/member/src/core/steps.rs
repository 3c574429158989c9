//! How [`Core`] steps each machine and passes its outputs on.

use kvorum_proto::ids::{LeaseId, LogIndex, Moment};
use kvorum_proto::raftpb;

use super::router::{self, CONFIRM_TOKENS, INSTALLED_TOKENS, WalInput};
use super::{Core, CoreInput, CoreOutput};
use crate::apply::{self, ApplyEffect};
use crate::backend::BackendExport;
use crate::consensus::{self, FollowerTerm, ReadToken, SnapshotNumber};
use crate::lease;

impl Core {
    pub(super) fn step_consensus(&mut self, now: Moment) {
        self.consensus.set_clock(now);
        let before = self.status();
        self.consensus
            .update_footprint(|| self.apply.read_view().footprint());
        while let Some(input) = self.queues.consensus.pop_front() {
            match input {
                // A member that has stepped aside sends its clients to the others. Its own reads, for leases and
                // snapshots, go on.
                consensus::ConsensusInput::Read(token)
                    if token.0 < CONFIRM_TOKENS && self.consensus.condition().aside().is_some() =>
                {
                    let error = apply::RequestError::DiskStalled;
                    self.outputs
                        .push_back(CoreOutput::ReadRefused { token, error });
                }
                input => self.consensus.input(input),
            }
        }
        // Progress comes after the other inputs: consensus must know a membership change before the applied index that
        // covers it, and entries that become durable only now must not get earlier requests refused.
        if let Some(index) = self.queues.applied.take() {
            self.consensus
                .input(consensus::ConsensusInput::Applied(index));
        }
        if let Some(ticket) = self.queues.persisted.take() {
            self.consensus
                .input(consensus::ConsensusInput::Persisted(ticket));
        }
        self.move_leadership_unless_leases_wait();
        self.probe_commit_if_due();
        self.consensus.poll();
        self.collect_time_floors(&before);
        self.announce_history_if_changed();
        while let Some(output) = self.consensus.take_output() {
            self.route_consensus_output(output);
        }
        // Consensus learns which entries the WAL can still provide, and the WAL which ones a follower still needs.
        self.consensus.set_wal_start(self.log.first_index());
        let needed = self.consensus.wal_needed_after();
        self.log.hold_entries_after(needed);
        self.route_wal_outputs();
    }

    fn move_leadership_unless_leases_wait(&mut self) {
        let Some(due) = self.consensus.take_due_move() else {
            return;
        };
        match self.lease.unrenewed_since_election(due.awaited_ttl) {
            // The move is offered again in every round, and the wait is logged only in the first.
            Some(lease) if due.is_new => tracing::info!(
                to = %due.to,
                lease = format!("{:016x}", lease.0),
                "the move to a higher --kvorum-leader-priority waits until leases are renewed or have expired"
            ),
            Some(_) => {}
            None => {
                self.consensus.move_leadership(due);
                self.outputs.push_back(CoreOutput::PriorityMove);
            }
        }
    }

    pub(super) fn step_log(&mut self) {
        // Handle WAL appends first, so that the group commit that starts when a job is done includes them.
        while let Some(append) = self.queues.appends.pop_front() {
            self.submitted = append.ticket();
            match append {
                WalInput::Append(append) => self.log.append(append),
                WalInput::Snapshot(record) => {
                    let (ticket, snapshot, state) =
                        (record.ticket, &record.snapshot, record.hard_state);
                    self.checkpoints
                        .on_wal_record_submitted(LogIndex(snapshot.index()), ticket);
                    if record.received {
                        self.log.append_received_snapshot(ticket, snapshot, state);
                    } else {
                        self.log.append_snapshot(ticket, snapshot, Some(state));
                    }
                }
            }
        }
        while let Some(job) = self.queues.jobs_done.pop_front() {
            self.log.on_job_done(job);
        }
        if std::mem::take(&mut self.queues.flush) {
            self.log.flush();
        }
        self.route_wal_outputs();
        self.finish_checkpoint_if_durable();
    }

    pub(super) fn step_apply(&mut self) {
        self.has_apply_stepped = true;
        if let Some(input) = self.queues.apply.pop_front() {
            // A batch never mixes replayed and new entries, so one answer holds for the whole step.
            let replayed = self.replay_progress().is_some();
            let installs = matches!(input, apply::ApplyInput::InstallSnapshot(_));
            let entries = match &input {
                apply::ApplyInput::Committed(entries) => entries.len(),
                _ => 0,
            };
            self.apply.input(input);
            if self.apply.has_next_slice() {
                // The rest of the batch goes before all other inputs, which assume that it has been applied.
                self.queues.apply.push_front(apply::ApplyInput::NextSlice);
            }
            if installs {
                self.on_snapshot_installed();
            }
            self.route_apply_effects(replayed, entries);
            self.date_applied_entries();
            if !self.health_probes.is_empty() && self.apply.is_mid_entry() {
                let passing = self.health_probes.take_passing(&self.consensus.status());
                self.route_ready_reads(passing);
            }
        }
    }

    pub(super) fn step_compaction(&mut self) {
        let records_max = self.compact_step_records;
        self.apply
            .input(apply::ApplyInput::CompactStep { records_max });
        self.route_apply_effects(false, 0);
        if !self.apply.compaction_pending() {
            // Only now is it known which records of the segments are dead.
            self.schedule_segment_merge();
        }
    }

    /// `entries` is the number of applied entries, each of which creates at most one revision.
    pub(super) fn route_apply_effects(&mut self, replayed: bool, entries: usize) {
        let mut batches = Vec::new();
        while let Some(effect) = self.apply.take_effect() {
            match effect {
                // Another thread frees the event list, so it cannot be reused.
                ApplyEffect::Events(_) if !replayed && batches.is_empty() => {
                    batches.reserve(entries);
                }
                ApplyEffect::Reply { id, .. } | ApplyEffect::ReplyDeferred { id } => {
                    self.consensus.mark_proposal_applied(id);
                }
                ApplyEffect::MembershipChanged => self.update_started_members(),
                _ => {}
            }
            self.route_apply_effect(effect, replayed, &mut batches);
        }
        self.send_events_to_watch_hub(batches);
        self.submit_store_jobs();
    }

    /// Handles internal read tokens and passes the others to the shell.
    pub(super) fn route_ready_reads(&mut self, mut tokens: Vec<ReadToken>) {
        for token in tokens.extract_if(.., |token| token.0 >= CONFIRM_TOKENS) {
            if token.0 >= INSTALLED_TOKENS {
                self.outputs.push_back(CoreOutput::RepliesLost);
                continue;
            }
            let round = router::leadership_check_id_from_token(token);
            self.queues
                .lease
                .push_back(lease::LeaseInput::Confirmed(round));
        }
        if !tokens.is_empty() {
            self.health_probes.on_answered(&tokens);
            self.outputs.push_back(CoreOutput::ReadReady(tokens));
        }
    }

    /// Tells the lease deadlines at once of a read index that has to wait for apply; see [`super::unapplied_revokes`].
    pub(super) fn confirm_keep_alives_before_apply(
        &mut self,
        tokens: &[ReadToken],
        index: LogIndex,
    ) {
        let applied = self.apply.applied_index();
        // If apply can answer at once, the ordinary confirmation comes as soon, and the log need not be searched.
        let must_wait =
            index > applied || !self.queues.apply.is_empty() || self.apply.is_backlogged();
        let is_check = |token: &&ReadToken| (CONFIRM_TOKENS..INSTALLED_TOKENS).contains(&token.0);
        let entry_at = |index| self.consensus.entry(index);
        if must_wait
            && let Some(last) = tokens.iter().rfind(is_check)
            && let Some(revoked) = self.unapplied_revokes.between(applied, index, entry_at)
        {
            let round = router::leadership_check_id_from_token(*last);
            self.queues
                .lease
                .push_back(lease::LeaseInput::ConfirmedBeforeApply { round, revoked });
        }
    }

    /// Spares a keep-alive the round to a quorum if its follower has confirmed this leader, and no committed entry that
    /// has yet to be applied revokes the lease.
    pub(super) fn queue_forwarded_keep_alive(
        &mut self,
        token: lease::LeaseRequestToken,
        id: LeaseId,
        follower: FollowerTerm,
    ) {
        let (applied, committed) = (self.apply.applied_index(), self.status().committed);
        let entry_at = |index| self.consensus.entry(index);
        let is_confirmed = self.consensus.is_confirmed_by(follower)
            && (self.unapplied_revokes.between(applied, committed, entry_at))
                .is_some_and(|revoked| !revoked.contains(&id));
        self.queues.lease.push_back(match is_confirmed {
            true => lease::LeaseInput::ConfirmedKeepAlive { token, id },
            false => lease::LeaseInput::KeepAlive { token, id },
        });
    }

    pub(super) fn step_lease(&mut self, now: Moment) {
        while let Some(input) = self.queues.lease.pop_front() {
            self.lease.input(now, input);
        }
        if self.lease_tick_is_due(now) {
            self.lease_ticked = Some(now);
            self.lease.input(now, lease::LeaseInput::Tick);
        }
        while let Some(output) = self.lease.take_output() {
            self.route_lease_output(output);
        }
    }

    /// Source: etcd v3.7.1 `server/etcdserver/v3_server.go`, `leaseTimeToLive` (`waitAppliedIndex`).
    pub(super) fn release_ttl_requests(&mut self, applied: LogIndex) {
        while let Some((_, request)) = self.ttl_requests.pop_front_if(|it| it.0 <= applied) {
            self.queues.lease.push_back(request);
        }
    }

    /// Whether the lease deadlines have work because time has passed. True once per moment, so that [`Core::run_until_idle`] ends.
    pub(super) fn lease_tick_is_due(&self, now: Moment) -> bool {
        let due = self
            .lease
            .next_deadline()
            .is_some_and(|deadline| deadline <= now);
        due && self.lease_ticked != Some(now)
    }

    /// Passes a received snapshot to apply and discards older ones.
    pub(super) fn queue_snapshot_for_install(&mut self, index: LogIndex) {
        let newer = self.received.split_off(&LogIndex(index.0 + 1));
        let mut older = std::mem::replace(&mut self.received, newer);
        let state = older.remove(&index);
        for index in older.into_keys() {
            self.emit_received_snapshot_outcome(index, false);
        }
        match state {
            Some(state) => {
                self.queues
                    .apply
                    .push_back(apply::ApplyInput::InstallSnapshot(state));
            }
            None => {
                let reason = format!(
                    "cannot install the snapshot at index {}: its data was never received",
                    index.0
                );
                self.outputs.push_back(CoreOutput::Stop(reason.into()));
            }
        }
    }

    pub(super) fn emit_received_snapshot_outcome(&mut self, index: LogIndex, installed: bool) {
        self.outputs
            .push_back(CoreOutput::SnapshotDone { index, installed });
    }

    /// Sends a snapshot with the state's own index and term, which may be newer than Raft's applied index.
    pub(super) fn attach_state_and_send_snapshot(
        &mut self,
        number: SnapshotNumber,
        mut message: Box<raftpb::Message>,
    ) {
        let state = BackendExport::new(&self.apply);
        message.snapshot = Some(raftpb::Snapshot {
            data: None,
            metadata: Some(state.snapshot_metadata()),
        });
        // Not an assertion, because a peer's proposal can add a member with the ID 0.
        if let Err(error) = consensus::check_snapshot_message(&message) {
            tracing::error!(%error, "cannot send a snapshot; check the member list");
            let received = false;
            return self.input(CoreInput::SnapshotSent { number, received });
        }
        self.outputs.push_back(CoreOutput::SendSnapshot {
            number,
            message,
            state: Box::new(state),
        });
    }
}
