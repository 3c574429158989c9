//! Keeps a member from harming an etcd leader whose disk has been set back to an earlier copy.
//!
//! etcd sends no ID of its history, so such a leader has the member's IDs, and often its terms too. Raft answers an append
//! from before the commit index with that index, and etcd panics if its own log is shorter.
//!
//! A leader of the member's own history loses nothing by these rules. It begins at the end of its log, which has all
//! committed entries. So it is behind the member only once it has sent the member a higher commit index, and then each
//! of its later messages has that index too.

use kvorum_proto::ids::{LogIndex, MemberId};
use raft::eraftpb::{Message, MessageType};

use super::super::{DataDirMismatch, HistoryCheck, convert};
use super::Consensus;
use crate::history::HistoryStamp;

/// A late message looks like one of another history, and a new connection can overtake dozens of them. But they do not
/// keep coming for this many ticks, as the probes of a leader that is behind do.
const BEHIND_TICKS_MAX: u32 = 20;

#[derive(Debug, Default)]
pub(super) struct EtcdLeaderGuard {
    is_on_trial: bool,
    /// The number of ticks in which a message was ignored, since the last append that Raft has seen.
    behind_ticks: u32,
    ignored_at: Option<u64>,
}

impl EtcdLeaderGuard {
    /// Returns true in the tick in which the count reaches [`BEHIND_TICKS_MAX`].
    fn note_ignored_message(&mut self, now: u64) -> bool {
        let is_new_tick = self.ignored_at.replace(now) != Some(now);
        self.behind_ticks = self.behind_ticks.saturating_add(is_new_tick.into());
        is_new_tick && self.behind_ticks == BEHIND_TICKS_MAX
    }
}

impl Consensus {
    /// Makes the member an ordinary learner that never deposes a leader.
    pub(crate) fn begin_trial(&mut self) {
        self.config.serves_as_learner = false;
        self.etcd_leader.is_on_trial = true;
    }

    /// Returns whether Raft may answer a message from a `sender` that may run etcd, and may halt the member.
    pub(super) fn may_answer_etcd_leader(
        &mut self,
        message: &Message,
        sender: HistoryStamp,
    ) -> bool {
        if sender != HistoryStamp::Unsupported {
            return true;
        }
        let raft = &self.node.raft;
        let (committed, is_current) = (raft.raft_log.committed, message.term >= raft.term);
        let is_learner = raft.prs().conf().learners().contains(&raft.id);
        let is_behind = match message.msg_type {
            // The answer would make it step down. If it has been replaced, the voters tell it so.
            MessageType::MsgAppend | MessageType::MsgHeartbeat if !is_current => {
                self.etcd_leader.is_on_trial && is_learner
            }
            MessageType::MsgAppend => {
                if let Some(LogIndex(index)) = self.find_other_request(message) {
                    self.halt_for_data_dir_mismatch(DataDirMismatch::OtherHistory { index });
                    return false;
                }
                let is_behind = message.index.max(message.commit) < committed;
                if !is_behind {
                    self.etcd_leader.behind_ticks = 0;
                }
                is_behind
            }
            // The leader follows a snapshot with an append, which has its commit index.
            MessageType::MsgSnapshot => message.get_snapshot().get_metadata().index < committed,
            _ => false,
        };
        if is_behind && self.etcd_leader.note_ignored_message(self.now) {
            tracing::warn!(
                leader = %MemberId(message.from),
                "ignoring a leader that is behind this member; if the voters were restored or set back, remove this \
                 member and add it again with an empty data directory"
            );
        }
        !is_behind
    }

    /// The first entry of an append that is committed here with another request. Both histories may use the same terms.
    fn find_other_request(&self, append: &Message) -> Option<LogIndex> {
        let (committed, leader) = (self.node.raft.raft_log.committed, MemberId(append.from));
        let mut repeated = append.entries.iter().take_while(|it| it.index <= committed);
        repeated.find_map(|theirs| {
            let ours = self.entry(LogIndex(theirs.index))?;
            let is_same = convert::entry_to_wire(theirs.clone()).data() == ours.data();
            match HistoryCheck::of_entry(&ours, leader, theirs.term, is_same) {
                HistoryCheck::Differs(index) => Some(index),
                _ => None,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::EtcdLeaderGuard;

    fn warnings(ticks: impl Iterator<Item = u64>) -> Vec<u64> {
        let mut guard = EtcdLeaderGuard::default();
        Vec::from_iter(ticks.filter(|now| guard.note_ignored_message(*now)))
    }

    #[test]
    fn burst_of_late_messages_is_no_reason_to_warn() {
        assert_eq!(
            warnings([7, 8].into_iter().flat_map(|now| [now; 64])),
            [0; 0]
        );
    }

    #[test]
    fn leader_that_stays_behind_is_reported_once() {
        assert_eq!(warnings((1..100).flat_map(|now| [now; 3])), [20]);
    }
}
