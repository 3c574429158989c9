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

use std::collections::BTreeMap;

use raft::eraftpb::{self, MessageType};

use super::{DataDirMismatch, StartStatusAtPeer};

/// The term of the founding entries.
pub(crate) const FOUNDING_TERM: u64 = 1;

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
    /// Creates the first-start guard, or returns `None` if the member is joining or has participated before.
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
            // A peer that has moved stays unreachable at its former URL.
            if record != StartStatusAtPeer::Unreachable {
                *known = record;
            }
        }
    }

    /// Whether this member may campaign: every peer has reported its member list or is unreachable.
    pub(super) fn may_campaign(&self, mut peers: impl Iterator<Item = u64>) -> bool {
        let records = self.records.as_ref();
        records.is_none_or(|records| peers.all(|peer| records.contains_key(&peer)))
    }

    fn peer_lists_us_as_unstarted(&self, peer: u64) -> bool {
        let records = self.records.as_ref();
        records.is_none_or(|records| records.get(&peer) == Some(&StartStatusAtPeer::NotStarted))
    }

    /// Decides how to handle a peer's message during the first start. `term` is the local term.
    pub(super) fn screen_peer_message(
        &mut self,
        message: &eraftpb::Message,
        term: u64,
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
            return MessageVerdict::Stop(DataDirMismatch::Restored);
        }
        // A leader that has committed only the founding entries starts from the same state.
        if message.index == 0 || message.commit <= self.last_founding_index {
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
