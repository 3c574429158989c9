//! Passes queued requests to raft-rs and turns each `Ready` into outputs.

use kvorum_proto::ids::{LogIndex, RequestId, Term};
use kvorum_storage::wal::WalAppend;
use raft::Ready;
use raft::eraftpb::{self, MessageType};

use super::super::append_merging::merge_appends;
use super::super::notice::REPLICA_MARK;
use super::super::refusals::{self, Proposer};
use super::super::retention::LogRetention;
use super::super::{ConsensusOutput, RejectReason, SnapshotRecord, convert};
use super::peer_reads::restore_read_contexts;
use super::{Consensus, to_send_output};

impl Consensus {
    /// Ends startup once the log is replayed. A single voter then campaigns without waiting for a timeout.
    pub(super) fn finish_startup_once_replayed(&mut self) {
        let log = &self.node.raft.raft_log;
        if self.starting && log.applied == log.committed {
            self.starting = false;
            if self.is_only_voter() {
                self.campaign();
            }
        }
    }

    /// Passes queued proposals to raft-rs in messages of bounded size.
    pub(super) fn flush_proposals(&mut self) {
        loop {
            self.hand_over_before_own_removal();
            if !self.is_next_proposal_ready() || !self.may_propose() {
                return;
            }
            let mut proposers = self.spare_proposers.take();
            // raft-rs takes ownership of this list, so it cannot be reused.
            let mut entries = Vec::with_capacity(self.queued.len());
            let mut bytes = 0;
            let leader_term = self.is_leader().then_some(self.node.raft.term);
            while self.is_next_proposal_ready()
                && let Some((_, proposal)) = self.queued.pop_front()
            {
                bytes += proposal.size_bytes();
                // The leader decided on this proposal from its own state, such as a lease's deadline, which means
                // nothing in another term.
                if proposal.required_term.is_some() && proposal.required_term != leader_term {
                    continue;
                }
                proposers.push(proposal.proposer);
                entries.push(proposal.entry);
                if bytes as u64 >= self.config.message_bytes_max {
                    break;
                }
            }
            self.queued_bytes -= bytes;
            if entries.is_empty() {
                // All of these proposals were dropped above, and raft-rs panics on a proposal message without entries.
                continue;
            }
            let result = self.submit_proposals(&proposers, entries, bytes);
            for proposer in proposers.drain(..) {
                match result {
                    Ok(()) => self.track_submission(proposer.local_id()),
                    Err(reason) => self.reject_proposal(proposer, reason),
                }
            }
            self.spare_proposers.put_back(proposers);
        }
    }

    /// A new leader silently discards membership changes until it has applied the entries of earlier terms.
    fn is_next_proposal_ready(&self) -> bool {
        self.queued.front().is_some_and(|(_, next)| {
            next.entry.entry_type == eraftpb::EntryType::EntryNormal
                || self.node.raft.apply_to_current_term() && !self.is_handover_due()
        })
    }

    fn track_submission(&mut self, id: RequestId) {
        // No client waits for the ID 0, and a sole voter has no other leader with which a proposal could be lost.
        if id != RequestId(0) && !self.leadership.alone {
            let expiry = self.now + self.config.request_timeout_ticks;
            self.submitted.insert(id, Term(self.node.raft.term), expiry);
        }
    }

    fn submit_proposals(
        &mut self,
        proposers: &[Proposer],
        entries: Vec<eraftpb::Entry>,
        bytes: usize,
    ) -> Result<(), RejectReason> {
        let unapplied = self.unapplied_bytes();
        // With nothing unapplied, a batch passes whatever its size, or one that exceeds the limit could never be
        // written.
        if unapplied > 0 && unapplied + bytes as u64 > self.config.unapplied_bytes_max {
            return Err(RejectReason::TooManyRequests);
        }
        let mut message = eraftpb::Message {
            from: self.config.member.0,
            ..Default::default()
        };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(entries.into());
        if !self.is_leader() {
            // An overloaded leader uses these IDs to say which proposals it has refused; see `refusals`.
            message.context = refusals::encode_ids(proposers.iter().map(|it| it.local_id()));
        }
        // All other reasons for raft-rs to drop a proposal were ruled out earlier.
        self.node
            .raft
            .step(message)
            .map_err(|_| RejectReason::Removed)
    }

    fn unapplied_bytes(&self) -> u64 {
        // raft-rs counts an entry until it hands it over for applying, and keeps a stale count after a step-down.
        let in_raft = if self.is_leader() {
            self.node.raft.uncommitted_size()
        } else {
            0
        };
        in_raft as u64 + self.commit_queue.bytes()
    }

    pub(super) fn request_read_index_for_pending_reads(&mut self) {
        if !self.may_request_read_index() {
            return;
        }
        let term = Term(self.node.raft.term);
        if let Some(context) = self.reads.start_read_index_round(self.now, term) {
            self.node.read_index(context.to_vec());
        }
    }

    /// Returns whether the `Ready` contained anything besides committed entries.
    pub(super) fn process_ready(&mut self) -> bool {
        let credit = self.ready_credit_bytes();
        self.node.raft.set_max_committed_size_per_ready(credit);
        let mut ready = self.node.ready();
        self.report_leadership_change();
        self.deliver_durable_entries(ready.take_committed_entries());
        let snapshot = self.start_snapshot_install(&ready);
        let mut progress = self.append_to_wal(&mut ready);
        if let Some(index) = snapshot {
            // raft-rs persists a `Ready` as a unit, so the snapshot waits for its last write.
            self.installing
                .push_back((self.pending_appends.last_ticket(), index));
        }
        let mut messages = ready.take_messages();
        merge_appends(&mut messages, self.config.message_bytes_max);
        restore_read_contexts(&mut messages);
        for mut message in messages {
            progress = true;
            if message.msg_type == MessageType::MsgAppend && self.may_repeat_term() {
                // The learner gets these entries after its next heartbeat.
                continue;
            }
            if !self.thin_out_probe(&mut message) {
                continue;
            }
            self.mark_message(&mut message);
            let is_snapshot = message.msg_type == MessageType::MsgSnapshot;
            let message = convert::message_to_wire(message);
            if is_snapshot {
                // The entries after the snapshot may leave memory before the next tick.
                self.track_followers();
                let output = self.register_outgoing_snapshot(message);
                self.outputs.push_back(output);
            } else {
                self.outputs.push_back(to_send_output(message));
            }
        }
        for state in ready.take_read_states() {
            progress = true;
            self.reads
                .note_if_probe(&state.request_ctx, LogIndex(state.index));
            let tokens = self.reads.take_confirmed_reads(&state.request_ctx);
            if !tokens.is_empty() {
                self.outputs.push_back(ConsensusOutput::ReadReady {
                    tokens,
                    index: LogIndex(state.index),
                });
            }
        }
        let batch = ready.number();
        self.node.advance_append_async(ready);
        if self.pending_appends.is_empty() {
            // No write is pending, so no report from the WAL will come for this `Ready`.
            self.node.on_persist_ready(batch);
        }
        progress
    }

    /// Appends the WAL record for a checkpoint. All pending entries were appended first, so the commit index
    /// is never beyond the WAL.
    pub(super) fn append_checkpoint_record(&mut self) {
        if let Some(snapshot) = self.checkpointed.take() {
            let hard_state = self.hard_state_to_save();
            let record = SnapshotRecord {
                ticket: self.pending_appends.next_ticket(),
                snapshot,
                hard_state,
                received: false,
            };
            self.outputs
                .push_back(ConsensusOutput::AppendSnapshot(record));
        }
    }

    /// Replaces the Raft log with a snapshot: in memory now, on disk with the next WAL write.
    fn start_snapshot_install(&mut self, ready: &Ready) -> Option<LogIndex> {
        let snapshot = ready.snapshot();
        let metadata = snapshot.get_metadata();
        if metadata.index == 0 {
            // raft-rs marks a `Ready` without a snapshot by the index 0.
            return None;
        }
        let index = LogIndex(metadata.index);
        self.node.mut_store().reset_to_snapshot(metadata);
        self.commit_queue.clear();
        self.shortage.on_snapshot();
        self.conf_snapshot_index = index;
        // Later entries may be committed too, but they follow this record and a torn write could lose them.
        let mut hard_state = convert::hard_state_to_wire(&self.node.raft.hard_state());
        hard_state.commit = Some(index.0);
        let record = SnapshotRecord {
            ticket: self.pending_appends.next_ticket(),
            snapshot: convert::snapshot_to_wal_record(snapshot),
            hard_state,
            received: true,
        };
        self.outputs
            .push_back(ConsensusOutput::AppendSnapshot(record));
        Some(index)
    }

    /// Submits new entries and hard state to the WAL, and holds back the messages that depend on them.
    pub(super) fn append_to_wal(&mut self, ready: &mut Ready) -> bool {
        let entries = ready.take_entries();
        self.node.mut_store().append(&entries);
        // A snapshot advances the commit index, so a write always follows it.
        let progress = ready.hs().is_some() || !entries.is_empty();
        if progress {
            let ticket = self.pending_appends.next_ticket();
            let must_sync = self.note_committed_changes(ticket) || ready.must_sync();
            let hard_state = ready.hs().map(|_| self.hard_state_to_save());
            if must_sync {
                // Only a synced write holds messages back. A new commit index alone may be lost, because the leader
                // announces it again.
                self.pending_appends.push(ticket, ready.number());
            }
            let entries = entries.into_iter().map(convert::entry_to_wire).collect();
            self.outputs.push_back(ConsensusOutput::Append(WalAppend {
                ticket,
                hard_state,
                entries,
                must_sync,
            }));
        }
        let mut messages = ready.take_persisted_messages();
        // A leader that has just stepped down may have left one here. It would go out without its data.
        messages.retain(|it| it.msg_type != MessageType::MsgSnapshot);
        restore_read_contexts(&mut messages);
        messages.iter_mut().for_each(|it| self.mark_message(it));
        self.withhold_responses_if_short(&mut messages);
        let progress = progress || !messages.is_empty();
        let (gated, sendable): (Vec<_>, Vec<_>) =
            messages.into_iter().partition(requires_durable_state);
        let out = |message| to_send_output(convert::message_to_wire(message));
        self.outputs.extend(sendable.into_iter().map(out));
        let gated = gated.into_iter().map(convert::message_to_wire).collect();
        if let Some(sendable) = self
            .pending_appends
            .defer_until_durable(ready.number(), gated)
        {
            self.outputs
                .extend(sendable.into_iter().map(to_send_output));
        }
        progress
    }

    /// Tells the recipient more about this member, in fields that etcd ignores.
    fn mark_message(&self, message: &mut eraftpb::Message) {
        match message.msg_type {
            MessageType::MsgAppendResponse if self.is_replica() => {
                message.context = REPLICA_MARK.into();
            }
            // See `disk_health` and `link_health`. An etcd member needs no such flag, because it falls silent with its disk.
            MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse => {
                message.reject = self.disk.is_delayed();
            }
            _ => {}
        }
    }

    pub(super) fn report_leadership_change(&mut self) {
        let current = self.current_leadership();
        let before = self.leadership;
        if current == before {
            return;
        }
        if before.leader.0 != raft::INVALID_ID {
            self.leader_lost_at = Some(self.now);
        }
        if (current.term, current.leader) != (before.term, before.leader) {
            // A read index request sent under another leader may never be answered.
            self.reads.abandon_read_index_round();
            self.retention = LogRetention::default();
        }
        tracing::info!(
            term = current.term.0,
            leader = %current.leader,
            role = ?current.role,
            settled = current.settled,
            "raft leadership changed (leader, term or this member's role)"
        );
        self.leadership = current;
        self.outputs.push_back(ConsensusOutput::Leadership(current));
    }

    pub(super) fn reject_proposal(&mut self, proposer: Proposer, reason: RejectReason) {
        match proposer {
            Proposer::Local(id) => self
                .outputs
                .push_back(ConsensusOutput::Refused { id, reason }),
            Proposer::Follower(member, id) if reason == RejectReason::TooManyRequests => {
                self.refused.entry(member).or_default().push(id);
            }
            // The other reasons come with a leader change, after which the follower stops waiting.
            Proposer::Follower(..) => {}
        }
    }

    pub(super) fn send_refusals(&mut self) {
        while let Some((follower, ids)) = self.refused.pop_first() {
            let message = refusals::refusal_message(self.config.member, follower, ids);
            if follower == self.config.member {
                // A former leader that runs etcd has passed this member's own proposals back.
                self.on_forwarding_refused(&message.context);
            } else {
                self.outputs
                    .push_back(to_send_output(convert::message_to_wire(message)));
            }
        }
    }
}

/// Whether a non-leader's message acknowledges state that must be durable before it is sent.
fn requires_durable_state(message: &eraftpb::Message) -> bool {
    !matches!(
        message.msg_type,
        MessageType::MsgPropose
            | MessageType::MsgReadIndex
            | MessageType::MsgTransferLeader
            | MessageType::MsgHeartbeatResponse
            | MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
    )
}
