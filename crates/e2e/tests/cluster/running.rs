//! Clusters with fixed membership: failover, leadership transfer and quorum loss.

use std::thread;
use std::time::{Duration, Instant};

use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::grpc::{Connection, Failure, Stream, block_on};
use kvorum_e2e::network::{Network, Path};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::Subject;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use rustix::process::Signal;

on_each_server!(
    three_members_serve_through_each_and_outlive_any_one,
    leadership_moves_when_asked_and_when_the_leader_ends,
    leases_are_kept_alive_and_asked_for_through_any_member,
    a_minority_refuses_what_needs_a_quorum,
    a_watch_that_needs_a_leader_ends_without_one,
    history_goes_by_itself_on_every_member,
    what_is_lost_with_a_leader_is_told_so
);

/// Longer than two election timeouts, so that a failure is not attributed to a leader change, but shorter
/// than the request timeout.
const LATER_THAN_AN_ELECTION: Duration = Duration::from_secs(3);
/// Long enough for every peer connection to carry traffic.
const SEVERAL_HEARTBEATS: Duration = Duration::from_millis(500);
/// Attempts to provoke a timing-dependent error.
const TRIES: usize = 20;

fn three_members_serve_through_each_and_outlive_any_one(subject: Subject) {
    let Some(mut cluster) = Cluster::start(&[subject; 3], &[]) else {
        return;
    };
    for member in 0..3 {
        let key = format!("by{member}");
        cluster.must_on(member, &["put", &key, "first"]);
        for reader in 0..3 {
            let read = cluster.must_on(reader, &["get", &key, "--print-value-only"]);
            assert_eq!(read, "first\n");
        }
    }
    // Kill each member in turn. The others continue, and it catches up after a restart.
    for member in 0..3 {
        cluster.kill(member);
        let key = format!("without{member}");
        cluster.put(&key, "second");
        cluster.restart(member);
        let read = cluster.must_on(member, &["get", &key, "--print-value-only"]);
        assert_eq!(read, "second\n");
    }
    cluster.same_hash();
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
    let keys = cluster.must(&["get", "", "--from-key", "--keys-only"]);
    let keys: Vec<&str> = keys.split_whitespace().collect();
    let expected = ["by0", "by1", "by2", "without0", "without1", "without2"];
    assert_eq!(keys, expected);
}

fn leadership_moves_when_asked_and_when_the_leader_ends(subject: Subject) {
    // Avoid spurious elections if the machine stalls for a few seconds.
    let flags = ["--election-timeout=5000"];
    let Some(mut cluster) = Cluster::start(&[subject; 3], &flags) else {
        return;
    };
    let first = cluster.leader();
    let before = cluster.standing(first).expect("the member reports its status");
    let next = (first + 1) % 3;
    let target = cluster.id(next);
    let refused = cluster.etcdctl_on(next, &["move-leader", &target]);
    assert!(
        refused.stderr.contains("no leader endpoint given"),
        "{refused:?}"
    );
    let moved = cluster.must(&["move-leader", &target]);
    assert!(moved.starts_with("Leadership transferred"), "{moved}");
    assert_eq!(cluster.leader(), next);
    let unknown = cluster.etcdctl(&["move-leader", "123"]);
    let text = "etcdserver: bad leader transferee";
    assert!(unknown.stderr.contains(text), "{unknown:?}");

    let (_, took) = cluster.terminate(next);
    let limit = if subject == Subject::Kvorum {
        1.5
    } else {
        20.0
    };
    assert!(took.as_secs_f64() < limit, "{took:?}");
    let last = cluster.leader();
    assert_ne!(last, next);
    let after = cluster.standing(last).expect("the member reports its status");
    // A stopping leader transfers leadership, but a slow disk can make that time out and cause an election.
    let log = cluster.log(next);
    let gave_up = log
        .iter()
        .any(|line| line.contains("leadership transfer failed"));
    let one_each = after.term == before.term + 2;
    assert!(one_each || gave_up, "expected one term per transfer: {after:?}");
    cluster.must(&["put", "k", "after"]);
    cluster.restart(next);
    cluster.same_hash();
}

fn leases_are_kept_alive_and_asked_for_through_any_member(subject: Subject) {
    let Some(mut cluster) = Cluster::start(&[subject; 3], &[]) else {
        return;
    };
    let granted = cluster.must(&["lease", "grant", "300"]);
    let id = granted.split_whitespace().nth(1).expect("an ID").to_owned();
    cluster.must(&["put", "leased", "v", "--lease", &id]);
    for member in 0..3 {
        let kept = cluster.must_on(member, &["lease", "keep-alive", "--once", &id]);
        assert!(kept.contains("keepalived with TTL(300)"), "{member}: {kept}");
        let output = cluster.must_on(member, &["lease", "timetolive", &id, "--keys"]);
        assert!(output.contains("granted with TTL(300s)"), "{member}: {output}");
        assert!(output.contains("attached keys([leased])"), "{member}: {output}");
        let unknown = cluster.etcdctl_on(member, &["lease", "keep-alive", "--once", "1234"]);
        let text = "etcdserver: requested lease not found";
        assert!(unknown.stderr.contains(text), "{member}: {unknown:?}");
    }
    // The lease survives a leader change.
    let leader = cluster.leader();
    cluster.kill(leader);
    let kept = cluster.must(&["lease", "keep-alive", "--once", &id]);
    assert!(kept.contains("keepalived with TTL(300)"), "{kept}");
    // Retry with a new lease if the machine stalls for longer than the TTL.
    cluster.wait("key on a short lease", || {
        let short = cluster.must(&["lease", "grant", "2"]);
        let short = short.split_whitespace().nth(1).expect("an ID").to_owned();
        let put = cluster.etcdctl(&["put", "short", "v", "--lease", &short]);
        let is_over = put.stderr.contains("requested lease not found");
        assert!(put.code == Some(0) || is_over, "{put:?}");
        (!is_over).then_some(())
    });
    cluster.wait("lease expiry", || {
        let left = cluster.must(&["get", "short", "--print-value-only"]);
        left.is_empty().then_some(())
    });
    let left = cluster.must(&["get", "leased", "--print-value-only"]);
    assert_eq!(left, "v\n");
}

fn a_minority_refuses_what_needs_a_quorum(subject: Subject) {
    let Some(mut cluster) = Cluster::start(&[subject; 3], &[]) else {
        return;
    };
    cluster.must(&["put", "k", "v"]);
    cluster.same_hash();
    cluster.kill(1);
    cluster.kill(2);
    cluster.wait("loss of the leader", || {
        cluster.standing(0).filter(|status| status.leader == 0)
    });
    let written = cluster.etcdctl_on(0, &["put", "k", "w", "--command-timeout=9s"]);
    // Official members drop proposals while there is no leader, so the client's deadline expires.
    let timed_out = ["etcdserver: request timed out", "context deadline exceeded"];
    let timed_out = timed_out.iter().any(|text| written.stderr.contains(text));
    assert!(timed_out, "{written:?}");
    let read = cluster.etcdctl_on(0, &["get", "k", "--command-timeout=9s"]);
    assert_ne!(read.code, Some(0), "{read:?}");
    let read = cluster.must_on(0, &["get", "k", "--consistency=s", "--print-value-only"]);
    assert_eq!(read, "v\n");
    let health = cluster.etcdctl_on(0, &["endpoint", "health"]);
    assert!(health.stderr.contains("unhealthy"), "{health:?}");
    cluster.restart(1);
    cluster.put("k", "x");
}

async fn watch(connection: &Connection, headers: &[(&str, &str)]) -> Stream {
    let stream = connection.start("etcdserverpb.Watch/Watch", headers).await;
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

fn a_watch_that_needs_a_leader_ends_without_one(subject: Subject) {
    let Some(mut cluster) = Cluster::start(&[subject; 3], &[]) else {
        return;
    };
    block_on(async {
        let open = Connection::open(cluster.client_port(0)).await;
        let connection = open.expect("the server accepts connections");
        let mut requires_leader = watch(&connection, &[("hasleader", "true")]).await;
        let mut ordinary = watch(&connection, &[]).await;
        cluster.kill(1);
        cluster.kill(2);
        let end = requires_leader.next::<WatchResponse>().await;
        let no_leader = Failure::Status {
            code: 14,
            message: "etcdserver: no leader".into(),
        };
        assert_eq!(end, Err(no_leader));
        cluster.restart(1);
        cluster.put("k", "v");
        let event: WatchResponse = ordinary.next().await.expect("the stream is open").expect("an event");
        assert_eq!(event.events.len(), 1, "{event:?}");
    });
}

fn history_goes_by_itself_on_every_member(subject: Subject) {
    let flags = [
        "--auto-compaction-mode=periodic",
        "--auto-compaction-retention=1s",
    ];
    let Some(cluster) = Cluster::start(&[subject; 3], &flags) else {
        return;
    };
    for value in ["1", "2", "3"] {
        cluster.must(&["put", "k", value]);
    }
    // The first compactions may target a revision before the puts.
    for member in 0..3 {
        cluster.wait("compaction on each member", || {
            let read = cluster.etcdctl_on(member, &["get", "k", "--rev=2", "--consistency=s"]);
            let text = "etcdserver: mvcc: required revision has been compacted";
            read.stderr.contains(text).then_some(())
        });
    }
    let logged_compaction = |member| {
        let lines = cluster.log(member);
        let done = |line: &String| line.contains("completed auto periodic compaction");
        lines.iter().any(done)
    };
    // The leader logs this only after the compaction.
    cluster.wait("compaction log line from the leader", || {
        (0..3).any(logged_compaction).then_some(())
    });
    let kept = cluster.must(&["get", "k", "--print-value-only"]);
    assert_eq!(kept, "3\n");
    cluster.same_hash();
}

fn what_is_lost_with_a_leader_is_told_so(subject: Subject) {
    let Some(cluster) = Cluster::start(&[subject; 3], &[]) else {
        return;
    };
    cluster.must(&["put", "k", "v"]);
    // This error requires a quick election, so retry on a busy machine.
    let reported = (0..TRIES).any(|_| {
        let leader = cluster.leader();
        // Proposals forwarded to the frozen leader are lost.
        cluster.signal(leader, Signal::STOP);
        let reported = cluster.etcdctl_on((leader + 1) % 3, &["put", "k", "w"]);
        cluster.signal(leader, Signal::CONT);
        let text = "etcdserver: request timed out, possibly due to previous leader failure";
        reported.stderr.contains(text)
    });
    assert!(reported, "no attempt reported a leader failure");
    cluster.put("k", "x");
    cluster.same_hash();
}

// Official members return the same error, but need too many attempts on a busy machine.
#[test]
fn what_is_lost_on_the_way_to_the_leader_is_told_so() {
    let Some(mut cluster) = Cluster::prepare(&[Subject::Kvorum; 3], &[]) else {
        return;
    };
    let network = Network::between(&mut cluster, 1);
    cluster.launch_all();
    cluster.must(&["put", "k", "v"]);
    // On a busy machine an election may intervene and change the error.
    let reported = (0..TRIES).any(|_| {
        let reported = lose_on_the_way(&cluster, &network);
        reported.contains("etcdserver: request timed out, possibly due to connection lost")
    });
    assert!(reported, "no attempt reported a lost connection");
    cluster.put("k", "x");
    cluster.same_hash();
}

/// Puts through a follower whose messages to the leader are dropped, and reconnects them before the request
/// times out. Returns etcdctl's stderr.
fn lose_on_the_way(cluster: &Cluster, network: &Network) -> String {
    let path = |is_cut, broken_one_in| Path {
        is_cut,
        broken_one_in,
        ..Path::default()
    };
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    network.set(follower, leader, path(true, 0));
    let started = Instant::now();
    let wait_until = |moment| {
        cluster.wait("time", || (started.elapsed() > moment).then_some(()));
    };
    thread::scope(|scope| {
        let command = ["put", "k", "w", "--command-timeout=20s"];
        let put = scope.spawn(move || cluster.etcdctl_on(follower, &command));
        wait_until(LATER_THAN_AN_ELECTION);
        // Heartbeats flow in both directions, so this breaks every connection.
        network.set(follower, leader, path(true, 1));
        network.set(leader, follower, path(false, 1));
        wait_until(LATER_THAN_AN_ELECTION + SEVERAL_HEARTBEATS);
        network.heal();
        put.join().expect("etcdctl ends").stderr
    })
}
