//! Without any flag, a member finds a wrong value that no entry depends on, and the value does not leave its directory.

use std::process::Command;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official351, Official371, PreviousRelease};
use kvorum_e2e::peers::{kvorum_etcdctl_binary, kvorum_etcdutl_binary};
use kvorum_e2e::process::{ProcessOutput, run_to_completion};
use kvorum_e2e::warnings::{self, causes};

use crate::versions::{
    GENUINE, TIMEOUT, get_page, members_with_alarms, read_metric, retry_etcdctl,
    stop_and_corrupt_value,
};

const DIVERGED_INDEX: &str = "kvorum_digest_diverged_index";
const DIFFERS: &str = r#"kvorum_data_defect{kind="differs"}"#;

fn start_with_wrong_value(members: &[ServerUnderTest], culprit: usize) -> Option<TestCluster> {
    warnings::allow(causes::DIVERGENCE);
    let mut cluster = TestCluster::start(members, &[])?;
    cluster.put("k", GENUINE);
    stop_and_corrupt_value(&mut cluster, culprit);
    cluster.launch(culprit);
    Some(cluster)
}

fn wait_for_metric(cluster: &TestCluster, member: usize, name: &str) {
    cluster.wait_ready(member);
    cluster.poll_until(name, || {
        (read_metric(cluster, member, name) > 0).then_some(())
    });
}

fn run_doctor(cluster: &TestCluster) -> ProcessOutput {
    let mut doctor = Command::new(kvorum_etcdctl_binary());
    doctor.args(["doctor", "--endpoints", &cluster.endpoints().join(",")]);
    run_to_completion(&mut doctor, "", TIMEOUT)
}

fn check_outvoted_member_is_repaired(others: ServerUnderTest) {
    let Some(mut cluster) = start_with_wrong_value(&[Kvorum, others, others], 0) else {
        return;
    };
    assert_eq!(cluster.wait_exit(0).0.code(), Some(1));
    let output = cluster.folder().join("saved.db").display().to_string();
    for conversion in [
        ["migrate", "--to-etcd", "3.7"],
        ["snapshot", "save", &output],
    ] {
        let mut command = Command::new(kvorum_etcdutl_binary());
        command
            .args(conversion)
            .arg("--data-dir")
            .arg(cluster.data_directory(0));
        let outcome = run_to_completion(&mut command, "", TIMEOUT);
        let is_refused = outcome.stderr.contains("diverged from the majority");
        assert!(outcome.code == Some(1) && is_refused, "{outcome:?}");
    }
    cluster.restart(0);
    assert!(cluster.etcdctl_ok_on(0, &["get", "k"]).contains(GENUINE));
    assert!(members_with_alarms(&cluster).is_empty());
}

#[test]
fn member_with_another_hash_is_not_converted_and_repairs_itself() {
    check_outvoted_member_is_repaired(Kvorum);
}

#[test]
fn member_with_another_hash_repairs_itself_beside_previous_release() {
    check_outvoted_member_is_repaired(PreviousRelease);
}

#[test]
fn member_that_etcd_outvotes_leaves_the_service_without_an_alarm() {
    check_member_leaves_beside(Official371);
}

#[test]
fn early_etcd_3_5_outvotes_a_member_too() {
    check_member_leaves_beside(Official351);
}

fn check_member_leaves_beside(etcd: ServerUnderTest) {
    let Some(mut cluster) = start_with_wrong_value(&[Kvorum, etcd, etcd], 0) else {
        return;
    };
    let has_left = "whose keys have another hash, and it no longer serves data";
    for logged in [has_left, "this member has diverged and was not repaired"] {
        assert!(cluster.wait_for_log_line(0, logged, TIMEOUT));
        // The member reports the index as soon as it runs, and its alarm would follow with the first leader.
        cluster.poll_until("the member to follow", || {
            let applied = "etcd_server_proposals_applied_total";
            let page = kvorum_e2e::http::get(cluster.client_port(0), "/metrics").ok();
            let before = page.map(|_| read_metric(&cluster, 0, applied))?;
            retry_etcdctl(&cluster, 1, &["put", "still", "served"]);
            (read_metric(&cluster, 0, applied) > before).then_some(())
        });
        assert!(read_metric(&cluster, 0, DIVERGED_INDEX) > 0);
        assert_eq!(get_page(&cluster, 0, "/readyz/data_corruption").status, 503);
        let report = run_doctor(&cluster).stdout;
        assert!(report.contains("The data of n0 differ"), "{report}");
        assert!(members_with_alarms(&cluster).is_empty());
        cluster.kill(0);
        if logged == has_left {
            cluster.launch(0);
        }
    }
}

#[test]
fn hashes_without_a_majority_are_reported_and_stop_nobody() {
    let Some(cluster) = start_with_wrong_value(&[Kvorum; 2], 1) else {
        return;
    };
    wait_for_metric(&cluster, 1, DIFFERS);
    let report = run_doctor(&cluster);
    let is_named = report.stdout.contains("The keys of n1 have another hash");
    assert!(report.code != Some(0) && is_named, "{report:?}");
    for member in 0..2 {
        retry_etcdctl(&cluster, member, &["put", "still", "served"]);
        assert_eq!(read_metric(&cluster, member, DIVERGED_INDEX), 0);
    }
    assert!(members_with_alarms(&cluster).is_empty());
}
