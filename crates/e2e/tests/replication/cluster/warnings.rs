//! Shows with real members that an unexplained warning fails a test.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::warnings;
use kvorum_proto::raftpb;
use prost::Message as _;

use super::peer_port::{cluster_and_member_id, send_http_request};

const REFUSAL: &str = "invalid raft message from peer refused";
const LIMIT: Duration = Duration::from_secs(60);

fn assert_fails_with(warning: &str, action: impl FnOnce()) {
    let panic = catch_unwind(AssertUnwindSafe(action)).expect_err("the warning went unnoticed");
    let text = panic.downcast_ref::<String>().expect("it has a message");
    assert!(
        text.starts_with("unexplained warning") && text.contains(warning),
        "{text}"
    );
}

/// Sends a member an append from the other one, whose entry does not follow its index.
fn send_append_with_a_gap(cluster: &TestCluster, to: usize) {
    let (cluster_id, _) = cluster_and_member_id(cluster, to);
    let id = |index| u64::from_str_radix(&cluster.member_id_hex(index), 16).ok();
    let append = raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgApp as i32),
        from: id(1 - to),
        to: id(to),
        term: Some(1),
        log_term: Some(1),
        index: Some(1),
        entries: vec![raftpb::Entry {
            term: Some(1),
            index: Some(3),
            ..raftpb::Entry::default()
        }],
        ..raftpb::Message::default()
    };
    let headers = [
        ("X-Server-Version", "3.7.1"),
        ("X-Min-Cluster-Version", "3.0.0"),
        ("X-Etcd-Cluster-ID", cluster_id.as_str()),
    ];
    let port = cluster.peer_port(to);
    send_http_request(port, "POST", "/raft", &headers, &append.encode_to_vec());
    assert!(cluster.wait_for_log_line(to, REFUSAL, LIMIT));
}

#[test]
fn refused_append_fails_the_test_unless_the_sender_is_known_to_be_faulty() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum; 2], &[]) else {
        return;
    };
    send_append_with_a_gap(&cluster, 0);
    // This explains only the refusals that follow.
    warnings::allow(&["invalid raft message from peer refused*raft entries are out of order"]);
    send_append_with_a_gap(&cluster, 1);
    assert_fails_with(REFUSAL, || cluster.kill(0));
}

#[test]
fn warning_fails_the_test_in_either_log_format() {
    for format in ["--log-format=json", "--log-format=console"] {
        let Some(mut server) = SingleMemberServer::new_unstarted(Kvorum, &[format]) else {
            return;
        };
        server.set_variable("ETCD_NO_SUCH_SETTING", "1");
        server.launch();
        server.wait_ready();
        assert_fails_with("unrecognized environment variable", || {
            server.terminate();
        });
    }
}
