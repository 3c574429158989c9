//! Passes committed entries to apply, without waiting for this member's own disk.
//!
//! A committed entry is durable on a quorum, so no crash can take it back, and a member may show it to its clients at
//! once. A stall of one disk then delays no request. raft-rs hands an entry over only when it is durable here too, so this
//! module takes the newer ones from the log in memory, and skips them when raft-rs hands them over later.
//!
//! Whatever this member promises, or needs at its next start, stays behind its own disk:
//!
//! | what waits for the WAL | why | where |
//! |---|---|---|
//! | votes and acknowledgements | They are what makes an entry committed. | `ready` |
//! | a membership change | A restart must not undo it. | `committed_changes` |
//! | the first request of a new cluster | The history's ID comes from it, and a founder without it looks wiped. | here |
//! | the manifest of a checkpoint | A start refuses one whose entry the WAL lacks. | `crate::checkpoint` |
//! | installing a snapshot | A restart must begin from it. | `inputs` |
//! | dropping an entry from memory | raft-rs still reads it, and followers get dropped entries from the WAL. | `memory` |
//!
//! The entries that are ahead of the disk take memory twice, in the log and in the WAL's next write. So apply runs ahead by
//! no more than a leader sends to a follower without an acknowledgement. A disk that stays behind is a matter for
//! `disk_health`.

use kvorum_proto::ids::LogIndex;
use raft::eraftpb::Entry;

use super::super::convert;
use super::{Consensus, READIES_PER_CREDIT};
use crate::history::HistoryStamp;

impl Consensus {
    /// The bytes of committed entries that the next `Ready` may have.
    pub(super) fn ready_credit_bytes(&self) -> u64 {
        // While apply is behind, raft-rs hands over as little as it can, so that the backlog is not copied into the
        // queue. It must still get past the entries that apply already has, or the log could never be trimmed.
        let has_caught_up = self.node.store().handed_over() >= self.delivered.0;
        match self.commit_queue.has_apply_backlog() && has_caught_up {
            true => 0,
            false => self.config.apply_credit_bytes / READIES_PER_CREDIT,
        }
    }

    /// Takes the committed entries of a `Ready`, which are durable here.
    pub(super) fn deliver_durable_entries(&mut self, entries: Vec<Entry>) {
        let Some(last) = entries.last().map(|it| it.index) else {
            return;
        };
        let delivered = self.delivered.0;
        let new = entries.into_iter().filter(|it| it.index > delivered);
        self.commit_queue.push(new.map(convert::entry_to_wire));
        self.delivered = LogIndex(last.max(delivered));
        self.node.mut_store().set_handed_over(last);
    }

    /// Delivers the committed entries that this member's WAL has yet to store. Call it when no `Ready` is left, so that
    /// the log in memory is complete, and each membership change among them is known to `committed_changes`.
    pub(super) fn deliver_entries_ahead_of_disk(&mut self) {
        let (log, memory) = (&self.node.raft.raft_log, self.node.store());
        // Durable entries come first, and only as fast as apply takes them.
        if !(log.persisted..log.committed).contains(&self.delivered.0) || !self.is_founded() {
            return;
        }
        let unpersisted = memory.bytes_after(log.persisted);
        let is_within_bound = |entry: &&Entry| {
            unpersisted - memory.bytes_after(entry.index) <= self.config.in_flight_bytes_max
        };
        // While a snapshot waits to be installed, the log lacks the next entry.
        let entries = (self.delivered.0 + 1..=log.committed)
            .map_while(|index| memory.entry(index))
            .take_while(is_within_bound)
            .inspect(|entry| self.delivered = LogIndex(entry.index));
        self.commit_queue
            .push(entries.cloned().map(convert::entry_to_wire));
    }

    /// Whether this member's disk shows that it belongs to the cluster.
    fn is_founded(&self) -> bool {
        self.first_start.is_none() && !matches!(self.history_stamp(), HistoryStamp::Provisional(_))
    }

    /// Records that apply has finished the entries up to `index`.
    pub(super) fn on_applied(&mut self, index: LogIndex) {
        if index.0 <= self.node.raft.raft_log.applied {
            // Apply reports the same index again if a slice has completed no entry.
            return;
        }
        assert!(
            index <= self.delivered,
            "the applied index is beyond the last entry that was delivered for applying"
        );
        // `RawNode::advance_apply_to` refuses an index beyond the durable one. All that it does besides is to leave a
        // joint configuration, which no member proposes.
        self.node.raft.raft_log.applied = index.0;
        self.commit_queue.on_applied(index);
        self.node.mut_store().set_applied(index.0);
        self.trim_log();
    }

    /// The committed entries that wait for apply, as opposed to this member's disk.
    pub(super) fn apply_backlog_entries(&self) -> u64 {
        let log = &self.node.raft.raft_log;
        let available = log.committed.min(log.persisted).max(self.delivered.0);
        available - log.applied
    }
}
