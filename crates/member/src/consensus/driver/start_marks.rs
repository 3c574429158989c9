//! Spreads the marks of the members' starts, and carries out the rules of `old_copy`.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_proto::ids::MemberId;
use kvorum_proto::raftpb;
use raft::eraftpb::{Message, MessageType};

use super::super::old_copy::{OldCopy, StartReport};
use super::super::{ConsensusOutput, convert};
use super::{Consensus, to_send_output};
use crate::history::{HistoryStamp, Relation, StartMarks};

#[derive(Debug, Default)]
pub(super) struct MarkTracker {
    /// False for a member that behaves like an older release.
    is_enabled: bool,
    /// The latest mark of each member. None is beyond this member's own log, so that disks which are all put back cannot
    /// keep the marks of a future that is gone.
    marks: BTreeMap<u64, u64>,
    is_unsaved: bool,
    /// The index of the last entry at this start.
    last_at_start: u64,
    /// A mark up to this index says nothing against this member. `None` while its history is unknown.
    covered: Option<u64>,
    has_own_mark: bool,
    /// The last term in which this member has asked its peers for their marks; 0 after a time without a leader.
    asked_in_term: u64,
    /// The tick at which it asks again in any case.
    asks_at: Option<u64>,
    copy: Option<OldCopy>,
}

impl Consensus {
    /// Gives the member the marks that it has on disk, after its history. Until then it takes no part in their exchange.
    pub fn set_start_marks(&mut self, saved: Option<StartMarks>) {
        let (history, last) = (self.history_stamp(), self.node.raft.raft_log.last_index());
        let saved = saved.filter(|it| it.history.compare(history) == Relation::Same);
        let mut marks = saved.map(|it| it.marks).unwrap_or_default();
        let own = marks.get(&self.config.member.0).copied();
        marks.retain(|_, mark| *mark <= last);
        self.starts = MarkTracker {
            is_enabled: true,
            marks,
            last_at_start: last,
            covered: history.id().map(|_| last),
            ..MarkTracker::default()
        };
        // With `--wal-dir`, the log may have been put back without this file.
        self.check_own_mark(own.unwrap_or(0));
    }

    /// Shows the recipient of a vote or a heartbeat its own mark, in a field that Raft uses only for appends.
    pub(super) fn add_mark_of_recipient(&self, message: &mut raftpb::Message) {
        use raftpb::MessageType::{MsgHeartbeat, MsgPreVote, MsgPreVoteResp, MsgVote, MsgVoteResp};
        if let MsgHeartbeat | MsgPreVote | MsgPreVoteResp | MsgVote | MsgVoteResp = message.r#type()
            && let Some(mark) = self.starts.marks.get(&message.to())
        {
            message.reject_hint = Some(*mark);
        }
    }

    /// Returns whether the message was a report, which Raft must not see.
    pub(super) fn take_start_report(&mut self, message: &Message, sender: HistoryStamp) -> bool {
        let Some(report) = StartReport::from_message(message) else {
            return false;
        };
        // While the log is replayed, this member's list of voters is an old one.
        if self.shares_marks_with(sender) && !self.starting {
            self.on_start_report(message.from, report);
        }
        true
    }

    /// Looks at the mark in a peer's message, and returns whether Raft may see the message.
    pub(super) fn enforce_old_copy_rules(
        &mut self,
        message: &Message,
        sender: HistoryStamp,
    ) -> bool {
        use MessageType as Kind;
        let has_mark = matches!(
            message.msg_type,
            Kind::MsgHeartbeat
                | Kind::MsgRequestPreVote
                | Kind::MsgRequestPreVoteResponse
                | Kind::MsgRequestVote
                | Kind::MsgRequestVoteResponse
        );
        if has_mark && self.shares_marks_with(sender) {
            self.check_own_mark(message.reject_hint);
        }
        if let (Some(copy), Kind::MsgHeartbeat) = (&mut self.starts.copy, message.msg_type) {
            copy.on_heartbeat(message.term, self.now);
        }
        let Some(copy) = &self.starts.copy else {
            return true;
        };
        let own = (self.config.member.0, &self.start_report(false));
        match message.msg_type {
            Kind::MsgRequestPreVote | Kind::MsgRequestVote => {
                !self.starting
                    && copy.may_elect(own, message.term, (message.log_term, message.index))
            }
            Kind::MsgAppend | Kind::MsgHeartbeat | Kind::MsgTimeoutNow => {
                let timeout = self.config.election_ticks as u64;
                !self.starting && copy.may_follow(own, message.term, timeout)
            }
            _ => true,
        }
    }

    /// Whether this member's disk is an old copy that has not caught up yet.
    pub fn is_old_copy(&self) -> bool {
        self.starts.copy.is_some()
    }

    /// Whether this member must not campaign, because its disk is an old copy.
    pub(super) fn is_held_back_as_copy(&self) -> bool {
        self.starts.copy.as_ref().is_some_and(|copy| {
            let own = self.start_report(false);
            let may_lead = copy.may_elect((self.config.member.0, &own), own.term + 1, own.log_end);
            self.starting || !(may_lead || self.is_leader())
        })
    }

    /// Sets this member's mark once that is possible, talks to the peers if that is due, and saves any news.
    pub(super) fn update_start_marks(&mut self) {
        if !self.starts.is_enabled || self.starting {
            return;
        }
        if !self.starts.has_own_mark {
            self.try_to_set_own_mark();
        }
        let raft = &self.node.raft;
        if raft.leader_id == raft::INVALID_ID {
            self.starts.asked_in_term = 0;
        }
        // A member that has been without a leader may have missed the start of a peer.
        let has_new_leader = self.starts.has_own_mark
            && raft.leader_id != raft::INVALID_ID
            && self.starts.asked_in_term != raft.term;
        if has_new_leader || self.starts.asks_at.is_some_and(|at| at <= self.now) {
            self.ask_peers_for_marks();
        }
        if std::mem::take(&mut self.starts.is_unsaved) {
            let prs = self.node.raft.prs();
            self.starts.marks.retain(|id, _| prs.get(*id).is_some());
            let (history, marks) = (self.history_stamp(), self.starts.marks.clone());
            let saved = ConsensusOutput::SaveStartMarks(StartMarks { history, marks });
            self.outputs.push_back(saved);
        }
    }

    /// Indexes of different histories cannot be compared.
    fn shares_marks_with(&self, peer: HistoryStamp) -> bool {
        self.starts.is_enabled && self.history_stamp().compare(peer) == Relation::Same
    }

    fn check_own_mark(&mut self, mark: u64) {
        let Some(covered) = self.starts.covered.as_mut().filter(|it| **it < mark) else {
            return;
        };
        *covered = mark;
        // A leader has been elected by members that knew no better, and standing by would undo nothing.
        if self.starts.copy.is_some() || self.is_leader() {
            return;
        }
        tracing::warn!(
            "index-at-latest-start" = mark,
            "last-index" = self.starts.last_at_start,
            "this data directory is a copy from before the member's latest start, so it helps to elect a leader \
             only while all voters run; start them, and it catches up; if one is gone for good, stop this member \
             and recover from another"
        );
        self.starts.copy = Some(OldCopy::default());
        (self.starts.has_own_mark, self.starts.asks_at) = (false, Some(self.now));
        // This ends a campaign, whose votes may be arriving right now.
        let raft = &mut self.node.raft;
        raft.become_follower(raft.term, raft::INVALID_ID);
    }

    fn try_to_set_own_mark(&mut self) {
        let (raft, starts) = (&self.node.raft, &mut self.starts);
        // A single member has no witness. Without syncs, a sound member can lose any entry.
        let is_of_use = raft.prs().iter().nth(1).is_some() && !self.config.unsafe_disk;
        if !is_of_use && starts.copy.is_none() {
            return;
        }
        let log = &raft.raft_log;
        let mark = log.committed.min(log.persisted);
        // With an entry of the current leader, the log has all that earlier leaders have committed.
        let is_current = raft.leader_id != raft::INVALID_ID && log.term(mark) == Ok(raft.term);
        if !is_current {
            return;
        }
        if starts.copy.take().is_some() {
            tracing::info!("the old copy of this member's data has caught up");
        }
        if is_of_use && mark > starts.last_at_start && self.history_stamp().id().is_some() {
            let starts = &mut self.starts;
            starts.marks.insert(self.config.member.0, mark);
            starts.covered = starts.covered.max(Some(mark));
            (starts.has_own_mark, starts.is_unsaved, starts.asked_in_term) = (true, true, 0);
        }
    }

    fn on_start_report(&mut self, from: u64, report: StartReport) {
        let (own, last) = (self.config.member.0, self.node.raft.raft_log.last_index());
        self.check_own_mark(report.marks.get(&own).copied().unwrap_or(0));
        for (&member, &mark) in report.marks.iter().filter(|(id, _)| **id != own) {
            if mark > last {
                // The mark can be taken once this log has caught up.
                let next = self.now + self.config.election_ticks as u64;
                self.starts.asks_at.get_or_insert(next);
            } else if self.node.raft.prs().get(member).is_some() {
                let known = self.starts.marks.entry(member).or_default();
                self.starts.is_unsaved |= mark > *known;
                *known = mark.max(*known);
            }
        }
        if report.asks {
            self.send_start_report(&self.start_report(false), from);
        }
        // A copy may have seen that term, and must not help the leader of an earlier one. A member without a leader must
        // campaign beyond it, and no copy would tell it so by a rejection.
        let raft = &mut self.node.raft;
        let is_free = self.starts.copy.is_some() || raft.leader_id == raft::INVALID_ID;
        if is_free && report.term > raft.term {
            raft.become_follower(report.term, raft::INVALID_ID);
        }
        if let Some(copy) = &mut self.starts.copy {
            copy.on_report(from, report);
        }
    }

    fn ask_peers_for_marks(&mut self) {
        let raft = &self.node.raft;
        let mut peers = BTreeSet::from_iter(raft.prs().iter().map(|(id, _)| *id));
        peers.extend(self.starts.copy.iter().flat_map(OldCopy::reported_voters));
        peers.retain(|id| ![self.config.member.0, raft::INVALID_ID].contains(id));
        self.starts.asked_in_term = raft.term;
        // A copy keeps asking, because it waits for all voters.
        let next = self.now + self.config.election_ticks as u64;
        self.starts.asks_at = self.starts.copy.is_some().then_some(next);
        let report = self.start_report(true);
        for peer in peers {
            self.send_start_report(&report, peer);
        }
    }

    fn start_report(&self, asks: bool) -> StartReport {
        let raft = &self.node.raft;
        StartReport {
            marks: self.starts.marks.clone(),
            term: raft.term,
            log_end: (raft.raft_log.last_term(), raft.raft_log.last_index()),
            voters: self.conf_state().voters,
            asks,
        }
    }

    fn send_start_report(&mut self, report: &StartReport, to: u64) {
        let message = report.to_message(self.config.member, MemberId(to));
        self.outputs
            .push_back(to_send_output(convert::message_to_wire(message)));
    }
}
