//! Carries out the decisions of `leader_priority`, for both follower and leader.

use kvorum_proto::ids::{LogIndex, MemberId};

use super::super::notice::Notice;
use super::super::{DiskCondition, LEADER_PRIORITY_DEFAULT, PENDING_APPLY_ENTRIES_MAX};
use super::Consensus;

impl Consensus {
    /// From now on, no leader hands over to this member because of its priority.
    pub fn mark_diverged(&mut self) {
        self.has_diverged = true;
    }

    pub(super) fn follow_leader_priorities(&mut self) {
        let leader = MemberId(self.node.raft.leader_id);
        let is_new = leader.0 != raft::INVALID_ID && self.preference.on_leader(leader);
        let is_round_over = self.now.is_multiple_of(self.config.election_ticks as u64);
        if is_new || is_round_over {
            self.announce_priority(leader);
        }
        if !is_round_over {
            return;
        }
        let voters = Vec::from_iter(self.other_voters());
        let (own, committed) = (
            self.config.leader_priority,
            self.node.raft.raft_log.committed,
        );
        let successor = self.preference.end_round(own, &voters, LogIndex(committed));
        // Another transfer has a more urgent reason.
        if let Some(to) = successor.filter(|_| self.node.raft.lead_transferee.is_none()) {
            tracing::info!(%to, "transferring leadership to a member with a higher --kvorum-leader-priority");
            self.node.transfer_leader(to.0);
        }
    }

    fn announce_priority(&mut self, leader: MemberId) {
        let has_news = self.config.leader_priority != LEADER_PRIORITY_DEFAULT || self.has_diverged;
        if !has_news || leader.0 == raft::INVALID_ID || self.is_leader() {
            return;
        }
        let log = &self.node.raft.raft_log;
        let is_unfit = self.has_diverged
            || self.is_memory_critical
            || !self.may_campaign()
            || log.committed - log.applied > PENDING_APPLY_ENTRIES_MAX
            || self.disk.condition() != DiskCondition::Working
            || self.disk.was_too_slow_to_lead(self.now);
        let priority = if is_unfit {
            0
        } else {
            self.config.leader_priority
        };
        self.send_notice(Notice::Priority(priority), leader);
    }
}
