//! Combines the members' answers. A Kvorum member's report is the best source; etcd's API and metrics fill the gaps.

use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

use kvorum_findings::report::{HexMemberId, MemberStatusReport, StorageUsageReport};
use kvorum_findings::{
    ClusterFacts, ContactFailure, EndpointFacts, FailureReason, MemberFacts, Unreached, Upkeep,
};

use super::probe::{self, Probe, hex_id};

pub(crate) fn combine(probes: &[Probe]) -> ClusterFacts {
    let answering = || probes.iter().filter(|it| it.id().is_some());
    // A member that is cut off from the others would report that there is no quorum.
    let has_leader = answering().any(|it| partial_status(it).leader.is_some());
    let reports = probes
        .iter()
        .filter_map(parse_report)
        .filter(|it| it.own.leader.is_some() || !has_leader);
    let newest = reports.max_by_key(|it| (it.own.term, it.own.applied));
    let mut cluster = newest.unwrap_or_else(|| piece_together(probes));
    let ids = Vec::from_iter(cluster.members.iter().map(|it| it.id));
    for member in &mut cluster.members {
        match probe::of_member(probes, member.id) {
            Some(probe) => add_own_answers(member, probe, &ids),
            // Neither its peers nor this tool reach the member.
            None => member
                .failure
                .iter_mut()
                .for_each(|it| it.is_confirmed = true),
        }
    }
    cluster.assign_blame();
    cluster.members.sort_by_key(MemberFacts::to_string);
    let is_explained = |probe: &Probe| {
        let down = cluster.members.iter().filter(|it| it.failure.is_some());
        down.flat_map(|it| &it.client_urls)
            .any(|url| probe.is_at(url))
    };
    let silent = probes
        .iter()
        .filter(|it| it.is_given && it.id().is_none() && !is_explained(it));
    cluster.silent_endpoints = silent
        .map(|it| (it.endpoint.clone(), it.obstacle()))
        .collect();
    // With users, only root gets a report.
    let is_logged_in = probes.iter().any(|it| it.report.is_ok());
    let facts = probes
        .iter()
        .filter_map(|it| endpoint_facts(it, is_logged_in));
    cluster.endpoints = facts.collect();
    cluster
}

/// `None` without the member's own metrics. etcd has no series for a peer that it has never reached.
fn unreached_in_metrics(probe: &Probe, members: &[HexMemberId]) -> Option<Unreached> {
    probe
        .metrics
        .value("etcd_server_has_leader")
        .filter(|_| !probe.is_proxy)?;
    let reached = peers_in_metric(std::slice::from_ref(probe), "etcd_network_active_peers");
    let missing = members
        .iter()
        .filter(|id| Some(**id) != probe.id() && !reached.contains(id));
    let failure = ContactFailure {
        reason: FailureReason::Disconnected,
        age: 0.0,
        is_confirmed: true,
    };
    Some(missing.map(|id| (*id, failure)).collect())
}

fn endpoint_facts(probe: &Probe, is_logged_in: bool) -> Option<EndpointFacts> {
    let mut histories = probe.metrics.series("kvorum_history_info", ["history"]);
    let status = probe.status.as_ref();
    let members = probe.members.iter();
    // A member that catches up tells no status. Nor does a learner to a user with a password, which it cannot check.
    let applied = (probe.metrics.value("etcd_server_proposals_applied_total"))
        .filter(|_| !probe.is_serving || reports_no_vote(probe));
    let received = probe.metrics.value("kvorum_snapshot_received_bytes");
    Some(EndpointFacts {
        endpoint: probe.endpoint.clone(),
        is_given: probe.is_given,
        is_proxy: probe.is_proxy,
        is_serving: probe.is_serving,
        refuses_login: is_logged_in && probe.lacks_user,
        member: probe.id()?,
        history: histories.next().map(|([id], _)| id.to_owned()),
        leader: status
            .filter(|it| it.leader != 0)
            .map(|it| hex_id(it.leader)),
        term: status.map_or(0, |it| it.raft_term),
        applied: (status.map(|it| it.raft_applied_index)).or(applied.map(|it| it as u64)),
        snapshot_bytes: received.unwrap_or(0.0) as u64,
        members: members
            .map(|it| (hex_id(it.id), it.client_ur_ls.clone()))
            .collect(),
    })
}

fn parse_report(probe: &Probe) -> Option<ClusterFacts> {
    serde_json::from_slice(probe.report.as_ref().ok()?).ok()
}

fn add_own_answers(member: &mut MemberFacts, probe: &Probe, members: &[HexMemberId]) {
    // Behind a proxy, the report may be that of another member.
    let report = parse_report(probe);
    member.unreached = match &report {
        Some(report) if !probe.is_proxy => Some(report.failures()),
        _ => unreached_in_metrics(probe, members),
    };
    if let Some(own) = report.and_then(|it| it.member(member.id).cloned()) {
        (member.live, member.flags) = (own.live, own.flags);
    }
    member.is_partial = member.live.is_none();
    let live = member.live.get_or_insert_with(|| partial_status(probe));
    live.upkeep = live.upkeep.take().or_else(|| upkeep(probe));
    // A member that answers and follows a leader was only slow to answer its peer.
    member
        .failure
        .take_if(|it| !it.is_confirmed && live.leader.is_some());
    // One that has lost its leader confirms what its peer saw.
    member
        .failure
        .iter_mut()
        .for_each(|it| it.is_confirmed = true);
    member.versions = probe.versions.clone().or(member.versions.take());
    member.certificate_file = probe.metrics.expiring_files();
    if member.name.is_empty() && !probe.is_proxy {
        member.name.clone_from(&probe.endpoint);
    }
}

/// Describes the cluster without a report.
fn piece_together(probes: &[Probe]) -> ClusterFacts {
    let listed = probe::member_list(probes).iter().map(|it| MemberFacts {
        id: hex_id(it.id),
        name: it.name.clone(),
        peer_urls: it.peer_ur_ls.clone(),
        client_urls: it.client_ur_ls.clone(),
        is_learner: it.is_learner,
        ..MemberFacts::default()
    });
    let mut members = Vec::from_iter(listed);
    let mut alive = peers_in_metric(probes, "etcd_network_active_peers");
    alive.extend(probes.iter().filter_map(Probe::id));
    let lacks_member_list = members.is_empty();
    if lacks_member_list {
        let known = peers_in_metric(probes, "etcd_network_known_peers");
        members.extend(known.union(&alive).map(|&id| MemberFacts {
            id,
            is_learner: probe::of_member(probes, id).is_some_and(reports_no_vote),
            ..MemberFacts::default()
        }));
    }
    for member in members.iter_mut().filter(|it| !alive.contains(&it.id)) {
        let attempt = probes
            .iter()
            .find(|probe| member.client_urls.iter().any(|url| probe.is_at(url)));
        let reason = attempt.and_then(|it| FailureReason::from_error_text(&it.obstacle()));
        member.failure = Some(ContactFailure {
            reason: reason.unwrap_or(FailureReason::Disconnected),
            age: 0.0,
            is_confirmed: true,
        });
    }
    let newest = probes
        .iter()
        .map(|probe| (probe, partial_status(probe)))
        .max_by_key(|(_, it)| (it.leader.is_some(), it.revision));
    let alarmed = |kind| {
        newest
            .iter()
            .flat_map(|(probe, _)| alarmed_members(probe, kind))
            .collect()
    };
    let downgrade = (newest.as_ref())
        .and_then(|(probe, _)| probe.status.as_ref()?.downgrade_info.as_ref())
        .filter(|it| it.enabled);
    ClusterFacts {
        members,
        lacks_member_list,
        are_commits_stalled: probes.iter().any(Probe::sees_commits_stall),
        corrupt: alarmed("CORRUPT"),
        no_space: alarmed("NOSPACE"),
        has_users: probes.iter().find_map(|it| it.has_users),
        downgrade_target: downgrade.map(|it| it.target_version.clone()),
        own: newest.map(|(_, status)| status).unwrap_or_default(),
        ..ClusterFacts::default()
    }
}

fn reports_no_vote(probe: &Probe) -> bool {
    // A newcomer that waits for its snapshot does not know yet that it is a learner.
    ["etcd_server_is_learner", "kvorum_admission_pending"]
        .iter()
        .any(|name| probe.metrics.value(name).is_some_and(|it| it > 0.0))
}

fn peers_in_metric(probes: &[Probe], name: &str) -> BTreeSet<HexMemberId> {
    let series = probes
        .iter()
        .flat_map(|probe| probe.metrics.series(name, ["Remote"]));
    series
        .filter(|(_, value)| *value > 0.0)
        .filter_map(|([id], _)| id.to_owned().try_into().ok())
        .collect()
}

/// The call `Alarm` needs a quorum, but `Status` lists alarms too, as `memberID:7 alarm:NOSPACE`.
fn alarmed_members(probe: &Probe, kind: &str) -> Vec<HexMemberId> {
    let Some(status) = &probe.status else {
        let alarms = probe
            .metrics
            .series("etcd_debugging_server_alarms", ["alarm_type", "server_id"]);
        let raised = alarms.filter(|([found, _], value)| *found == kind && *value > 0.0);
        return raised
            .filter_map(|([_, id], _)| id.to_owned().try_into().ok())
            .collect();
    };
    let id_in = |text: &String| text.matches(char::is_numeric).collect::<String>().parse();
    let raised = status.errors.iter().filter(|text| text.contains(kind));
    raised
        .map(|text| hex_id(id_in(text).unwrap_or(0)))
        .collect()
}

fn partial_status(probe: &Probe) -> MemberStatusReport {
    let gauge = |name| probe.metrics.value(name).unwrap_or(0.0);
    let compacted = probe.metrics.value("etcd_debugging_mvcc_compact_revision");
    let keys = probe.metrics.value("etcd_debugging_mvcc_keys_total");
    let mut causes = probe.metrics.series("kvorum_stepped_aside", ["cause"]);
    let cause = causes.find(|(_, value)| *value > 0.0);
    let mut live = MemberStatusReport {
        reported_condition: probe.metrics.condition(),
        // The metrics say that there is a leader, but not which.
        leader: (gauge("etcd_server_has_leader") > 0.0).then(HexMemberId::default),
        revision: gauge("etcd_debugging_mvcc_current_revision") as i64,
        is_disk_stalled: gauge("kvorum_disk_stalled") > 0.0,
        is_disk_full: gauge("kvorum_disk_full") > 0.0,
        stepped_aside: cause.and_then(|([cause], _)| serde_json::from_value(cause.into()).ok()),
        // Without the metric, any record may be a current key.
        keys: keys.map_or(u64::MAX, |it| it as u64),
        // Without the metric, give the benefit of the doubt.
        compacts_automatically: compacted.is_none(),
        space: StorageUsageReport {
            size: gauge("etcd_mvcc_db_total_size_in_bytes"),
            in_use: gauge("etcd_mvcc_db_total_size_in_use_in_bytes"),
            quota: gauge("etcd_server_quota_backend_bytes"),
            disk_free: gauge("kvorum_disk_free_bytes"),
            compacted: compacted.unwrap_or(0.0) as i64,
            ..StorageUsageReport::default()
        },
        ..MemberStatusReport::default()
    };
    if let Some(status) = &probe.status {
        live.leader = (status.leader != 0).then(|| hex_id(status.leader));
        live.revision = status.header.as_ref().map_or(0, |it| it.revision);
        live.space.size = status.db_size as f64;
        live.space.in_use = status.db_size_in_use as f64;
        live.space.quota = live.space.quota.max(status.db_size_quota as f64);
    }
    live
}

fn upkeep(probe: &Probe) -> Option<Upkeep> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    Upkeep::from_metrics(&probe.metrics, now.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use kvorum_findings::MetricsPage;

    use super::{Probe, combine};

    /// Logins fail without a quorum, so the probe has only metrics.
    fn probe(id: u64, gauge: &str) -> Probe {
        Probe {
            endpoint: format!("m{id}"),
            is_given: true,
            is_proxy: false,
            is_serving: true,
            lacks_login: false,
            lacks_user: false,
            metrics: MetricsPage(format!("etcd_server_id{{server_id=\"{id}\"}} 1\n{gauge}\n")),
            versions: None,
            status: None,
            members: Vec::new(),
            has_users: None,
            report: Ok(bytes::Bytes::new()),
        }
    }

    #[test]
    fn learners_are_recognized_without_a_member_list() {
        let cluster = combine(&[
            probe(1, "etcd_server_is_learner 0"),
            probe(2, "etcd_server_is_learner 1"),
            probe(3, "kvorum_admission_pending 1"),
        ]);
        let learners = Vec::from_iter(cluster.members.iter().map(|it| it.is_learner));
        assert_eq!(learners, [false, true, true]);
    }

    #[test]
    fn member_that_serves_nothing_yet_shows_how_far_it_has_come() {
        let mut starting = probe(1, "etcd_server_proposals_applied_total 7");
        starting.is_serving = false;
        assert_eq!(combine(&[starting]).endpoints[0].applied, Some(7));
    }
}
