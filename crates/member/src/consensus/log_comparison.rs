//! Compares committed entries with the peers after a restart.
//!
//! This is all that tells histories apart while one side has no [ID](crate::history). It also finds members of one
//! history that have gone on from old copies of their disks.

use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_proto::raftpb::Entry;

use super::FOUNDING_TERM;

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
