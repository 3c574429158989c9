//! Early pre-votes after a leader has died.
//!
//! When a leader's process exits, its peers see the connections close within a round trip, a second before
//! the election timeout. To avoid a split vote they campaign one at a time: each remaining voter gets a slot
//! of two ticks, in ID order rotated by the term. If one member's log is behind, the next one wins.
//!
//! Only pre-votes are sent early, so a live leader that merely lost one connection is not disrupted.

use kvorum_proto::ids::{MemberId, Term};

/// Ticks per campaign slot. The second repeats the pre-vote request for peers that had not yet noticed the
/// leader's exit.
const SLOT_TICKS: u64 = 2;

/// Campaign slots per member before falling back to election timeouts.
const ROUNDS: u64 = 3;

/// The time slots in which one member campaigns after the leader has disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FastElection {
    /// The term whose leader is gone.
    pub(super) term: Term,
    start_tick: u64,
    rank: u64,
    voters: u64,
}

impl FastElection {
    /// `voters` must be sorted. Returns `None` if `member` is not a remaining voter.
    pub(super) fn new(
        now: u64,
        term: Term,
        member: MemberId,
        old_leader: MemberId,
        voters: &[u64],
    ) -> Option<Self> {
        let remaining: Vec<u64> = voters
            .iter()
            .copied()
            .filter(|id| *id != old_leader.0)
            .collect();
        let position = remaining.iter().position(|id| *id == member.0)? as u64;
        let voters = remaining.len() as u64;
        Some(FastElection {
            term,
            start_tick: now,
            rank: (position + term.0) % voters,
            voters,
        })
    }

    pub(super) fn is_own_slot(&self, now: u64) -> bool {
        let slot = (now - self.start_tick) / SLOT_TICKS;
        !self.is_over(now) && slot % self.voters == self.rank
    }

    /// Whether some member has not had a slot yet.
    pub(super) fn is_first_round(&self, now: u64) -> bool {
        (now - self.start_tick) / SLOT_TICKS < self.voters
    }

    /// Whether all campaign slots of the fast election have passed.
    pub(super) fn is_over(&self, now: u64) -> bool {
        (now - self.start_tick) / SLOT_TICKS >= ROUNDS * self.voters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fast_election_members_take_turns_for_three_rounds() {
        let voters = [1, 2, 3, 4, 5];
        let schedule =
            |member| FastElection::new(7, Term(4), MemberId(member), MemberId(3), &voters);
        assert_eq!(schedule(3), None, "the old leader has no slot");
        assert_eq!(schedule(9), None, "a non-voter has no slot");
        let all: Vec<FastElection> = [1, 2, 4, 5].into_iter().filter_map(schedule).collect();
        for now in 7..7 + 24 {
            let campaigning = all
                .iter()
                .filter(|election| election.is_own_slot(now))
                .count();
            assert_eq!(campaigning, 1, "tick {now}");
        }
        assert!(
            all.iter()
                .all(|election| election.is_over(31) && !election.is_own_slot(31))
        );
    }
}
