//! Tests for members whose disk hangs, and for requests that a failed leader leaves behind. The simulator's
//! liveness drill checks the deadlines.

use std::thread;
use std::time::Duration;

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_e2e::http;
use kvorum_e2e::hung_disk::HungDisk;
use kvorum_e2e::machine_time::StallTolerantStopwatch;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371};
use kvorum_e2e::small_disk::SmallDisk;
use kvorum_proto::etcdserverpb::{
    LeaseKeepAliveRequest, RangeRequest, RangeResponse, WatchResponse,
};
use kvorum_proto::v3lockpb::{LockRequest, LockResponse};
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
        let renewal = LeaseKeepAliveRequest {
            id: i64::from_str_radix(&lease, 16).expect("a lease ID"),
        };
        let renewals = connection.open_stream("etcdserverpb.Lease/LeaseKeepAlive", &renewal);
        let mut renewals = renewals.await.expect("a stream");
        renewals.next_bytes().await.expect("a renewal");
        let Some(disk) = hang_until_first_member_steps_aside(&cluster) else {
            return;
        };
        let refused = RawGrpcError::Status {
            code: 14,
            message: "there is no connection available".into(),
        };
        assert_eq!(watch.next::<WatchResponse>().await, Err(refused.clone()));
        assert_eq!(renewals.next_bytes().await, Err(refused.clone()));
        // A status would fail the write of a client that repeats none. Neither the old connection nor a new one gives one.
        let new = RawGrpcConnection::open(cluster.client_port(0)).await;
        for ordinary in [connection, new.expect("a connection")] {
            let put = ordinary.put_value_of_size("refused", 1).await;
            assert!(matches!(put, Err(RawGrpcError::Transport(_))), "{put:?}");
        }
        let open = RawGrpcConnection::open_insisting(cluster.client_address(0), None).await;
        let connection = open.expect("a connection");
        assert_eq!(
            connection.put_value_of_size("refused", 1).await,
            Err(refused)
        );
        assert!(page("/readyz").contains("failed: the disk of this member has stalled"));
        assert_eq!(page("/livez"), "ok\n");
        assert!(page("/metrics").contains("kvorum_disk_stalled 1"));
        let renewed = cluster.kvorum_etcdctl_on(0, &["lease", "keep-alive", "--once", &lease]);
        assert_eq!(renewed.code, Some(0), "{renewed:?}");
        // The official client picks an endpoint at random.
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

fn hang_until_first_member_steps_aside(cluster: &TestCluster) -> Option<HungDisk> {
    let disk = HungDisk::of_process(cluster.pid(0))?;
    cluster.poll_until("the member to step aside", || {
        cluster.etcdctl_on(2, &["put", "other", "v"]);
        let log = cluster.log_lines(0).concat();
        let diverts = log.contains("sending gRPC clients to the other members");
        (diverts && cluster.wait_for_leader() != 0).then_some(())
    });
    Some(disk)
}

#[test]
fn member_that_stepped_aside_answers_our_tools_and_everyone_once_the_quorum_is_lost() {
    let flags = ["--cert-file=member.pem", "--key-file=member.key"];
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum; 3], &flags) else {
        return;
    };
    TestCa::new(cluster.folder(), "ca").issue_certificate("member", "member", &["127.0.0.1"]);
    let authority = format!("--cacert={}", cluster.folder().join("ca.pem").display());
    cluster.enable_client_tls(vec![authority]);
    cluster.launch_all();
    cluster.move_leader_to(1);
    cluster.etcdctl_ok_on(0, &["put", "k", "saved"]);
    let Some(_disk) = hang_until_first_member_steps_aside(&cluster) else {
        return;
    };
    let read = ["get", "k", "--consistency=s"];
    for (command, text) in [
        (&read[..], "saved"),
        (&["endpoint", "status"], &cluster.member_id_hex(0)),
        (
            &["member", "list", "--consistency=s"],
            cluster.member_name(2),
        ),
        (&["status"], "stalled"),
    ] {
        let output = cluster.kvorum_etcdctl_on(0, command);
        assert!(output.stdout.contains(text), "{command:?}: {output:?}");
    }
    let official = cluster.etcdctl_on(0, &[&read[..], &["--command-timeout=1s"]].concat());
    assert_ne!(official.code, Some(0), "{official:?}");

    (1..3).for_each(|member| cluster.kill(member));
    assert!(cluster.wait_for_log_line(0, "accepting gRPC clients", LOG_LIMIT));
    assert!(cluster.etcdctl_ok_on(0, &read).contains("saved"));
}

/// Guards against a waiter that is first in the queue and never learns of it.
#[test]
fn lock_waiter_is_released_from_a_member_that_stays_aside() {
    let Some(cluster) = TestCluster::start(&[Kvorum; 3], &[]) else {
        return;
    };
    cluster.move_leader_to(1);
    cluster.put("lock/holder", "");
    block_on(async {
        let open = RawGrpcConnection::open(cluster.client_port(0)).await;
        let connection = open.expect("the server accepts connections");
        let request = LockRequest {
            name: "lock".into(),
            lease: i64::from_str_radix(&grant_lease(&cluster, "300"), 16).expect("a lease ID"),
        };
        let caller = connection.clone();
        let waiter = tokio::spawn(async move {
            caller
                .call::<LockResponse>("v3lockpb.Lock/Lock", &request)
                .await
        });
        let queue = RangeRequest {
            key: "lock/".into(),
            range_end: "lock0".into(),
            ..RangeRequest::default()
        };
        let list = || connection.call::<RangeResponse>("etcdserverpb.KV/Range", &queue);
        while list().await.expect("the queue").count < 2 {
            assert!(!waiter.is_finished());
        }
        let Some(_disk) = hang_until_first_member_steps_aside(&cluster) else {
            return;
        };
        // The key was written, so the status must not be the one after which clients repeat a write.
        let stopped = RawGrpcError::Status {
            code: 14,
            message: "etcdserver: server stopped".into(),
        };
        assert_eq!(waiter.await.expect("no panic"), Err(stopped));
    });
}

/// Reads still work then, so the read that `/health` makes cannot show it.
#[test]
fn sound_member_is_unhealthy_while_the_disks_of_the_majority_hang() {
    let Some(cluster) = TestCluster::start(&[Kvorum; 3], &["--bcrypt-cost=4"]) else {
        return;
    };
    cluster.move_leader_to(0);
    cluster.etcdctl_ok(&["user", "add", "root:pass"]);
    cluster.etcdctl_ok(&["auth", "enable"]);
    let [Some(first), Some(_second)] = [1, 2].map(|it| HungDisk::of_process(cluster.pid(it)))
    else {
        return;
    };
    cluster.etcdctl_on(0, &["--user=root:pass", "put", "k", "v"]);
    let health_has = |text| {
        let page = http::get(cluster.client_port(0), "/health").ok()?;
        page.body.contains(text).then_some(())
    };
    cluster.poll_until("/health to fail", || health_has("no quorum stores"));
    cluster.poll_until("doctor to say so without a login", || {
        let report = cluster.kvorum_etcdctl_on(0, &["doctor", "--user=root:pass"]);
        report.stdout.contains("No quorum stores").then_some(())
    });
    drop(first);
    cluster.poll_until("/health to pass", || health_has("true"));
}

/// The worker that has read a put writes the WAL itself, and nothing else wakes the other workers.
#[test]
fn single_member_answers_probes_while_its_disk_hangs() {
    let Some(cluster) = TestCluster::start(&[Kvorum], &[]) else {
        return;
    };
    let port = cluster.client_port(0);
    block_on(async {
        let connection = RawGrpcConnection::open(port).await.unwrap();
        connection.put_value_of_size("k", 1).await.unwrap();
        let Some(_disk) = HungDisk::of_process(cluster.pid(0)) else {
            return;
        };
        let put = connection.put_value_of_size("k", 1);
        let put = tokio::time::timeout(Duration::from_secs(2), put).await;
        assert!(put.is_err(), "{put:?}");
        let code = |path| http::get(port, path).expect("a response").status;
        assert_eq!(["/livez", "/health"].map(code), [200, 503]);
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

/// A member writes its commit index a tick or two after a request. The long tick lets the disk hang before that.
#[test]
fn single_member_renews_leases_while_a_write_of_its_own_hangs() {
    let flags = ["--heartbeat-interval=1000", "--election-timeout=5000"];
    let Some(cluster) = TestCluster::start(&[Kvorum], &flags) else {
        return;
    };
    let lease = grant_lease(&cluster, "300");
    let Some(_disk) = HungDisk::of_process(cluster.pid(0)) else {
        return;
    };
    let hung = StallTolerantStopwatch::start();
    cluster.poll_until("three ticks", || {
        cluster.etcdctl_ok(&["lease", "keep-alive", "--once", &lease]);
        (hung.elapsed() > Duration::from_secs(3)).then_some(())
    });
}

/// A process cannot be killed while it waits for a frozen file system, so a failed test must thaw it too.
struct Frozen<'a>(&'a SmallDisk, String);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        self.0
            .change_mounts(&format!("fsfreeze --unfreeze {}", self.1));
    }
}

#[test]
fn leader_with_hung_data_disk_steps_aside() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum; 3], &[]) else {
        return;
    };
    let Some(disk) = SmallDisk::mount_for_member(&mut cluster, 0, 1 << 30, "hung_disks") else {
        return;
    };
    let wal = cluster.folder().join("wal").display().to_string();
    cluster.add_flags(0, &["--wal-dir", &wal]);
    cluster.launch_all();
    cluster.move_leader_to(0);
    let data = cluster.data_directory(0).display().to_string();
    disk.change_mounts(&format!("fsfreeze --freeze {data}"));
    let frozen = Frozen(&disk, data);
    block_on(async {
        let open = RawGrpcConnection::open(cluster.client_port(1)).await;
        let connection = open.expect("the server accepts connections");
        // These are more segments than may wait for the disk. The handover may fail a put.
        for _ in 0..60 {
            let _ = connection.put_value_of_size("k", 1 << 20).await;
        }
    });
    assert!(cluster.wait_for_log_line(0, "sending gRPC clients to the other members", LOG_LIMIT));
    let report = cluster.kvorum_etcdctl_on(1, &["doctor"]).stdout;
    assert!(report.contains("[stalled-disk]"), "{report}");

    // Its WAL works, so the quorum can still count on it.
    let leader = cluster.wait_for_leader_among(&[1, 2]);
    cluster.kill(3 - leader);
    cluster.etcdctl_ok_on(leader, &["put", "k", "v"]);
    let report = cluster.kvorum_etcdctl_on(leader, &["doctor"]).stdout;
    assert!(!report.contains("[no-quorum]"), "{report}");
    drop(frozen);
    assert!(cluster.wait_for_log_line(0, "accepting gRPC clients", LOG_LIMIT));
    assert_eq!(cluster.etcdctl_ok_on(0, &["get", "k"]), "k\nv\n");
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
