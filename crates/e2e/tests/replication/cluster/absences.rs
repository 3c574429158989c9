//! Members that were away while the membership changed, and must answer peers of which they have not heard.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371};
use kvorum_e2e::warnings::{self, causes};
use kvorum_e2e::{http, on_each_server};
use kvorum_proto::raftpb::{Message, MessageType};
use prost::Message as _;

use super::peer_port::{cluster_and_member_id, send_http_request};

on_each_server!(
    returning_member_follows_leader_that_joined_meanwhile,
    majority_with_unknown_member_elects_a_leader,
    late_founder_follows_leader_that_joined_meanwhile
);

/// The checks would only add five seconds to each change.
const UNCHECKED: &str = "--strict-reconfig-check=false";

fn start_new_member(
    cluster: &mut TestCluster,
    subject: ServerUnderTest,
    is_learner: bool,
) -> Option<usize> {
    // A newcomer refuses a cluster without a version, and until it has joined there may be no quorum to set one.
    cluster.poll_until("a cluster version", || {
        let page = |it| http::get(cluster.client_port(it), "/version").ok();
        ((0..cluster.size()).filter_map(page)).find(|it| it.body.contains(r#""etcdcluster":"3."#))
    });
    let member = cluster.add_member(subject, is_learner)?;
    cluster.restart(member);
    Some(member)
}

/// A member is ready once it has applied its own name, which takes a leader's entries and an answer to them.
fn expect_return_under(cluster: &mut TestCluster, absent: usize, leader: usize) {
    cluster.put("k", "missed");
    cluster.move_leader_to(leader);
    cluster.restart(absent);
    cluster.poll_until("the missed write", || {
        let read = cluster.etcdctl_on(absent, &["get", "k", "--consistency=s"]);
        read.stdout.contains("missed").then_some(())
    });
}

fn returning_member_follows_leader_that_joined_meanwhile(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &[UNCHECKED]) else {
        return;
    };
    cluster.kill(0);
    // For Kvorum, the case beside an official member.
    if let Some(newcomer) = start_new_member(&mut cluster, Official371, false) {
        expect_return_under(&mut cluster, 0, newcomer);
    }
}

fn late_founder_follows_leader_that_joined_meanwhile(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::new_unstarted(&[subject; 3], &[UNCHECKED]) else {
        return;
    };
    cluster.launch(1);
    cluster.restart(2);
    if let Some(newcomer) = start_new_member(&mut cluster, subject, false) {
        expect_return_under(&mut cluster, 0, newcomer);
    }
}

#[test]
fn returning_learner_gets_a_snapshot_from_leader_that_joined_meanwhile() {
    let short_log = [
        UNCHECKED,
        "--snapshot-count=2",
        "--snapshot-catchup-entries=2",
    ];
    let Some(mut cluster) = TestCluster::start(&[Kvorum], &short_log) else {
        return;
    };
    let learner = start_new_member(&mut cluster, Kvorum, true).expect("Kvorum is built");
    cluster.kill(learner);
    let newcomer = start_new_member(&mut cluster, Kvorum, false).expect("Kvorum is built");
    for _ in 0..5 {
        cluster.put("k", "v");
    }
    expect_return_under(&mut cluster, learner, newcomer);
    let log = cluster.log_lines(newcomer).join("\n");
    assert!(log.contains("sending database snapshot"), "{log}");
}

fn majority_with_unknown_member_elects_a_leader(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &[UNCHECKED]) else {
        return;
    };
    cluster.kill(0);
    let Some(newcomer) = start_new_member(&mut cluster, subject, false) else {
        return;
    };
    cluster.move_leader_to(newcomer);
    let removed = cluster.member_id_hex(2);
    cluster.etcdctl_ok_on(newcomer, &["member", "remove", &removed]);
    cluster.kill(2);
    cluster.put("k", "v");
    cluster.kill(1);
    cluster.restart(0);
    cluster.put("k", "w");
}

/// Sends a heartbeat of a past term, which Raft answers, in the name of `sender`. Returns the status.
fn post_heartbeat(
    cluster: &TestCluster,
    (cluster_id, to): (&str, u64),
    sender: u64,
    urls: &str,
) -> u16 {
    let message = Message {
        r#type: Some(MessageType::MsgHeartbeat as i32),
        from: Some(sender),
        to: Some(to),
        term: Some(1),
        ..Message::default()
    };
    let sender = format!("{sender:x}");
    let headers = [
        ("X-Server-Version", "3.7.1"),
        ("X-Min-Cluster-Version", "3.0.0"),
        ("X-Etcd-Cluster-ID", cluster_id),
        ("X-Server-From", &sender),
        ("X-PeerURLs", urls),
    ];
    send_http_request(
        cluster.peer_port(0),
        "POST",
        "/raft",
        &headers,
        &message.encode_to_vec(),
    )
    .0
}

#[test]
fn unlisted_peers_are_answered_in_bounded_number_unless_removed_or_foreign() {
    warnings::allow(causes::OTHER_CLUSTER);
    let Some(cluster) = TestCluster::start(&[Kvorum], &[]) else {
        return;
    };
    let [refused, answered] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let [refused_url, answered_url] =
        [&refused, &answered].map(|it| format!("http://{}", it.local_addr().expect("an address")));
    let gone = format!("http://127.0.0.1:{}", kvorum_e2e::server::free_port());
    let added = cluster.etcdctl_ok(&["member", "add", "x", "--learner", "--peer-urls", &gone]);
    let removed = added.split_whitespace().nth(1).expect("an ID");
    cluster.etcdctl_ok(&["member", "remove", removed]);
    let (cluster_id, own) = cluster_and_member_id(&cluster, 0);
    let [own, removed] = [&own, removed].map(|id| u64::from_str_radix(id, 16).expect("hex"));

    assert_eq!(
        post_heartbeat(&cluster, (&cluster_id, own), removed, &refused_url),
        403
    );
    assert_eq!(post_heartbeat(&cluster, ("f00", own), 7, &refused_url), 412);
    let urls = format!("not a URL,{answered_url}");
    for sender in 100..140 {
        assert_eq!(
            post_heartbeat(&cluster, (&cluster_id, own), sender, &urls),
            204
        );
    }
    answered.set_nonblocking(true).expect("a socket");
    cluster.poll_until("an answer", || {
        let (answer, _) = answered.accept().ok()?;
        let line = BufReader::new(answer).lines().next()?.ok()?;
        (line == "POST /raft HTTP/1.1").then_some(())
    });
    refused.set_nonblocking(true).expect("a socket");
    assert!(refused.accept().is_err());
    let page = http::get(cluster.client_port(0), "/metrics")
        .expect("a page")
        .body;
    let links = page.matches("\netcd_network_active_peers{").count();
    assert_eq!(
        links,
        16 + 1,
        "the removed member keeps its series:\n{page}"
    );
}
