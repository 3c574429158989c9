//! Recognizes a member that runs on a copy of its disk from before its latest start, and keeps it from doing harm.
//!
//! Such a member has forgotten votes, and entries that it has acknowledged. Together with a peer that has missed those
//! entries, it could elect a leader that lacks them.
//!
//! # Marks
//!
//! Soon after each start, a member tells its peers its *mark*: the index of a committed entry that it has on disk, and
//! did not have at that start. No member ever drops a committed entry, whatever software runs on its data. So a log that
//! ends before the mark proves an old copy, and the proof needs no record on the copy itself. Members save each other's
//! marks ([`StartMarks`]) and pass them on. Each vote and heartbeat shows its recipient the recipient's own mark.
//!
//! # What a copy may do
//!
//! It does not stop, because all other disks may have been put back too. It stands by until one of two things shows what
//! it may have promised:
//!
//! - *Every voter has reported its term and its log.* Whatever the copy has voted for or helped to commit is then among
//!   those, or on no disk at all. It votes only in later terms, and only for a log as recent as the best of them.
//! - *A leader has kept its quorum without the copy* for several election timeouts. That leader has all that was committed.
//!
//! It is an ordinary member again once it has stored a committed entry of the current term.

use std::collections::BTreeMap;

use kvorum_proto::ids::MemberId;
use raft::eraftpb::{Message, MessageType};
use serde::{Deserialize, Serialize};

use super::FOUNDING_TERM;
#[cfg(doc)]
use crate::history::StartMarks;

const REPORT_MARK: &[u8] = b"start marks";

/// A leader without a quorum steps down within two election timeouts.
const LEADER_PROOF_TIMEOUTS: u64 = 3;

/// A copy may not know all members, so it takes reports from any sender, but from no more than these.
const REPORTS_MAX: usize = 256;

/// The term and the index of a log's last entry. The greater pair belongs to the more recent log.
pub(super) type LogEnd = (u64, u64);

/// What a member tells its peers about the marks and about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StartReport {
    /// The log index of each mark, by member ID.
    pub(super) marks: BTreeMap<u64, u64>,
    pub(super) term: u64,
    pub(super) log_end: LogEnd,
    pub(super) voters: Vec<u64>,
    /// Whether the recipient should send its own report in return.
    pub(super) asks: bool,
}

impl StartReport {
    /// A report travels as a rejected pre-vote of the founding term. etcd and release 0.4 drop that as outdated, so unlike
    /// a `notice` it may go from one voter to another.
    pub(super) fn to_message(&self, from: MemberId, to: MemberId) -> Message {
        let json = serde_json::to_vec(self).expect("numbers serialize to JSON");
        Message {
            msg_type: MessageType::MsgRequestPreVoteResponse,
            from: from.0,
            to: to.0,
            term: FOUNDING_TERM,
            reject: true,
            context: [REPORT_MARK, &json].concat().into(),
            ..Message::default()
        }
    }

    pub(super) fn from_message(message: &Message) -> Option<Self> {
        if message.msg_type != MessageType::MsgRequestPreVoteResponse {
            return None;
        }
        serde_json::from_slice(message.context.strip_prefix(REPORT_MARK)?).ok()
    }
}

/// What a member has learned since it found that its disk is an old copy.
#[derive(Debug, Default)]
pub(super) struct OldCopy {
    /// The latest report of each peer.
    reports: BTreeMap<u64, StartReport>,
    /// The term of the latest heartbeat, and the ticks of the first and the last heartbeat of that term.
    heartbeats: (u64, u64, u64),
}

impl OldCopy {
    pub(super) fn on_report(&mut self, from: u64, report: StartReport) {
        if self.reports.len() < REPORTS_MAX || self.reports.contains_key(&from) {
            self.reports.insert(from, report);
        }
    }

    pub(super) fn on_heartbeat(&mut self, term: u64, now: u64) {
        let (known, first, _) = self.heartbeats;
        if term >= known {
            self.heartbeats = (term, if term == known { first } else { now }, now);
        }
    }

    /// The voters that any peer has named.
    pub(super) fn reported_voters(&self) -> impl Iterator<Item = u64> {
        self.reports.values().flat_map(|it| it.voters.clone())
    }

    /// Whether the copy may help to elect a candidate for `term`, which may be the copy itself. `own` has its ID and report.
    pub(super) fn may_elect(&self, own: (u64, &StartReport), term: u64, log_end: LogEnd) -> bool {
        // The copy may have voted in any term that a peer has reached.
        let is_new_term = self.reports.values().all(|it| it.term < term);
        is_new_term && self.best_log(own).is_some_and(|best| log_end >= best)
    }

    /// Whether the copy may acknowledge anything to the leader of `term`. A deposed leader could commit with its help.
    pub(super) fn may_follow(&self, own: (u64, &StartReport), term: u64, timeout: u64) -> bool {
        let (heard, first, last) = self.heartbeats;
        let has_kept_quorum = term == heard && last - first >= LEADER_PROOF_TIMEOUTS * timeout;
        has_kept_quorum || self.best_log(own).is_some()
    }

    /// The most recent log of any voter, once all of them have reported.
    fn best_log(&self, (own_id, own): (u64, &StartReport)) -> Option<LogEnd> {
        // The copy's own list of voters is as old as its log.
        let reports = self.reports.values().chain([own]);
        let voters = &reports.max_by_key(|it| it.log_end)?.voters;
        voters.iter().try_fold((0, 0), |best, id| {
            let report = self.reports.get(id).or((*id == own_id).then_some(own))?;
            Some(report.log_end.max(best))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(term: u64, log_end: LogEnd, voters: &[u64]) -> StartReport {
        StartReport {
            term,
            log_end,
            voters: voters.to_vec(),
            ..StartReport::default()
        }
    }

    #[test]
    fn copy_elects_only_the_best_log_of_all_voters_in_a_new_term() {
        let (mut copy, own) = (OldCopy::default(), report(2, (2, 5), &[1, 2, 3]));
        copy.on_report(2, report(3, (2, 8), &[1, 2, 3]));
        assert!(!copy.may_elect((1, &own), 4, (2, 8)), "one is missing");
        copy.on_report(3, report(2, (2, 9), &[1, 2, 3]));
        let verdicts = [(4, (2, 8)), (3, (2, 9)), (4, (2, 9))];
        let verdicts = verdicts.map(|(term, log)| copy.may_elect((1, &own), term, log));
        assert_eq!(verdicts, [false, false, true]);
    }

    #[test]
    fn voters_are_those_of_the_most_recent_log() {
        // Member 2 has been replaced by 4 since the copy was made, and 5 is a learner.
        let (mut copy, own) = (OldCopy::default(), report(2, (2, 5), &[1, 2, 3]));
        copy.on_report(3, report(3, (3, 20), &[1, 3, 4]));
        copy.on_report(5, report(3, (3, 22), &[1, 3, 4]));
        assert_eq!(copy.best_log((1, &own)), None);
        copy.on_report(4, report(3, (3, 21), &[1, 3, 4]));
        assert_eq!(copy.best_log((1, &own)), Some((3, 21)));
    }

    #[test]
    fn copy_follows_a_leader_that_has_outlasted_its_check_of_the_quorum() {
        let (mut copy, own) = (OldCopy::default(), report(2, (2, 5), &[1, 2, 3]));
        let mut hear = |term, now| {
            copy.on_heartbeat(term, now);
            copy.may_follow((1, &own), term, 10)
        };
        let verdicts = [(3, 100), (3, 129), (4, 130), (3, 131), (4, 160)];
        let verdicts = verdicts.map(|(term, now)| hear(term, now));
        assert_eq!(verdicts, [false, false, false, false, true]);
    }

    #[test]
    fn report_survives_its_message_and_no_cut_of_it_is_taken_for_one() {
        let mut sent = report(3, (2, 8), &[1, 2, 3]);
        sent.marks.insert(u64::MAX, 7);
        let mut message = sent.to_message(MemberId(1), MemberId(2));
        assert_eq!(StartReport::from_message(&message), Some(sent));
        while !message.context.is_empty() {
            message.context.truncate(message.context.len() - 1);
            assert_eq!(StartReport::from_message(&message), None);
        }
    }
}
