//! Tests recovery with `--force-new-cluster` after two of three members are permanently lost.

use std::fs;
use std::path::Path;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::warnings::{self, causes};

on_each_server!(forced_new_cluster_keeps_data_and_accepts_members);

/// Timeout for a log line to appear.
const TIMEOUT: Duration = Duration::from_secs(120);

fn launch_with_force_new_cluster(cluster: &mut TestCluster, member: usize) {
    cluster.replace_flags(member, &["--force-new-cluster"]);
    cluster.launch(member);
}

/// Recovery drops entries beyond the persisted commit index. One more put makes the survivor persist the
/// commit of all earlier entries.
fn put_to_persist_commit_index(cluster: &TestCluster) {
    cluster.etcdctl_ok(&["put", "last", "v"]);
    cluster.poll_until("last put at the survivor", || {
        let get = ["get", "last", "--consistency=s", "--print-value-only"];
        (cluster.etcdctl_ok_on(0, &get) == "v\n").then_some(())
    });
}

fn hash_kv_at(cluster: &TestCluster, revision: i64) -> u64 {
    let revision = revision.to_string();
    let output = cluster.etcdctl_ok(&["endpoint", "hashkv", "--rev", &revision, "-w", "json"]);
    let parsed: serde_json::Value = serde_json::from_str(&output).expect("JSON");
    parsed[0]["HashKV"]["hash"].as_u64().expect("a hash")
}

fn member_count(cluster: &TestCluster) -> usize {
    cluster.etcdctl_ok(&["member", "list"]).lines().count()
}

/// `list` holds the indexes of the current members. Returns the new member's index once it is ready.
fn add_and_start_member(
    cluster: &mut TestCluster,
    subject: ServerUnderTest,
    list: &[usize],
) -> usize {
    let member = cluster
        .add_member(subject, false)
        .expect("the binary is installed");
    let initial_cluster = list.iter().chain([&member]);
    let initial_cluster =
        initial_cluster.map(|&member| format!("n{member}={}", cluster.peer_url(member)));
    let initial_cluster = initial_cluster.collect::<Vec<_>>().join(",");
    let existing = [
        "--initial-cluster",
        &initial_cluster,
        "--initial-cluster-state=existing",
    ];
    cluster.replace_flags(member, &existing);
    cluster.launch(member);
    cluster.wait_ready(member);
    member
}

fn forced_new_cluster_keeps_data_and_accepts_members(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &[]) else {
        return;
    };
    let granted = cluster.etcdctl_ok(&["lease", "grant", "300"]);
    let lease = granted.split_whitespace().nth(1).expect("an ID").to_owned();
    cluster.etcdctl_ok(&["put", "leased", "v", "--lease", &lease]);
    for number in 0..20 {
        cluster.etcdctl_ok_on(number % 3, &["put", &format!("k{number}"), "v"]);
    }
    let (hash, revision) = cluster.wait_for_equal_hashes();
    put_to_persist_commit_index(&cluster);
    let id = cluster.member_id_hex(0);
    for member in 0..3 {
        cluster.kill(member);
    }
    cluster.wipe_data(2);

    launch_with_force_new_cluster(&mut cluster, 0);
    cluster.wait_ready(0);
    assert!(cluster.wait_for_log_line(0, "forcing restart member", TIMEOUT));
    assert_eq!((member_count(&cluster), cluster.member_id_hex(0)), (1, id));
    assert_eq!(hash_kv_at(&cluster, revision), hash);
    let output = cluster.etcdctl_ok(&["lease", "timetolive", &lease, "--keys"]);
    assert!(output.contains("attached keys([leased])"), "{output}");
    cluster.etcdctl_ok(&["put", "alone", "v"]);

    // The new membership persists without `--force-new-cluster`.
    cluster.replace_flags(0, &[]);
    cluster.restart(0);
    assert_eq!(member_count(&cluster), 1);
    cluster.etcdctl_ok(&["put", "alone", "again"]);

    // A lost member that returns is rejected as removed.
    cluster.launch(1);
    let removed = "the member has been permanently removed from the cluster";
    assert!(cluster.wait_for_log_line(1, removed, TIMEOUT));
    cluster.wait_exit(1);

    let first = add_and_start_member(&mut cluster, subject, &[0]);
    let second = add_and_start_member(&mut cluster, subject, &[0, first]);
    assert_eq!(member_count(&cluster), 3);
    cluster.wait_for_equal_hashes();
    cluster.kill(0);
    cluster.put("without", "the survivor");
    let read = cluster.etcdctl_ok_on(second, &["get", "alone", "--print-value-only"]);
    assert_eq!(read, "again\n");
}

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory") {
        let path = entry.expect("an entry").path();
        let target = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy_directory(&path, &target);
        } else {
            fs::copy(&path, &target).expect("a file to copy");
        }
    }
}

/// Guards against a flag that throws out the healthy majority at each restart, and with it acknowledged writes.
#[test]
fn force_new_cluster_works_once_until_a_start_without_it() {
    let kvorum = ServerUnderTest::Kvorum;
    let Some(mut cluster) = TestCluster::start(&[kvorum], &[]) else {
        return;
    };
    cluster.replace_flags(0, &["--force-new-cluster"]);
    cluster.restart(0);
    let first = add_and_start_member(&mut cluster, kvorum, &[0]);
    let second = add_and_start_member(&mut cluster, kvorum, &[0, first]);
    cluster.terminate(0);
    cluster.put("order", "paid");
    cluster.restart(0);
    assert!(cluster.wait_for_log_line(0, "ignoring --force-new-cluster", TIMEOUT));
    let read = cluster.etcdctl_ok_on(0, &["get", "order", "--print-value-only"]);
    assert_eq!((read.as_str(), member_count(&cluster)), ("paid\n", 3));

    // The start that arms the flag needs no quorum.
    [first, second, 0]
        .into_iter()
        .for_each(|it| cluster.kill(it));
    cluster.replace_flags(0, &[]);
    cluster.launch(0);
    assert!(cluster.wait_for_log_line(0, "will take effect if it is set again", TIMEOUT));
    cluster.kill(0);
    launch_with_force_new_cluster(&mut cluster, 0);
    cluster.wait_ready(0);
    assert_eq!(member_count(&cluster), 1);
}

#[test]
fn force_new_cluster_is_crash_safe() {
    warnings::allow(causes::OPEN_DIRECTORY);
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Kvorum; 3], &[]) else {
        return;
    };
    for number in 0..20 {
        cluster.etcdctl_ok(&["put", &format!("k{number}"), "v"]);
    }
    cluster.wait_for_equal_hashes();
    put_to_persist_commit_index(&cluster);
    for member in 0..3 {
        cluster.kill(member);
    }
    let backup = cluster.folder().join("kept");
    copy_directory(&cluster.data_directory(0), &backup);
    // Kill the member at each of these log lines.
    for line in [
        "starting an etcd server",
        "forcing restart member",
        "raft leadership changed",
        "published local member to cluster through raft",
    ] {
        fs::remove_dir_all(cluster.data_directory(0)).expect("data to remove");
        copy_directory(&backup, &cluster.data_directory(0));
        launch_with_force_new_cluster(&mut cluster, 0);
        assert!(cluster.wait_for_log_line(0, line, TIMEOUT), "{line}");
        cluster.kill(0);
        // Retry, as an operator's script would.
        cluster.launch(0);
        cluster.wait_ready(0);
        assert_eq!(member_count(&cluster), 1, "{line}");
        let count = cluster.etcdctl_ok(&["get", "k", "--prefix", "--keys-only"]);
        assert_eq!(count.split_whitespace().count(), 20, "{line}");
        cluster.etcdctl_ok(&["put", "alone", line]);
        // Leaving `--force-new-cluster` set loses no data.
        cluster.kill(0);
        cluster.launch(0);
        cluster.wait_ready(0);
        let read = cluster.etcdctl_ok(&["get", "alone", "--print-value-only"]);
        assert_eq!(read.trim_end(), line);
        cluster.kill(0);
    }
}
