//! Recovery with `--force-new-cluster` after two of three members are permanently lost.

use std::fs;
use std::path::Path;
use std::time::Duration;

use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::Subject;

on_each_server!(a_survivor_goes_on_with_its_data_and_grows_again);

/// Timeout for a log line to appear.
const LIMIT: Duration = Duration::from_secs(120);

fn force(cluster: &mut Cluster, member: usize) {
    cluster.replace_flags(member, &["--force-new-cluster"]);
    cluster.launch(member);
}

/// Recovery drops entries beyond the persisted commit index. One more put makes the survivor persist the
/// commit of all earlier entries.
fn put_last(cluster: &Cluster) {
    cluster.must(&["put", "last", "v"]);
    cluster.wait("last put at the survivor", || {
        let get = ["get", "last", "--consistency=s", "--print-value-only"];
        (cluster.must_on(0, &get) == "v\n").then_some(())
    });
}

fn hash_at(cluster: &Cluster, revision: i64) -> u64 {
    let revision = revision.to_string();
    let output = cluster.must(&["endpoint", "hashkv", "--rev", &revision, "-w", "json"]);
    let parsed: serde_json::Value = serde_json::from_str(&output).expect("JSON");
    parsed[0]["HashKV"]["hash"].as_u64().expect("a hash")
}

fn members(cluster: &Cluster) -> usize {
    cluster.must(&["member", "list"]).lines().count()
}

/// `list` holds the indexes of the current members. Returns the new member's index once it is ready.
fn grow(cluster: &mut Cluster, subject: Subject, list: &[usize]) -> usize {
    let member = cluster.add(subject, false).expect("the binary is installed");
    let initial_cluster = list.iter().chain([&member]);
    let initial_cluster = initial_cluster.map(|&member| format!("n{member}={}", cluster.peer_url(member)));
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

fn a_survivor_goes_on_with_its_data_and_grows_again(subject: Subject) {
    let Some(mut cluster) = Cluster::start(&[subject; 3], &[]) else {
        return;
    };
    let granted = cluster.must(&["lease", "grant", "300"]);
    let lease = granted.split_whitespace().nth(1).expect("an ID").to_owned();
    cluster.must(&["put", "leased", "v", "--lease", &lease]);
    for number in 0..20 {
        cluster.must_on(number % 3, &["put", &format!("k{number}"), "v"]);
    }
    let (hash, revision) = cluster.same_hash();
    put_last(&cluster);
    let id = cluster.id(0);
    for member in 0..3 {
        cluster.kill(member);
    }
    cluster.wipe(2);

    force(&mut cluster, 0);
    cluster.wait_ready(0);
    assert!(cluster.logs(0, "forcing restart member", LIMIT));
    assert_eq!((members(&cluster), cluster.id(0)), (1, id));
    assert_eq!(hash_at(&cluster, revision), hash);
    let output = cluster.must(&["lease", "timetolive", &lease, "--keys"]);
    assert!(output.contains("attached keys([leased])"), "{output}");
    cluster.must(&["put", "alone", "v"]);

    // The new membership persists without the flag.
    cluster.replace_flags(0, &[]);
    cluster.restart(0);
    assert_eq!(members(&cluster), 1);
    cluster.must(&["put", "alone", "again"]);

    // A lost member that returns is rejected as removed.
    cluster.launch(1);
    let removed = "the member has been permanently removed from the cluster";
    assert!(cluster.logs(1, removed, LIMIT));
    cluster.wait_exit(1);

    let first = grow(&mut cluster, subject, &[0]);
    let second = grow(&mut cluster, subject, &[0, first]);
    assert_eq!(members(&cluster), 3);
    cluster.same_hash();
    cluster.kill(0);
    cluster.put("without", "the survivor");
    let read = cluster.must_on(second, &["get", "alone", "--print-value-only"]);
    assert_eq!(read, "again\n");
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory") {
        let path = entry.expect("an entry").path();
        let target = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy(&path, &target);
        } else {
            fs::copy(&path, &target).expect("a file to copy");
        }
    }
}

#[test]
fn a_rescue_that_is_killed_is_not_begun_or_is_done() {
    let Some(mut cluster) = Cluster::start(&[Subject::Kvorum; 3], &[]) else {
        return;
    };
    for number in 0..20 {
        cluster.must(&["put", &format!("k{number}"), "v"]);
    }
    cluster.same_hash();
    put_last(&cluster);
    for member in 0..3 {
        cluster.kill(member);
    }
    let backup = cluster.folder().join("kept");
    copy(&cluster.data_directory(0), &backup);
    // Kill the member at each of these log lines.
    for line in [
        "starting an etcd server",
        "forcing restart member",
        "raft leadership changed",
        "published local member to cluster through raft",
    ] {
        fs::remove_dir_all(cluster.data_directory(0)).expect("data to remove");
        copy(&backup, &cluster.data_directory(0));
        force(&mut cluster, 0);
        assert!(cluster.logs(0, line, LIMIT), "{line}");
        cluster.kill(0);
        // Retry, as an operator's script would.
        cluster.launch(0);
        cluster.wait_ready(0);
        assert_eq!(members(&cluster), 1, "{line}");
        let count = cluster.must(&["get", "k", "--prefix", "--keys-only"]);
        assert_eq!(count.split_whitespace().count(), 20, "{line}");
        cluster.must(&["put", "alone", line]);
        // Leaving the flag set loses no data.
        cluster.kill(0);
        cluster.launch(0);
        cluster.wait_ready(0);
        let read = cluster.must(&["get", "alone", "--print-value-only"]);
        assert_eq!(read.trim_end(), line);
        cluster.kill(0);
    }
}
