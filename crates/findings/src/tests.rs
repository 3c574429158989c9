use std::collections::{BTreeMap, BTreeSet};

use kvorum_member::condition::{Condition, Disk, Quorum, Supply, Trouble};
use kvorum_proto::ids::MemberId;

use crate::report::{
    FollowerLatencyReport, HexMemberId, LeaderChangeReport, MemberStatusReport, VersionReport,
};
use crate::{
    CHECKS, ClusterFacts, ContactFailure, EndpointFacts, FailureReason, Health, MemberFacts,
    MetricsPage, Severity, Upkeep, examine,
};

const NOW: f64 = 100_000.0;

fn id(index: u64) -> HexMemberId {
    HexMemberId(MemberId(index + 10))
}

/// Three members, of which m0 leads.
fn healthy_cluster() -> ClusterFacts {
    let mut own = MemberStatusReport {
        leader: Some(id(0)),
        leader_age: 60.0,
        upkeep: Some(Upkeep::default()),
        ..MemberStatusReport::default()
    };
    (own.space.quota, own.space.disk_free) = (1e9, 1e10);
    let member = |index| MemberFacts {
        id: id(index),
        name: format!("m{index}"),
        peer_urls: vec![format!("https://m{index}:2380")],
        live: Some(own.clone()),
        versions: version("3.7.1", Some("1")),
        ..MemberFacts::default()
    };
    ClusterFacts {
        members: (0..3).map(member).collect(),
        own,
        ..ClusterFacts::default()
    }
}

fn on_trial(cluster: &mut ClusterFacts, gauge: &str) {
    cluster.members.pop();
    cluster.members[0].versions = version("3.5.21", None);
    cluster.members[1].is_learner = true;
    let counts = "trial_matched_writes 5;trial_matched_seconds 7200;trial_matched_comparisons 2;trial_matched_revision 4";
    let all =
        format!("trial_{gauge};trial_active 1;trial_first_match_timestamp_seconds 1;{counts}");
    gauges(cluster, 1, &all);
}

fn version(etcd: &str, kvorum: Option<&str>) -> Option<VersionReport> {
    Some(VersionReport {
        etcdserver: etcd.to_owned(),
        etcdcluster: "3.5.0".to_owned(),
        kvorum: kvorum.map(str::to_owned),
    })
}

fn live(cluster: &mut ClusterFacts, index: usize) -> &mut MemberStatusReport {
    cluster.members[index].live.get_or_insert_default()
}

fn silence(cluster: &mut ClusterFacts, index: usize, age: f32) {
    cluster.members[index].failure = Some(ContactFailure {
        reason: FailureReason::Refused,
        age,
        is_confirmed: false,
    });
}

fn flag(cluster: &mut ClusterFacts, name: &str) {
    cluster.members[1].flags = Some(BTreeMap::from([(name.to_owned(), "true".to_owned())]));
}

/// `samples` are separated by `;`, and lack the prefix `kvorum_`.
fn gauges(cluster: &mut ClusterFacts, index: usize, samples: &str) {
    let page = format!("kvorum_disk_free_bytes 1;{samples}").replace(';', "\nkvorum_");
    live(cluster, index).upkeep = Upkeep::from_metrics(&MetricsPage(page), NOW);
}

/// Limits of 10 MiB and 10 keys, with this use.
fn prefixes(cluster: &mut ClusterFacts, index: usize, [mib, keys]: [u64; 2]) {
    let rows = [
        ("/a/", "bytes", mib << 20, 10 << 20),
        ("/b/", "keys", keys, 10),
    ];
    let samples = rows.map(|(prefix, resource, used, limit)| {
        let labels = format!(r#"{{prefix="{prefix}",resource="{resource}"}}"#);
        format!("prefix_quota_used{labels} {used};prefix_quota_limit{labels} {limit}")
    });
    gauges(cluster, index, &samples.join(";"));
}

/// m1 does not answer the leader, and m2 answers slowly.
fn slow_down(cluster: &mut ClusterFacts, heartbeat: f32) {
    let leader = live(cluster, 0);
    (leader.slow_for, leader.latency.disk) = (30.0, Some(0.001));
    leader.latency.followers = vec![FollowerLatencyReport {
        id: id(2),
        append: Some(0.3),
        heartbeat: Some(heartbeat),
    }];
}

/// Adds the answers of m0 and m1, at the endpoints `a` and `b`, and returns the second.
fn endpoint_b(cluster: &mut ClusterFacts) -> &mut EndpointFacts {
    // Only `doctor`, which has endpoints, misses a backup.
    gauges(cluster, 0, "backup_enabled 1");
    let facts = |(index, endpoint): (u64, &str)| EndpointFacts {
        endpoint: endpoint.to_owned(),
        is_given: true,
        applied: None,
        snapshot_bytes: 0,
        is_serving: true,
        member: id(index),
        history: Some("1".to_owned()),
        leader: Some(id(0)),
        term: 2,
        members: (0..3).map(|it| (id(it), vec![it.to_string()])).collect(),
        is_proxy: false,
        refuses_login: false,
    };
    cluster.endpoints = (0..).zip(["a", "b"]).map(facts).collect();
    &mut cluster.endpoints[1]
}

/// m0 has gathered the facts, and each pair is an observer and a peer that it has not reached for a while.
fn cut(cluster: &mut ClusterFacts, links: &[(usize, usize)]) {
    for &(observer, peer) in links {
        live(cluster, observer)
            .disconnected
            .insert(id(peer as u64), 9.0);
        if observer == 0 {
            silence(cluster, peer, 9.0);
        }
    }
}

/// The store uses this much of a quota of 1e9 bytes, and has raised the alarm.
fn fill_store(cluster: &mut ClusterFacts, in_use: f64, history: Option<f64>) {
    cluster.no_space.push(id(0));
    cluster.own.revision = 101;
    for index in 0..3 {
        let report = live(cluster, index);
        (report.revision, report.keys) = (101, 100);
        (report.space.in_use, report.space.history) = (in_use, history);
    }
}

fn fill_disk(cluster: &mut ClusterFacts, index: usize, missing: f64) {
    let report = live(cluster, index);
    (report.is_disk_full, report.space.disk_missing) = (true, missing);
}

/// m1 needs 90 of 100 bytes, of which a compaction would free this many.
fn fill_memory(cluster: &mut ClusterFacts, history: f64) {
    gauges(
        cluster,
        1,
        "memory_used_bytes 90;memory_limit_bytes 100;memory_full_seconds 2",
    );
    cluster.own.revision = 101;
    live(cluster, 0).space.history_memory = history;
}

/// A change to a healthy cluster, and all that is then found.
type Case = (fn(&mut ClusterFacts), &'static str);

#[rustfmt::skip]
const CASES: &[Case] = &[
    (|_| {}, ""),
    (|c| silence(c, 2, 4.0), ""),
    (|c| silence(c, 2, 5.0), "Fail m2 is unreachable. One more loss stops writes."),
    (|c| _ = live(c, 0).silences.insert(id(1), 5.0), "Fail m1 is unreachable. One more loss stops writes."),
    (|c| { silence(c, 1, 0.0); silence(c, 2, 9.0); c.own.leader = None; }, "Fail No quorum: 1 of 3 voters reached, 2 needed. Writes fail. Fail m2 is unreachable."),
    (|c| { silence(c, 1, 0.0); silence(c, 2, 0.0); live(c, 0).silences.insert(id(1), 0.1); }, ""),
    (|c| c.own.leader = None, "Fail Electing for 60 s."),
    (|c| live(c, 1).leader = None, "Fail m1 is running, but cut off from the leader."),
    (|c| live(c, 0).lags = [(id(1), 4.0), (id(2), 12.0)].into(), "Warn m2 is 12 s behind the leader."),
    (|c| { silence(c, 1, 5.0); live(c, 0).lags = [(id(2), 12.0)].into(); }, "Fail m1 is unreachable. Fail Writes wait for m2, which is 12 s behind the leader."),
    (|c| { silence(c, 1, 5.0); live(c, 0).lags = [(id(2), 2.0)].into(); }, "Fail m1 is unreachable."),
    (|c| { live(c, 0).lags.insert(id(2), 12.0); silence(c, 2, 4.0); }, ""),
    (|c| c.silent_endpoints.push(("a:1".into(), "refused".into())), "Warn Cannot examine a:1."),
    (|c| endpoint_b(c).history = None, ""),
    (|c| { endpoint_b(c).history = Some("2".into()); silence(c, 2, 5.0); }, "Fail a and b are separate clusters: they have different histories (1 and 2)."),
    (|c| endpoint_b(c).member = id(0), ""),
    (|c| { let b = endpoint_b(c); b.member = id(0); b.members.insert(id(0), vec!["b".into()]); }, "Fail a and b are separate clusters: both run as member a."),
    (|c| endpoint_b(c).leader = Some(id(1)), "Fail a and b are separate clusters: each has a leader of its own."),
    (|c| { let b = endpoint_b(c); (b.leader, b.term) = (Some(id(1)), 3); }, ""),
    (|c| { let b = endpoint_b(c); (b.leader, b.term) = (Some(id(1)), 3); b.members.remove(&id(0)); }, "Fail a and b are separate clusters: each has a leader of its own."),
    (|c| { let b = endpoint_b(c); (b.member, b.is_serving) = (id(5), false); }, "Fail b serves nothing, and is not a member of the cluster."),
    (|c| endpoint_b(c).is_serving = false, "Warn m1 has a leader, but serves nothing at b."),
    (|c| endpoint_b(c).refuses_login = true, "Fail m1 finds no user in the certificate with which the others let this client in."),
    (|c| endpoint_b(c).is_proxy = true, "Note b is a proxy."),
    (|c| gauges(c, 1, "other_history_timestamp_seconds 99990"), "Fail m1 is ignoring a peer that has another history."),
    (|c| gauges(c, 1, "other_history_timestamp_seconds 99900"), ""),
    (|c| gauges(c, 1, "other_cluster_timestamp_seconds 99990"), "Warn A member of another cluster takes m1 for its peer."),
    (|c| gauges(c, 1, "other_cluster_timestamp_seconds 99900"), ""),
    (|c| c.corrupt = vec![id(1), id(9)], "Fail The data of m1 differ from the others'. Fail The members' data differ."),
    (|c| { c.no_space.push(id(0)); live(c, 0).space.size = 1e9; }, "Fail No space: writes are refused."),
    (|c| live(c, 1).is_disk_stalled = true, "Fail The disk of m1 has stalled."),
    (|c| live(c, 1).stepped_aside = Some(Trouble::HungDisk), "Fail The disk of m1 has stalled. It has stepped aside, and serves no clients."),
    (|c| { live(c, 1).stepped_aside = Some(Trouble::FullDisk); live(c, 1).space.disk_free = 0.0; live(c, 0).lags.insert(id(1), 60.0); },
        "Fail The disk of m1 is full: it has stepped aside, and serves no clients."),
    (|c| live(c, 1).stepped_aside = Some(Trouble::FullMemory), "Fail m1 is out of memory: it has stepped aside, and serves no clients."),
    (|c| { live(c, 1).stepped_aside = Some(Trouble::FullDisk); live(c, 0).silences.insert(id(1), 9.0); },
        "Fail The disk of m1 is full: it has stepped aside, and serves no clients."),
    (|c| { live(c, 1).stepped_aside = Some(Trouble::FullDisk); silence(c, 2, 9.0); },
        "Fail The disk of m1 is full: it has stepped aside, and serves no clients. Fail m2 is unreachable."),
    (|c| { live(c, 1).reported_condition = Some(Condition { space: Supply::LeftLog, ..Condition::default() }); silence(c, 2, 9.0); },
        "Fail No quorum: 1 of 3 voters take part, 2 needed. Requests fail. Fail The disk of m1 is full: it has stepped aside, and serves no clients. Fail m2 is unreachable."),
    (|c| live(c, 1).is_disk_full = true, "Fail The disk of m1 is full: it refuses writes that add data."),
    (|c| cut(c, &[(1, 2), (2, 1)]), "Fail m1 cannot reach m2. Fail m2 cannot reach m1."),
    (|c| cut(c, &[(0, 1)]), "Fail m0 cannot reach m1."),
    (|c| cut(c, &[(0, 1), (0, 2)]), "Fail m0 cannot reach m1, m2."),
    (|c| { cut(c, &[(0, 1), (0, 2)]); c.members[1..].iter_mut().for_each(|it| it.live = None); }, "Fail m0 cannot reach m1, m2."),
    (|c| cut(c, &[(1, 0), (2, 0)]), "Fail m0 is unreachable. It is the leader, so writes may stall."),
    (|c| { cut(c, &[(0, 2), (1, 2), (2, 0), (2, 1)]); live(c, 2).leader = None; }, "Fail m2 is unreachable. One more loss stops writes."),
    (|c| { c.members[1..].iter_mut().for_each(|it| it.is_learner = true); (1..3).for_each(|it| gauges(c, it, "is_replica 1;replica_serving 1")); cut(c, &[(1, 2)]); },
        "Warn m1 cannot reach m2."),
    (|c| _ = live(c, 1).disconnected.insert(id(2), 4.0), ""),
    (|c| live(c, 1).changes = vec![LeaderChangeReport::default(); 3], ""),
    (|c| live(c, 1).changes = vec![LeaderChangeReport::default(); 4], "Warn Leadership is unstable: 4 changes in 15 min."),
    (|c| { slow_down(c, 0.001); live(c, 2).latency.disk = Some(0.2); }, "Warn Slow: writes wait for the disk of m2."),
    (|c| { slow_down(c, 0.001); c.members[2].is_partial = true; }, "Warn Slow: writes wait for the disk of m2."),
    (|c| slow_down(c, 0.001), "Warn Slow: writes wait for the network to m2."),
    (|c| { slow_down(c, 0.001); live(c, 0).latency.disk = None; }, "Warn Slow: writes wait for the network to m2."),
    (|c| { slow_down(c, 0.001); silence(c, 2, 39.0); }, "Fail m2 is unreachable. One more loss stops writes."),
    (|c| { slow_down(c, 0.001); fill_disk(c, 2, 0.0); }, "Fail The disk of m2 is full: it refuses writes that add data."),
    (|c| { slow_down(c, 0.29); c.members[2].is_partial = true; }, "Warn Slow: writes wait for the network to m2."),
    (|c| { slow_down(c, 0.001); live(c, 2).latency.disk = Some(0.001); }, "Warn Slow: writes wait for the network to m2."),
    (|c| live(c, 1).space.size = 84e7, "Warn Space is running out: 84 % of the quota is used."),
    (|c| live(c, 1).space.lasts = Some(32_000.0), "Warn Space lasts about 9 hours."),
    (|c| live(c, 1).space.disk_free = 2e8, "Warn The disk of m1 has 191 MiB left."),
    (|c| live(c, 1).space.disk_free = 0.0, ""),
    (|c| { gauges(c, 1, "memory_used_bytes 85;memory_limit_bytes 100;memory_full_seconds 2"); live(c, 1).is_held_for_memory = true; },
        "Fail m1 is nearly out of memory: writes that add data wait for a full voter."),
    (|c| gauges(c, 1, "memory_used_bytes 75;memory_limit_bytes 1e+02"), "Warn m1 needs 75 % of its memory limit."),
    (|c| gauges(c, 1, "memory_used_bytes 50;memory_reserved_bytes 35;memory_limit_bytes 100;memory_full_seconds 1"), "Warn m1 needs 85 % of its memory limit."),
    (|c| gauges(c, 1, "memory_used_bytes 85;memory_limit_bytes 100;memory_full_seconds 2"), "Fail m1 is nearly out of memory: it refuses large writes."),
    (|c| gauges(c, 1, "memory_used_bytes 95;memory_limit_bytes 100;memory_full_seconds 2"), "Fail m1 is out of memory: it refuses writes that add data."),
    (|c| gauges(c, 1, r#"compact_when_full_timestamp_seconds{cause="quota"} 9;compact_when_full_timestamp_seconds{cause="disk"} 99990"#),
        "Note m1 compacted the oldest history 10 s ago, because its disk was nearly full."),
    (|c| gauges(c, 1, "leader_priority_move_timestamp_seconds 99990"),
        "Note m1 handed the leadership to a member with a higher --kvorum-leader-priority 10 s ago."),
    (|c| (0..3).for_each(|it| prefixes(c, it, [1, 2])), "Note The prefix /b/ has 2 of 10 keys."),
    (|c| (0..3).for_each(|it| prefixes(c, it, [10, 9])), "Warn The prefix /a/ uses 10.0 of 10.0 MiB. Warn The prefix /b/ has 9 of 10 keys."),
    (|c| (0..2).for_each(|it| prefixes(c, it, [2, 1])), "Warn m2 and m0 have different limits for prefixes. Note The prefix /a/ uses 2.0 of 10.0 MiB."),
    (|c| gauges(c, 1, "quota_file_invalid 1"), "Warn m1 cannot reload its quota file, and keeps the previous limits."),
    (|c| gauges(c, 1, "memory_used_bytes 75;memory_limit_bytes 0"), ""),
    (|c| gauges(c, 1, r#"certificate_expiry_days{file="a"} 31"#), ""),
    (|c| { gauges(c, 0, r#"certificate_expiry_days{file="a"} 99;certificate_expiry_days{file="b c"} 29"#); gauges(c, 1, "certificate_expiry_days -0.5"); },
        "Fail A certificate of m1 expired 12 hours ago. Warn A certificate of m0 expires in 29 days."),
    (|c| { gauges(c, 0, "backup_enabled 1"); gauges(c, 1, "backup_enabled 1;backup_age_seconds 600;backup_revision 5"); },
        "Warn The backup has made no progress for 10 min."),
    (|c| { gauges(c, 0, "backup_enabled 1;backup_age_seconds 600"); gauges(c, 1, "backup_enabled 1;backup_revision 5"); }, ""),
    (|c| gauges(c, 1, r#"backup_failing_seconds{request="log",cause="other"} 2"#), ""),
    (|c| gauges(c, 1, r#"backup_failing_seconds{request="cleanup",cause="permission"} 60;backup_failing_seconds{request="log",cause="no-bucket"} 9"#),
        "Warn The backup of m1 has been failing for 9 s: the bucket does not exist."),
    (|c| gauges(c, 1, r#"backup_failing_seconds{request="cleanup",cause="permission"} 9"#), "Warn m1 has not deleted old backups for 9 s: a permission is missing."),
    (|c| gauges(c, 1, "backup_loss_timestamp_seconds 99990"), "Warn The backup of m1 lost objects or had a second writer 10 s ago."),
    (|c| gauges(c, 1, r#"backup_failing_seconds{request="read",cause="other"} 9"#),
        "Warn The backup of m1 is unverified, because reading it back has failed for 9 s: requests fail."),
    (|c| gauges(c, 1, "backup_enabled 1;backup_unverified 1"), "Note The backup of m1 is unverified, because its credentials may not read it."),
    (|c| gauges(c, 1, "backup_enabled 1;backup_earlier_cluster 1"),
        "Fail This cluster was founded empty, but its backup has the data of an earlier one with the same ID."),
    (|c| gauges(c, 1, "backup_enabled 1;backup_private 1;backup_unreadable_chains 2"),
        "Warn A restore would fail, because a member's user ID lacks the permission to read backup chains: 2."),
    (|c| gauges(c, 1, "backup_enabled 1;backup_private 1"),
        "Note Everyone may write to the backup's folder, so its chains stay private, and no other user ID can restore them."),
    (|c| gauges(c, 1, "backup_enabled 1;backup_other_clusters_chains 3"),
        "Warn A restore has to name its chain, because the backup also has chains of other clusters: 3."),
    (|c| gauges(c, 1, "backup_kept_chains 2"), "Note Backup chains that never expire: 2."),
    (|c| gauges(c, 1, "recovery_last_timestamp_seconds 99990"), "Note m1 recovered the cluster from a lost quorum 10 s ago."),
    (|c| gauges(c, 1, r#"repair_last_timestamp_seconds{cause="damage"} 99990"#), "Note m1 repaired damaged data from a peer 10 s ago."),
    (|c| gauges(c, 1, "digest_diverged_index 7"), "Fail The data of m1 differ from the others'."),
    (|c| { gauges(c, 1, "digest_diverged_index 7"); c.corrupt = vec![id(1)]; }, "Fail The data of m1 differ from the others'."),
    (|c| gauges(c, 1, r#"data_defect{kind="differs"} 1"#), "Fail The keys of m1 have another hash than those of a peer."),
    (|c| gauges(c, 1, r#"data_defect{kind="damaged"} 1"#), "Fail m1 runs on damaged data, and stops again when it reads that."),
    (|c| gauges(c, 1, r#"data_defect{kind="old-copy"} 1"#), "Fail The disk of m1 is a copy from before its latest start, so it helps to elect a leader only while all voters run."),
    (|c| gauges(c, 1, r#"data_defect{kind="unmounted"} 1"#), "Warn The data of m1 lie beneath the mount point of a volume that was missing at its start."),
    (|c| gauges(c, 1, r#"data_defect{kind="missing"} 1"#), "Fail A file that m1 needs for its next start has been deleted."),
    (|c| gauges(c, 1, r#"repair_last_timestamp_seconds{cause="divergence"} 100001"#), "Note m1 repaired diverged data from a peer 0 s ago."),
    (|c| gauges(c, 1, r#"repair_last_timestamp_seconds{cause="damage"} 1"#), ""),
    (|c| gauges(c, 1, r#"admission_timestamp_seconds{kind="replaced"} 99990"#), "Note m1 lost its data and was replaced 10 s ago."),
    (|c| gauges(c, 1, r#"admission_timestamp_seconds{kind="joined"} 99990"#), "Note m1 joined the cluster 10 s ago."),
    (|c| c.members[1].is_learner = true, "Warn 2 voters tolerate no more failures than 1. Warn m1 is a learner, so it has no vote."),
    (|c| { c.members.pop(); c.members[1].is_learner = true; gauges(c, 1, "admission_pending 1"); }, "Note m1 is joining the cluster."),
    (|c| { c.members.pop(); c.members[1].is_learner = true; gauges(c, 1, "is_replica 1;replica_serving 1"); }, ""),
    (|c| { c.members.pop(); c.members[1].is_learner = true; gauges(c, 1, "is_replica 1"); }, "Warn The read replica m1 refuses clients: the leader has not confirmed it."),
    (|c| { c.members.pop(); c.members[1].is_learner = true; c.members[1].live = None; gauges(c, 0, "known_replicas 1"); }, ""),
    (|c| on_trial(c, "matched_entries 0"), "Note m1 has yet to be compared with etcd."),
    (|c| on_trial(c, "last_match_timestamp_seconds 99990"), "Note m1 has matched the voters that run etcd for 2 hours (comparisons: 2, writes: 5). It was last compared 10 s ago."),
    (|c| on_trial(c, "last_match_timestamp_seconds 89000"), "Warn m1 has matched the voters that run etcd for 2 hours (comparisons: 2, writes: 5). It was last compared 3 hours ago."),
    (|c| on_trial(c, "mismatch_revision 9"), "Fail m1 differs from the voters at revision 9. It matched up to revision 4."),
    (|c| flag(c, "kvorum-restore"), "Note m1 still has --kvorum-restore."),
    (|c| { endpoint_b(c); gauges(c, 0, "backup_enabled 0"); }, "Note No member has a continuous backup."),
    (|c| c.client_certificate = Some(("root.pem".into(), 3.0)), "Warn The certificate of this client expires in 3 days."),
    (|c| flag(c, "force-new-cluster"), "Warn m1 runs with --force-new-cluster."),
    (|c| flag(c, "unsafe-no-fsync"), "Warn m1 runs with --unsafe-no-fsync."),
    (|c| { c.has_users = Some(true); flag(c, "peer-auto-tls"); }, "Warn Clients must log in, but peers need no certificate on m1."),
    (|c| { c.has_users = Some(true); flag(c, "peer-trusted-ca-file"); }, ""),
    (|c| c.own.revision = 10_001, "Warn The history has 10001 revisions and has never been compacted."),
    (|c| { c.own.revision = 10_001; live(c, 1).compacts_automatically = true; }, ""),
    (|c| c.members[1].versions = version("3.7.1", None), ""),
    (|c| c.members[1].versions = version("3.6.0", None), "Warn Versions differ: Kvorum 1 (m0, m2), etcd 3.6.0 (m1)."),
    (|c| { c.members[1].versions = version("3.5.9", None); c.members[2].versions.as_mut().unwrap().etcdcluster = "3.7.0".into(); }, "Fail m1 runs etcd 3.5.9 in a cluster of version 3.7, and will exit once it needs a snapshot."),
    (|c| c.downgrade_target = Some("3.6.0".into()), "Warn A downgrade to etcd 3.6 is in progress."),
    (|c| { c.members[1].versions = version("3.6.0", None); c.downgrade_target = Some("3.6.0".into()); }, "Warn A downgrade to etcd 3.6 is in progress."),
    (|c| c.members[1].versions = version("3.7.1", Some("2")), "Warn Versions differ: Kvorum 1 (m0, m2), Kvorum 2 (m1)."),
    (|c| live(c, 1).space.quota = 0.0, "Warn Quotas differ: 954 MiB (m0, m2), ∞ (m1)."),
    (|c| live(c, 1).election_timeout = 2.0, "Warn Timeouts differ: 0/0 ms (m0, m2), 0/2000 ms (m1)."),
];

#[test]
fn each_check_finds_its_fault_and_nothing_else() {
    let mut provoked = BTreeSet::new();
    for (number, (change, expected)) in CASES.iter().enumerate() {
        let mut cluster = healthy_cluster();
        change(&mut cluster);
        cluster.update_failures_from_raft_heartbeats();
        // The other cases leave out what the peers know of a failure.
        if cluster.reports().any(|it| !it.disconnected.is_empty()) {
            cluster.members[0].unreached = Some(cluster.failures());
            cluster.assign_blame();
        }
        let findings = examine(&cluster);
        for finding in findings.iter().filter(|it| it.severity == Severity::Fail) {
            let is_vital = CHECKS.iter().any(|it| it.id == finding.id && it.is_vital);
            let overview = crate::Overview::new(&cluster, None);
            let is_shown = overview.problems.contains(&finding.summary.english);
            assert!(
                is_vital && is_shown && !overview.is_healthy(),
                "case {number}"
            );
        }
        let texts = findings
            .iter()
            .map(|it| format!("{:?} {}", it.severity, it.summary.english));
        assert_eq!(Vec::from_iter(texts).join(" "), *expected, "case {number}");
        provoked.extend(findings.iter().map(|it| it.id));
    }
    assert_eq!(provoked, CHECKS.iter().map(|it| it.id).collect());
}

#[test]
fn compaction_is_advised_only_if_it_helps() {
    const DROP: &str = "compaction --physical 101, alarm disarm";
    #[rustfmt::skip]
    let cases: &[Case] = &[
        (|c| fill_store(c, 1e9, Some(2e8)), DROP),
        (|c| fill_store(c, 1e9, Some(5e7)), "du"),
        // The quota was raised, or the member with the alarm is gone.
        (|c| fill_store(c, 3e7, Some(2e7)), "alarm disarm"),
        (|c| { fill_store(c, 3e7, Some(2e7)); live(c, 0).is_disk_full = true; }, ""),
        (|c| { fill_store(c, 3e7, Some(2e7)); fill_disk(c, 0, 1e7); }, "compaction --physical 101"),
        (|c| { fill_store(c, 3e7, Some(2e7)); fill_disk(c, 0, 3e7); }, ""),
        // The member with the alarm has space again, but the others have not.
        (|c| { fill_store(c, 3e7, Some(2e7)); fill_disk(c, 1, 3e7); fill_disk(c, 2, 3e7); }, ""),
        // These members do not tell the size of their history.
        (|c| { fill_store(c, 3e7, None); live(c, 0).space.disk_free = 1e6; }, ""),
        (|c| fill_store(c, 1e9, None), "du"),
        (|c| { fill_store(c, 1e9, None); (0..3).for_each(|it| live(c, it).keys = 50); }, DROP),
        (|c| { fill_store(c, 3e7, None); c.members[1].versions = None; live(c, 1).upkeep = None; }, "defrag --cluster, alarm disarm"),
        (|c| fill_memory(c, 0.0), "du"),
        (|c| fill_memory(c, 5.0), "du"),
        (|c| fill_memory(c, 20.0), "compaction 101"),
    ];
    for (number, (change, expected)) in cases.iter().enumerate() {
        let mut cluster = healthy_cluster();
        change(&mut cluster);
        assert_eq!(
            examine(&cluster)[0].commands.join(", "),
            *expected,
            "case {number}"
        );
    }
}

#[test]
fn remedy_after_recovery_advises_replacing_a_silent_member() {
    let mut cluster = healthy_cluster();
    cluster.silent_endpoints = vec![("a:1".into(), "Start it.".into())];
    let remedy = |cluster: &ClusterFacts| examine(cluster).remove(0).remedy.english;
    assert_eq!(remedy(&cluster), "Start it.");
    gauges(&mut cluster, 0, "recovery_last_timestamp_seconds 99990");
    assert!(remedy(&cluster).contains("do not start it, but replace it"));
}

/// A follower that was frozen finds its own silence in the leader's report.
#[test]
fn member_never_fails_to_reach_itself() {
    let mut its_report = healthy_cluster();
    live(&mut its_report, 0).silences.insert(id(1), 20.0);
    its_report.update_failures_from_raft_heartbeats();
    let mut cluster = healthy_cluster();
    cluster.members[1].unreached = Some(its_report.failures());
    cluster.assign_blame();
    let summaries = examine(&cluster).into_iter().map(|it| it.summary.english);
    assert_eq!(Vec::from_iter(summaries), [""; 0]);
}

#[test]
fn cut_link_remedy_points_to_silent_peers_first() {
    let mut cluster = healthy_cluster();
    cut(&mut cluster, &[(0, 1), (0, 2)]);
    let remedy = |mut cluster: ClusterFacts| {
        cluster.update_failures_from_raft_heartbeats();
        cluster.members[0].unreached = Some(cluster.failures());
        cluster.assign_blame();
        examine(&cluster).remove(0).remedy.english
    };
    assert!(remedy(cluster.clone()).starts_with("Read the log of m0."));
    (1..3).for_each(|it| cluster.members[it].live = None);
    assert!(remedy(cluster).contains("Check them first"));
}

#[test]
fn manual_lists_every_check() {
    let manual = include_str!("../../../docs/design/checks.md");
    for check in CHECKS {
        assert!(
            manual.contains(&format!("| `{}` |", check.id)),
            "{}",
            check.id
        );
    }
}

#[test]
fn suggested_commands_leave_out_names_with_shell_syntax() {
    let mut cluster = healthy_cluster();
    cluster.members[1].name = "a$(b)".to_owned();
    cluster.corrupt.push(id(1));
    assert_eq!(
        examine(&cluster)[0].commands[1],
        "member add NAME --peer-urls https://m1:2380"
    );
}

#[test]
fn checks_without_anything_to_judge_have_not_run() {
    let not_run = |cluster: &ClusterFacts| {
        Vec::from_iter(
            CHECKS
                .iter()
                .filter(|it| !it.has_run(cluster))
                .map(|it| it.id),
        )
    };
    let mut cluster = healthy_cluster();
    assert!(not_run(&cluster).contains(&"split") && not_run(&cluster).contains(&"stale-backup"));
    endpoint_b(&mut cluster);
    assert!(!not_run(&cluster).contains(&"split") && !not_run(&cluster).contains(&"versions"));
    cluster.members.truncate(1);
    assert!(not_run(&cluster).contains(&"versions"));
    endpoint_b(&mut cluster).history = Some("2".to_owned());
    assert_eq!(not_run(&cluster).len(), CHECKS.len() - 1);
}

#[test]
fn remedy_for_a_running_member_suggests_member_update() {
    let mut cluster = healthy_cluster();
    silence(&mut cluster, 1, 5.0);
    endpoint_b(&mut cluster);
    cluster.update_failures_from_raft_heartbeats();
    let remedy = &examine(&cluster)[0].remedy.english;
    assert!(
        remedy.contains("member update") && !remedy.contains("start the member"),
        "{remedy}"
    );
}

#[test]
fn remedy_for_even_voters_leaves_a_running_join_alone() {
    let mut cluster = healthy_cluster();
    cluster.members[1].is_learner = true;
    gauges(&mut cluster, 1, "admission_pending 1");
    let remedy = &examine(&cluster)[0].remedy.english;
    assert_eq!(remedy, "Wait until the new member has joined.");
}

fn advice(cluster: &ClusterFacts) -> String {
    let findings = examine(cluster).into_iter();
    let texts = findings.map(|it| format!("{} {} ", it.remedy.english, it.commands.join(" ")));
    String::from_iter(texts).to_lowercase()
}

#[test]
fn reported_condition_gives_the_same_health_everywhere() {
    let sound = Condition::default();
    #[rustfmt::skip]
    let cases = [
        (sound, Health::Ok),
        (Condition { disk: Disk::Behind, ..sound }, Health::Stalled),
        (Condition { space: Supply::FullButNeeded, ..sound }, Health::FullDisk),
        (Condition { disk: Disk::OnlyStoring, space: Supply::Full, ..sound }, Health::FullDisk),
        (Condition { space: Supply::PeerNeeded, ..sound }, Health::Ok),
        (Condition { memory: Supply::LeftLog, ..sound }, Health::FullMemory),
    ];
    for (condition, expected) in cases {
        let mut cluster = healthy_cluster();
        live(&mut cluster, 1).reported_condition = Some(condition);
        let dashboard = cluster.members[1].health_from_reports(&examine(&cluster));
        assert_eq!(dashboard, Some(expected), "{condition:?}");
        endpoint_b(&mut cluster).applied = Some(0);
        cluster.endpoints[0].applied = Some(0);
        let status = &crate::Overview::new(&cluster, None).members[1];
        assert_eq!(
            (status.health, status.condition),
            (expected, Some(condition))
        );
    }
}

#[test]
fn leader_that_commits_nothing_is_a_failure() {
    let mut cluster = healthy_cluster();
    let quorum = Quorum::Stalled;
    live(&mut cluster, 0).reported_condition = Some(Condition {
        quorum,
        ..Condition::default()
    });
    assert_eq!(
        examine(&cluster)[0].summary.english,
        "No quorum stores new writes."
    );
}

#[test]
fn member_that_only_stores_entries_counts_for_the_quorum() {
    for (disk, has_quorum) in [(Disk::OnlyStoring, true), (Disk::Bypassed, false)] {
        let mut cluster = healthy_cluster();
        silence(&mut cluster, 2, 9.0);
        cluster.members[2].live = None;
        live(&mut cluster, 1).reported_condition = Some(Condition {
            disk,
            ..Condition::default()
        });
        let is_lost = |it: &crate::Finding| it.summary.english.starts_with("No quorum");
        assert_eq!(
            !examine(&cluster).iter().any(is_lost),
            has_quorum,
            "{disk:?}"
        );
    }
}

#[test]
fn silent_member_that_may_run_etcd_is_suspected_of_a_hung_disk() {
    for (runs_etcd, expected) in [
        (true, "its disk hangs"),
        (false, "so the fault is on the way"),
    ] {
        let mut cluster = healthy_cluster();
        silence(&mut cluster, 1, 5.0);
        endpoint_b(&mut cluster);
        if runs_etcd {
            for index in [1, 2] {
                cluster.members[index].versions = version("3.7.1", None);
                live(&mut cluster, index).upkeep = None;
            }
        }
        cluster.update_failures_from_raft_heartbeats();
        let advice = advice(&cluster);
        assert!(advice.contains(expected), "{advice}");
    }
}

#[test]
fn alarm_is_not_called_stale_while_a_member_that_is_aside_is_full() {
    let mut cluster = healthy_cluster();
    cluster.no_space.push(id(0));
    fill_disk(&mut cluster, 1, 1e6);
    live(&mut cluster, 1).stepped_aside = Some(Trouble::FullDisk);
    let advice = advice(&cluster);
    assert!(advice.contains("the disk of m1 is still full"), "{advice}");
    assert!(!advice.contains("alarm disarm"), "{advice}");
}

#[test]
fn space_to_free_includes_what_the_member_has_missed() {
    let mut cluster = healthy_cluster();
    fill_disk(&mut cluster, 1, f64::from(100 << 20));
    assert!(advice(&cluster).contains("free 100 mib"));
    live(&mut cluster, 0).space.in_use = f64::from(40 << 20);
    assert!(advice(&cluster).contains("free 180 mib"));
}

#[test]
fn condition_is_read_from_the_metrics() {
    let labels = r#"data="sound",disk="working",memory="left-log",quorum="working",role="voter",space="enough""#;
    let page = MetricsPage(format!("kvorum_condition{{{labels}}} 1"));
    let memory = Supply::LeftLog;
    assert_eq!(
        page.condition(),
        Some(Condition {
            memory,
            ..Condition::default()
        })
    );
}

#[test]
fn nobody_advises_promoting_a_learner_that_is_aside() {
    let mut cluster = healthy_cluster();
    cluster.members[1].is_learner = true;
    assert!(advice(&cluster).contains("promote"));
    live(&mut cluster, 1).stepped_aside = Some(Trouble::FullDisk);
    assert!(!advice(&cluster).contains("promote"));
}

#[test]
fn deleting_keys_is_not_advised_for_a_full_member_under_an_etcd_leader() {
    let mut cluster = healthy_cluster();
    live(&mut cluster, 1).stepped_aside = Some(Trouble::FullMemory);
    assert!(advice(&cluster).contains("delete keys"));
    cluster.members[0].versions = version("3.7.1", None);
    live(&mut cluster, 0).upkeep = None;
    assert!(!advice(&cluster).contains("delete keys"));
}

#[test]
fn member_that_puts_itself_right_is_left_alone() {
    let circumstances: [fn(&mut ClusterFacts); 4] = [
        |_| {},
        |c| silence(c, 2, 9.0),
        |c| c.corrupt.push(id(1)),
        |c| c.members[1].is_learner = true,
    ];
    for reason in [
        FailureReason::Joining,
        FailureReason::Repairing,
        FailureReason::Restoring,
    ] {
        for (number, change) in circumstances.iter().enumerate() {
            let mut cluster = healthy_cluster();
            change(&mut cluster);
            cluster.members[1].live = None;
            cluster.members[1].failure = Some(ContactFailure {
                reason,
                age: 9.0,
                is_confirmed: true,
            });
            let advice = advice(&cluster);
            for harm in ["remove it", "member remove", "replace it", "recover"] {
                assert!(
                    !advice.contains(harm),
                    "{reason:?}, case {number}: {advice}"
                );
            }
        }
    }
}

#[test]
fn recovery_is_advised_if_quorum_is_lost_during_a_join() {
    let mut cluster = healthy_cluster();
    silence(&mut cluster, 2, 9.0);
    cluster.members[1].live = None;
    cluster.members[1].failure = Some(ContactFailure {
        reason: FailureReason::Joining,
        age: 9.0,
        is_confirmed: true,
    });
    assert!(advice(&cluster).contains("gone for good"));
}

#[test]
fn recovery_is_advised_if_too_many_members_have_lost_their_data() {
    let mut cluster = healthy_cluster();
    for member in &mut cluster.members[1..] {
        member.failure = Some(ContactFailure {
            reason: FailureReason::Joining,
            age: 9.0,
            is_confirmed: true,
        });
    }
    assert!(advice(&cluster).contains("--kvorum-recover"));
}
