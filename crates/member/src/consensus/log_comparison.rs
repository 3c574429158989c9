//! Compares committed entries with the peers after a restart.
//!
//! This is all that tells histories apart while one side has no [ID](crate::history). It also finds members of one
//! history that have gone on from old copies of their disks.

use std::time::Duration;

use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_proto::raftpb::Entry;

use super::FOUNDING_TERM;
use crate::cluster::ClusterMember;

/// A step in the comparison with the peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryCheck {
    /// This peer has the same committed request at an index.
    Matches(MemberId),
    /// There is nothing to compare with this peer.
    Inconclusive(MemberId),
    /// A peer has a different committed entry at this index.
    Differs(LogIndex),
    /// Another process with this member's ID answers at this member's peer URL.
    Cloned,
    /// The comparison with all peers has finished.
    Compared,
}

impl HistoryCheck {
    /// If a peer does not respond within this time, the member continues without comparing logs.
    pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

    /// Ignores a difference from a `peer` that now forms a cluster without the member `own`, as after
    /// `--force-new-cluster`, and so will send it nothing. An empty or missing list proves nothing, and stopping a member is
    /// safer than mixing histories.
    #[must_use]
    pub fn unless_left_out(self, peer: MemberId, listed: &[ClusterMember], own: MemberId) -> Self {
        let is_left_out = !listed.is_empty() && listed.iter().all(|it| it.id() != own);
        match self {
            Self::Differs(_) if is_left_out => Self::Inconclusive(peer),
            check => check,
        }
    }

    /// Compares a committed entry with that of `peer` at the same index.
    pub fn of_entry(ours: &Entry, peer: MemberId, their_term: u64, has_same_request: bool) -> Self {
        // etcd's tools encode the founding entries differently.
        let is_founding = ours.term() <= FOUNDING_TERM;
        if ours.term() != their_term || !(is_founding || has_same_request) {
            Self::Differs(LogIndex(ours.index()))
        } else if is_founding || ours.data().is_empty() {
            // Every history with these members has such entries.
            Self::Inconclusive(peer)
        } else {
            Self::Matches(peer)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ClusterMember, HistoryCheck, LogIndex, MemberId};

    #[test]
    fn difference_is_ignored_only_if_the_peers_list_omits_this_member() {
        let (own, peer, differs) = (MemberId(1), MemberId(2), HistoryCheck::Differs(LogIndex(5)));
        let members = [peer, own].map(|id| ClusterMember::new(id, Vec::new(), false));
        let checks = [0, 1, 2].map(|count| differs.unless_left_out(peer, &members[..count], own));
        assert_eq!(checks, [differs, HistoryCheck::Inconclusive(peer), differs]);
    }
}
