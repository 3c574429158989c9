//! Decides which members are wrong when their digests or hashes differ.

use std::collections::BTreeMap;

use kvorum_proto::ids::MemberId;

use crate::cluster::Membership;

/// The result of a majority vote on the members' digests or hashes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoteResult {
    /// More than half of all voters reported the same digest or hash.
    Majority {
        /// The members whose digest or hash differs from the majority's, learners included. Empty if all
        /// agree.
        outvoted: Vec<MemberId>,
    },
    /// The members' digests or hashes differ, and none has a majority.
    Split,
    /// All reported digests or hashes are equal, but too few voters reported one to form a majority.
    TooFew,
}

/// Finds the majority among the digests or hashes that members reported. It must be a majority of *all*
/// voters, including silent ones: two of five members may share a bug. Removed members are ignored.
pub fn tally_votes<T: Eq>(membership: &Membership, values: &BTreeMap<MemberId, T>) -> VoteResult {
    let reported = || {
        values
            .iter()
            .filter(|(id, _)| membership.member(**id).is_some())
    };
    let dissenters = |value: &T| -> Vec<MemberId> {
        let others = reported().filter(|(_, other)| *other != value);
        others.map(|(id, _)| *id).collect()
    };
    let has_majority = |value: &T| {
        let voters = membership.voters();
        let votes = voters.filter(|voter| values.get(&voter.id()) == Some(value));
        votes.count() > membership.voters().count() / 2
    };
    if let Some((_, value)) = reported().find(|(_, value)| has_majority(value)) {
        let outvoted = dissenters(value);
        return VoteResult::Majority { outvoted };
    }
    match reported().next() {
        Some((_, value)) if !dissenters(value).is_empty() => VoteResult::Split,
        _ => VoteResult::TooFew,
    }
}
