//! Members that add themselves (`--kvorum-join`) or replace themselves (`--kvorum-replace-lost`).

mod lost_data;
mod newcomers;
mod under_load;

use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
pub(crate) const REPLACE_LOST: &str = "--kvorum-replace-lost";
const FINISHED: &str = "finished joining the cluster";

#[track_caller]
pub(crate) fn expect_line(cluster: &TestCluster, member: usize, text: &str) {
    assert!(
        cluster.wait_for_log_line(member, text, TIMEOUT),
        "member {member} did not log {text:?}"
    );
}

#[track_caller]
pub(crate) fn expect_exit(cluster: &mut TestCluster, member: usize, code: i32, text: &str) {
    expect_line(cluster, member, text);
    assert_eq!(cluster.wait_exit(member).0.code(), Some(code));
}

pub(crate) fn relaunch_empty(cluster: &mut TestCluster, member: usize) {
    cluster.kill(member);
    cluster.wipe_data(member);
    cluster.launch(member);
}

/// Waits until a launched member has joined. Like a supervisor, restarts it if it asks for that.
pub(crate) fn supervise_until_joined(cluster: &mut TestCluster, member: usize) {
    if !cluster.wait_for_log_line(member, FINISHED, TIMEOUT) {
        expect_exit(cluster, member, 1, "will ask to join under a new ID");
        cluster.launch(member);
        expect_line(cluster, member, FINISHED);
    }
}

/// Checks that the cluster consists of `count` voters, and returns its member list.
#[track_caller]
pub(crate) fn expect_voters(cluster: &TestCluster, count: usize) -> String {
    let list = cluster.etcdctl_ok(&["member", "list"]);
    assert_eq!(list.lines().count(), count, "{list}");
    assert!(list.lines().all(|line| line.ends_with("false")), "{list}");
    list
}
