//! Carries out the decisions of `leader_priority`, for both follower and leader.

use kvorum_proto::ids::{LogIndex, MemberId};
use raft::eraftpb::Message;

use super::super::leader_priority::DueMove;
use super::super::notice::Notice;
use super::super::{LEADER_PRIORITY_DEFAULT, PENDING_APPLY_ENTRIES_MAX, convert, link_probe};
use super::{Consensus, to_send_output};

impl Consensus {
    pub(super) fn follow_leader_priorities(&mut self) {
        let leader = MemberId(self.node.raft.leader_id);
        let is_new = leader.0 != raft::INVALID_ID && self.preference.on_leader(leader);
        let is_round_over = self.now.is_multiple_of(self.config.election_ticks as u64);
        // A new leader is told at once, because it knows nothing of the announcements to its predecessor.
        if is_new || is_round_over {
            self.announce_priority(leader);
        }
        if !is_round_over {
            return;
        }
        let mut others = self.replication_progress();
        others.retain(|it| it.member != self.config.member);
        let own = self.config.leader_priority;
        let committed = LogIndex(self.node.raft.raft_log.committed);
        self.preference.end_round(own, &others, committed);
        for contender in self.preference.members_to_probe() {
            self.send_link_probe(contender, &self.preference.active_followers());
        }
    }

    /// The move to a higher priority that is due, if any. The caller knows whether leases must delay it.
    pub(crate) fn take_due_move(&mut self) -> Option<DueMove> {
        let due = self.preference.take_due_move()?;
        // Another transfer has a more urgent reason, and the next leader would have to begin a snapshot anew.
        let raft = &self.node.raft;
        let is_busy = raft.lead_transferee.is_some()
            || raft.prs().iter().any(|(_, it)| it.pending_snapshot != 0);
        (self.is_leader() && self.leadership.settled && !is_busy).then_some(due)
    }

    pub(crate) fn move_leadership(&mut self, DueMove { to, .. }: DueMove) {
        tracing::info!(%to, "transferring leadership to a member with a higher --kvorum-leader-priority");
        self.preference.on_transfer(to);
        self.node.transfer_leader(to.0);
    }

    pub(super) fn on_link_probe(&mut self, probe: Message) {
        // A member that has seen no election would take the sender for its leader.
        if self.node.raft.term <= probe.term || self.first_start.is_some() {
            return;
        }
        // Only the leader may ask this member to probe others. Any other probe is merely answered.
        if probe.from == self.node.raft.leader_id {
            let members = self.node.raft.prs().iter().map(|(id, _)| MemberId(*id));
            let listed =
                members.filter(|id| *id != self.config.member && link_probe::lists(&probe, *id));
            self.preference.probed = listed.collect();
            for member in self.preference.probed.clone() {
                self.send_link_probe(member, &[]);
            }
        }
        // raft-rs answers every heartbeat of an earlier term.
        let _ = self.node.step(probe);
    }

    pub(super) fn on_link_probe_answered(&mut self, from: MemberId) {
        let leader = MemberId(self.node.raft.leader_id);
        if leader == self.config.member {
            self.preference.on_link_proven(from, leader);
        } else if self.preference.probed.remove(&from) && leader.0 != raft::INVALID_ID {
            self.send_notice(Notice::Reached(from), leader);
        }
    }

    fn send_link_probe(&mut self, to: MemberId, onward: &[MemberId]) {
        let probe = link_probe::probe(self.config.member, to, onward);
        self.outputs
            .push_back(to_send_output(convert::message_to_wire(probe)));
    }

    fn announce_priority(&mut self, leader: MemberId) {
        // The leader assumes the default priority, so silence says the same, unless this member has diverged and must
        // say 0.
        let (condition, own) = (self.condition(), self.config.leader_priority);
        let has_news = own != LEADER_PRIORITY_DEFAULT || condition.has_diverged();
        if !has_news || leader.0 == raft::INVALID_ID || self.is_leader() {
            return;
        }
        let log = &self.node.raft.raft_log;
        let is_unfit = !condition.may_lead()
            || self.is_memory_critical
            || !self.may_campaign()
            || log.committed - log.applied > PENDING_APPLY_ENTRIES_MAX
            || self.disk.was_too_slow_to_lead(self.now)
            || self.link.was_too_slow_to_lead();
        let priority = if is_unfit { 0 } else { own };
        self.send_notice(Notice::Priority(priority), leader);
    }
}
