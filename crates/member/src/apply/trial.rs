//! What apply does for a member on [trial](crate::trial).

use kvorum_proto::raftpb::Entry;

use super::Apply;
use crate::cluster::MembershipChange;
use crate::trial::TrialFacts;

impl Apply {
    /// The input of [`Trial::poll`](crate::trial::Trial::poll).
    pub fn trial_facts(&self) -> TrialFacts {
        let view = self.read_view();
        TrialFacts {
            revision: view.keys.current_revision(),
            applied: view.applied,
            restored: self.state.restored,
            bytes: view.keys.sizes().total_bytes,
            compaction: view.keys.compaction_hashes().pop(),
        }
    }

    /// etcd logs a learner beyond its `--max-learners`, and refuses it in apply. Only the same setting can tell which.
    /// The entry is emptied, so that a replay of the backup needs no setting.
    ///
    /// Source: etcd v3.7.1 `server/etcdserver/api/membership/cluster.go` (`ValidateConfigurationChange`).
    pub(super) fn empty_if_etcd_refuses(&self, entry: &mut Entry) {
        let members = &self.state.cluster().membership;
        if let Some(learners_max) = self.trial_learners_max
            && let Some(MembershipChange::Add(added)) = MembershipChange::from_entry(entry)
            && added.is_learner
            // This member runs, so the voters have accepted it.
            && added.id() != self.local.member
            && members.voters().all(|it| it.id() != self.local.member)
            && members.check_learner_limit(learners_max).is_err()
        {
            tracing::warn!(id = %added.id(), "ignored a learner beyond --max-learners, which must be that of the voters");
            (entry.r#type, entry.data) = (None, None);
        }
    }
}
