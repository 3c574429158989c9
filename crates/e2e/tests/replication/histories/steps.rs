//! The steps of an operator who restores or restarts members.

use std::process::Command;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::kvorum_etcdutl_binary;
use kvorum_e2e::process::run_to_completion;

use super::{KEY, TIMEOUT};

/// Saves a snapshot in the members' working directory.
pub(super) fn save_snapshot(cluster: &TestCluster, name: &str) {
    cluster.wait_for_equal_hashes();
    let path = cluster.folder().join(name);
    cluster.etcdctl_ok_on(0, &["snapshot", "save", &path.to_string_lossy()]);
}

pub(super) fn full_list(cluster: &TestCluster) -> String {
    format!("--initial-cluster={}", cluster.initial_cluster_flag())
}

/// Launches a member again with only these flags, so without `--initial-cluster` unless they have it.
pub(super) fn relaunch_with(cluster: &mut TestCluster, member: usize, flags: &[&str]) {
    cluster.kill(member);
    cluster.replace_flags(member, flags);
    cluster.launch(member);
}

/// Restarts a cluster of one with these flags, and returns its value of [`KEY`].
pub(super) fn value_after_restart(cluster: &mut TestCluster, flags: &[&str]) -> String {
    relaunch_with(cluster, 0, flags);
    cluster.wait_ready(0);
    value_on(cluster, 0)
}

pub(super) fn value_on(cluster: &TestCluster, member: usize) -> String {
    let value = cluster.etcdctl_ok_on(member, &["get", KEY, "--print-value-only"]);
    value.trim().to_owned()
}

pub(super) fn lose_disk(cluster: &mut TestCluster, member: usize) {
    cluster.kill(member);
    cluster.wipe_data(member);
}

/// Waits until the member logs `text`, and fails at once if it serves or exits instead.
#[track_caller]
pub(super) fn expect_line_before_serving(cluster: &TestCluster, member: usize, text: &str) {
    let logs = |text| cluster.wait_for_log_line(member, text, Duration::from_millis(20));
    let is_logged = cluster.poll_until(text, || {
        let has_ended = logs("now serving peer/client/metrics") || logs(r#""level":"fatal""#);
        let is_logged = logs(text);
        (is_logged || has_ended).then_some(is_logged)
    });
    assert!(is_logged, "member {member} did not log {text:?}");
}

#[track_caller]
pub(super) fn expect_refusal(cluster: &mut TestCluster, member: usize, text: &str) {
    expect_line_before_serving(cluster, member, text);
    assert_eq!(cluster.wait_exit(member).0.code(), Some(1));
}

/// Waits until the backup at `url` has the cluster's revision. Returns that, and its time.
pub(super) fn wait_for_backup(cluster: &TestCluster, url: &str) -> (i64, String) {
    let revision = cluster.wait_for_equal_hashes().1;
    cluster.poll_until("the backup", || {
        let mut verify = Command::new(kvorum_etcdutl_binary());
        let output = run_to_completion(verify.args(["backup", "verify", url]), "", TIMEOUT);
        let (_, rest) = output
            .stdout
            .split_once(&format!("revision {revision} of "))?;
        Some((revision, rest[..=rest.find('Z')?].to_owned()))
    })
}

/// Runs `date -u` with these arguments, and returns the time as RFC 3339.
pub(super) fn date(arguments: &[&str]) -> String {
    let mut date = Command::new("date");
    let output = run_to_completion(date.arg("-u").args(arguments).arg("+%FT%TZ"), "", TIMEOUT);
    output.stdout.trim().to_owned()
}
