//! Tests for failover, leadership transfer and quorum loss in clusters with fixed membership.

use std::thread;
use std::time::{Duration, Instant};

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, RawGrpcStream, block_on};
use kvorum_e2e::network::{FaultInjectingProxy, LinkFaults};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use rustix::process::Signal;

on_each_server!(
    three_members_survive_any_single_failure,
    leadership_transfers_on_request_and_on_shutdown,
    any_member_renews_and_reports_leases,
    minority_rejects_writes_and_linearizable_reads,
    require_leader_watch_fails_on_leader_loss,
    require_leader_watch_starts_right_after_leader_loss,
    automatic_compaction_applies_to_every_member,
    timeout_error_mentions_leader_failure,
    read_succeeds_over_link_slower_than_its_retry
);

/// Longer than two election timeouts, so that a failure is not attributed to a leader change, but shorter
/// than the request timeout.
const LATER_THAN_AN_ELECTION: Duration = Duration::from_secs(3);
/// Long enough for every peer connection to carry traffic.
const SEVERAL_HEARTBEATS: Duration = Duration::from_millis(500);
/// Maximum number of attempts to provoke a timing-dependent error.
const TRIES: usize = 20;

fn three_members_survive_any_single_failure(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &[]) else {
        return;
    };
    for member in 0..3 {
        let key = format!("by{member}");
        cluster.etcdctl_ok_on(member, &["put", &key, "first"]);
        for reader in 0..3 {
            let read = cluster.etcdctl_ok_on(reader, &["get", &key, "--print-value-only"]);
            assert_eq!(read, "first\n");
        }
    }
    // Kill each member in turn. The others continue, and it catches up after a restart.
    for member in 0..3 {
        cluster.kill(member);
        let key = format!("without{member}");
        cluster.put(&key, "second");
        cluster.restart(member);
        let read = cluster.etcdctl_ok_on(member, &["get", &key, "--print-value-only"]);
        assert_eq!(read, "second\n");
    }
    cluster.wait_for_equal_hashes();
    // Acknowledged writes survive a crash of all members.
    for member in 0..3 {
        cluster.kill(member);
    }
    for member in 0..3 {
        cluster.launch(member);
    }
    for member in 0..3 {
        cluster.wait_ready(member);
    }
    let keys = cluster.etcdctl_ok(&["get", "", "--from-key", "--keys-only"]);
    let keys: Vec<&str> = keys.split_whitespace().collect();
    let expected = ["by0", "by1", "by2", "without0", "without1", "without2"];
    assert_eq!(keys, expected);
}

fn leadership_transfers_on_request_and_on_shutdown(subject: ServerUnderTest) {
    // Avoid spurious elections if the machine stalls for a few seconds.
    let flags = ["--election-timeout=5000"];
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &flags) else {
        return;
    };
    let first = cluster.wait_for_leader();
    let before = cluster
        .endpoint_status(first)
        .expect("the member reports its status");
    let next = (first + 1) % 3;
    let target = cluster.member_id_hex(next);
    let refused = cluster.etcdctl_on(next, &["move-leader", &target]);
    assert!(
        refused.stderr.contains("no leader endpoint given"),
        "{refused:?}"
    );
    let moved = cluster.etcdctl_ok(&["move-leader", &target]);
    assert!(moved.starts_with("Leadership transferred"), "{moved}");
    assert_eq!(cluster.wait_for_leader(), next);
    let unknown = cluster.etcdctl(&["move-leader", "123"]);
    let text = "etcdserver: bad leader transferee";
    assert!(unknown.stderr.contains(text), "{unknown:?}");

    let (_, took) = cluster.terminate(next);
    let limit = if subject == ServerUnderTest::Kvorum {
        1.5
    } else {
        20.0
    };
    assert!(took.as_secs_f64() < limit, "{took:?}");
    let last = cluster.wait_for_leader();
    assert_ne!(last, next);
    let after = cluster
        .endpoint_status(last)
        .expect("the member reports its status");
    // A stopping leader transfers leadership, but a slow disk can make that time out and cause an election.
    let log = cluster.log_lines(next);
    let gave_up = log
        .iter()
        .any(|line| line.contains("leadership transfer failed"));
    let one_each = after.term == before.term + 2;
    assert!(
        one_each || gave_up,
        "expected one term per transfer: {after:?}"
    );
    cluster.etcdctl_ok(&["put", "k", "after"]);
    cluster.restart(next);
    cluster.wait_for_equal_hashes();
}

fn any_member_renews_and_reports_leases(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &[]) else {
        return;
    };
    let granted = cluster.etcdctl_ok(&["lease", "grant", "300"]);
    let id = granted.split_whitespace().nth(1).expect("an ID").to_owned();
    cluster.etcdctl_ok(&["put", "leased", "v", "--lease", &id]);
    for member in 0..3 {
        let kept = cluster.etcdctl_ok_on(member, &["lease", "keep-alive", "--once", &id]);
        assert!(
            kept.contains("keepalived with TTL(300)"),
            "{member}: {kept}"
        );
        let output = cluster.etcdctl_ok_on(member, &["lease", "timetolive", &id, "--keys"]);
        assert!(
            output.contains("granted with TTL(300s)"),
            "{member}: {output}"
        );
        assert!(
            output.contains("attached keys([leased])"),
            "{member}: {output}"
        );
        let unknown = cluster.etcdctl_on(member, &["lease", "keep-alive", "--once", "1234"]);
        let text = "etcdserver: requested lease not found";
        assert!(unknown.stderr.contains(text), "{member}: {unknown:?}");
    }
    // The lease survives a leader change.
    let leader = cluster.wait_for_leader();
    cluster.kill(leader);
    let kept = cluster.etcdctl_ok(&["lease", "keep-alive", "--once", &id]);
    assert!(kept.contains("keepalived with TTL(300)"), "{kept}");
    // Retry with a new lease if the machine stalls for longer than the TTL.
    cluster.poll_until("key on a short lease", || {
        let short = cluster.etcdctl_ok(&["lease", "grant", "2"]);
        let short = short.split_whitespace().nth(1).expect("an ID").to_owned();
        let put = cluster.etcdctl(&["put", "short", "v", "--lease", &short]);
        let is_over = put.stderr.contains("requested lease not found");
        assert!(put.code == Some(0) || is_over, "{put:?}");
        (!is_over).then_some(())
    });
    cluster.poll_until("lease expiry", || {
        let left = cluster.etcdctl_ok(&["get", "short", "--print-value-only"]);
        left.is_empty().then_some(())
    });
    let left = cluster.etcdctl_ok(&["get", "leased", "--print-value-only"]);
    assert_eq!(left, "v\n");
}

fn minority_rejects_writes_and_linearizable_reads(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &[]) else {
        return;
    };
    cluster.etcdctl_ok(&["put", "k", "v"]);
    cluster.wait_for_equal_hashes();
    cluster.kill(1);
    cluster.kill(2);
    cluster.poll_until("loss of the leader", || {
        cluster
            .endpoint_status(0)
            .filter(|status| status.leader == 0)
    });
    let written = cluster.etcdctl_on(0, &["put", "k", "w", "--command-timeout=9s"]);
    // Official members drop proposals while there is no leader, so the client's deadline expires.
    let timed_out = ["etcdserver: request timed out", "context deadline exceeded"];
    let timed_out = timed_out.iter().any(|text| written.stderr.contains(text));
    assert!(timed_out, "{written:?}");
    let read = cluster.etcdctl_on(0, &["get", "k", "--command-timeout=9s"]);
    assert_ne!(read.code, Some(0), "{read:?}");
    let read = cluster.etcdctl_ok_on(0, &["get", "k", "--consistency=s", "--print-value-only"]);
    assert_eq!(read, "v\n");
    let health = cluster.etcdctl_on(0, &["endpoint", "health"]);
    assert!(health.stderr.contains("unhealthy"), "{health:?}");
    cluster.restart(1);
    cluster.put("k", "x");
}

pub(super) async fn open_watch(
    connection: &RawGrpcConnection,
    headers: &[(&str, &str)],
) -> RawGrpcStream {
    let stream = connection
        .start_call("etcdserverpb.Watch/Watch", headers)
        .await;
    let mut stream = stream.expect("a stream");
    let create = WatchCreateRequest {
        key: "k".into(),
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    stream.send(&request).expect("the stream is open");
    let created: WatchResponse = stream.next().await.expect("a response").expect("created");
    assert!(created.created, "{created:?}");
    stream
}

fn require_leader_watch_fails_on_leader_loss(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &[]) else {
        return;
    };
    block_on(async {
        let open = RawGrpcConnection::open(cluster.client_port(0)).await;
        let connection = open.expect("the server accepts connections");
        let mut requires_leader = open_watch(&connection, &[("hasleader", "true")]).await;
        let mut ordinary = open_watch(&connection, &[]).await;
        cluster.kill(1);
        cluster.kill(2);
        let end = requires_leader.next::<WatchResponse>().await;
        let no_leader = RawGrpcError::Status {
            code: 14,
            message: "etcdserver: no leader".into(),
        };
        assert_eq!(end, Err(no_leader));
        cluster.restart(1);
        cluster.put("k", "v");
        let event: WatchResponse = ordinary
            .next()
            .await
            .expect("the stream is open")
            .expect("an event");
        assert_eq!(event.events.len(), 1, "{event:?}");
    });
}

/// The clients of a dead leader reconnect at this very moment, and would give up their watches.
fn require_leader_watch_starts_right_after_leader_loss(subject: ServerUnderTest) {
    let flags = ["--heartbeat-interval=500", "--election-timeout=5000"];
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &flags) else {
        return;
    };
    let leader = cluster.wait_for_leader();
    let survivor = (leader + 1) % 3;
    cluster.kill((leader + 2) % 3);
    cluster.kill(leader);
    if subject == ServerUnderTest::Kvorum {
        assert!(cluster.wait_for_log_line(survivor, "lost its leader", Duration::from_secs(60)));
    }
    block_on(async {
        let open = RawGrpcConnection::open(cluster.client_port(survivor)).await;
        let connection = open.expect("the server accepts connections");
        open_watch(&connection, &[("hasleader", "true")]).await;
    });
}

fn automatic_compaction_applies_to_every_member(subject: ServerUnderTest) {
    let flags = [
        "--auto-compaction-mode=periodic",
        "--auto-compaction-retention=1s",
    ];
    let Some(cluster) = TestCluster::start(&[subject; 3], &flags) else {
        return;
    };
    for value in ["1", "2", "3"] {
        cluster.etcdctl_ok(&["put", "k", value]);
    }
    // The first compactions may target a revision before the puts.
    for member in 0..3 {
        cluster.poll_until("compaction on each member", || {
            let read = cluster.etcdctl_on(member, &["get", "k", "--rev=2", "--consistency=s"]);
            let text = "etcdserver: mvcc: required revision has been compacted";
            read.stderr.contains(text).then_some(())
        });
    }
    let logged_compaction = |member| {
        let lines = cluster.log_lines(member);
        let done = |line: &String| line.contains("completed auto periodic compaction");
        lines.iter().any(done)
    };
    // The leader logs this only after the compaction.
    cluster.poll_until("compaction log line from the leader", || {
        (0..3).any(logged_compaction).then_some(())
    });
    let kept = cluster.etcdctl_ok(&["get", "k", "--print-value-only"]);
    assert_eq!(kept, "3\n");
    cluster.wait_for_equal_hashes();
}

fn timeout_error_mentions_leader_failure(subject: ServerUnderTest) {
    let Some(cluster) = TestCluster::start(&[subject; 3], &[]) else {
        return;
    };
    cluster.etcdctl_ok(&["put", "k", "v"]);
    // The expected error occurs only after a quick election, so retry on a busy machine.
    let reported = (0..TRIES).any(|_| {
        let leader = cluster.wait_for_leader();
        // Proposals forwarded to the frozen leader are lost.
        cluster.signal(leader, Signal::STOP);
        let reported = cluster.etcdctl_on((leader + 1) % 3, &["put", "k", "w"]);
        cluster.signal(leader, Signal::CONT);
        let text = "etcdserver: request timed out, possibly due to previous leader failure";
        reported.stderr.contains(text)
    });
    assert!(reported, "no attempt reported a leader failure");
    cluster.put("k", "x");
    cluster.wait_for_equal_hashes();
}

// Official members return the same error, but need too many attempts on a busy machine.
#[test]
fn timeout_error_mentions_lost_peer_connection() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[ServerUnderTest::Kvorum; 3], &[]) else {
        return;
    };
    let network = FaultInjectingProxy::between_members(&mut cluster, 1);
    cluster.launch_all();
    cluster.etcdctl_ok(&["put", "k", "v"]);
    // On a busy machine an election may intervene and change the error.
    let reported = (0..TRIES).any(|_| {
        let reported = put_with_dropped_proposal(&cluster, &network);
        reported.contains("etcdserver: request timed out, possibly due to connection lost")
    });
    assert!(reported, "no attempt reported a lost connection");
    cluster.put("k", "x");
    cluster.wait_for_equal_hashes();
}

/// Puts through a follower whose messages to the leader are dropped, and reconnects them before the request
/// times out. Returns etcdctl's stderr.
fn put_with_dropped_proposal(cluster: &TestCluster, network: &FaultInjectingProxy) -> String {
    let path = |is_cut, broken_one_in| LinkFaults {
        is_cut,
        reset_one_in: broken_one_in,
        ..LinkFaults::default()
    };
    let leader = cluster.wait_for_leader();
    let follower = (leader + 1) % 3;
    network.set_link_faults(follower, leader, path(true, 0));
    let started = Instant::now();
    let wait_until = |moment| {
        cluster.poll_until("time", || (started.elapsed() > moment).then_some(()));
    };
    thread::scope(|scope| {
        let command = ["put", "k", "w", "--command-timeout=20s"];
        let put = scope.spawn(move || cluster.etcdctl_on(follower, &command));
        wait_until(LATER_THAN_AN_ELECTION);
        // Heartbeats flow in both directions, so this breaks every connection.
        network.set_link_faults(follower, leader, path(true, 1));
        network.set_link_faults(leader, follower, path(false, 1));
        wait_until(LATER_THAN_AN_ELECTION + SEVERAL_HEARTBEATS);
        network.heal();
        put.join().expect("etcdctl ends").stderr
    })
}

fn read_succeeds_over_link_slower_than_its_retry(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::new_unstarted(&[subject; 3], &[]) else {
        return;
    };
    let network = FaultInjectingProxy::between_members(&mut cluster, 1);
    cluster.launch_all();
    cluster.move_leader_to(0);
    cluster.put("k", "v");
    let slow = LinkFaults {
        delay: Duration::from_millis(350),
        ..LinkFaults::default()
    };
    network.set_link_faults(0, 2, slow);
    network.set_link_faults(2, 0, slow);
    assert_eq!(cluster.etcdctl_ok_on(2, &["get", "k"]), "k\nv\n");
}
