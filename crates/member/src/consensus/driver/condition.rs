//! Combines the verdicts of the detectors into the member's [`Condition`].

use kvorum_proto::ids::MemberId;

use super::Consensus;
use crate::condition::{Condition, Quorum, Resource, Role};

/// Election timeouts that an ordinary election may take. Streams that require a leader wait as long for one.
const ELECTION_TIMEOUTS_MAX: u64 = 3;

impl Consensus {
    /// The condition as Raft sees it, which learns of a new role a step later than apply.
    pub(crate) fn condition(&self) -> Condition {
        self.condition_with_vote(self.node.raft.promotable())
    }

    /// The condition, given whether the member has a vote.
    pub(crate) fn condition_with_vote(&self, has_vote: bool) -> Condition {
        let election = ELECTION_TIMEOUTS_MAX * self.config.election_ticks as u64;
        let has_leader = self.leadership.leader != MemberId(0);
        Condition {
            role: match self.leader_support.role() {
                _ if self.is_removed => Role::Removed,
                _ if has_vote => Role::Voter,
                Some(replica) => replica,
                None if self.is_joining => Role::Joining,
                None => Role::Learner,
            },
            data: self.data,
            disk: self.disk.condition(),
            space: self.shortage.supply(Resource::Disk, self.config.member),
            memory: self.shortage.supply(Resource::Memory, self.config.member),
            quorum: match self.leader_lost_at {
                _ if has_leader && self.disk.are_commits_stalled() => Quorum::Stalled,
                _ if has_leader => Quorum::Working,
                Some(at) if self.now < at + election => Quorum::Electing,
                _ => Quorum::Lost,
            },
        }
    }
}
