//! Runs the comparisons of a [`Trial`] on each learner, through its crashes, snapshots and compactions.
//!
//! No voter runs etcd here, so the learners keep their role. This uses no randomness, and does not change a run.

use std::collections::BTreeMap;

use kvorum_member::trial::{Trial, TrialRecord, Verdict};
use kvorum_proto::ids::MemberId;

use super::Simulation;
use super::node::NodeIndex;

/// The wall clock runs this much faster, so that a run has hourly comparisons too.
const CLOCK_RATE: u64 = 360;

/// The trial of each learner, with the boot number of the process that runs it.
pub(super) type Trials = BTreeMap<MemberId, (u64, Trial)>;

impl Simulation {
    pub(super) fn run_trial(&mut self, node_index: NodeIndex) {
        let Some((record, applied)) = self.compare_with_leader(node_index) else {
            return;
        };
        if record.mismatch.is_some()
            || record.entries > applied
            || record.writes > record.revision as u64
        {
            self.report_violation(
                "a trial must find no mismatch, and count no entry or write twice",
                format!("member {node_index} has {record:?} at entry {applied}"),
            );
        }
        self.count_event("comparisons of trials");
    }

    /// Returns the record and the learner's applied index, if a comparison was due and has shown something.
    fn compare_with_leader(&mut self, node_index: NodeIndex) -> Option<(TrialRecord, u64)> {
        let node = &self.nodes[node_index];
        let process = node.process.as_ref()?;
        let listed = process.view.cluster.membership.member(node.id);
        listed.filter(|it| it.is_learner && process.hub.is_some())?;
        let leader = &self.nodes[self.leader()?].process.as_ref()?.view;
        let (boot, trial) = self.trials.entry(node.id).or_default();
        if std::mem::replace(boot, process.boot) != process.boot {
            *trial = Trial::new(trial.record);
        }
        let facts = process.core.applied_state().trial_facts();
        let time = self.now.0.as_secs() * CLOCK_RATE;
        let due = trial.poll(self.now, time, facts);
        // The server waits for a read index.
        let due = due.filter(|_| facts.applied >= leader.applied)?;
        let ours = due
            .compaction
            .or_else(|| process.view.keys.hash_kv(0).ok())?;
        let theirs = leader.keys.hash_kv(ours.revision).ok();
        let theirs = theirs.filter(|it| it.compact_revision == ours.compact_revision);
        let verdict = theirs.map(|it| match it.hash == ours.hash {
            true => Verdict::Match(ours.revision),
            false => Verdict::Mismatch(ours.revision),
        });
        trial.finish(self.now, time, verdict);
        verdict.map(|_| (trial.record, facts.applied.0))
    }
}
