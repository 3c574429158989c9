//! Input handlers of the Raft driver.

use bytes::Bytes;
use kvorum_proto::ids::{LogIndex, MemberId, RequestId, Term};
use kvorum_proto::raftpb;
use kvorum_storage::wal::AppendTicket;
use prost::Message as _;
use raft::eraftpb::{self, MessageType};
use raft::{SnapshotStatus, StateRole};

use super::super::first_start::{FirstStartGuard, MessageVerdict};
use super::super::refusals::{self, Proposer};
use super::super::{
    ConsensusOutput, DataDirMismatch, FORWARDED_PENDING_APPLY_ENTRIES_MAX, HELD_BYTES_MAX,
    HELD_PROPOSALS_MAX, HistoryCheck, PENDING_APPLY_ENTRIES_MAX, Proposal, RejectReason,
    SnapshotNumber, StartStatusAtPeer, convert, link_probe,
};
use super::{Consensus, QueuedProposal, to_send_output};
use crate::history::HistoryStamp;

fn entry_with(data: Bytes) -> eraftpb::Entry {
    eraftpb::Entry {
        data,
        ..Default::default()
    }
}

impl Consensus {
    pub(super) fn tick(&mut self) {
        self.now += 1;
        // A tick of raft-rs may start a campaign, so its timer stands still while this member must not campaign, or may
        // not know the current voters.
        let knows_voters = self.is_leader() || !self.has_unapplied_change();
        if self.bootstrap_ticket.is_none() && self.may_campaign() && knows_voters {
            self.node.tick();
        }
        self.repeat_leader_removal();
        self.forget_silent_leader();
        self.count_leaderless_tick();
        self.advance_fast_election();
        self.check_disk();
        self.check_shortage();
        self.check_link();
        self.hand_over_if_diverged();
        self.announce_replica_if_due();
        self.follow_leader_priorities();
        self.abandon_proposals_of_former_leaders();
        self.track_followers();
        self.trim_log();
        self.probe_stalled_followers();
        // The clients of these reads and proposals have timed out. A proposal that was appended now would take effect
        // long after its error.
        let oldest = self.now.saturating_sub(self.config.request_timeout_ticks);
        for token in self.reads.expire_reads(oldest) {
            let reason = RejectReason::NoLeader;
            (self.outputs).push_back(ConsensusOutput::ReadRefused { token, reason });
        }
        while let Some((_, proposal)) = self.queued.pop_front_if(|(arrived, _)| *arrived < oldest) {
            self.queued_bytes -= proposal.size_bytes();
            self.reject_proposal(proposal.proposer, RejectReason::NoLeader);
        }
    }

    pub(super) fn propose(&mut self, mut proposals: Vec<Proposal>) {
        for Proposal { id, data } in proposals.drain(..) {
            self.queue_proposal(id, entry_with(data));
        }
        self.spare_proposals.put_back(proposals);
    }

    pub(super) fn propose_as_leader(&mut self, data: Bytes) {
        if self.is_leader() {
            // The term is recorded because the leadership may be lost, and won again, before the queue is flushed.
            let entry = entry_with(data);
            let (proposer, term) = (Proposer::Local(RequestId(0)), Some(self.node.raft.term));
            self.queue_proposal_unless_overloaded(PENDING_APPLY_ENTRIES_MAX, proposer, entry, term);
        }
    }

    pub(super) fn propose_conf_change(&mut self, change: &raftpb::ConfChange) {
        let id = RequestId(change.id());
        let entry = convert::entry_from_wire(raftpb::Entry {
            r#type: Some(raftpb::EntryType::EntryConfChange as i32),
            data: Some(change.encode_to_vec().into()),
            ..Default::default()
        });
        match entry {
            Ok(entry) => self.queue_proposal(id, entry),
            Err(error) => {
                tracing::warn!(%error, "refused to propose a malformed membership change");
                self.reject_proposal(Proposer::Local(id), RejectReason::Malformed);
            }
        }
    }

    /// Queues a proposal for the next poll, unless the member is overloaded.
    pub(super) fn queue_proposal(&mut self, id: RequestId, entry: eraftpb::Entry) {
        let proposer = Proposer::Local(id);
        let condition = self.condition();
        // A full member's own witness lets it free space.
        if condition.has_left_log() || condition.aside().is_some() && id != RequestId(0) {
            return self.reject_proposal(proposer, RejectReason::SteppedAside);
        }
        self.queue_proposal_unless_overloaded(PENDING_APPLY_ENTRIES_MAX, proposer, entry, None);
    }

    /// Rejects the proposal if more than `entries_max` entries wait for apply. Those that wait for the disk
    /// do not count, so a follower with a slow disk is not treated as overloaded.
    fn queue_proposal_unless_overloaded(
        &mut self,
        entries_max: u64,
        proposer: Proposer,
        entry: eraftpb::Entry,
        required_term: Option<u64>,
    ) {
        let proposal = QueuedProposal {
            proposer,
            required_term,
            needs_handover: self.is_own_removal(&entry),
            entry,
        };
        let behind = self.apply_backlog_entries() > entries_max;
        let full = self.queued.len() >= HELD_PROPOSALS_MAX || self.queued_bytes >= HELD_BYTES_MAX;
        // While proposals can be submitted, the next poll empties the queue, so its limits apply only while they
        // cannot.
        if behind || (full && !self.may_propose()) {
            return self.reject_proposal(proposer, RejectReason::TooManyRequests);
        }
        self.queued_bytes += proposal.size_bytes();
        self.queued.push_back((self.now, proposal));
    }

    pub(super) fn on_wal_persisted(&mut self, ticket: AppendTicket) {
        if self.bootstrap_ticket.is_some_and(|birth| birth <= ticket) {
            self.bootstrap_ticket = None;
        }
        if let Some((batch, messages)) = self.pending_appends.take_persisted(ticket) {
            self.disk.on_write_done();
            self.node.on_persist_ready(batch);
            self.outputs
                .extend(messages.into_iter().map(to_send_output));
        }
        self.release_saved_changes(ticket);
        // The old state may go only when a restart would begin from the snapshot, which is once its WAL record is
        // durable.
        while let Some((_, index)) = self.installing.pop_front_if(|(last, _)| *last <= ticket) {
            self.delivered = index;
            self.outputs.push_back(ConsensusOutput::Install(index));
        }
    }

    pub(super) fn on_conf_change_applied(&mut self, index: LogIndex, change: &raftpb::ConfChange) {
        if index <= self.conf_snapshot_index {
            // A snapshot has overtaken this change, and its configuration already includes the outcome.
            return;
        }
        let result = match convert::conf_change_from_wire(change) {
            // The change was rejected, or has only updated URLs, so the voters and learners stay the same.
            Ok(None) => return,
            Ok(Some(change)) => self
                .node
                .apply_conf_change(&change)
                .map(|state| self.node.mut_store().set_conf_state(state))
                .map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = result {
            let node = MemberId(change.node_id());
            return self.outputs.push_back(ConsensusOutput::Stop(format!(
                "cannot apply the committed membership change for member {node}: {error}"
            )));
        }
        self.replace_leader_if_removed(change);
    }

    pub(super) fn on_peer_message(&mut self, message: raftpb::Message) {
        let from = MemberId(message.from());
        if self.bootstrap_ticket.is_some() || self.removed_leader == Some(from) {
            // This member must promise nothing before its first entries are durable. A removed leader's late heartbeats
            // would reset the election timer.
            return;
        }
        let sender_history = message.vote().into();
        let is_link_probe = link_probe::is_link_probe(&message);
        let message = match convert::message_from_wire(message) {
            Ok(message) => message,
            Err(error) => {
                tracing::warn!(%from, %error, "invalid raft message from peer refused");
                return;
            }
        };
        if message.to != self.config.member.0 {
            tracing::warn!(%from, "raft message from peer refused: it is for another member");
            return;
        }
        if is_link_probe {
            // A probe is a heartbeat only in form. The rules below would take its sender for a leader.
            return self.on_link_probe(message);
        }
        if self.take_start_report(&message, sender_history) || !self.enforce_replica_rules(&message)
        {
            return;
        }
        let is_append = message.msg_type == MessageType::MsgAppend;
        let votes = [MessageType::MsgRequestVote, MessageType::MsgRequestPreVote];
        let is_vote = votes.contains(&message.msg_type);
        let is_unverified = (is_append || is_vote) && !self.is_peer_history_verified(from);
        if is_unverified || self.is_append_too_far_ahead_of_apply(&message) {
            // The peer will send it again.
            return;
        }
        if !self.enforce_first_start_rules(&message, sender_history)
            || self.detect_lost_entries(&message)
            || !self.enforce_old_copy_rules(&message, sender_history)
            || self.halt_if_history_conflicts(&message)
            || self.halt_if_leading_other_history(&message, sender_history)
            || self.halt_if_founded_again(&message, sender_history)
            || !self.may_answer_etcd_leader(&message, sender_history)
        {
            return;
        }
        if !self.is_consistent_with_log(&message) {
            tracing::warn!(%from, "raft message from peer refused: it is inconsistent with the local log");
            return;
        }
        // Raft answers the append of an earlier term with its own, and stores nothing.
        if is_append && message.term >= self.node.raft.term && !self.takes_append(&message) {
            return;
        }
        match message.msg_type {
            MessageType::MsgPropose => self.on_forwarded_proposals(message),
            MessageType::MsgReadIndex if self.is_leader() => self.on_read_request(message),
            // raft-rs would forward it again, and panic because it has a term by now.
            MessageType::MsgTransferLeader if !self.is_leader() => {}
            MessageType::MsgTimeoutNow if !self.may_campaign_now() => {
                tracing::info!(%from, "this member is asked to take over the leadership, but cannot campaign yet");
                self.deferred_handover = Some((self.now, message));
            }
            _ if refusals::is_refusal(&message) => self.on_forwarding_refused(&message.context),
            _ => self.step_peer_message(message),
        }
    }

    /// A handover often follows a membership change, which a follower applies one write later than its leader. The leader
    /// asks only once, and holds all proposals for an election timeout.
    pub(super) fn resume_deferred_handover(&mut self) {
        if self.deferred_handover.is_some()
            && self.may_campaign_now()
            && let Some((arrived, message)) = self.deferred_handover.take()
            // After an election timeout the leader has given up the transfer, and a campaign would only depose it.
            && self.now - arrived < self.config.election_ticks as u64
        {
            self.step_peer_message(message);
        }
    }

    /// Passes a message that has met all checks to raft-rs.
    fn step_peer_message(&mut self, message: eraftpb::Message) {
        let from = MemberId(message.from);
        let is_append = message.msg_type == MessageType::MsgAppend;
        let is_heartbeat_response = message.msg_type == MessageType::MsgHeartbeatResponse;
        if is_heartbeat_response && self.is_leader() {
            self.retention
                .on_heartbeat_response(self.now, from.0, message.reject);
            self.preference.on_heartbeat_response(from);
            // A follower sets this flag while its disk is slow; see `mark_message`.
            if message.reject {
                self.on_slow_disk_of(from.0);
            }
        }
        if message.msg_type == MessageType::MsgHeartbeat && message.term >= self.node.raft.term {
            self.disk.on_heartbeat(message.reject);
        }
        if link_probe::is_response(&message) {
            self.on_link_probe_answered(from);
        }
        if self.is_overtaken_rejection(&message) {
            return;
        }
        let (committed, queued) = (self.node.raft.raft_log.committed, self.node.raft.msgs.len());
        let is_empty = message.entries.is_empty();
        if let Err(error) = self.node.step(message) {
            tracing::debug!(%from, %error, "raft message from peer ignored");
        }
        self.note_if_leader(from);
        if is_append && self.node.raft.msgs.len() > queued {
            let is_commit_notice = is_empty && self.node.raft.raft_log.committed > committed;
            self.drop_repeated_acknowledgement(is_commit_notice);
        } else if is_heartbeat_response {
            self.drop_repeated_append();
        }
    }

    /// Drops the response to an append that only announced a commit, if the leader was already sent the same
    /// acknowledgement. If that one is lost, the leader's retry announces nothing new and is answered.
    fn drop_repeated_acknowledgement(&mut self, is_commit_notice: bool) {
        self.node.raft.msgs.pop_if(|response| {
            let position = (response.term, response.index);
            !response.reject
                && std::mem::replace(&mut self.last_acknowledged, position) == position
                && is_commit_notice
        });
    }

    /// Returns whether a peer's message is safe on a first start, and may halt the member; see `first_start`.
    fn enforce_first_start_rules(
        &mut self,
        message: &eraftpb::Message,
        sender: HistoryStamp,
    ) -> bool {
        let has_other_origin = self.history_stamp().has_other_origin_than(sender);
        let Some(first) = &mut self.first_start else {
            return true;
        };
        match first.screen_peer_message(message, self.node.raft.term, has_other_origin) {
            MessageVerdict::Accept => true,
            MessageVerdict::Drop => false,
            MessageVerdict::RequestWholeLog => {
                self.reject_append_to_request_whole_log(message);
                false
            }
            MessageVerdict::Stop(reason) => {
                self.halt_for_data_dir_mismatch(reason);
                false
            }
        }
    }

    /// Rejects an append as if the log were empty. Responds only once a heartbeat has identified the leader,
    /// which retries after the next heartbeat.
    fn reject_append_to_request_whole_log(&mut self, append: &eraftpb::Message) {
        let raft = &self.node.raft;
        if (raft.term, raft.leader_id) != (append.term, append.from) {
            return;
        }
        let mut response = eraftpb::Message {
            from: self.config.member.0,
            to: append.from,
            term: append.term,
            index: append.index,
            reject: true,
            ..Default::default()
        };
        response.set_msg_type(MessageType::MsgAppendResponse);
        self.outputs
            .push_back(to_send_output(convert::message_to_wire(response)));
    }

    /// A heartbeat's commit index never exceeds what the follower has durably acknowledged in this term, and
    /// such entries are never truncated within the term. So a shorter log must be an old copy. Its votes may
    /// be lost too and cannot be recovered, so the member halts.
    fn detect_lost_entries(&mut self, message: &eraftpb::Message) -> bool {
        let raft = &self.node.raft;
        let last = raft.raft_log.last_index();
        let is_ahead = message.msg_type == MessageType::MsgHeartbeat && message.commit > last;
        // A term has one leader, so no peer can lead the term that this member leads.
        let is_from_leader = message.term > raft.term
            || message.term == raft.term && raft.state != StateRole::Leader;
        if !is_ahead || !is_from_leader {
            return false;
        }
        let acknowledged = message.commit;
        if self.config.unsafe_disk {
            tracing::warn!(
                acknowledged,
                last,
                leader = %MemberId(message.from),
                "this member has lost log entries that it acknowledged, a risk of \
                 --unsafe-no-fsync; it will catch up after the next leader change (etcdctl \
                 move-leader)"
            );
        } else if self.is_peer_history_verified(MemberId(message.from)) {
            // The leader of another history looks the same, so the verdict waits for the comparison.
            let is_empty = !FirstStartGuard::is_over(raft.raft_log.last_term());
            self.halt_for_data_dir_mismatch(DataDirMismatch::Outdated {
                acknowledged,
                last,
                is_same_history: is_empty || self.proven_peers.contains(&message.from),
            });
        }
        true
    }

    /// Halts if the leader's append contradicts a committed entry. A leader has all committed entries, so one
    /// side must have been restored from a snapshot without the other. raft-rs does not check entries below
    /// the commit index and would mix the two histories.
    fn halt_if_history_conflicts(&mut self, message: &eraftpb::Message) -> bool {
        let log = &self.node.raft.raft_log;
        let is_current = message.term >= self.node.raft.term;
        if message.msg_type != MessageType::MsgAppend
            || !is_current
            || message.index > log.committed
        {
            return false;
        }
        let entries = message
            .entries
            .iter()
            .map(|entry| (entry.index, entry.term));
        let received = std::iter::once((message.index, message.log_term)).chain(entries);
        // Of the trimmed entries, only the last one's term is known.
        let known = log.first_index() - 1..=log.committed;
        let mut committed = received.filter(|(index, _)| known.contains(index));
        let differs = |(index, term): &(u64, u64)| log.term(*index).is_ok_and(|own| own != *term);
        let Some((index, _)) = committed.find(differs) else {
            return false;
        };
        self.halt_for_data_dir_mismatch(DataDirMismatch::OtherHistory { index });
        true
    }

    /// Without an ID, a member whose last term is higher can win an election in a cluster that was founded again. A
    /// follower then reports committed entries beyond this log, which no leader of its own history would lack.
    fn halt_if_leading_other_history(
        &mut self,
        message: &eraftpb::Message,
        sender: HistoryStamp,
    ) -> bool {
        let last = self.node.raft.raft_log.last_index();
        let is_foreign = message.msg_type == MessageType::MsgAppendResponse
            && !message.reject
            && message.index > last
            && message.term == self.node.raft.term
            && self.is_leader()
            && self.history_stamp().id().is_none()
            && matches!(sender, HistoryStamp::Known(_));
        if is_foreign {
            self.halt_for_data_dir_mismatch(DataDirMismatch::OtherHistory { index: last });
        }
        is_foreign
    }

    /// A majority with empty disks can commit a leader's first entry before the old members are back. That cluster has no
    /// request yet, and so no ID to compare. The old cluster's leader lacks the entry, and could never replace it.
    fn halt_if_founded_again(&mut self, message: &eraftpb::Message, sender: HistoryStamp) -> bool {
        let is_foreign = message.msg_type == MessageType::MsgAppend
            && matches!(
                (self.history_stamp(), sender),
                (HistoryStamp::Provisional(_), HistoryStamp::Known(_))
            )
            && !self.is_consistent_with_log(message);
        if is_foreign {
            let index = self.node.raft.raft_log.committed;
            self.halt_for_data_dir_mismatch(DataDirMismatch::OtherHistory { index });
        }
        is_foreign
    }

    /// Whether our Raft log was compared with this peer's; see [`Consensus::require_history_check`].
    fn is_peer_history_verified(&self, peer: MemberId) -> bool {
        let compared = self.verified_peers.as_ref();
        compared.is_none_or(|compared| compared.contains(&peer.0))
    }

    pub(super) fn on_history_check(&mut self, history: HistoryCheck) {
        match history {
            HistoryCheck::Matches(peer) | HistoryCheck::Inconclusive(peer) => {
                if history == HistoryCheck::Matches(peer) {
                    self.proven_peers.insert(peer.0);
                }
                if let Some(compared) = &mut self.verified_peers {
                    compared.insert(peer.0);
                }
            }
            HistoryCheck::Differs(index) => {
                self.halt_for_data_dir_mismatch(DataDirMismatch::OtherHistory { index: index.0 });
            }
            HistoryCheck::Cloned => self.halt_for_data_dir_mismatch(DataDirMismatch::Cloned),
            HistoryCheck::Compared => self.verified_peers = None,
        }
    }

    pub(super) fn on_start_status_from_peer(&mut self, peer: MemberId, record: StartStatusAtPeer) {
        let Some(first) = &mut self.first_start else {
            // This member may have published its attributes since the peer was queried.
            return;
        };
        match record {
            StartStatusAtPeer::Started => self.halt_for_data_dir_mismatch(DataDirMismatch::Lost),
            record => first.set_peer_record(peer.0, record),
        }
    }

    /// Stops participating in Raft and discards unsent messages.
    pub(super) fn halt_for_data_dir_mismatch(&mut self, reason: DataDirMismatch) {
        self.halted = true;
        self.outputs.clear();
        self.outputs.push_back(ConsensusOutput::WrongDisk(reason));
    }

    /// Rejects messages that would make raft-rs panic or misbehave: an index beyond the log, or entries that
    /// contradict committed ones.
    fn is_consistent_with_log(&self, message: &eraftpb::Message) -> bool {
        let (log, term) = (&self.node.raft.raft_log, self.node.raft.term);
        let last = log.last_index();
        match message.msg_type {
            // It may refer to entries that were replaced since, and raft-rs looks only at its term.
            _ if message.term < term => true,
            MessageType::MsgHeartbeat => message.commit <= last,
            // raft-rs would count it towards the quorum for entries that are yet to be written.
            MessageType::MsgAppendResponse if message.term == term && self.is_leader() => {
                message.reject || message.index <= last
            }
            MessageType::MsgAppend => {
                let committed_term = log.term(log.committed).unwrap_or(0);
                message.index < log.committed || message.log_term >= committed_term
            }
            _ => true,
        }
    }

    /// An etcd follower is not told about a rejected proposal and its client times out, so the limit
    /// is generous. Proposals that arrive during a leadership transfer go to the next leader.
    fn on_forwarded_proposals(&mut self, mut message: eraftpb::Message) {
        let from = MemberId(message.from);
        // The sender is not a member, and may have joined another history with the same IDs. No member could apply its
        // request to publish its name.
        if self.node.raft.prs().get(from.0).is_none() {
            tracing::debug!(%from, "dropped a proposal from a peer that is not a member");
            return;
        }
        let entries: Vec<_> = message.take_entries().into();
        let mut proposers =
            refusals::decode_ids(&message.context).map(|id| Proposer::Follower(from, id));
        for mut entry in entries {
            // The leader assigns the position, whatever the follower has put there.
            (entry.index, entry.term) = (0, 0);
            let proposer = proposers.next().unwrap_or(Proposer::NOBODY);
            if !self.takes_forwarded(&entry) {
                self.reject_proposal(proposer, RejectReason::TooManyRequests);
                continue;
            }
            self.queue_proposal_unless_overloaded(
                FORWARDED_PENDING_APPLY_ENTRIES_MAX,
                proposer,
                entry,
                None,
            );
        }
    }

    pub(super) fn on_forwarding_refused(&mut self, ids: &[u8]) {
        for id in refusals::decode_ids(ids) {
            // An ID that is not in the list has already been answered or abandoned, and must not get a second reply.
            if self.submitted.remove(id) {
                self.reject_proposal(Proposer::Local(id), RejectReason::TooManyRequests);
            }
        }
    }

    /// Handles a received snapshot's metadata; the caller holds its data.
    pub(super) fn on_snapshot_message(&mut self, message: &raftpb::Message) {
        let from = MemberId(message.from());
        let metadata = message
            .snapshot
            .as_ref()
            .and_then(|it| it.metadata.as_ref());
        let index = LogIndex(metadata.map_or(0, raftpb::SnapshotMetadata::index));
        if self.installing.iter().any(|(_, other)| *other == index) {
            // This snapshot is already being installed, and that will report its outcome. A refusal would discard its
            // data.
            return;
        }
        match convert::snapshot_message_from_wire(message) {
            Err(error) => tracing::warn!(%from, %error, "invalid snapshot from peer refused"),
            Ok(converted) if converted.to != self.config.member.0 => {
                tracing::warn!(%from, "snapshot from peer refused: it is for another member");
            }
            Ok(_) if !self.screen_by_history(message) => {}
            Ok(_) if !self.screen_leader(from, Term(message.term())) => {}
            Ok(converted) if !self.may_answer_etcd_leader(&converted, message.vote().into()) => {}
            Ok(converted) if self.may_install_snapshot(from, index) => {
                if let Err(error) = self.node.step(converted) {
                    tracing::debug!(
                        %from, %error,
                        "raft could not process a snapshot from a peer; ignoring it"
                    );
                }
                self.note_if_leader(from);
            }
            // The leader will send another one.
            Ok(_) => tracing::info!(
                %from,
                "snapshot from peer ignored: this member has not yet verified that its data \
                 directory matches the cluster"
            ),
        }
        let pending = self.node.snap();
        // Unless raft-rs has accepted this very snapshot, the caller must learn that it can discard the data.
        if pending.is_none_or(|snapshot| snapshot.get_metadata().index != index.0) {
            self.outputs
                .push_back(ConsensusOutput::SnapshotRefused(index));
        }
    }

    /// Whether a peer's snapshot is safe to install so soon after the start; see the `first_start` module.
    fn may_install_snapshot(&self, from: MemberId, index: LogIndex) -> bool {
        let first = self.first_start.as_ref();
        self.bootstrap_ticket.is_none()
            && self.is_peer_history_verified(from)
            && first.is_none_or(|first| first.may_install_snapshot(from.0, index.0))
    }

    pub(super) fn register_outgoing_snapshot(
        &mut self,
        message: raftpb::Message,
    ) -> ConsensusOutput {
        self.snapshots_sent += 1;
        let number = SnapshotNumber(self.snapshots_sent);
        self.snapshots_in_flight
            .insert(MemberId(message.to()), number);
        ConsensusOutput::SendSnapshot(number, Box::new(message))
    }

    /// Ignores the result of a superseded snapshot. Retrying for it would supersede the one in flight, whose
    /// failure would cause another retry, forever.
    pub(super) fn on_snapshot_sent(&mut self, number: SnapshotNumber, received: bool) {
        let mut newest = self.snapshots_in_flight.iter();
        let Some((&to, _)) = newest.find(|(_, newest)| **newest == number) else {
            return;
        };
        self.snapshots_in_flight.remove(&to);
        let status = if received {
            SnapshotStatus::Finish
        } else {
            SnapshotStatus::Failure
        };
        // The report makes raft-rs forget the snapshot's index.
        self.track_followers();
        self.node.report_snapshot(to.0, status);
    }

    pub(super) fn fast_forward_election_timer(&mut self) {
        let ticks = self.config.election_ticks - 1;
        let raft = &mut self.node.raft;
        // A member that already knows a leader must not campaign early, or it would disturb a working cluster.
        if raft.state == StateRole::Follower && raft.leader_id == raft::INVALID_ID {
            raft.election_elapsed = raft.election_elapsed.max(ticks);
        }
    }

    pub(super) fn campaign(&mut self) {
        if self.bootstrap_ticket.is_none() && self.may_campaign_now() {
            // If the campaign fails, the next election timeout retries.
            let _ = self.node.campaign();
        }
    }
}
