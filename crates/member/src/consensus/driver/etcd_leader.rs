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

/// A late message can look like one of another history, but this many in a row do not.
const IGNORED_MESSAGES_MAX: u32 = 20;

#[derive(Debug, Default)]
pub(super) struct EtcdLeaderGuard {
    is_on_trial: bool,
    /// The number of messages that were ignored since the last append that Raft has seen.
    ignored: u32,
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
                    self.etcd_leader.ignored = 0;
                }
                is_behind
            }
            // The leader follows a snapshot with an append, which has its commit index.
            MessageType::MsgSnapshot => message.get_snapshot().get_metadata().index < committed,
            _ => false,
        };
        self.etcd_leader.ignored = self.etcd_leader.ignored.saturating_add(is_behind.into());
        if is_behind && self.etcd_leader.ignored == IGNORED_MESSAGES_MAX {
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
