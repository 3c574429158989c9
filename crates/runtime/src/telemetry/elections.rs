//! The leader changes that this member has seen, and how it voted.

use std::collections::VecDeque;
use std::time::Instant;

use kvorum_proto::ids::{MemberId, Term};
use kvorum_proto::raftpb::{Message, MessageType};

const LEADER_CHANGES_MAX: usize = 64;

/// A member became leader.
#[derive(Clone, Copy, Debug)]
pub struct LeaderChange {
    /// When this member learned of the new leader.
    pub at: Instant,
    /// The new leader.
    pub leader: MemberId,
    /// The new leader's Raft term.
    pub term: Term,
}

/// Recent elections, for diagnosis.
#[derive(Clone, Debug)]
pub struct ElectionHistory {
    /// When this member last gained, changed or lost its leader.
    pub since: Instant,
    /// Recent leader changes, oldest first. The first leader after a start is not a change.
    pub changes: VecDeque<LeaderChange>,
    /// The candidate that got this member's latest vote or pre-vote in the current election.
    pub vote: Option<MemberId>,
    leader_term: Option<Term>,
}

impl ElectionHistory {
    pub(crate) fn new() -> Self {
        Self {
            since: Instant::now(),
            changes: VecDeque::new(),
            vote: None,
            leader_term: None,
        }
    }

    /// Adds a leader change to the history. `leader` is 0 if the leader was lost.
    pub(crate) fn record_leader_change(&mut self, leader: MemberId, term: Term) {
        self.since = Instant::now();
        if leader == MemberId(0) {
            return;
        }
        self.vote = None;
        // A term has only one leader, so finding it again in the same term is not a change.
        if self
            .leader_term
            .replace(term)
            .is_some_and(|before| before != term)
        {
            if self.changes.len() == LEADER_CHANGES_MAX {
                self.changes.pop_front();
            }
            self.changes.push_back(LeaderChange {
                at: self.since,
                leader,
                term,
            });
        }
    }
}

/// The candidate that an outgoing Raft message votes for.
pub(crate) fn candidate_voted_for(message: &Message) -> Option<MemberId> {
    match message.r#type() {
        // A member that asks for votes votes for itself.
        MessageType::MsgVote | MessageType::MsgPreVote => Some(MemberId(message.from())),
        MessageType::MsgVoteResp | MessageType::MsgPreVoteResp if !message.reject() => {
            Some(MemberId(message.to()))
        }
        _ => None,
    }
}
