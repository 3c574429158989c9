//! One word for each member's health, which `etcdctl status` and the dashboard share.

use crate::{FailureReason, Finding, Health, MemberFacts};

impl MemberFacts {
    /// The state of a member that is putting itself right. Removing or replacing it, or a recovery, would only do harm.
    pub(crate) fn own_cure(&self) -> Option<Health> {
        // Only a member that adds itself has a name before it has started.
        let is_applicant = self.is_learner
            && self.live.is_none()
            && !self.name.is_empty()
            && self.client_urls.is_empty();
        match self.failure.map(|it| it.reason) {
            Some(FailureReason::Restoring) => Some(Health::Restoring),
            Some(FailureReason::Repairing) => Some(Health::Repairing),
            Some(FailureReason::Joining) => Some(Health::Joining),
            _ => (is_applicant || self.upkeep().is_some_and(|it| it.is_joining))
                .then_some(Health::Joining),
        }
    }

    /// The gravest of what `findings` say about this member.
    pub(crate) fn found_health(&self, findings: &[Finding]) -> Option<Health> {
        let own = findings.iter().filter(|it| it.member == Some(self.id));
        own.filter_map(|it| it.health).max()
    }

    /// The health for an observer that has only the members' reports; `None` for a member that answers but has none.
    #[must_use]
    pub fn health_from_reports(&self, findings: &[Finding]) -> Option<Health> {
        self.found_health(findings).or(match &self.live {
            _ if self.failure.is_some() => self.own_cure().or(Some(Health::Down)),
            Some(_) if self.has_leader() => Some(Health::Ok),
            Some(_) => Some(Health::NoLeader),
            None => None,
        })
    }
}
