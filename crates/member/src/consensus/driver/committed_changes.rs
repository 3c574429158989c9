//! Lets a committed membership change take effect only when a crash can no longer undo it.
//!
//! A member that restarts without the commit index goes back to the old membership. That may have lost its quorum by
//! then, because a removed member stops. So:
//!
//! - A member applies a change only once its WAL has the commit index durably. The reply, the member list, the links and
//!   the notice to a removed member all follow from apply.
//! - A leader tells no follower of the commit before that. So a removed follower need not wait for its own disk.
//! - A leader that commits its own removal does the reverse. It tells the others at once, and neither saves nor applies
//!   the commit until a voter says that it is removed. Until then the others may need it, also after it has restarted.

use std::collections::VecDeque;

use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_proto::raftpb;
use kvorum_storage::wal::{AppendTicket, WalAppend};
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::super::{ConsensusOutput, convert};
use super::{Consensus, to_send_output};

#[derive(Debug, Default)]
pub(super) struct CommittedChanges {
    /// The commit index up to which the log was searched.
    searched: u64,
    /// The index of the last change found.
    last: u64,
    /// The changes that wait for the disk, with the write that has their commit index, oldest first.
    unsaved: VecDeque<(u64, AppendTicket)>,
    /// Responses whose read index would tell a follower that an unsaved change is committed.
    held_reads: Vec<ConsensusOutput>,
    leader_removal: Option<LeaderRemoval>,
}

/// This member's removal, which it has committed as the leader.
#[derive(Debug)]
struct LeaderRemoval {
    index: u64,
    /// The other voters that have the entry.
    holders: Vec<MemberId>,
}

impl Consensus {
    /// The commit index was read from the WAL, so the membership changes up to it need no further write.
    pub(super) fn note_replayed_changes(&mut self) {
        self.changes.last = self.new_changes().last().map_or(0, |it| it.index);
        self.changes.searched = self.node.raft.raft_log.committed;
    }

    /// Called for each write of the hard state. Returns whether it commits a change, and so needs a sync.
    pub(super) fn note_committed_changes(&mut self, ticket: AppendTicket) -> bool {
        self.hold_removal_of_leader();
        let found = self.new_changes();
        let found = Vec::from_iter(found.map(|it| (it.index, self.is_own_removal(it))));
        self.changes.searched = self.node.raft.raft_log.committed;
        for &(index, is_own_removal) in &found {
            self.changes.last = index;
            // Apply rejects the removal of the only voter.
            if !is_own_removal || self.is_only_voter() {
                self.changes.unsaved.push_back((index, ticket));
            }
        }
        !found.is_empty()
    }

    /// Notes that this leader has just committed its own removal. The next input may already depose it.
    pub(super) fn hold_removal_of_leader(&mut self) {
        if !self.is_leader() || !self.node.raft.has_pending_conf() || self.is_only_voter() {
            return;
        }
        let removal = self.new_changes().find(|it| self.is_own_removal(it));
        if let Some(index) = removal.map(|it| it.index) {
            let holders = self.other_voters().filter(|it| it.matched.0 >= index);
            let holders = holders.map(|it| it.member).collect();
            self.changes.leader_removal = Some(LeaderRemoval { index, holders });
        }
    }

    /// The index before the first change whose commit is not on disk yet.
    pub(super) fn saved_through(&self) -> Option<LogIndex> {
        self.changes
            .unsaved
            .front()
            .map(|(index, _)| LogIndex(index - 1))
    }

    pub(super) fn release_saved_changes(&mut self, durable: AppendTicket) {
        let unsaved = &mut self.changes.unsaved;
        let count = unsaved.partition_point(|(_, ticket)| *ticket <= durable);
        if count == 0 {
            return;
        }
        unsaved.drain(..count);
        self.outputs.extend(self.changes.held_reads.drain(..));
        if self.is_leader() {
            // This leaves before apply closes the link to a removed follower.
            self.node.raft.bcast_append();
        }
    }

    /// The first entry that must not be applied yet.
    pub(super) fn first_held_change(&self) -> Option<LogIndex> {
        let unsaved = self.changes.unsaved.front().map(|(index, _)| *index);
        let removal = self.changes.leader_removal.as_ref().map(|it| it.index);
        // A leader's own removal is not in `unsaved`. It holds back apply until `release_leader_removal`.
        unsaved.or(removal).map(LogIndex)
    }

    /// Whether raft-rs would refuse to campaign, because its voters may be out of date.
    pub(super) fn has_unapplied_change(&self) -> bool {
        self.changes.last > self.node.raft.raft_log.applied || self.new_changes().next().is_some()
    }

    pub(super) fn hard_state_to_save(&self) -> raftpb::HardState {
        let mut state = self.node.raft.hard_state();
        if let Some(removal) = &self.changes.leader_removal {
            // After a restart with this commit index, the member would apply its removal and stop, while the others may
            // still need it.
            state.commit = removal.index - 1;
        }
        convert::hard_state_to_wire(&state)
    }

    /// Returns the output, unless it has to wait. A message loses the news that an unsaved change is committed.
    pub(super) fn withhold_unsaved_commit(
        &mut self,
        mut output: ConsensusOutput,
    ) -> Option<ConsensusOutput> {
        use raftpb::MessageType::{MsgApp, MsgHeartbeat, MsgReadIndexResp};
        if let Some(&(unsaved, _)) = self.changes.unsaved.front()
            && let ConsensusOutput::Send(message) = &mut output
        {
            match message.r#type() {
                MsgApp | MsgHeartbeat => message.commit = Some(message.commit().min(unsaved - 1)),
                MsgReadIndexResp if message.index() >= unsaved => {
                    self.changes.held_reads.push(output);
                    return None;
                }
                _ => {}
            }
        }
        Some(output)
    }

    /// Keeps telling the others of this member's removal after it has lost its quorum. It cannot campaign, and may have
    /// too long a log to vote for them.
    pub(super) fn repeat_leader_removal(&mut self) {
        let removal = self.changes.leader_removal.as_ref();
        // A leader spreads the commit itself.
        let Some(removal) = removal.filter(|_| self.node.raft.leader_id == raft::INVALID_ID) else {
            return;
        };
        for holder in &removal.holders {
            let heartbeat = Message {
                msg_type: MessageType::MsgHeartbeat,
                from: self.config.member.0,
                to: holder.0,
                // A holder that has campaigned ignores the old term. The entry is committed, so no term replaces it.
                term: self.node.raft.term,
                commit: removal.index,
                ..Message::default()
            };
            self.outputs
                .push_back(to_send_output(convert::message_to_wire(heartbeat)));
        }
    }

    /// Whether the voters may still need this member, although `peer` says that it is removed.
    pub(super) fn awaits_word_of_voter(&self, peer: MemberId) -> bool {
        let learners = self.node.raft.prs().conf().learners();
        self.changes.leader_removal.is_some() && learners.contains(&peer.0)
    }

    /// Saves the removal that this member has committed, if any. Returns whether apply gets it, and so answers its client.
    pub(super) fn release_leader_removal(&mut self) -> bool {
        let Some(removal) = self.changes.leader_removal.take() else {
            return false;
        };
        let mut hard_state = self.hard_state_to_save();
        // Later entries may not have reached the WAL.
        hard_state.commit = Some(removal.index);
        self.outputs.push_back(ConsensusOutput::Append(WalAppend {
            ticket: self.pending_appends.next_ticket(),
            hard_state: Some(hard_state),
            entries: Vec::new(),
            must_sync: true,
        }));
        let mut last = 0;
        while let Some(batch) = self
            .commit_queue
            .next_batch(Some(LogIndex(removal.index + 1)))
        {
            last = batch.last().map_or(last, raftpb::Entry::index);
            self.outputs.push_back(ConsensusOutput::Commit(batch));
        }
        last == removal.index
    }

    /// The changes that were committed since the last search.
    fn new_changes(&self) -> impl Iterator<Item = &Entry> {
        let log = &self.node.raft.raft_log;
        // Entries before the first index are covered by a snapshot, which has their effect in its configuration.
        let first = (self.changes.searched + 1).max(log.first_index());
        // The newest entries are still with raft-rs, and reach the in-memory log only with the next `Ready`.
        let entry_at = |index: u64| match index.checked_sub(log.unstable.offset) {
            Some(position) => log.unstable.entries.get(position as usize),
            None => log.store.entry(index),
        };
        let entries = (first..=log.committed).filter_map(entry_at);
        entries.filter(|it| it.entry_type != EntryType::EntryNormal)
    }
}
