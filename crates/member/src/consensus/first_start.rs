//! Precautions for a member whose log holds only the founding entries.
//!
//! All members of a new cluster write the same founding entries at term 1, a term in which no leader is
//! elected. A log that ends in term 1 belongs either to a new member, or to one that lost its data and was
//! bootstrapped or restored again. The log cannot tell which, and the second case can lose acknowledged
//! writes or serve wrong data. Two rules therefore apply until an entry of a later term is durable:
//!
//! 1. *Do not vote for or acknowledge a peer before reading its member list.* If the list shows this member
//!    as started, it has lost data and could help elect a leader that lacks acknowledged writes, so it stops.
//!    Meanwhile it proposes nothing, so this run cannot be what marks it as started. It does not campaign
//!    until every reachable peer has responded.
//! 2. *If the leader has committed past the founding entries, request its log from the start.* The state
//!    after those entries is empty in a new cluster but not in a restored one, and applying entries to the
//!    wrong state corrupts data. A leader that still has entry 1 belongs to a new cluster, so a restored
//!    member stops. Any other leader sends a snapshot, which replaces the local state.
//!
//! A majority that has lost its disks passes both rules if it cannot reach the rest. So with
//! `--kvorum-require-all-founders`, an empty member campaigns only while every peer is a founder in the same position.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_proto::ids::MemberId;

use raft::eraftpb::{self, MessageType};

use super::DataDirMismatch;
use crate::cluster::{ClusterMember, PeerMemberList};
use crate::history::{HistoryId, HistoryStamp, Relation};

/// The term of the founding entries.
pub(crate) const FOUNDING_TERM: u64 = 1;

/// The local member's status according to a peer's member list. Later variants say more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StartStatusAtPeer {
    /// The peer is not responding.
    Unreachable,
    /// The peer lists this member as never started: it has no name or client URLs for it.
    NotStarted,
    /// Likewise, and the peer's own log has only the founding entries.
    Founding,
    /// The peer lists this member as having started before.
    Started,
}

impl StartStatusAtPeer {
    /// Whether the core gets this answer now. [`Self::Unreachable`] allows the first election, so it is withheld for a
    /// while: hosts that are started together do not come up at the same moment. After a restore, a peer that was left
    /// out may be the only one to reveal that.
    pub fn is_due(self, uptime: Duration, is_restored: bool) -> bool {
        self != Self::Unreachable || uptime >= Duration::from_secs(if is_restored { 3 } else { 1 })
    }

    /// Judges the `list` of a peer in the same cluster, in which `listed` has the ID or the peer URL of the member
    /// `own`. That member's store is at `revision`, and `is_founder` says whether it counts the peer among the founders.
    pub fn of(
        list: &PeerMemberList,
        listed: Option<&ClusterMember>,
        (own, revision): (MemberId, i64),
        is_founder: bool,
    ) -> Self {
        // A replica from before a restore knows the founders only from the old history. If it could stop them, the
        // cluster would stay down until someone found it. A founder that was left out of the restore does stop them.
        let history = HistoryStamp::Provisional(HistoryId::before_first_request(revision));
        if !is_founder && history.compare(list.history) == Relation::Different {
            return Self::Unreachable;
        }
        match (listed, list.founding_revision) {
            // The two were not restored from the same snapshot. The majority determines the cluster's data.
            (_, Some(other)) if other != revision => Self::Unreachable,
            // A founder's list is empty until it has the founding entries. That of a joining peer is empty until
            // there is a leader, which may have to be elected without it.
            (None, _) => Self::Unreachable,
            // A successor has this member's URL.
            (Some(listed), _) if listed.id() != own => Self::Started,
            (Some(listed), _) if listed.has_published() => Self::Started,
            (Some(_), Some(_)) => Self::Founding,
            (Some(_), None) => Self::NotStarted,
        }
    }
}

/// Enforces the first-start precautions until a log entry after the founding term is durable.
#[derive(Debug)]
pub(super) struct FirstStartGuard {
    last_founding_index: u64,
    /// Whether the initial state was restored from a snapshot.
    is_restored: bool,
    /// The term and ID of the leader whose log is known to match the initial state.
    confirmed: Option<(u64, u64)>,
    /// Whether each peer lists this member as started; `None` if the check is disabled.
    records: Option<BTreeMap<u64, StartStatusAtPeer>>,
}

/// How a member handles a peer's Raft message on its first start.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum MessageVerdict {
    Accept,
    Drop,
    RequestWholeLog,
    /// The local data does not belong to this cluster.
    Stop(DataDirMismatch),
}

impl FirstStartGuard {
    /// Creates the first-start guard, or returns `None` if the log is empty or goes beyond the founding entries.
    pub(super) fn from_last_entry(last_index: u64, last_term: u64) -> Option<Self> {
        (last_index > 0 && last_term <= FOUNDING_TERM).then_some(Self {
            last_founding_index: last_index,
            is_restored: false,
            confirmed: None,
            records: None,
        })
    }

    pub(super) fn is_over(last_term: u64) -> bool {
        last_term > FOUNDING_TERM
    }

    pub(super) fn mark_restored(&mut self) {
        self.is_restored = true;
    }

    /// Blocks each peer until [`Self::set_peer_record`] is called for it. Returns whether there are peers; each
    /// member has one founding entry.
    pub(super) fn require_peer_records(&mut self) -> bool {
        self.records = Some(BTreeMap::new());
        self.last_founding_index > 1
    }

    pub(super) fn set_peer_record(&mut self, peer: u64, record: StartStatusAtPeer) {
        if let Some(records) = &mut self.records {
            let known = records.entry(peer).or_insert(record);
            *known = match (*known, record) {
                // A founder counts as present only while it answers.
                (StartStatusAtPeer::Founding, StartStatusAtPeer::Unreachable) => {
                    StartStatusAtPeer::NotStarted
                }
                // A peer that has moved stays unreachable at its former URL.
                (known, StartStatusAtPeer::Unreachable) => known,
                (_, record) => record,
            };
        }
    }

    /// Whether this member may campaign: every peer has reported its member list or is unreachable.
    pub(super) fn may_campaign(
        &self,
        mut peers: impl Iterator<Item = u64>,
        requires_all_founders: bool,
    ) -> bool {
        // A restore is an operator's decision, and may be all that is left.
        let needs_all = requires_all_founders && !self.is_restored;
        let is_enough = |it: &StartStatusAtPeer| !needs_all || *it == StartStatusAtPeer::Founding;
        let records = self.records.as_ref();
        records.is_none_or(|records| peers.all(|peer| records.get(&peer).is_some_and(is_enough)))
    }

    fn peer_lists_us_as_unstarted(&self, peer: u64) -> bool {
        use StartStatusAtPeer::{Founding, NotStarted};
        let records = self.records.as_ref();
        records.is_none_or(|records| matches!(records.get(&peer), Some(NotStarted | Founding)))
    }

    /// Decides how to handle a peer's message during the first start. `term` is the local term.
    /// `has_other_origin` says that the peer's history is known to begin with other data.
    pub(super) fn screen_peer_message(
        &mut self,
        message: &eraftpb::Message,
        term: u64,
        has_other_origin: bool,
    ) -> MessageVerdict {
        if !self.peer_lists_us_as_unstarted(message.from) {
            return MessageVerdict::Drop;
        }
        let source = (message.term, message.from);
        let is_append = message.msg_type == MessageType::MsgAppend && message.term >= term;
        if !is_append || self.confirmed == Some(source) {
            return MessageVerdict::Accept;
        }
        if message.index == 0 && self.is_restored {
            // Only a leader that founded its cluster with an empty store still has the first entry.
            return MessageVerdict::Stop(DataDirMismatch::Restored);
        }
        // A leader that has committed only the founding entries has no snapshot to send. The founders have compared
        // their revisions, unless this one came just after the election.
        let is_founding = message.commit <= self.last_founding_index && !has_other_origin;
        if message.index == 0 || is_founding {
            self.confirmed = Some(source);
            return MessageVerdict::Accept;
        }
        MessageVerdict::RequestWholeLog
    }

    /// Raft would ignore a snapshot within the founding entries and keep a possibly different state.
    /// Rejecting it makes the leader send a newer one.
    pub(super) fn may_install_snapshot(&self, from: u64, index: u64) -> bool {
        self.peer_lists_us_as_unstarted(from) && index > self.last_founding_index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The entries of a restored cluster would be applied to an empty store.
    #[test]
    fn empty_founder_takes_no_entries_from_a_just_elected_restored_leader() {
        let append = eraftpb::Message {
            msg_type: MessageType::MsgAppend,
            term: 2,
            index: 3,
            commit: 3,
            ..eraftpb::Message::default()
        };
        let verdicts = [false, true].map(|has_other_origin| {
            let mut guard = FirstStartGuard::from_last_entry(3, FOUNDING_TERM).unwrap();
            guard.screen_peer_message(&append, 2, has_other_origin)
        });
        assert_eq!(
            verdicts,
            [MessageVerdict::Accept, MessageVerdict::RequestWholeLog]
        );
    }
}
