//! Carries out the decisions of `disk_health`, `retention` and `submitted`.

use kvorum_proto::ids::{MemberId, Term};
use raft::eraftpb;

use super::super::disk_health::DiskAction;
use super::super::{CATCH_UP_BYTES_ALONE, ConsensusOutput};
use super::Consensus;

/// The log shrinks by this factor while memory is critical.
const CRITICAL_LOG_DIVISOR: u64 = 8;

impl Consensus {
    pub(super) fn check_disk(&mut self) {
        let mut status = self.status();
        // The reported role is that of the last poll.
        status.leadership = self.current_leadership();
        // Apply and all reads wait for such a change, although the log itself is durable.
        status.persisted = self
            .saved_through()
            .map_or(status.persisted, |it| it.min(status.persisted));
        match self.disk.tick(self.now, &status, !self.gates.is_empty()) {
            Some(DiskAction::AppendWitness) => self.append_witness(),
            Some(DiskAction::HandOver) => self.hand_over(),
            None => {}
        }
    }

    /// Bypasses the queue and its limits, which a hung disk soon reaches.
    fn append_witness(&mut self) {
        let raft = &mut self.node.raft;
        if raft.append_entry(&mut [eraftpb::Entry::default()]) {
            raft.bcast_append();
        }
    }

    /// Transfers the leadership to the voter that has stored the most. Among equals, a retry picks another one.
    fn hand_over(&mut self) {
        let voters = self.other_voters();
        let is_untried = |member: MemberId| Some(member) != self.last_successor;
        let Some(successor) =
            voters.max_by_key(|it| (it.rank_as_successor(), is_untried(it.member)))
        else {
            return;
        };
        tracing::warn!(
            to = %successor.member,
            "transferring leadership because this member's disk is hung or much slower than those of its peers"
        );
        self.last_successor = Some(successor.member);
        self.node.transfer_leader(successor.member.0);
    }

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
        self.flow.shrink_to_fit();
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
        self.node.mut_store().trim_to_bytes(bytes_max);
    }
}
