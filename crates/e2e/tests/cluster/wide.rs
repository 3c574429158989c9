//! Cluster-wide state: alarms, compaction and the cluster version.

use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::http::get;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::Subject;

on_each_server!(
    quota_alarms_and_compactions_count_on_every_member,
    the_version_of_the_cluster_is_that_of_all_members
);

fn quota_alarms_and_compactions_count_on_every_member(subject: Subject) {
    let flags = ["--quota-backend-bytes=2097152"];
    let Some(cluster) = Cluster::start(&[subject; 3], &flags) else {
        return;
    };
    let value = "v".repeat(100_000);
    let full = "etcdserver: mvcc: database space exceeded";
    let first = cluster.wait("quota error", || {
        let outcome = cluster.etcdctl_on(0, &["put", "big", &value]);
        outcome.stderr.contains(full).then_some(outcome)
    });
    assert_ne!(first.code, Some(0));
    for member in 0..3 {
        let output = cluster.must_on(member, &["alarm", "list"]);
        assert!(output.contains("alarm:NOSPACE"), "{member}: {output}");
        let refused = cluster.etcdctl_on(member, &["put", "small", "v"]);
        assert!(refused.stderr.contains(full), "{member}: {refused:?}");
    }
    let revision = cluster.standing(1).expect("the member reports its status").revision;
    cluster.must_on(1, &["compact", &revision.to_string(), "--physical"]);
    let text = "etcdserver: mvcc: required revision has been compacted";
    for member in 0..3 {
        let old = cluster.etcdctl_on(member, &["get", "big", "--rev=2"]);
        assert!(old.stderr.contains(text), "{member}: {old:?}");
    }
    cluster.must(&["defrag"]);
    cluster.must_on(2, &["alarm", "disarm"]);
    for member in 0..3 {
        let output = cluster.must_on(member, &["alarm", "list"]);
        assert!(!output.contains("NOSPACE"), "{member}: {output}");
        cluster.must_on(member, &["put", "small", "v"]);
    }
    cluster.same_hash();
}

fn version(cluster: &Cluster, member: usize) -> Option<String> {
    let page = get(cluster.client_port(member), "/version").ok()?;
    let output: serde_json::Value = serde_json::from_str(&page.body).ok()?;
    Some(output.get("etcdcluster")?.as_str()?.to_owned())
}

fn the_version_of_the_cluster_is_that_of_all_members(subject: Subject) {
    let Some(mut cluster) = Cluster::prepare(&[subject; 3], &[]) else {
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
        cluster.wait("minimum cluster version", || {
            (version(&cluster, member)? == "3.0.0").then_some(())
        });
    }
    cluster.launch(2);
    cluster.wait_ready(2);
    for member in 0..3 {
        cluster.wait("cluster version 3.7", || {
            (version(&cluster, member)? == "3.7.0").then_some(())
        });
        // Metrics lag slightly behind apply.
        cluster.wait("cluster version 3.7 in the metrics", || {
            let page = get(cluster.client_port(member), "/metrics").ok()?;
            let line = "etcd_cluster_version{cluster_version=\"3.7\"} 1";
            page.body.contains(line).then_some(())
        });
    }
}
