//! Decides whether an injected fault explains a member's warning; see [`crate::warnings`].

use std::time::Duration;

use kvorum_proto::ids::{MemberId, Moment};

use super::node::NodeIndex;
use super::{FaultDrill, Simulation};
use crate::warnings::{self, Cause};

/// A leader notices a lost quorum within two election timeouts, and its messages may be late by then.
const AFTERMATH: Duration = Duration::from_secs(3);

impl Simulation {
    /// Judges the lines since the last call. `node_index` is the member that has just run, if known.
    pub(super) fn check_warnings(&mut self, node_index: Option<NodeIndex>) {
        for line in warnings::take_logged() {
            self.log
                .write_line(self.now, || format!("member {node_index:?} logs {line}"));
            let is_injected = |cause| match node_index {
                Some(node_index) => self.is_injected(node_index, cause),
                None => (0..self.nodes.len()).any(|it| self.is_injected(it, cause)),
            };
            match warnings::judge(&line, is_injected) {
                Some(violation) => self.report_violation(violation.property, violation.details),
                None => self.count_event("warnings explained"),
            }
        }
    }

    /// Records that a fault holds up the member or its messages until this time.
    pub(super) fn note_trouble(&mut self, node_index: NodeIndex, until: Moment) {
        let node = &mut self.nodes[node_index];
        node.troubled_until = node.troubled_until.max(until);
    }

    fn is_injected(&self, node_index: NodeIndex, cause: Cause) -> bool {
        let node = &self.nodes[node_index];
        let process = node.process.as_ref();
        match cause {
            Cause::SilentVoters => process.is_some_and(|process| {
                let mut voters = process.core.conf_state().voters.into_iter();
                voters.any(|id| self.was_troubled(MemberId(id), AFTERMATH))
            }),
            Cause::UnhealthyMembers => process.is_some_and(|process| {
                let membership = &process.view.cluster.membership;
                let period = self.config.settle_time + AFTERMATH;
                let mut members = membership.members();
                members.any(|it| !it.is_started() || self.was_troubled(it.id(), period))
                    || membership.voters().count() == 1
            }),
            Cause::SlowDisk => self.was_troubled(node.id, AFTERMATH),
            Cause::FullDisk => node.disk.fault_counts().full > 0,
            Cause::Shortage => node.was_short,
            Cause::UnreadableWal => {
                node.was_low_on_space
                    || node.disk.fault_counts().failed_reads > 0
                    || node.disk.is_crashed()
            }
            Cause::FailedDisk => {
                // A failed call that opens a file counts as a read.
                let it = node.disk.fault_counts();
                let failures = it.full + it.failed_reads + it.failed_writes + it.failed_syncs;
                node.disk.is_crashed() || failures > 0
            }
            Cause::IgnoredSyncs | Cause::OldCopy => node.disk.ignores_syncs(),
            Cause::OtherHistory => self.history.recovered_at.is_some(),
            Cause::OldLeader => self.config.drill == Some(FaultDrill::Replicas),
            // The bucket fails at random throughout such a run.
            Cause::BackupGap => self.config.has_random_faults,
            Cause::Replacement => self.joins.is_active,
            Cause::Repair | Cause::Restore => false,
        }
    }

    /// Whether a fault has held up the member within the last `period`.
    fn was_troubled(&self, id: MemberId, period: Duration) -> bool {
        self.nodes.iter().filter(|it| it.id == id).any(|node| {
            let until = node.troubled_until.max(node.paused_until);
            node.is_impaired(self.now) || self.now < until + period
        })
    }
}
