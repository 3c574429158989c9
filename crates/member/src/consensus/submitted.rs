//! This member's proposals that were appended or forwarded, and have no reply yet.
//!
//! A new leader's first commit settles all entries of earlier terms. A proposal from those terms that is still
//! unanswered was probably lost, and its client should not wait for the timeout. It is not proposed again: the
//! old leader may yet pass it on, as it does after a leadership transfer. A grace period lets those arrive.

use std::collections::VecDeque;

use kvorum_proto::ids::{LogIndex, RequestId, Term};

use super::RaftStatus;

#[derive(Debug, Default)]
pub(super) struct SubmittedProposals {
    /// Sorted by ID. IDs are submitted and answered almost in order, so changes are near the ends.
    proposals: VecDeque<Submission>,
    /// The latest term in which this member saw a commit.
    term: Term,
    wait: Option<StragglerWait>,
}

#[derive(Debug)]
struct Submission {
    id: RequestId,
    term: Term,
    expiry_tick: u64,
}

/// What must happen before the proposals of earlier terms are abandoned.
#[derive(Clone, Copy, Debug)]
enum StragglerWait {
    UntilTick(u64),
    /// The log up to here may contain some of them.
    UntilApplied(LogIndex),
}

impl SubmittedProposals {
    pub(super) fn insert(&mut self, id: RequestId, term: Term, expiry_tick: u64) {
        let earlier = self.proposals.iter().rposition(|it| it.id < id);
        let submission = Submission {
            id,
            term,
            expiry_tick,
        };
        self.proposals
            .insert(earlier.map_or(0, |at| at + 1), submission);
    }

    /// Returns whether the proposal was still waiting.
    pub(super) fn remove(&mut self, id: RequestId) -> bool {
        // Proposals are answered almost in order, so trying the oldest one first usually saves the search.
        if self.proposals.pop_front_if(|it| it.id == id).is_some() {
            return true;
        }
        let position = self.proposals.binary_search_by_key(&id, |it| it.id);
        position.is_ok_and(|at| self.proposals.remove(at).is_some())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.proposals.is_empty()
    }

    /// Starts the grace period, if this is the first commit in `term`.
    pub(super) fn on_commit_in_term(&mut self, term: Term, grace_end_tick: u64) {
        if term > self.term {
            self.term = term;
            self.wait = Some(StragglerWait::UntilTick(grace_end_tick));
        }
    }

    /// Returns the proposals to abandon, and forgets those that have timed out.
    pub(super) fn tick(&mut self, now: u64, log: &RaftStatus) -> Vec<RequestId> {
        while self
            .proposals
            .pop_front_if(|it| it.expiry_tick < now)
            .is_some()
        {}
        match self.wait {
            Some(StragglerWait::UntilTick(end)) if now >= end => {
                self.wait = Some(StragglerWait::UntilApplied(log.last));
            }
            Some(StragglerWait::UntilApplied(index)) if log.applied >= index => {
                self.wait = None;
                let lost = self.proposals.iter().filter(|it| it.term < self.term);
                let lost = lost.map(|it| it.id).collect();
                self.proposals.retain(|it| it.term >= self.term);
                return lost;
            }
            _ => {}
        }
        Vec::new()
    }
}
