//! Tests that alarms, compactions and the cluster version reach every member.

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::http::get;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;

on_each_server!(
    quota_alarm_and_compaction_apply_to_every_member,
    cluster_version_rises_once_all_members_have_started
);

fn quota_alarm_and_compaction_apply_to_every_member(subject: ServerUnderTest) {
    let flags = ["--quota-backend-bytes=2097152"];
    let Some(cluster) = TestCluster::start(&[subject; 3], &flags) else {
        return;
    };
    let value = "v".repeat(100_000);
    let full = "etcdserver: mvcc: database space exceeded";
    let first = cluster.poll_until("quota error", || {
        let outcome = cluster.etcdctl_on(0, &["put", "big", &value]);
        outcome.stderr.contains(full).then_some(outcome)
    });
    assert_ne!(first.code, Some(0));
    for member in 0..3 {
        let output = cluster.etcdctl_ok_on(member, &["alarm", "list"]);
        assert!(output.contains("alarm:NOSPACE"), "{member}: {output}");
        let refused = cluster.etcdctl_on(member, &["put", "small", "v"]);
        assert!(refused.stderr.contains(full), "{member}: {refused:?}");
    }
    let revision = cluster
        .endpoint_status(1)
        .expect("the member reports its status")
        .revision;
    cluster.etcdctl_ok_on(1, &["compact", &revision.to_string(), "--physical"]);
    let text = "etcdserver: mvcc: required revision has been compacted";
    for member in 0..3 {
        let old = cluster.etcdctl_on(member, &["get", "big", "--rev=2"]);
        assert!(old.stderr.contains(text), "{member}: {old:?}");
    }
    cluster.etcdctl_ok(&["defrag"]);
    cluster.etcdctl_ok_on(2, &["alarm", "disarm"]);
    for member in 0..3 {
        let output = cluster.etcdctl_ok_on(member, &["alarm", "list"]);
        assert!(!output.contains("NOSPACE"), "{member}: {output}");
        cluster.etcdctl_ok_on(member, &["put", "small", "v"]);
    }
    cluster.wait_for_equal_hashes();
}

fn reported_cluster_version(cluster: &TestCluster, member: usize) -> Option<String> {
    let page = get(cluster.client_port(member), "/version").ok()?;
    let output: serde_json::Value = serde_json::from_str(&page.body).ok()?;
    Some(output.get("etcdcluster")?.as_str()?.to_owned())
}

fn cluster_version_rises_once_all_members_have_started(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::new_unstarted(&[subject; 3], &[]) else {
        return;
    };
    for member in 0..2 {
        cluster.launch(member);
    }
    for member in 0..2 {
        cluster.wait_ready(member);
    }
    // The third member's version is still unknown.
    for member in 0..2 {
        cluster.poll_until("minimum cluster version", || {
            (reported_cluster_version(&cluster, member)? == "3.0.0").then_some(())
        });
    }
    cluster.launch(2);
    cluster.wait_ready(2);
    for member in 0..3 {
        cluster.poll_until("cluster version 3.7", || {
            (reported_cluster_version(&cluster, member)? == "3.7.0").then_some(())
        });
        // Metrics lag slightly behind apply.
        cluster.poll_until("cluster version 3.7 in the metrics", || {
            let page = get(cluster.client_port(member), "/metrics").ok()?;
            let line = "etcd_cluster_version{cluster_version=\"3.7\"} 1";
            page.body.contains(line).then_some(())
        });
    }
}
