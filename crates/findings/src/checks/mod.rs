//! The table of checks.

mod actions;
mod agreement;
mod availability;
mod backup;
mod limits;
mod resources;
mod setup;
mod trial;

use crate::{ClusterFacts, Finding, MemberFacts};
use Rule::{Cluster, EachMember, Several};

/// One question about a cluster.
pub struct Check {
    /// Stable, because scripts name it in `--ignore`.
    pub id: &'static str,
    /// Whether it can find a failure, so that `status` depends on it.
    pub is_vital: bool,
    needs: Needs,
    rule: Rule,
}

/// The facts without which a check cannot judge a member.
enum Needs {
    Nothing,
    MemberList,
    Users,
    Version,
    Status,
    Links,
    Upkeep,
    FullReport,
    Flags,
}

enum Rule {
    Cluster(fn(&ClusterFacts) -> Option<Finding>),
    EachMember(fn(&ClusterFacts, &MemberFacts) -> Option<Finding>),
    Several(fn(&ClusterFacts) -> Vec<Finding>),
}

const fn check(id: &'static str, needs: Needs, rule: Rule) -> Check {
    Check {
        id,
        is_vital: false,
        needs,
        rule,
    }
}

const fn vital(id: &'static str, needs: Needs, rule: Rule) -> Check {
    Check {
        id,
        is_vital: true,
        needs,
        rule,
    }
}

const SPLIT: &str = "split";
pub(crate) const ENDPOINT: &str = "endpoint";
pub(crate) const TRIAL: &str = "trial";

/// All checks. Findings of the same severity are listed in this order.
#[rustfmt::skip]
pub const CHECKS: &[Check] = &[
    vital(SPLIT, Needs::Nothing, Cluster(agreement::split)),
    vital("other-history", Needs::Upkeep, EachMember(agreement::other_history)),
    vital("no-quorum", Needs::Nothing, Cluster(availability::no_quorum)),
    vital("electing", Needs::Nothing, Cluster(availability::electing)),
    vital("corrupt", Needs::Status, Several(availability::corrupt)),
    vital("no-space", Needs::Status, Cluster(resources::no_space)),
    vital("no-memory", Needs::Upkeep, EachMember(limits::no_memory)),
    vital("stalled-disk", Needs::Upkeep, EachMember(resources::stalled_disk)),
    vital("full-disk", Needs::FullReport, EachMember(resources::full_disk)),
    vital("unreachable", Needs::Nothing, EachMember(availability::unreachable)),
    vital("isolated", Needs::Status, EachMember(availability::isolated)),
    vital("cut-link", Needs::Links, EachMember(availability::cut_link)),
    vital("behind", Needs::FullReport, EachMember(availability::behind)),
    vital(ENDPOINT, Needs::Nothing, Several(agreement::endpoints)),
    vital("certificate", Needs::Upkeep, EachMember(setup::certificate)),
    vital("earlier-backup", Needs::Upkeep, Cluster(backup::earlier_cluster)),
    vital(TRIAL, Needs::Nothing, EachMember(trial::score)),
    check("own-certificate", Needs::Nothing, Cluster(setup::client_certificate)),
    check("unstable", Needs::FullReport, Cluster(availability::unstable)),
    check("slow-writes", Needs::FullReport, Cluster(resources::slow_writes)),
    check("low-space", Needs::Status, Cluster(resources::low_space)),
    check("low-disk", Needs::Upkeep, EachMember(resources::low_disk)),
    check("low-memory", Needs::Upkeep, EachMember(limits::low_memory)),
    check("prefix-quota", Needs::Upkeep, Several(limits::prefix_quotas)),
    check("quota-file", Needs::Upkeep, EachMember(limits::quota_file)),
    check("stale-backup", Needs::Upkeep, Cluster(backup::stale)),
    check("failing-backup", Needs::Upkeep, EachMember(backup::failing)),
    check("unreadable-backup", Needs::Upkeep, Cluster(backup::unreadable)),
    check("shared-backup", Needs::Upkeep, Cluster(backup::shared)),
    check("unverified-backup", Needs::Upkeep, EachMember(backup::unverified)),
    check("kept-backup", Needs::Upkeep, Cluster(backup::kept)),
    check("no-backup", Needs::Upkeep, Cluster(backup::missing)),
    check("restored", Needs::Flags, EachMember(setup::restore_setting)),
    check("recovered", Needs::Upkeep, EachMember(actions::recovered)),
    check("repaired", Needs::Upkeep, EachMember(actions::repaired)),
    check("replaced", Needs::Upkeep, EachMember(actions::replaced)),
    check("joined", Needs::Upkeep, EachMember(actions::joined)),
    check("leader-priority", Needs::Upkeep, Cluster(actions::priority_move)),
    check("compacted", Needs::Upkeep, Cluster(limits::compacted_when_full)),
    check("force-new-cluster", Needs::Flags, EachMember(setup::force_new_cluster)),
    check("no-fsync", Needs::Flags, EachMember(setup::no_fsync)),
    check("open-peer-port", Needs::Users, Cluster(setup::open_peer_port)),
    check("no-compaction", Needs::Status, Cluster(resources::no_compaction)),
    check("even-voters", Needs::MemberList, Cluster(setup::even_voters)),
    check("learner", Needs::MemberList, EachMember(setup::learner)),
    vital("versions", Needs::Version, Cluster(setup::versions)),
    check("quotas", Needs::Status, Cluster(setup::quotas)),
    check("timeouts", Needs::FullReport, Cluster(setup::timeouts)),
];

/// Runs all checks and returns their findings, most urgent first.
#[must_use]
pub fn examine(cluster: &ClusterFacts) -> Vec<Finding> {
    let mut findings = Vec::new();
    for Check { id, rule, .. } in CHECKS {
        let found = match rule {
            Cluster(rule) => Vec::from_iter(rule(cluster)),
            Several(rule) => rule(cluster),
            EachMember(rule) => {
                let members = cluster.members.iter();
                members
                    .filter_map(|it| Some(rule(cluster, it)?.about(it)))
                    .collect()
            }
        };
        findings.extend(found.into_iter().map(|finding| Finding { id, ..finding }));
    }
    // The facts are then a mix of two clusters, and the other remedies could destroy the right one.
    if cluster.is_split() {
        findings.retain(|finding| finding.id == SPLIT);
    }
    findings.sort_by_key(|finding| finding.severity);
    findings
}

impl ClusterFacts {
    /// Whether the endpoints belong to separate clusters, so that no other check means anything.
    #[must_use]
    pub fn is_split(&self) -> bool {
        agreement::split(self).is_some()
    }
}

impl Check {
    /// Whether the check had anything to judge.
    #[must_use]
    pub fn has_run(&self, cluster: &ClusterFacts) -> bool {
        let members = cluster.members.iter();
        let covered = members.filter(|it| self.covers(cluster, it)).count();
        match self.id {
            SPLIT => cluster.endpoints.len() > 1,
            _ if cluster.is_split() => false,
            TRIAL => cluster.members.iter().any(|it| it.trial().is_some()),
            "own-certificate" => cluster.client_certificate.is_some(),
            "versions" | "quotas" | "timeouts" => covered > 1,
            id if id.ends_with("-backup") && id != "no-backup" => cluster.backup().is_some(),
            _ => covered > 0,
        }
    }

    /// Whether enough is known about `member` that the absence of a finding means something.
    #[must_use]
    pub fn covers(&self, cluster: &ClusterFacts, member: &MemberFacts) -> bool {
        match self.needs {
            Needs::Nothing => true,
            Needs::MemberList => !cluster.lacks_member_list,
            Needs::Users => cluster
                .has_users
                .is_some_and(|has_users| !has_users || setup::is_peer_port_open(member).is_some()),
            Needs::Version => member.versions.is_some(),
            Needs::Status => member.live.is_some(),
            Needs::Links => member.unreached.is_some() || cluster.members.len() == 1,
            Needs::Upkeep => member.upkeep().is_some(),
            Needs::FullReport => member.live.is_some() && !member.is_partial,
            Needs::Flags => member.flags.is_some(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::availability::{UNSTABLE_CHANGES, UNSTABLE_SECONDS};
    use super::backup::STALE_SECONDS;
    use super::limits::{LOW_MEMORY_SHARE, LOW_PREFIX_SHARE};
    use super::resources::{LOW_DISK_MIB, LOW_SPACE_SHARE};
    use super::trial::UNCOMPARED_SECONDS;
    use crate::metrics_page::EXPIRY_WARNING_DAYS;

    /// An operator who gets an alert runs `doctor`, and must be told the same there.
    #[test]
    fn thresholds_are_those_of_the_alerts() {
        let alerts = include_str!("../../../../monitoring/alerts.yml");
        let minutes = UNSTABLE_SECONDS / 60.0;
        for (alert, ending) in [
            ("BackupStale", format!(" > {STALE_SECONDS}")),
            ("CertificateExpiring", format!(" < {EXPIRY_WARNING_DAYS}")),
            ("LowDisk", format!(" < {LOW_DISK_MIB} * 1024 * 1024")),
            ("LowMemory", format!(" > {LOW_MEMORY_SHARE}")),
            ("TrialUncompared", format!(" > {UNCOMPARED_SECONDS}")),
            ("LowSpace", format!(" > {LOW_SPACE_SHARE}")),
            ("PrefixNearQuota", format!(" > {LOW_PREFIX_SHARE}")),
            (
                "UnstableLeadership",
                format!("[{minutes}m])) >= {UNSTABLE_CHANGES}"),
            ),
        ] {
            let (_, rule) = alerts
                .split_once(&format!("alert: Kvorum{alert}\n"))
                .expect(alert);
            let expression = rule.lines().find(|it| it.contains("expr:")).expect(alert);
            assert!(expression.ends_with(&ending), "{alert}: {expression}");
        }
    }
}
