//! etcd's three corruption checks detect a value that was modified on disk.

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official351, Official371};
use kvorum_e2e::warnings::{self, causes};

use crate::versions::{
    GENUINE, NO_DEFAULT_COMPARISON, TIMEOUT, assert_etcdctl_fails_with, get_page, has_logged,
    keep_leader_until_logged, members_with_alarms, read_metric, retry_etcdctl,
    stop_and_corrupt_value, wait_for_alarms,
};

on_each_server!(corrupt_alarm_refuses_writes_and_allows_reads);

/// A corruption check that the leader runs.
struct CorruptionCheck {
    name: &'static str,
    flags: &'static [&'static str],
    /// What the leader logs when all members agree, and when they do not.
    passed: &'static str,
    failed: &'static str,
}

const PERIODIC: CorruptionCheck = CorruptionCheck {
    name: "periodic",
    flags: &["--corrupt-check-time=300ms"],
    passed: "finished peer corruption check",
    failed: "same compact revision then hashes must match",
};

const COMPACTION: CorruptionCheck = CorruptionCheck {
    name: "compaction",
    flags: &[
        "--feature-gates=CompactHashCheck=true",
        "--compact-hash-check-time=300ms",
    ],
    passed: "successfully checked hash on whole cluster",
    failed: "Detected compaction hash mismatch",
};

fn compact_to_current_revision(cluster: &TestCluster) {
    cluster.etcdctl_ok_on(0, &["get", "k"]);
    let revision = cluster
        .poll_until("status", || cluster.endpoint_status(0))
        .revision
        .to_string();
    cluster.poll_until("compaction", || {
        let outcome = cluster.etcdctl(&["compact", &revision]);
        (outcome.code == Some(0) || outcome.stderr.contains("has been compacted")).then_some(())
    });
}

fn count_checks_on_first_member(
    cluster: &TestCluster,
    check: &CorruptionCheck,
    result: &str,
) -> u64 {
    let labels = format!(r#"check="{}",result="{result}""#, check.name);
    read_metric(
        cluster,
        0,
        &format!("kvorum_corruption_checks_total{{{labels}}}"),
    )
}

/// Runs a check on member 0: first on healthy members, then until it notices that `culprit` was tampered with.
fn corrupt_member_and_wait_for_alarm(
    check: &CorruptionCheck,
    members: &[ServerUnderTest],
    culprit: usize,
) -> Option<TestCluster> {
    let mut cluster = TestCluster::new_unstarted(members, &[])?;
    cluster.add_flags(0, check.flags);
    cluster.launch_all();
    cluster.put("k", GENUINE);
    compact_to_current_revision(&cluster);
    keep_leader_until_logged(&cluster, 0, check.passed);
    assert!(members_with_alarms(&cluster).is_empty());

    stop_and_corrupt_value(&mut cluster, culprit);
    if members[culprit] == Kvorum {
        cluster.add_flags(culprit, &[NO_DEFAULT_COMPARISON]);
    }
    // Counters start at zero again if the checking member itself is restarted.
    let passed_before = if culprit == 0 {
        0
    } else {
        count_checks_on_first_member(&cluster, check, "match")
    };
    cluster.restart(culprit);
    if check.name == COMPACTION.name {
        compact_to_current_revision(&cluster);
    }
    keep_leader_until_logged(&cluster, 0, check.failed);
    if members[0] == Kvorum {
        assert!(count_checks_on_first_member(&cluster, check, "mismatch") > 0);
        // The first check that reaches all members finds the change. One may have got its hashes before the culprit stopped.
        let in_flight = u64::from(culprit != 0);
        assert!(
            count_checks_on_first_member(&cluster, check, "match") <= passed_before + in_flight,
            "a {} check missed the change",
            check.name
        );
    }
    cluster.poll_until("alarm", || {
        cluster.move_leader_to(0);
        members_with_alarms(&cluster).pop()
    });
    Some(cluster)
}

fn assert_alarm_names_culprit(
    check: &CorruptionCheck,
    members: [ServerUnderTest; 3],
    culprit: usize,
) {
    if let Some(cluster) = corrupt_member_and_wait_for_alarm(check, &members, culprit) {
        assert_eq!(
            members_with_alarms(&cluster),
            [cluster.member_id_hex(culprit)],
            "{members:?}"
        );
    }
}

#[test]
fn periodic_hash_check_identifies_the_corrupt_member() {
    warnings::allow(causes::DIVERGENCE);
    assert_alarm_names_culprit(&PERIODIC, [Kvorum, Kvorum, Official351], 2);
    assert_alarm_names_culprit(&PERIODIC, [Kvorum, Kvorum, Official371], 0);
    assert_alarm_names_culprit(&PERIODIC, [Official371, Kvorum, Kvorum], 1);
}

#[test]
fn compaction_hash_check_identifies_the_corrupt_member() {
    warnings::allow(causes::DIVERGENCE);
    assert_alarm_names_culprit(&COMPACTION, [Kvorum, Kvorum, Official371], 2);
    assert_alarm_names_culprit(&COMPACTION, [Kvorum, Kvorum, Official371], 0);
    assert_alarm_names_culprit(&COMPACTION, [Official371, Kvorum, Kvorum], 1);
}

/// A busy machine can delay any check, so this waits for two in a row that are one period apart.
#[test]
fn corruption_checks_run_once_per_period() {
    let flags = [
        "--corrupt-check-time=1s",
        "--feature-gates=CompactHashCheck=true",
        "--compact-hash-check-time=500ms",
    ];
    let cluster = TestCluster::start(&[Kvorum], &flags).unwrap();
    for (message, period) in [
        (PERIODIC.passed, 1.0),
        ("finished compaction hash check", 0.5),
    ] {
        cluster.poll_until(&format!("{message:?} every {period} s"), || {
            let lines = cluster.log_lines(0);
            let times: Vec<_> = lines
                .iter()
                .filter(|line| line.contains(message))
                .filter_map(|line| logged_second_of_day(line))
                .collect();
            times
                .windows(2)
                .any(|pair| (0.9..1.9).contains(&((pair[1] - pair[0]) / period)))
                .then_some(())
        });
    }
}

fn logged_second_of_day(line: &str) -> Option<f64> {
    let line: serde_json::Value = serde_json::from_str(line).ok()?;
    let time = line["ts"]
        .as_str()?
        .split_once('T')?
        .1
        .get(.."00:00:00.000".len())?;
    time.split(':').try_fold(0.0, |total, part| {
        Some(total * 60.0 + part.parse::<f64>().ok()?)
    })
}

#[test]
fn hash_mismatch_without_majority_keeps_raising_cluster_wide_alarm() {
    warnings::allow(causes::DIVERGENCE);
    let Some(cluster) = corrupt_member_and_wait_for_alarm(&COMPACTION, &[Kvorum; 2], 1) else {
        return;
    };
    assert_eq!(wait_for_alarms(&cluster), ["0"]);
    assert!(cluster.wait_for_log_line(1, "alarm raised", TIMEOUT));
    retry_etcdctl(&cluster, 0, &["alarm", "disarm"]);
    cluster.poll_until("second alarm", || {
        cluster.move_leader_to(0);
        members_with_alarms(&cluster).pop()
    });
}

fn corrupt_alarm_refuses_writes_and_allows_reads(subject: ServerUnderTest) {
    warnings::allow(causes::DIVERGENCE);
    let Some(cluster) = corrupt_member_and_wait_for_alarm(&PERIODIC, &[subject; 2], 1) else {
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
        assert_etcdctl_fails_with(&cluster, 0, &arguments, "etcdserver: corrupt cluster");
    }
    assert!(cluster.etcdctl_ok_on(0, &["get", "k"]).contains(GENUINE));
    assert!(
        get_page(&cluster, 0, "/health")
            .body
            .contains("ALARM CORRUPT")
    );
    assert_eq!(get_page(&cluster, 0, "/readyz/data_corruption").status, 503);
    assert_eq!(get_page(&cluster, 0, "/livez").status, 200);
}

#[test]
fn startup_corruption_check_stops_only_the_corrupt_member() {
    warnings::allow(causes::DIVERGENCE);
    const GATE: &str = "--feature-gates=InitialCorruptCheck=true";
    for culprit in [Kvorum, Official371] {
        let Some(mut cluster) = TestCluster::start(&[culprit, Kvorum, Official371], &[]) else {
            return;
        };
        cluster.put("k", GENUINE);
        let id = cluster.member_id_hex(0);
        stop_and_corrupt_value(&mut cluster, 0);
        if culprit == Kvorum {
            cluster.add_flags(0, &[NO_DEFAULT_COMPARISON]);
        }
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
        assert!(members_with_alarms(&cluster).is_empty());
    }
}
