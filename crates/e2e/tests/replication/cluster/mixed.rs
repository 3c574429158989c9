//! Tests for clusters that mix official etcd and Kvorum members.

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official371};
use kvorum_e2e::recorder::{RecordingWorkload, find_violations};
use serde_json::Value;

/// Requests to complete between leader changes.
const REQUESTS: u64 = 200;

#[test]
fn official_members_and_ours_elect_replicate_and_agree() {
    let Some(mut cluster) = TestCluster::start(&[Official371, Kvorum, Kvorum], &[]) else {
        return;
    };
    // Write through every member under every leader.
    for leader in [0, 1, 2, 0] {
        cluster.move_leader_to(leader);
        for member in 0..3 {
            let key = format!("leader{leader}by{member}");
            for value in ["a", "b"] {
                cluster.etcdctl_ok_on(member, &["put", &key, value]);
            }
            let read =
                cluster.etcdctl_ok_on((member + 1) % 3, &["get", &key, "--print-value-only"]);
            assert_eq!(read, "b\n");
        }
        cluster.wait_for_equal_hashes();
    }
    // Grant a lease through a Kvorum follower of an official leader.
    let granted = cluster.etcdctl_ok_on(1, &["lease", "grant", "300"]);
    let id = granted.split_whitespace().nth(1).expect("an ID").to_owned();
    for member in 0..3 {
        let kept = cluster.etcdctl_ok_on(member, &["lease", "keep-alive", "--once", &id]);
        assert!(
            kept.contains("keepalived with TTL(300)"),
            "{member}: {kept}"
        );
    }
    // Kill the leader repeatedly.
    for _ in 0..3 {
        let leader = cluster.wait_for_leader();
        cluster.kill(leader);
        cluster.put("after", "death");
        cluster.restart(leader);
        cluster.wait_for_equal_hashes();
    }
    let health = cluster.etcdctl_ok(&["endpoint", "health", "--cluster"]);
    assert_eq!(health.matches("is healthy").count(), 3, "{health}");
}

/// Compares all members' hashes at one revision while writes continue.
fn assert_hashes_match_under_load(cluster: &TestCluster) {
    cluster.poll_until("hashes of one revision", || {
        let revision = cluster.endpoint_status(0)?.revision.to_string();
        let output = cluster.etcdctl(&["endpoint", "hashkv", "--rev", &revision, "-w", "json"]);
        // A member fails the request if it has not reached the revision or has already compacted it.
        let output: Value = serde_json::from_str(&output.stdout).ok()?;
        let output: Vec<&Value> = output.as_array()?.iter().map(|it| &it["HashKV"]).collect();
        let compacted = |it: &Value| it["compact_revision"].as_i64();
        let comparable = output
            .iter()
            .all(|it| compacted(it) == compacted(output[0]));
        if output.len() < cluster.size() || !comparable {
            return None;
        }
        let hashes: Vec<_> = output.iter().map(|it| it["hash"].as_u64()).collect();
        assert!(hashes[0].is_some(), "{output:?}");
        assert!(
            hashes.iter().all(|it| *it == hashes[0]),
            "{revision}: {output:?}"
        );
        Some(())
    });
}

#[test]
fn official_members_and_ours_agree_under_load() {
    let Some(cluster) = TestCluster::start(&[Official371, Kvorum, Kvorum], &[]) else {
        return;
    };
    let addresses: Vec<_> = (0..3)
        .map(|member| cluster.client_address(member))
        .collect();
    let load = RecordingWorkload::start_on_cluster(&addresses, 1);
    for leader in [0, 1, 2, 0] {
        cluster.move_leader_to(leader);
        let goal = load.completed_requests() + REQUESTS;
        cluster.poll_until("responses", || {
            (load.completed_requests() >= goal).then_some(())
        });
        assert_hashes_match_under_load(&cluster);
    }
    let found = find_violations(&load.stop_and_collect());
    assert!(found.is_empty(), "{}", found.join("\n"));
    cluster.wait_for_equal_hashes();
}

mod full_tier {
    use std::time::Duration;

    use super::{Kvorum, Official371, TestCluster};

    /// Unlike 3.7.1, etcd 3.7.5 drops a stream that is silent for 5 s. Two followers have no Raft messages for each other.
    #[test]
    fn official_follower_keeps_idle_streams_from_our_follower() {
        let Some(cluster) = TestCluster::start(&[Official371, Kvorum, Kvorum], &[]) else {
            return;
        };
        cluster.move_leader_to(1);
        let timed_out = cluster.wait_for_log_line(0, "i/o timeout", Duration::from_secs(12));
        assert!(!timed_out, "{:#?}", cluster.log_lines(0));
    }
}
