//! Carries out the decisions of `retention` and `submitted`.

use kvorum_proto::ids::Term;

use super::super::{CATCH_UP_BYTES_ALONE, ConsensusOutput};
use super::Consensus;

/// The log shrinks by this factor while memory is critical.
const CRITICAL_LOG_DIVISOR: u64 = 8;

impl Consensus {
    pub(super) fn abandon_proposals_of_former_leaders(&mut self) {
        let raft = &self.node.raft;
        if raft.commit_to_current_term() {
            let grace_end = self.now + self.config.election_ticks as u64 / 2;
            self.submitted.on_commit_in_term(Term(raft.term), grace_end);
        }
        let lost = self.submitted.tick(self.now, &self.status());
        self.outputs
            .extend(lost.into_iter().map(ConsensusOutput::Abandoned));
    }

    pub(super) fn track_followers(&mut self) {
        if self.is_leader() {
            let raft = &self.node.raft;
            self.retention
                .update(self.now, raft.prs(), raft.raft_log.applied, &self.config);
        }
        self.update_wal_hold();
    }

    /// Drops the oldest applied entries beyond `bytes_max`, unless a follower still needs some.
    pub fn trim_idle_log(&mut self, bytes_max: u64) {
        self.track_followers();
        let (applied, trimmed) = (
            self.node.raft.raft_log.applied,
            self.node.store().trimmed_index(),
        );
        let needed = self.retention.needed_after(self.now, trimmed, &self.config);
        if needed.is_none_or(|index| index >= applied) {
            self.node.mut_store().trim_to_bytes(bytes_max);
        }
        self.node.mut_store().shrink_to_fit();
        self.commit_queue.shrink_to_fit();
    }

    /// While set, the log in memory is short, even if followers then need a snapshot.
    pub fn set_memory_critical(&mut self, is_critical: bool) {
        if !std::mem::replace(&mut self.is_memory_critical, is_critical) && is_critical {
            self.trim_log();
        }
    }

    pub(super) fn trim_log(&mut self) {
        let applied = self.node.raft.raft_log.applied;
        let trimmed = self.node.store().trimmed_index();
        let keep = self.config.catch_up_entries;
        // Trimming waits until a whole interval of entries has gathered, so that its cost is spread over many writes.
        let entries_max = self.config.snapshot_count.max(keep).saturating_add(keep);
        if applied.saturating_sub(trimmed) >= entries_max {
            self.track_followers();
            let needed = self.retention.needed_after(self.now, trimmed, &self.config);
            let index = needed.unwrap_or(applied).min(applied - keep);
            self.node.mut_store().trim(index);
        }
        let bytes_max = if self.is_memory_critical {
            self.config.catch_up_bytes_max / CRITICAL_LOG_DIVISOR
        } else if self.node.store().is_single_member() {
            self.config.catch_up_bytes_max.min(CATCH_UP_BYTES_ALONE)
        } else {
            self.config.catch_up_bytes_max
        };
        // The limit in bytes holds even if a follower needs the entries, because it can get them from the WAL.
        self.node.mut_store().trim_to_bytes(bytes_max);
    }
}
