//! Decides whose fault it is when one member cannot reach another.
//!
//! A failure has two ends, and the member that reports it cannot tell which one is broken. The other members can: if they
//! reach the target, the fault lies with the observer or with that one link.

use crate::facts::UNREACHABLE_SECONDS;
use crate::report::HexMemberId;
use crate::{ClusterFacts, ContactFailure, FailureReason, MemberFacts, Unreached};

impl ClusterFacts {
    /// The failures in these facts, which are those of the member that has gathered them.
    #[must_use]
    pub fn failures(&self) -> Unreached {
        let members = self.members.iter();
        members
            .filter_map(|it| Some((it.id, it.failure?)))
            .collect()
    }

    /// Weighs one member's failures against what all members know. Afterwards, a member has a failure only if the fault
    /// is at its end.
    pub fn assign_blame(&mut self) {
        self.members.iter_mut().for_each(add_broken_raft_links);
        let failures = Vec::from_iter(self.members.iter().map(|it| self.own_failure(it)));
        for (member, failure) in self.members.iter_mut().zip(failures) {
            member.failure = failure;
        }
    }

    fn own_failure(&self, member: &MemberFacts) -> Option<ContactFailure> {
        // A member without a leader may be cut off itself, so its word does not count.
        let observers = (self.members.iter()).filter(|it| it.id != member.id && it.has_leader());
        let (complaints, witnesses): (Vec<_>, Vec<_>) = observers
            .filter_map(|it| Some((it, it.unreached.as_ref()?.get(&member.id).copied())))
            .partition(|(_, failure)| failure.is_some());
        match complaints[..] {
            [(observer, _)] if self.reaches_nobody(observer) => None,
            _ if !member.has_leader() && !self.responds_to_leader(member.id) => member.failure,
            _ if !witnesses.is_empty() => None,
            // A member cannot tell that its own peer URL is unreachable, so its own report lacks this failure.
            _ => member.failure.or_else(|| {
                let confirmed = complaints
                    .iter()
                    .map(|it| it.1.filter(|it| it.is_confirmed));
                confirmed.reduce(Option::and)?
            }),
        }
    }

    /// Whether a member has failed to reach any of its peers for so long that, if they were gone, it would have lost its
    /// leader. With a single peer, either end may be at fault.
    fn reaches_nobody(&self, member: &MemberFacts) -> bool {
        let timeout = member.live.as_ref().map_or(0.0, |it| it.election_timeout);
        let failures = member.unreached.iter().flat_map(Unreached::values);
        let lasting = failures.filter(|it| it.is_confirmed && it.age > 2.0 * timeout);
        self.members.len() > 2 && lasting.count() == self.members.len() - 1
    }

    /// How many of `voters` may fail, whichever they are, so that one of the rest still reaches a quorum. `None` if
    /// none does now. With several broken links, the true number may be higher.
    pub(crate) fn spare_voters(&self, voters: &[HexMemberId]) -> Option<usize> {
        let misses = |one, other| self.member(one).is_some_and(|it| it.misses(other));
        let reach = |&one: &HexMemberId| {
            let others = voters.iter();
            others
                .filter(|&&other| !misses(one, other) && !misses(other, one))
                .count()
        };
        let reaches = Vec::from_iter(voters.iter().map(reach));
        // One of these candidates survives, and has lost no more of its peers than the voters that failed.
        let survives = |&lost: &usize| {
            let candidates = reaches.iter().filter(|&&it| it >= self.quorum() + lost);
            candidates.count() > lost
        };
        (0..voters.len()).take_while(survives).last()
    }
}

impl MemberFacts {
    /// Whether a report or the metrics say which peers the member reaches.
    pub(crate) fn tells_links(&self) -> bool {
        self.unreached.is_some() || self.live.is_some() && !self.is_partial
    }

    /// A Raft link counts as soon as it breaks, whereas one late report only shows that the peer was busy.
    fn misses(&self, peer: HexMemberId) -> bool {
        let failure = self.unreached.as_ref().and_then(|it| it.get(&peer));
        failure.is_some_and(|it| it.is_confirmed)
            || (self.live.as_ref()).is_some_and(|it| it.disconnected.contains_key(&peer))
    }
}

fn add_broken_raft_links(member: &mut MemberFacts) {
    let Some(live) = member.live.as_ref().filter(|_| !member.is_partial) else {
        return;
    };
    let unreached = member.unreached.get_or_insert_default();
    // A member's report has the leader's complaint about the member itself too, which is no link of its own.
    unreached.remove(&member.id);
    for (&peer, &age) in &live.disconnected {
        unreached.entry(peer).or_insert(ContactFailure {
            reason: FailureReason::Disconnected,
            age,
            is_confirmed: age >= UNREACHABLE_SECONDS,
        });
    }
}
