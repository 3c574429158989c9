//! etcd's three corruption checks detect a value that was modified on disk.

use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::Subject::{self, Kvorum, Official351, Official371};

use crate::{
    GENUINE, LIMIT, alarms, assert_refused, has_logged, lead_until, metric, page, retry, tamper,
    wait_for_alarms,
};

on_each_server!(corrupt_alarm_refuses_writes_and_allows_reads);

/// A check that the leader runs.
struct Check {
    name: &'static str,
    flags: &'static [&'static str],
    /// What the leader logs when all members agree, and when they do not.
    passed: &'static str,
    failed: &'static str,
}

const PERIODIC: Check = Check {
    name: "periodic",
    flags: &["--corrupt-check-time=300ms"],
    passed: "finished peer corruption check",
    failed: "same compact revision then hashes must match",
};

const COMPACTION: Check = Check {
    name: "compaction",
    flags: &[
        "--feature-gates=CompactHashCheck=true",
        "--compact-hash-check-time=300ms",
    ],
    passed: "successfully checked hash on whole cluster",
    failed: "Detected compaction hash mismatch",
};

fn compact(cluster: &Cluster) {
    cluster.must_on(0, &["get", "k"]);
    let revision = cluster
        .wait("status", || cluster.standing(0))
        .revision
        .to_string();
    cluster.wait("compaction", || {
        let outcome = cluster.etcdctl(&["compact", &revision]);
        (outcome.code == Some(0) || outcome.stderr.contains("has been compacted")).then_some(())
    });
}

/// Runs a check on member 0: first on healthy members, then until it notices that `culprit` was tampered with.
fn detect(check: &Check, members: &[Subject], culprit: usize) -> Option<Cluster> {
    let mut cluster = Cluster::prepare(members, &[])?;
    cluster.add_flags(0, check.flags);
    cluster.launch_all();
    cluster.put("k", GENUINE);
    compact(&cluster);
    lead_until(&cluster, 0, check.passed);
    assert!(alarms(&cluster).is_empty());

    tamper(&mut cluster, culprit);
    cluster.restart(culprit);
    if check.name == COMPACTION.name {
        compact(&cluster);
    }
    lead_until(&cluster, 0, check.failed);
    if members[0] == Kvorum {
        let name = format!(
            r#"kvorum_corruption_checks_total{{check="{}",result="mismatch"}}"#,
            check.name
        );
        assert!(metric(&cluster, 0, &name) > 0);
    }
    cluster.wait("alarm", || {
        cluster.have_lead(0);
        alarms(&cluster).pop()
    });
    Some(cluster)
}

fn assert_names(check: &Check, members: [Subject; 3], culprit: usize) {
    if let Some(cluster) = detect(check, &members, culprit) {
        assert_eq!(alarms(&cluster), [cluster.id(culprit)], "{members:?}");
    }
}

#[test]
fn periodic_check_names_the_corrupt_member() {
    assert_names(&PERIODIC, [Kvorum, Kvorum, Official351], 2);
    assert_names(&PERIODIC, [Kvorum, Kvorum, Official371], 0);
    assert_names(&PERIODIC, [Official371, Kvorum, Kvorum], 1);
}

#[test]
fn compaction_check_names_the_corrupt_member() {
    assert_names(&COMPACTION, [Kvorum, Kvorum, Official371], 2);
    assert_names(&COMPACTION, [Kvorum, Kvorum, Official371], 0);
    assert_names(&COMPACTION, [Official371, Kvorum, Kvorum], 1);
}

#[test]
fn alarm_without_a_majority_names_no_member_and_returns_after_a_disarm() {
    let Some(cluster) = detect(&COMPACTION, &[Kvorum; 2], 1) else {
        return;
    };
    assert_eq!(wait_for_alarms(&cluster), ["0"]);
    assert!(cluster.logs(1, "alarm raised", LIMIT));
    retry(&cluster, 0, &["alarm", "disarm"]);
    cluster.wait("second alarm", || {
        cluster.have_lead(0);
        alarms(&cluster).pop()
    });
}

fn corrupt_alarm_refuses_writes_and_allows_reads(subject: Subject) {
    let Some(cluster) = detect(&PERIODIC, &[subject; 2], 1) else {
        return;
    };
    for command in [
        "put k v",
        "del k",
        "compact 3",
        "lease grant 60",
        "lease revoke 1",
    ] {
        let arguments: Vec<&str> = command.split(' ').collect();
        assert_refused(&cluster, 0, &arguments, "etcdserver: corrupt cluster");
    }
    assert!(cluster.must_on(0, &["get", "k"]).contains(GENUINE));
    assert!(page(&cluster, 0, "/health").body.contains("ALARM CORRUPT"));
    assert_eq!(page(&cluster, 0, "/readyz/data_corruption").status, 503);
    assert_eq!(page(&cluster, 0, "/livez").status, 200);
}

#[test]
fn initial_check_stops_the_corrupt_member_only() {
    const GATE: &str = "--feature-gates=InitialCorruptCheck=true";
    for culprit in [Kvorum, Official371] {
        let Some(mut cluster) = Cluster::start(&[culprit, Kvorum, Official371], &[]) else {
            return;
        };
        cluster.put("k", GENUINE);
        let id = cluster.id(0);
        tamper(&mut cluster, 0);
        cluster.restart(0);

        cluster.add_flags(1, &[GATE]);
        cluster.restart(1);
        assert!(has_logged(
            &cluster,
            1,
            "found different hash values from remote peer"
        ));
        assert!(has_logged(
            &cluster,
            1,
            "initial corruption checking passed"
        ));

        cluster.terminate(0);
        cluster.add_flags(0, &[GATE]);
        cluster.launch(0);
        assert_eq!(cluster.wait_exit(0).0.code(), Some(1));
        assert!(has_logged(
            &cluster,
            0,
            &format!("{id} found data inconsistency with peers")
        ));
        assert!(alarms(&cluster).is_empty());
    }
}
