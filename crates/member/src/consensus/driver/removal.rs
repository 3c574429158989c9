//! Keeps a removal from costing an election timeout, and a removed member from doing harm.

use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb::{ConfChange, ConfChangeType};
use prost::Message as _;
use raft::eraftpb;

use super::super::ConsensusOutput;
use super::Consensus;
use crate::condition::Reason;

impl Consensus {
    /// Whether this entry would remove the local member.
    pub(super) fn is_own_removal(&self, entry: &eraftpb::Entry) -> bool {
        // `convert` keeps the change in the context.
        entry.entry_type == eraftpb::EntryType::EntryConfChange
            && ConfChange::decode(&entry.context[..])
                .is_ok_and(|change| removed_member(&change) == Some(self.config.member))
    }

    /// Whether the next proposal waits for [`Self::hand_over_before_own_removal`].
    pub(super) fn is_handover_due(&self) -> bool {
        let next = self.queued.front();
        self.is_leader() && next.is_some_and(|(_, next)| next.needs_handover)
    }

    /// Transfers the leadership if the next proposal removes this leader. Proposals wait during the transfer, and then
    /// go to the successor. There is only one attempt, so that a successor that is down cannot prevent the removal.
    pub(super) fn hand_over_before_own_removal(&mut self) {
        if !self.is_handover_due() || !self.may_propose() {
            return;
        }
        if let Some((_, removal)) = self.queued.front_mut() {
            removal.needs_handover = false;
        }
        if let Some(to) = self.hand_over(Reason::MustLeave) {
            tracing::info!(%to, "transferring leadership before this member is removed");
        }
    }

    /// Acts on an applied change that has removed the leader without a handover. That happens if the leader runs etcd,
    /// or if its successor was down.
    pub(super) fn replace_leader_if_removed(&mut self, change: &ConfChange) {
        let leader = MemberId(self.node.raft.leader_id);
        if removed_member(change) != Some(leader) {
            return;
        }
        // raft-rs would let it go on, and panic at its next commit.
        assert!(
            !self.is_leader(),
            "a leader must leave raft before it applies its own removal"
        );
        tracing::info!(%leader, "the leader was removed from the cluster");
        self.removed_leader = Some(leader);
        self.give_up_on_leader();
    }

    /// Leaves Raft for good. This member's own configuration may still make it a voter, and two such members could
    /// elect a leader and acknowledge writes that the cluster never sees.
    pub(super) fn halt_as_removed(&mut self) {
        let raft = &mut self.node.raft;
        raft.become_follower(raft.term, raft::INVALID_ID);
        self.halted = true;
        // Messages that are still queued were made as a member, and may be votes or acknowledgements.
        self.outputs
            .retain(|output| !matches!(output, ConsensusOutput::Send(_)));
        self.report_leadership_change();
        if !self.release_leader_removal() {
            self.outputs.push_back(ConsensusOutput::Removed);
        }
    }
}

fn removed_member(change: &ConfChange) -> Option<MemberId> {
    // Apply clears the ID of a change that it rejects.
    let is_removal =
        change.r#type() == ConfChangeType::ConfChangeRemoveNode && change.node_id() != 0;
    is_removal.then_some(MemberId(change.node_id()))
}
