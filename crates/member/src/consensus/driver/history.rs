//! Finds the ID of this member's history, spreads it, and keeps other histories out; see [`crate::history`].
//!
//! Each message carries its sender's stamp in the field `vote`, which Raft uses only within a member.
//!
//! # Why one history never gets two IDs
//!
//! - Founders derive the ID from the first committed request, which is the same for all.
//! - A member without an ID takes that of a leader whose entries it has accepted. A leader takes that of a follower
//!   that has accepted its entries.
//! - A leader makes one up only after *every* member has said that it has none, and is durably in the leader's term.
//!   So no earlier leader can give it one later, and each later leader hears from this one first.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_proto::ids::{LogIndex, MemberId};
use kvorum_proto::raftpb::{self, MessageType};

use super::super::{ConsensusOutput, DataDirMismatch, FOUNDING_TERM};
use super::Consensus;
use crate::history::{HistoryId, HistoryRecord, HistoryStamp, Relation};

/// A member yields to the leader of another history after this many election timeouts without a leader of its own.
/// That is enough for its own cluster to elect one, if it has a quorum.
const YIELD_AFTER_TIMEOUTS: u64 = 3;

/// Ticks between two reports of the same peer with another history.
const REPORT_INTERVAL_TICKS: u64 = 100;

#[derive(Debug, Default)]
pub(super) struct HistoryTracker {
    /// `None` for a member that behaves like an older release.
    record: Option<HistoryRecord>,
    is_unsaved: bool,
    leaderless_ticks: u64,
    /// A founder has seen that the committed entries up to this index have no request.
    requestless_through: u64,
    /// The term in which a leader last changed this member's log, and that leader's ID of the history.
    followed: (u64, Option<HistoryId>),
    /// The term in which each peer last said that it has no ID.
    unnamed_peers: BTreeMap<u64, u64>,
    /// The peers that have published their attributes, and so once had a log.
    started_peers: BTreeSet<MemberId>,
    /// The tick of the last report, by peer.
    reported: BTreeMap<MemberId, u64>,
}

/// The part of a message that is needed after Raft has taken it.
#[derive(Clone, Copy)]
pub(super) struct MessageOrigin {
    from: u64,
    term: u64,
    stamp: HistoryStamp,
    log_end_before: (u64, u64),
}

impl Consensus {
    /// Gives the member the history that it has on disk, at a store with this revision. Until then it sends no stamps.
    pub fn set_history(&mut self, mut record: HistoryRecord, revision: i64) {
        if let HistoryStamp::Provisional(id) = &mut record.stamp {
            *id = HistoryId::before_first_request(revision);
        }
        let is_forking = std::mem::take(&mut record.is_forking);
        self.history.record = Some(record);
        self.derive_history_from_log();
        if is_forking {
            let id = self.history_stamp().fork(self.history_randomness());
            self.change_history(HistoryStamp::Known(id));
        }
    }

    /// What this member knows of its history.
    pub fn history_stamp(&self) -> HistoryStamp {
        self.history.record.map(|it| it.stamp).unwrap_or_default()
    }

    /// Whether this member's log begins with another request than the history of `peer`.
    pub fn has_other_founding_than(&self, peer: HistoryStamp) -> bool {
        let first = self.first_request().flatten();
        let first = first.filter(|it| self.is_durably_committed(it));
        (first.zip(peer.id())).is_some_and(|(first, id)| id.has_other_first_request_than(&first))
    }

    /// Asks for another [`ConsensusOutput::SaveHistory`], because the last one was not carried out.
    pub fn save_history_again(&mut self) {
        self.history.is_unsaved = true;
    }

    /// Names the members that have published their attributes.
    pub fn set_started_members(&mut self, members: BTreeSet<MemberId>) {
        self.history.started_peers = members;
    }

    pub(super) fn count_leaderless_tick(&mut self) {
        let ticks = &mut self.history.leaderless_ticks;
        *ticks = if self.node.raft.leader_id == raft::INVALID_ID {
            *ticks + 1
        } else {
            0
        };
    }

    /// Returns whether Raft may see the message, and may halt the member.
    pub(super) fn screen_by_history(&mut self, message: &raftpb::Message) -> bool {
        use MessageType::{MsgApp, MsgHeartbeat, MsgPreVote, MsgSnap, MsgTimeoutNow, MsgVote};
        let (own, theirs) = (self.history_stamp(), HistoryStamp::from(message.vote()));
        let (from, kind) = (MemberId(message.from()), message.r#type());
        match own.compare(theirs) {
            Relation::Same => {
                if kind == MsgHeartbeat {
                    // A heartbeat with our ID shows that the leader has our history. `detect_lost_entries` bases its
                    // advice on that.
                    self.proven_peers.insert(from.0);
                }
                true
            }
            Relation::Different => {
                self.report_other_history(from, theirs);
                let patience = YIELD_AFTER_TIMEOUTS * self.config.election_ticks as u64;
                // Only a heartbeat shows that the other cluster has a leader. While our own cluster has one, it is not
                // for this member to give way.
                if kind == MsgHeartbeat && self.history.leaderless_ticks >= patience {
                    self.halt_for_data_dir_mismatch(DataDirMismatch::OtherCluster { own, theirs });
                }
                false
            }
            Relation::Unknown if own.is_ahead_of_founder(theirs) => match kind {
                // A leader of this history has its first request.
                MsgApp | MsgHeartbeat | MsgSnap | MsgTimeoutNow | MsgVote | MsgPreVote => false,
                // It has lost its log, and could help to elect a leader that lacks acknowledged writes.
                MessageType::MsgVoteResp | MessageType::MsgPreVoteResp => {
                    !self.history.started_peers.contains(&from)
                }
                _ => true,
            },
            Relation::Unknown => true,
        }
    }

    /// Acts on a peer's claim that this member was removed.
    pub(super) fn on_removal_notice(&mut self, from: MemberId, theirs: HistoryStamp) {
        let own = self.history_stamp();
        if self.awaits_word_of_voter(from) {
            return;
        }
        if !own.is_unrelated_to(theirs) {
            if own.compare(theirs) == Relation::Different {
                tracing::warn!(
                    "remote-peer-id" = %from,
                    "this member and the peer have different histories: the peer has removed it by a recovery or \
                     --force-new-cluster, and may lack writes that this member has; keep the data directory until \
                     you know; if that was a mistake, stop the peer, move its data aside so that it cannot do so again, \
                     delete the file `removed` in member/state and any --wal-dir here, and start this member again"
                );
            }
            return self.halt_as_removed();
        }
        // An unrelated cluster has removed its own member with this ID.
        self.report_other_history(from, theirs);
        if self.node.raft.leader_id == raft::INVALID_ID {
            // With a leader, this member's own cluster still works, and the notice can be ignored.
            self.halt_for_data_dir_mismatch(DataDirMismatch::OtherCluster { own, theirs });
        }
    }

    /// Returns `None` if there is nothing to learn from messages.
    pub(super) fn note_origin(&self, message: &raftpb::Message) -> Option<MessageOrigin> {
        let lacks_id = self.history.record.is_some() && self.history_stamp().id().is_none();
        lacks_id.then(|| MessageOrigin {
            from: message.from(),
            term: message.term(),
            stamp: message.vote().into(),
            log_end_before: self.log_end(),
        })
    }

    /// Learns from a message that Raft has just handled.
    pub(super) fn learn_history(&mut self, origin: MessageOrigin) {
        let raft = &self.node.raft;
        if self.halted || origin.term != raft.term {
            // Raft has ignored a message of an earlier term, so it says nothing about this log.
            return;
        }
        if raft.leader_id == origin.from {
            // A heartbeat alone does not show that the leader's log continues this one.
            if self.log_end() != origin.log_end_before || self.history.followed.0 == origin.term {
                self.history.followed = (origin.term, origin.stamp.id());
            }
        } else if self.is_leader() && self.has_entry_of_this_term(origin.from) {
            self.history.unnamed_peers.remove(&origin.from);
            match origin.stamp {
                HistoryStamp::Known(id) => self.history.followed = (origin.term, Some(id)),
                HistoryStamp::Unnamed => {
                    self.history.unnamed_peers.insert(origin.from, origin.term);
                }
                HistoryStamp::Unsupported | HistoryStamp::Provisional(_) => {}
            }
        }
        self.adopt_offered_history();
    }

    /// Finds the ID if that has become possible, and asks the shell to save any news.
    pub(super) fn update_history(&mut self) {
        self.derive_history_from_log();
        self.adopt_offered_history();
        if self.history_stamp() == HistoryStamp::Unnamed && self.has_no_member_an_id() {
            let id = HistoryId::from_random(self.history_randomness());
            self.change_history(HistoryStamp::Known(id));
        }
        if std::mem::take(&mut self.history.is_unsaved)
            && let Some(record) = self.history.record
        {
            self.outputs.push_back(ConsensusOutput::SaveHistory(record));
        }
    }

    /// A founder that has published but lacks the first request looks wiped, and its votes do not count. So a follower
    /// proposes nothing until it has that request. The leader's own attributes provide one.
    pub(super) fn awaits_first_request(&self) -> bool {
        let is_missing =
            |first: Option<raftpb::Entry>| first.is_none_or(|it| !self.is_durably_committed(&it));
        matches!(self.history_stamp(), HistoryStamp::Provisional(_))
            && !self.is_leader()
            && self.first_request().is_some_and(is_missing)
    }

    fn derive_history_from_log(&mut self) {
        let HistoryStamp::Provisional(id) = self.history_stamp() else {
            return;
        };
        let Some(first) = self.first_request() else {
            return self.change_history(HistoryStamp::Unnamed);
        };
        let before_first = first.as_ref().map_or(u64::MAX, |it| it.index() - 1);
        self.history.requestless_through = before_first.min(self.node.raft.raft_log.committed);
        let id = id.with_first_request(first.as_ref());
        if first.is_some_and(|entry| self.is_durably_committed(&entry)) {
            self.change_history(HistoryStamp::Known(id));
        } else if let Some(record) = &mut self.history.record {
            // Another leader may still replace an uncommitted first request, so this ID is neither final nor saved.
            record.stamp = HistoryStamp::Provisional(id);
        }
    }

    /// The first request in the log, if there is one. `None` if it may be among the entries that are gone.
    fn first_request(&self) -> Option<Option<raftpb::Entry>> {
        let (log, trimmed) = (&self.node.raft.raft_log, self.trimmed_index().0);
        // A log that was only trimmed in memory comes back after a crash, and with it the first request. A founder
        // that had said that it has no ID would then derive another one than its leader has made up.
        let is_unseen = trimmed > self.history.requestless_through;
        if is_unseen && log.term(trimmed).is_ok_and(|term| term > FOUNDING_TERM) {
            return None;
        }
        let mut entries = (trimmed + 1..).map_while(|index| self.entry(LogIndex(index)));
        Some(entries.find(|it| it.term() > FOUNDING_TERM && !it.data().is_empty()))
    }

    fn is_durably_committed(&self, entry: &raftpb::Entry) -> bool {
        let log = &self.node.raft.raft_log;
        entry.index() <= log.committed.min(log.persisted)
    }

    fn adopt_offered_history(&mut self) {
        if let (HistoryStamp::Unnamed, Some(id)) = (self.history_stamp(), self.history.followed.1) {
            self.change_history(HistoryStamp::Known(id));
        }
    }

    fn has_no_member_an_id(&self) -> bool {
        let raft = &self.node.raft;
        let is_unnamed =
            |id: &u64| *id == raft.id || self.history.unnamed_peers.get(id) == Some(&raft.term);
        // Until it has applied an entry of its own term, a leader may not know all members.
        self.leadership.settled && raft.prs().iter().map(|(id, _)| id).all(is_unnamed)
    }

    fn has_entry_of_this_term(&self, peer: u64) -> bool {
        let raft = &self.node.raft;
        let matched = raft.prs().get(peer).map(|progress| progress.matched);
        matched.is_some_and(|index| raft.raft_log.term(index).ok() == Some(raft.term))
    }

    fn change_history(&mut self, stamp: HistoryStamp) {
        let Some(record) = &mut self.history.record else {
            return;
        };
        record.stamp = stamp;
        self.history.is_unsaved = true;
        if let Some(id) = stamp.id() {
            tracing::info!(history = %id, "established the ID of this member's history");
        }
    }

    fn report_other_history(&mut self, peer: MemberId, theirs: HistoryStamp) {
        let (now, reported) = (self.now, &mut self.history.reported);
        reported.retain(|_, at| now < *at + REPORT_INTERVAL_TICKS);
        if reported.contains_key(&peer) {
            return;
        }
        reported.insert(peer, now);
        tracing::warn!(
            "remote-peer-id" = %peer,
            history = %self.history_stamp(),
            "remote-history" = %theirs,
            "ignoring a peer that has another history, so there are two clusters with the same IDs; \
             run etcdctl doctor on all members"
        );
        self.outputs.push_back(ConsensusOutput::OtherHistory);
    }

    fn log_end(&self) -> (u64, u64) {
        let log = &self.node.raft.raft_log;
        (log.last_index(), log.last_term())
    }

    fn history_randomness(&self) -> u64 {
        self.config.seed.rotate_left(32) ^ self.config.boot_nonce
    }
}
