//! Refuses the learners that etcd refuses, so that a mixed cluster has one member list.
//!
//! etcd logs the addition of a learner beyond its `--max-learners`, and refuses it in apply. Kvorum checks the limit before
//! it proposes, and does not count read replicas. The two encode an addition differently, so the entry itself says which
//! rule holds, on every member and in every replay. Beside etcd, Kvorum proposes in etcd's form too. A cluster of Kvorum
//! alone never logs that form, and its state does not depend on the setting.
//!
//! Source: etcd v3.7.1 `server/etcdserver/api/membership/cluster.go` (`ValidateConfigurationChange`).

use kvorum_proto::ids::{LogIndex, RequestId};
use kvorum_proto::raftpb::{ConfChange, Entry};

use super::{Apply, ApplyEffect};
use crate::cluster::MembershipChange;

/// The only setting that apply knows.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LearnerLimit {
    /// `--max-learners`. A state outside a running member has none.
    pub(crate) learners_max: Option<usize>,
    /// The setting has decided on an entry. A replay may have another setting, or none, so it must not meet that entry.
    pub(crate) needs_checkpoint: bool,
}

impl Apply {
    /// Empties an entry that adds a learner beyond the limit, so that a replay of the backup needs no setting.
    pub(super) fn empty_if_etcd_refuses(
        &mut self,
        entry: &mut Entry,
        effects: &mut Vec<ApplyEffect>,
    ) {
        let (Some(learners_max), Some(wire)) = (
            self.learner_limit.learners_max,
            MembershipChange::limited_learner(entry),
        ) else {
            return;
        };
        let members = &self.state.cluster().membership;
        let change = MembershipChange::from_wire(&wire).ok();
        // An invalid change has an error of its own. If it adds this member, which runs, then etcd has accepted it.
        let Some(change) = change
            .filter(|it| members.check_change(it).is_ok() && it.member_id() != self.local.member)
        else {
            return;
        };
        let checked = members.check_learner_limit(learners_max);
        let is_first = members.check_learner_limit(1).is_ok();
        self.learner_limit.needs_checkpoint |= checked.is_err() || !is_first;
        let Err(error) = checked else {
            return;
        };
        tracing::warn!(id = %change.member_id(), "ignored a learner beyond --max-learners, which must be that of the members that run etcd");
        let (id, index) = (RequestId(wire.id()), LogIndex(entry.index()));
        // Consensus hears of every change in the log. The ID 0 tells it that this one has no effect.
        let change = ConfChange {
            node_id: Some(0),
            ..wire
        };
        effects.push(ApplyEffect::ConfChanged { index, change });
        if self.local.is_own_proposal(id) {
            let result = Err(error);
            effects.push(ApplyEffect::Reply { id, result });
        }
        (entry.r#type, entry.data) = (None, None);
    }
}
