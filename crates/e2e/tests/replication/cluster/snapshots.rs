//! Tests for followers that lag so far behind that they need a snapshot.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::http;
use kvorum_e2e::network::{FaultInjectingProxy, LinkFaults};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_proto::etcdserverpb::{PutRequest, PutResponse};

use crate::cluster::faulty_peer::{SNAPSHOT, encode_raft_frame};
use crate::cluster::peer_port::cluster_and_member_id;

on_each_server!(
    lagging_follower_catches_up_from_snapshot,
    puts_succeed_during_snapshot_transfer
);

/// Timeout for a log line to appear.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Puts that must be acknowledged during a snapshot transfer.
const PUTS: usize = 5;

/// Keeps only a few entries in the in-memory raft log.
const SHORT_LOG: [&str; 2] = ["--snapshot-count=20", "--snapshot-catchup-entries=5"];

/// Flags for a short Raft log and a long election timeout, so that the snapshot's sender stays the same when
/// the machine stalls.
pub(super) const SHORT_LOG_STABLE_LEADER: [&str; 3] =
    [SHORT_LOG[0], SHORT_LOG[1], "--election-timeout=5000"];

/// Writes more entries than the in-memory raft log retains.
fn write_past_log_retention(cluster: &TestCluster, leader: usize, round: usize) {
    // etcd does not shorten its log until 30 s after sending a snapshot, and only then logs that it is sent.
    cluster.poll_until("the end of earlier snapshot transfers", || {
        let log = cluster.log_lines(leader);
        let count = |text| log.iter().filter(|line| line.contains(text)).count();
        (count("sending merged snapshot") == count("sent merged snapshot")).then_some(())
    });
    for number in 0..60 {
        cluster.etcdctl_ok_on(leader, &["put", &format!("r{round}n{number}"), "v"]);
    }
    cluster.wait_until_log_is_shorter(leader, 60);
}

/// Kills a member, lets it fall behind, and checks that it catches up from a snapshot.
pub(super) fn check_snapshot_catch_up(cluster: &mut TestCluster, member: usize, round: usize) {
    cluster.kill(member);
    let leader = cluster.wait_for_leader();
    write_past_log_retention(cluster, leader, round);
    cluster.launch(member);
    assert!(cluster.wait_for_log_line(leader, "sent database snapshot", TIMEOUT));
    cluster.wait_ready(member);
    cluster.wait_for_equal_hashes();
    let count = cluster.etcdctl_ok_on(
        member,
        &["get", "r", "--prefix", "--count-only", "--write-out=fields"],
    );
    assert!(
        count.contains(&format!("\"Count\" : {}", 60 * (round + 1))),
        "{count}"
    );
}

fn lagging_follower_catches_up_from_snapshot(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &SHORT_LOG_STABLE_LEADER) else {
        return;
    };
    let granted = cluster.etcdctl_ok(&["lease", "grant", "300"]);
    let id = granted.split_whitespace().nth(1).expect("an ID").to_owned();
    cluster.etcdctl_ok(&["put", "leased", "v", "--lease", &id]);
    let member = (cluster.wait_for_leader() + 1) % 3;
    check_snapshot_catch_up(&mut cluster, member, 0);
    let output = cluster.etcdctl_ok_on(member, &["lease", "timetolive", &id, "--keys"]);
    assert!(output.contains("attached keys([leased])"), "{output}");
    let leader = cluster.member_id_hex(cluster.wait_for_leader());
    // Metrics are updated asynchronously.
    for (name, value) in [
        (
            &*format!("etcd_network_snapshot_receive_success{{From=\"{leader}\"}}"),
            1.0,
        ),
        ("etcd_snap_db_save_total_duration_seconds_count", 1.0),
        ("etcd_server_snapshot_apply_in_progress_total", 0.0),
        ("etcd_cluster_version{cluster_version=\"3.7\"}", 1.0),
    ] {
        cluster.poll_until(name, || {
            let page = http::get(cluster.client_port(member), "/metrics").ok()?;
            (http::parse_metric_samples(&page.body).get(name) == Some(&value)).then_some(())
        });
    }
    // Counters keep working after a snapshot is installed.
    let puts = |cluster: &TestCluster| {
        let page = http::get(cluster.client_port(member), "/metrics").expect("an HTTP response");
        http::parse_metric_samples(&page.body)["etcd_mvcc_put_total"]
    };
    let before = puts(&cluster);
    cluster.etcdctl_ok_on(member, &["put", "counted", "v"]);
    cluster.poll_until("counted put", || {
        (puts(&cluster) == before + 1.0).then_some(())
    });
    // The snapshot survives a restart.
    cluster.restart(member);
    cluster.wait_for_equal_hashes();
    check_snapshot_catch_up(&mut cluster, member, 1);
    cluster.restart(member);
    cluster.wait_for_equal_hashes();
}

/// Starts a snapshot transfer as member `from`, then stalls with the connection open.
fn start_stalled_snapshot(
    cluster: &TestCluster,
    from: usize,
    (to, to_id): (usize, u64),
    term: u64,
) -> TcpStream {
    let sender = cluster.endpoint_status(from).expect("a status");
    let port = cluster.peer_port(to);
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the peer port is open");
    let head = format!(
        "POST /raft/snapshot HTTP/1.1\r\nHost: x\r\nX-Server-From: {:x}\r\nX-Server-Version: 3.7.1\r\n\
         X-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: {}\r\nContent-Length: 1000000\r\n\r\n",
        sender.member,
        cluster_and_member_id(cluster, from).0
    );
    stream
        .write_all(head.as_bytes())
        .expect("the request is sent");
    let message = encode_raft_frame(SNAPSHOT, term, sender.member, to_id);
    stream.write_all(&message).expect("the request is sent");
    let labels = format!("{{From=\"{:x}\"}}", sender.member);
    cluster.poll_until("snapshot transfer", || {
        let page = http::get(cluster.client_port(to), "/metrics").ok()?;
        let name = format!("etcd_network_snapshot_receive_inflights_total{labels}");
        (http::parse_metric_samples(&page.body).get(&name) == Some(&1.0)).then_some(())
    });
    stream
}

/// The number of snapshots that the member has received from all senders.
fn received_snapshot_count(cluster: &TestCluster, member: usize) -> f64 {
    let page = http::get(cluster.client_port(member), "/metrics").expect("an HTTP response");
    let samples = http::parse_metric_samples(&page.body);
    let per_sender = samples
        .iter()
        .filter(|(name, _)| name.starts_with("etcd_network_snapshot_receive_success{"));
    per_sender.map(|(_, count)| count).sum()
}

// A transfer from a partitioned leader must not block the next leader's snapshot, or the cluster can lose its
// quorum. Not run on official members, which receive several snapshots at once.
#[test]
fn stalled_snapshot_transfer_does_not_block_the_next() {
    let Some(mut cluster) =
        TestCluster::new_unstarted(&[ServerUnderTest::Kvorum; 3], &SHORT_LOG_STABLE_LEADER)
    else {
        return;
    };
    let network = FaultInjectingProxy::between_members(&mut cluster, 1);
    cluster.launch_all();
    // The stalled sender has an old term, then a higher term than the real leader.
    for (round, term) in [1, 1_000].into_iter().enumerate() {
        let leader = cluster.wait_for_leader();
        let (other, behind) = ((leader + 1) % 3, (leader + 2) % 3);
        let id = cluster.endpoint_status(behind).expect("a status").member;
        // A partition would only delay the appends in the leader's queue, and they can spare the snapshot.
        cluster.kill(behind);
        write_past_log_retention(&cluster, leader, round);
        network.isolate(&[behind]);
        cluster.launch(behind);
        cluster.poll_until("the member's ports", || {
            http::get(cluster.client_port(behind), "/metrics").ok()
        });
        let silent = start_stalled_snapshot(&cluster, other, (behind, id), term);
        network.heal();
        cluster.poll_until("snapshot of the leader", || {
            (received_snapshot_count(&cluster, behind) > 0.0).then_some(())
        });
        cluster.wait_ready(behind);
        cluster.wait_for_equal_hashes();
        drop(silent);
    }
}

/// The number of snapshot transfers in progress. `direction` is `send` or `receive`.
fn snapshots_in_flight(cluster: &TestCluster, member: usize, direction: &str) -> f64 {
    let page = http::get(cluster.client_port(member), "/metrics").expect("an HTTP response");
    let name = format!("etcd_network_snapshot_{direction}_inflights_total");
    let now = http::parse_metric_samples(&page.body);
    let all = now.iter().filter(|(series, _)| series.starts_with(&name));
    all.map(|(_, value)| value).sum()
}

fn put_through_member(cluster: &TestCluster, member: usize, number: usize) {
    let request = PutRequest {
        key: format!("meanwhile{number}").into(),
        value: "v".into(),
        ..PutRequest::default()
    };
    let put = async {
        let connection = RawGrpcConnection::open(cluster.client_port(member)).await?;
        let written = connection.call("etcdserverpb.KV/Put", &request).await;
        written.map(|_: PutResponse| ())
    };
    block_on(put).expect("the put succeeds");
}

/// A slow link makes the snapshot transfer take seconds.
fn puts_succeed_during_snapshot_transfer(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::new_unstarted(&[subject; 3], &SHORT_LOG_STABLE_LEADER)
    else {
        return;
    };
    let network = FaultInjectingProxy::between_members(&mut cluster, 1);
    cluster.launch_all();
    let leader = cluster.wait_for_leader();
    let member = (leader + 1) % 3;
    let others = [(member + 1) % 3, (member + 2) % 3];
    let slow_link = LinkFaults {
        delay: Duration::from_secs(2),
        ..LinkFaults::default()
    };
    for other in others {
        network.set_link_faults(other, member, slow_link);
    }
    // A put counts only if a transfer was in flight both before and after it.
    let mut number = 0;
    let mut during = 0;
    let mut round = 0;
    while during < PUTS {
        cluster.kill(member);
        write_past_log_retention(&cluster, leader, round);
        cluster.launch(member);
        let sent = || others.map(|other| snapshots_in_flight(&cluster, other, "send"));
        cluster.poll_until("snapshot transfer", || (sent() != [0.0; 2]).then_some(()));
        while during < PUTS && sent() != [0.0; 2] {
            put_through_member(&cluster, others[number % 2], number);
            number += 1;
            during += usize::from(sent() != [0.0; 2]);
        }
        round += 1;
    }
    network.heal();
    cluster.wait_ready(member);
    cluster.wait_for_equal_hashes();
    cluster.poll_until("the sender's log line", || {
        let mut lines = others.iter().flat_map(|&other| cluster.log_lines(other));
        lines.find(|line| line.contains("sent database snapshot"))
    });
    assert_eq!(snapshots_in_flight(&cluster, member, "receive"), 0.0);
}

/// The lagging member may write a checkpoint while it receives the snapshot. The two must not share a
/// temporary manifest file.
#[test]
fn snapshots_interoperate_with_official_members() {
    use ServerUnderTest::{Kvorum, Official371};
    let Some(mut cluster) =
        TestCluster::start(&[Official371, Kvorum, Kvorum], &SHORT_LOG_STABLE_LEADER)
    else {
        return;
    };
    // Send a snapshot from Kvorum to the official member, then in reverse.
    for (round, (leader, follower)) in [(1, 0), (0, 2)].into_iter().enumerate() {
        cluster.move_leader_to(leader);
        check_snapshot_catch_up(&mut cluster, follower, round);
        cluster.restart(follower);
        cluster.wait_for_equal_hashes();
    }
}

/// The first transfer is interrupted. The second snapshot includes the receiver's own publish entry, which
/// therefore gets no response. The receiver must propose it again instead of waiting for the timeout, and has
/// nothing to warn of.
#[test]
fn interrupted_snapshot_is_resent_and_receiver_starts_promptly() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[ServerUnderTest::Kvorum; 3], &SHORT_LOG)
    else {
        return;
    };
    let network = FaultInjectingProxy::between_members(&mut cluster, 1);
    cluster.launch_all();
    let leader = cluster.wait_for_leader();
    let member = (leader + 1) % 3;
    let others = [leader, (leader + 2) % 3];
    cluster.kill(member);
    write_past_log_retention(&cluster, leader, 0);
    let slow_link = LinkFaults {
        delay: Duration::from_secs(1),
        ..LinkFaults::default()
    };
    for other in others {
        network.set_link_faults(other, member, slow_link);
    }
    // Raises the request timeout to 105 s, which the test never legitimately reaches.
    cluster.add_flags(member, &["--election-timeout=50000"]);
    cluster.launch(member);
    let sent = || others.map(|other| snapshots_in_flight(&cluster, other, "send"));
    cluster.poll_until("snapshot transfer", || (sent() != [0.0; 2]).then_some(()));
    network.reset_all_connections();
    network.heal();
    cluster.wait_ready(member);
    let log = cluster.log_lines(member);
    for warning in ["\"request timed out\"", "their outcome is unknown"] {
        assert_eq!(log.iter().find(|line| line.contains(warning)), None);
    }
    cluster.wait_for_equal_hashes();
    let sent_files = |other: &usize| {
        let log = cluster.log_lines(*other);
        let mut sent = log
            .iter()
            .filter(|line| line.contains("sent database snapshot"));
        sent.any(|line| line.contains("\"form\":\"files\""))
    };
    assert!(others.iter().any(sent_files), "no files were sent");
    cluster.restart(member);
    cluster.wait_for_equal_hashes();
}
