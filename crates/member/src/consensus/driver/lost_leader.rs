//! Notices a lost leader where raft-rs does not, or does so only after the election timeout.

use kvorum_proto::ids::{MemberId, Term};
use raft::StateRole;

use super::super::fast_election::FastElection;
use super::Consensus;

impl Consensus {
    /// Called after Raft has handled a message from `sender`.
    pub(super) fn note_if_leader(&mut self, sender: MemberId) {
        if self.node.raft.leader_id == sender.0 {
            self.leader_heard_at = self.now;
        }
    }

    /// raft-rs forgets a leader only by campaigning. A learner, or a voter that may not campaign yet, would keep its
    /// clients waiting for a leader that it has not heard from in hours.
    pub(super) fn forget_silent_leader(&mut self) {
        let is_overdue = self.now - self.leader_heard_at >= self.seeded_election_timeout() as u64;
        if is_overdue && self.node.raft.state == StateRole::Follower {
            self.node.raft.leader_id = raft::INVALID_ID;
        }
    }

    pub(super) fn on_peer_disconnected(&mut self, peer: MemberId) {
        self.retention.on_disconnected(peer.0);
        self.preference.on_disconnected(peer);
        if self.node.raft.leader_id == peer.0 && peer != self.config.member {
            tracing::info!(
                leader = %peer,
                "the leader has closed its connections to this member; assuming that it is down"
            );
            self.give_up_on_leader();
        }
    }

    /// Forgets the leader and starts a fast election.
    pub(super) fn give_up_on_leader(&mut self) {
        let raft = &mut self.node.raft;
        let leader = MemberId(std::mem::replace(&mut raft.leader_id, raft::INVALID_ID));
        if !self.config.pre_vote {
            // Without pre-votes, an early campaign raises the term, and would depose a leader that has only lost one
            // connection.
            return;
        }
        let mut voters: Vec<u64> = raft.prs().conf().to_conf_state().voters;
        voters.sort_unstable();
        let term = Term(raft.term);
        self.fast_election = FastElection::new(self.now, term, self.config.member, leader, &voters);
        self.advance_fast_election();
    }

    /// Requests pre-votes during this member's time slot in a fast election, as long as there is no leader.
    pub(super) fn advance_fast_election(&mut self) {
        let Some(fast_election) = self.fast_election else {
            return;
        };
        let raft = &self.node.raft;
        // A known leader or a new term means that somebody's campaign has already had its effect.
        let is_needless =
            raft.leader_id != raft::INVALID_ID || Term(raft.term) != fast_election.term;
        // A member with priority 0 should lead only if no other can, so it lets each of the others try once.
        let holds_back = self.config.leader_priority == 0 && fast_election.is_first_round(self.now);
        if is_needless || fast_election.is_over(self.now) {
            self.fast_election = None;
        } else if fast_election.is_own_slot(self.now) && !holds_back {
            self.campaign();
        }
    }
}
