//! Tests the Raft status in `/debug/vars` and the metric that counts leader changes.

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official371};
use serde_json::Value;

use crate::versions::{get_page, read_metric};

#[test]
fn debug_vars_report_the_same_raft_status_as_etcd() {
    let Some(cluster) = TestCluster::start(&[Kvorum, Official371], &[]) else {
        return;
    };
    let status = |member| {
        serde_json::from_str::<Value>(&get_page(&cluster, member, "/debug/vars").body).unwrap()["raft.status"].take()
    };
    assert_eq!(status(0)["id"], cluster.member_id_hex(0));
    for (leader, follower) in [(0, 1), (1, 0)] {
        cluster.poll_until("matching statuses", || {
            cluster.move_leader_to(leader);
            let (leader, follower) = (status(leader), status(follower));
            (["term", "commit", "applied", "lead"]
                .iter()
                .all(|field| leader[field] == follower[field])
                && leader["raftState"] == "StateLeader"
                && follower["raftState"] == "StateFollower"
                && leader["progress"][follower["id"].as_str()?]["match"] == leader["commit"])
                .then_some(())
        });
    }
}

/// If losing the leader counted as a leader change, etcd's standard alert would fire after half as many
/// elections.
#[test]
fn leader_changes_metric_does_not_count_leader_loss() {
    let mut cluster = TestCluster::start(&[Kvorum; 2], &[]).unwrap();
    cluster.kill(1);
    let count_logged = |text| {
        cluster
            .log_lines(0)
            .iter()
            .filter(|line| line.contains(text))
            .count() as u64
    };
    cluster.poll_until("the loss of the leader", || {
        (count_logged("lost its leader") > 0).then_some(())
    });
    cluster.poll_until("one change per elected leader", || {
        (read_metric(&cluster, 0, "etcd_server_leader_changes_seen_total")
            == count_logged("elected leader"))
        .then_some(())
    });
}
