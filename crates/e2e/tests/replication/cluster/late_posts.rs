//! A Raft message that is posted during an outage can fail after the peer has reconnected.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest;

use crate::cluster::peer_port::{cluster_and_member_id, read_http_response};

fn first_line(connection: &TcpStream) -> String {
    let mut lines = BufReader::new(connection).lines();
    lines.next().and_then(Result::ok).unwrap_or_default()
}

/// Guards against a lasting `cut-link` finding, and against changes of membership that are refused as unhealthy.
#[test]
fn post_that_fails_after_the_stream_is_back_leaves_the_peer_active() {
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Kvorum; 2], &[]) else {
        return;
    };
    let (cluster_id, survivor) = cluster_and_member_id(&cluster, 0);
    let absent = cluster.member_id_hex(1);
    cluster.kill(1);
    let listener = TcpListener::bind(("127.0.0.1", cluster.peer_port(1))).unwrap();
    // Closing these would make the peer inactive for a good reason.
    let mut unanswered = Vec::new();
    let mut post = loop {
        let (connection, _) = listener.accept().unwrap();
        if first_line(&connection).starts_with("POST /raft ") {
            break connection;
        }
        unanswered.push(connection);
    };

    let mut stream = TcpStream::connect(("127.0.0.1", cluster.peer_port(0))).unwrap();
    let request = format!(
        "GET /raft/stream/message/{absent} HTTP/1.1\r\nHost: x\r\nX-Etcd-Cluster-ID: {cluster_id}\r\n\
         X-Server-Version: 3.7.1\r\nX-Min-Cluster-Version: 3.0.0\r\nX-Raft-To: {survivor}\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).unwrap();
    assert_eq!(first_line(&stream), "HTTP/1.1 200 OK");

    let failure = b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 8\r\n\r\nold post";
    post.write_all(failure).unwrap();
    // The member closes the connection once it has handled the failure.
    read_http_response(&mut post);
    cluster.terminate(0);
    let log = cluster.log_lines(0).join("\n");
    assert!(log.contains("peer became active"), "{log}");
    assert!(!log.contains("old post"), "{log}");
}
