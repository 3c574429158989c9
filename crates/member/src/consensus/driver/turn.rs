//! Passes queued requests to raft-rs and turns each `Ready` into outputs.

use kvorum_proto::ids::{LogIndex, RequestId, Term};
use kvorum_storage::wal::Append;
use raft::Ready;
use raft::eraftpb::{self, MessageType};

use super::super::{Output, Refusal, UNCOMMITTED_BYTES_MAX, convert};
use super::{Consensus, TURNS_PER_CREDIT, send};

impl Consensus {
    /// Ends startup once the log is replayed. A single voter then campaigns without waiting for a timeout.
    pub(super) fn finish_start(&mut self) {
        let log = &self.node.raft.raft_log;
        if self.starting && log.applied == log.committed {
            self.starting = false;
            if self.is_alone() {
                self.campaign();
            }
        }
    }

    /// Passes queued proposals to raft-rs in messages of bounded size.
    pub(super) fn flush_proposals(&mut self) {
        while !self.held.is_empty() && self.may_propose() {
            let mut ids = self.spare_ids.take();
            // raft-rs takes ownership of this list, so it cannot be reused.
            let mut entries = Vec::with_capacity(self.held.len());
            let mut bytes = 0;
            let leader_term = self.is_leading().then_some(self.node.raft.term);
            while let Some((_, proposal)) = self.held.pop_front() {
                bytes += proposal.bytes();
                if proposal.only_in.is_some() && proposal.only_in != leader_term {
                    continue;
                }
                ids.push(proposal.id);
                entries.push(proposal.entry);
                if bytes as u64 >= self.config.message_bytes_max {
                    break;
                }
            }
            self.held_bytes -= bytes;
            if entries.is_empty() {
                continue;
            }
            if let Err(reason) = self.step_proposals(entries, bytes) {
                ids.drain(..).for_each(|id| self.refuse(id, reason));
            }
            self.spare_ids.put_back(ids);
        }
    }

    pub(super) fn step_proposals(
        &mut self,
        entries: Vec<eraftpb::Entry>,
        bytes: usize,
    ) -> Result<(), Refusal> {
        let raft = &mut self.node.raft;
        let uncommitted = raft.uncommitted_size();
        if uncommitted > 0 && (uncommitted + bytes) as u64 > UNCOMMITTED_BYTES_MAX {
            return Err(Refusal::TooManyRequests);
        }
        let mut message = eraftpb::Message {
            from: self.config.member.0,
            ..Default::default()
        };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(entries.into());
        // All other reasons for raft-rs to drop a proposal were ruled out earlier.
        raft.step(message).map_err(|_| Refusal::Removed)
    }

    pub(super) fn begin_reads(&mut self) {
        if !self.may_read() {
            return;
        }
        let term = Term(self.node.raft.term);
        if let Some(context) = self.reads.begin(self.now, term) {
            self.node.read_index(context.to_vec());
        }
    }

    /// Returns whether the `Ready` contained anything besides committed entries.
    pub(super) fn turn(&mut self) -> bool {
        let credit = if self.flow.is_backed_up() {
            0
        } else {
            self.config.apply_credit_bytes / TURNS_PER_CREDIT
        };
        self.node.raft.set_max_committed_size_per_ready(credit);
        let mut ready = self.node.ready();
        self.note_leadership();
        let committed = ready.take_committed_entries();
        if let Some(last) = committed.last() {
            self.handed_out = LogIndex(last.index);
        }
        self.flow
            .push(committed.into_iter().map(convert::entry_out));
        let snapshot = self.begin_install(&ready);
        let mut progress = self.append(&mut ready);
        if let Some(index) = snapshot {
            // raft-rs persists a `Ready` as a unit, so the snapshot waits for its last write.
            self.installing.push_back((self.gates.last_ticket(), index));
        }
        for message in ready.take_messages() {
            progress = true;
            let is_snapshot = message.msg_type == MessageType::MsgSnapshot;
            let message = convert::message_out(message);
            let output = if is_snapshot {
                self.send_snapshot(message)
            } else {
                send(message)
            };
            self.outputs.push_back(output);
        }
        for state in ready.take_read_states() {
            progress = true;
            let tokens = self.reads.finish(&state.request_ctx);
            if !tokens.is_empty() {
                self.outputs.push_back(Output::ReadReady {
                    tokens,
                    index: LogIndex(state.index),
                });
            }
        }
        let batch = ready.number();
        self.node.advance_append_async(ready);
        if self.gates.is_empty() {
            self.node.on_persist_ready(batch);
        }
        progress
    }

    /// Appends the WAL record for a checkpoint. All pending entries were appended first, so the commit index
    /// is never beyond the WAL.
    pub(super) fn record_checkpoint(&mut self) {
        if let Some(snapshot) = self.checkpointed.take() {
            let hard_state = convert::hard_state_out(&self.node.raft.hard_state());
            self.outputs.push_back(Output::AppendSnapshot {
                ticket: self.gates.next_ticket(),
                snapshot,
                hard_state,
                received: false,
            });
        }
    }

    /// Replaces the log with a snapshot: in memory now, on disk with the next ticket.
    fn begin_install(&mut self, ready: &Ready) -> Option<LogIndex> {
        let snapshot = ready.snapshot();
        let metadata = snapshot.get_metadata();
        if metadata.index == 0 {
            return None;
        }
        let index = LogIndex(metadata.index);
        self.node.mut_store().restore(metadata);
        self.flow.clear();
        self.configured = index;
        // Later entries may be committed too, but they follow this record and a torn write could lose them.
        let mut hard_state = convert::hard_state_out(&self.node.raft.hard_state());
        hard_state.commit = Some(index.0);
        self.outputs.push_back(Output::AppendSnapshot {
            ticket: self.gates.next_ticket(),
            snapshot: convert::snapshot_record(snapshot),
            hard_state,
            received: true,
        });
        Some(index)
    }

    /// Submits new entries and hard state to the WAL, and holds back the messages that depend on them.
    pub(super) fn append(&mut self, ready: &mut Ready) -> bool {
        let entries = ready.take_entries();
        self.node.mut_store().append(&entries);
        let hard_state = ready.hs().map(convert::hard_state_out);
        // A snapshot advances the commit index, so a write always follows it.
        let progress = hard_state.is_some() || !entries.is_empty();
        let must_sync = ready.must_sync();
        if progress {
            let ticket = self.gates.next_ticket();
            if must_sync {
                self.gates.open(ticket, ready.number());
            }
            let entries = entries.into_iter().map(convert::entry_out).collect();
            self.outputs.push_back(Output::Append(Append {
                ticket,
                hard_state,
                entries,
                must_sync,
            }));
        }
        let messages = ready.take_persisted_messages();
        let progress = progress || !messages.is_empty();
        let (gated, sendable): (Vec<_>, Vec<_>) = messages.into_iter().partition(promises);
        let out = |message| send(convert::message_out(message));
        self.outputs.extend(sendable.into_iter().map(out));
        let gated = gated.into_iter().map(convert::message_out).collect();
        if let Some(sendable) = self.gates.follow(ready.number(), gated) {
            self.outputs.extend(sendable.into_iter().map(send));
        }
        progress
    }

    pub(super) fn note_leadership(&mut self) {
        let current = self.current_leadership();
        let before = self.leadership;
        if current == before {
            return;
        }
        if (current.term, current.leader) != (before.term, before.leader) {
            // A round begun under another leader may never be answered.
            self.reads.restart();
        }
        tracing::info!(
            term = current.term.0,
            leader = %current.leader,
            role = ?current.role,
            settled = current.settled,
            "raft leadership changed"
        );
        self.leadership = current;
        self.outputs.push_back(Output::Leadership(current));
    }

    pub(super) fn refuse(&mut self, id: RequestId, reason: Refusal) {
        self.outputs.push_back(Output::Refused { id, reason });
    }
}

/// Whether a non-leader's message acknowledges state that must be durable before it is sent.
fn promises(message: &eraftpb::Message) -> bool {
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
