//! Tests for members whose disk hangs, and for requests that a failed leader leaves behind. The simulator's
//! liveness drill checks the deadlines.

use std::thread;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_e2e::http;
use kvorum_e2e::hung_disk::HungDisk;
use kvorum_e2e::machine_time::StallTolerantStopwatch;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371};
use kvorum_proto::etcdserverpb::WatchResponse;
use rustix::process::Signal;

use super::failover::open_watch;

const LOG_LIMIT: Duration = Duration::from_secs(60);

#[test]
fn leader_with_hung_disk_hands_over() {
    check_first_member_steps_aside([Kvorum; 3], 0);
}

#[test]
fn leader_with_hung_disk_hands_over_to_etcd() {
    check_first_member_steps_aside([Kvorum, Official371, Official371], 0);
}

#[test]
fn follower_with_hung_disk_sends_clients_away() {
    check_first_member_steps_aside([Kvorum; 3], 1);
}

fn check_first_member_steps_aside(subjects: [ServerUnderTest; 3], leader: usize) {
    let Some(cluster) = TestCluster::start(&subjects, &[]) else {
        return;
    };
    let lease = grant_lease(&cluster, "300");
    cluster.move_leader_to(leader);
    let page = |path| {
        http::get(cluster.client_port(0), path)
            .expect("a response")
            .body
    };
    block_on(async {
        let open = RawGrpcConnection::open(cluster.client_port(0)).await;
        let connection = open.expect("the server accepts connections");
        let mut watch = open_watch(&connection, &[]).await;
        let Some(disk) = HungDisk::of_process(cluster.pid(0)) else {
            return;
        };
        cluster.poll_until("the member to step aside", || {
            cluster.etcdctl_on(2, &["put", "other", "v"]);
            let refuses = cluster
                .log_lines(0)
                .concat()
                .contains("refusing client requests");
            (refuses && cluster.wait_for_leader() != 0).then_some(())
        });
        let refused = RawGrpcError::Status {
            code: 14,
            message: "there is no connection available".into(),
        };
        assert_eq!(watch.next::<WatchResponse>().await, Err(refused.clone()));
        assert_eq!(
            connection.put_value_of_size("refused", 1).await,
            Err(refused)
        );
        assert!(page("/readyz").contains("failed: the disk of this member has stalled"));
        assert_eq!(page("/livez"), "ok\n");
        assert!(page("/metrics").contains("kvorum_disk_stalled 1"));
        cluster.etcdctl_ok_on(0, &["lease", "keep-alive", "--once", &lease]);
        // The official client picks an endpoint at random, and moves on if it is refused.
        for _ in 0..6 {
            cluster.etcdctl_ok(&["put", "other", "w"]);
        }

        drop(disk);
        assert!(cluster.wait_for_log_line(0, "slow fdatasync", LOG_LIMIT));
        cluster.poll_until("readiness", || (page("/readyz") == "ok\n").then_some(()));
        assert_eq!(cluster.etcdctl_ok_on(0, &["get", "refused"]), "");
        open_watch(&connection, &[]).await;
        cluster.wait_for_equal_hashes();
    });
}

#[test]
fn single_member_keeps_leases_while_its_disk_hangs() {
    let Some(cluster) = TestCluster::start(&[Kvorum], &[]) else {
        return;
    };
    let lease = grant_lease(&cluster, "8");
    let renew = ["lease", "keep-alive", "--once", &lease];
    let Some(disk) = HungDisk::of_process(cluster.pid(0)) else {
        return;
    };
    thread::scope(|scope| {
        cluster.etcdctl_ok(&renew);
        let hung = StallTolerantStopwatch::start();
        let put = cluster.etcdctl(&["put", "k", "v", "--command-timeout=1s"]);
        assert_ne!(put.code, Some(0), "{put:?}");
        let is_past_ttl = move || hung.elapsed() > Duration::from_secs(9);
        let cluster = &cluster;
        let operator = scope.spawn(move || {
            cluster.poll_until("end of the TTL", || is_past_ttl().then_some(()));
            drop(disk);
        });
        cluster.poll_until("end of the fault", || {
            cluster.etcdctl_ok(&renew);
            operator.is_finished().then_some(())
        });
    });
}

#[test]
fn requests_do_not_wait_for_a_frozen_leader() {
    let flags = ["--election-timeout=500"];
    let Some(cluster) = TestCluster::start(&[Kvorum; 3], &flags) else {
        return;
    };
    let lease = grant_lease(&cluster, "300");
    let requests: [&[&str]; 4] = [
        &["put", "k", "v"],
        &["get", "k"],
        &["lease", "keep-alive", "--once", &lease],
        &["lease", "timetolive", &lease],
    ];
    let leader = cluster.wait_for_leader();
    let others = [1, 2].map(|offset| (leader + offset) % 3);
    cluster.signal(leader, Signal::STOP);
    let since_election = thread::scope(|scope| {
        for request in requests {
            scope.spawn(|| cluster.etcdctl_on(others[0], request));
        }
        cluster.wait_for_leader_among(&others);
        StallTolerantStopwatch::start()
    });
    // The shortest timeout would end 4 s after the election.
    let waited = since_election.elapsed();
    assert!(waited < Duration::from_secs(3), "{waited:?}");
}

fn grant_lease(cluster: &TestCluster, ttl: &str) -> String {
    let granted = cluster.etcdctl_ok(&["lease", "grant", ttl]);
    granted.split_whitespace().nth(1).expect("an ID").to_owned()
}
