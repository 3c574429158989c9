//! Tests for upgrades, downgrades and corruption checks, in clusters of official members and ours.

mod corruption;
mod digest;
mod gates;
mod own_hash;
mod raft_status;
mod rolling;

use std::fs;
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::{http, peers};
use serde_json::Value;

/// How long a log line or a command may take.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The value that the corruption tests modify.
pub(crate) const GENUINE: &str = "genuine-value";

/// Converts a stopped Kvorum member's data directory to etcd's format.
fn migrate_to_official_format(cluster: &TestCluster, member: usize, version: &str) {
    let mut command = Command::new(peers::kvorum_etcdutl_binary());
    command.args(["migrate", "--to-etcd", version, "--data-dir"]);
    let outcome = run_to_completion(command.arg(cluster.data_directory(member)), "", TIMEOUT);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
}

/// Corrupts [`GENUINE`] on disk. Our own files have checksums, so this edits an etcd database file, which
/// Kvorum takes over at its next start.
pub(crate) fn stop_and_corrupt_value(cluster: &mut TestCluster, member: usize) {
    // The member's log must say that the value is committed, and the commit index is written with later entries.
    for _ in 0..2 {
        cluster.etcdctl_ok_on(member, &["put", "later", "v"]);
    }
    cluster.wait_for_equal_hashes();
    cluster.terminate(member);
    let path = cluster.data_directory(member).join("member/snap/db");
    if !path.exists() {
        migrate_to_official_format(cluster, member, "3.7");
    }
    let mut file = fs::read(&path).expect("a database");
    let is_value = |at: &usize| file[*at..].starts_with(GENUINE.as_bytes());
    let offsets: Vec<usize> = (0..file.len()).filter(is_value).collect();
    assert!(!offsets.is_empty(), "the value is not in the database");
    for at in offsets {
        file[at] = b'X';
    }
    fs::write(&path, file).expect("the database is writable");
}

/// Keeps a member out of the default comparison of hashes, so that the check under test finds its fault.
pub(crate) const NO_DEFAULT_COMPARISON: &str = "--kvorum-scrub-pause=0";

/// The IDs of the members that have an alarm.
pub(crate) fn members_with_alarms(cluster: &TestCluster) -> Vec<String> {
    let listed: Value = cluster.poll_until("list of alarms", || {
        serde_json::from_str(&cluster.etcdctl(&["alarm", "list", "-w", "json"]).stdout).ok()
    });
    let id = |alarm: &Value| format!("{:x}", alarm["memberID"].as_u64().unwrap_or(0));
    let alarms = listed["alarms"].as_array();
    alarms.into_iter().flatten().map(id).collect()
}

fn wait_for_alarms(cluster: &TestCluster) -> Vec<String> {
    cluster.poll_until("alarm", || {
        Some(members_with_alarms(cluster)).filter(|it| !it.is_empty())
    })
}

/// Retries etcdctl until it succeeds, because a busy machine may lose the response.
fn retry_etcdctl(cluster: &TestCluster, member: usize, arguments: &[&str]) {
    cluster.poll_until(&arguments.join(" "), || {
        (cluster.etcdctl_on(member, arguments).code == Some(0)).then_some(())
    });
}

/// Retries until the error contains `text`. The command must never succeed.
fn assert_etcdctl_fails_with(cluster: &TestCluster, member: usize, arguments: &[&str], text: &str) {
    cluster.poll_until(text, || {
        let outcome = cluster.etcdctl_on(member, arguments);
        assert_ne!(outcome.code, Some(0), "{arguments:?}");
        outcome.stderr.contains(text).then_some(())
    });
}

fn get_page(cluster: &TestCluster, member: usize, path: &str) -> http::FetchedPage {
    http::get(cluster.client_port(member), path).expect("an HTTP response")
}

fn read_metric(cluster: &TestCluster, member: usize, name: &str) -> u64 {
    let samples = http::parse_metric_samples(&get_page(cluster, member, "/metrics").body);
    samples.get(name).map_or(0, |value| *value as u64)
}

/// Whether any process of a member has logged this text.
fn has_logged(cluster: &TestCluster, member: usize, text: &str) -> bool {
    cluster
        .log_lines(member)
        .iter()
        .any(|line| line.contains(text))
}

fn keep_leader_until_logged(cluster: &TestCluster, member: usize, text: &str) {
    cluster.poll_until(text, || {
        cluster.move_leader_to(member);
        has_logged(cluster, member, text).then_some(())
    });
}
