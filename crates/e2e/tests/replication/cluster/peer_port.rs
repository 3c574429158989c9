//! Tests for the peer port: responses, error messages and handling of invalid input.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::warnings::{self, causes};
use kvorum_proto::raftpb;
use prost::Message as _;

on_each_server!(
    invalid_peer_requests_get_etcd_error_messages,
    garbage_on_peer_port_does_not_crash_members,
    peer_connections_appear_in_metrics
);

/// Sends one request on a new connection. Returns the status and body.
pub(crate) fn send_http_request(
    port: u16,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> (u16, String) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the peer port is open");
    let limit = Some(Duration::from_secs(60));
    stream.set_read_timeout(limit).expect("the timeout is set");
    let mut head = format!("{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n");
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    head.push_str(&format!("Content-Length: {}\r\n\r\n", body.len()));
    stream
        .write_all(head.as_bytes())
        .expect("the request is sent");
    // The server may reject the request before reading the whole body.
    let _ = stream.write_all(body);
    // After responding, official members may keep the connection for 5 s unless the client closes its side.
    let _ = stream.peek(&mut [0]);
    let _ = stream.shutdown(Shutdown::Write);
    read_http_response(&mut stream)
}

/// Reads until the connection closes. Returns the status and body.
pub(crate) fn read_http_response(stream: &mut TcpStream) -> (u16, String) {
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response);
    let response = String::from_utf8_lossy(&response).into_owned();
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    // Official members send some responses as a single HTTP chunk.
    let body = match body.split_once("\r\n") {
        Some((_, rest)) if head.contains("chunked") => rest.trim_end_matches("0\r\n\r\n"),
        _ => body,
    };
    let status = head.split(' ').nth(1).and_then(|it| it.parse().ok());
    (status.unwrap_or(0), body.trim().to_owned())
}

/// Returns the cluster ID and member ID in hex, as in peer headers.
pub(crate) fn cluster_and_member_id(cluster: &TestCluster, member: usize) -> (String, String) {
    let output = cluster.etcdctl_ok_on(member, &["endpoint", "status", "-w", "json"]);
    let parsed: serde_json::Value = serde_json::from_str(&output).expect("JSON");
    let header = &parsed[0]["Status"]["header"];
    let hex = |name: &str| format!("{:x}", header[name].as_u64().expect("an ID"));
    (hex("cluster_id"), hex("member_id"))
}

fn invalid_peer_requests_get_etcd_error_messages(subject: ServerUnderTest) {
    warnings::allow(causes::MEMBERSHIP_CHANGE);
    warnings::allow(causes::OTHER_CLUSTER);
    let Some(cluster) = TestCluster::start(&[subject; 2], &[]) else {
        return;
    };
    let (cluster_id, own) = cluster_and_member_id(&cluster, 0);
    let (_, other) = cluster_and_member_id(&cluster, 1);
    let port = cluster.peer_port(0);
    let version = ("X-Server-Version", "3.7.1");
    let min_version = ("X-Min-Cluster-Version", "3.0.0");
    let cluster_header = ("X-Etcd-Cluster-ID", cluster_id.as_str());
    let good = [
        version,
        min_version,
        cluster_header,
        ("X-Raft-To", own.as_str()),
    ];
    let streams = "/raft/stream/message";
    let check = |method: &str,
                 path: &str,
                 headers: &[(&str, &str)],
                 body: &[u8],
                 status: u16,
                 text: &str| {
        let response = send_http_request(port, method, path, headers, body);
        assert_eq!(
            response,
            (status, text.to_owned()),
            "{method} {path} {headers:?}"
        );
    };
    let from_other = format!("{streams}/{other}");
    check("POST", &from_other, &good, b"", 405, "Method Not Allowed");
    check(
        "GET",
        &from_other,
        &[cluster_header],
        b"",
        412,
        "incompatible version",
    );
    check(
        "GET",
        &from_other,
        &[version, ("X-Min-Cluster-Version", "9.0.0"), cluster_header],
        b"",
        412,
        "incompatible version",
    );
    check(
        "GET",
        &from_other,
        &[("X-Server-Version", "2.3.0"), min_version, cluster_header],
        b"",
        412,
        "incompatible version",
    );
    check(
        "GET",
        &from_other,
        &[version, min_version, ("X-Etcd-Cluster-ID", "1")],
        b"",
        412,
        "cluster ID mismatch",
    );
    check(
        "GET",
        "/raft/stream/nothing/1",
        &good,
        b"",
        404,
        "invalid path",
    );
    check(
        "GET",
        &format!("{streams}/xyz"),
        &good,
        b"",
        404,
        "invalid from",
    );
    check(
        "GET",
        &format!("{streams}/1"),
        &good,
        b"",
        404,
        "error sender not found",
    );
    check(
        "GET",
        &from_other,
        &[version, min_version, cluster_header, ("X-Raft-To", "1")],
        b"",
        412,
        "to field mismatch",
    );

    check("GET", "/raft", &good, b"", 405, "Method Not Allowed");
    check(
        "POST",
        "/raft",
        &[version, min_version, ("X-Etcd-Cluster-ID", "1")],
        b"",
        412,
        "cluster ID mismatch",
    );
    check(
        "POST",
        "/raft",
        &good,
        b"\xff\xff",
        400,
        "error unmarshalling raft message",
    );
    // An encoded raft message addressed to member 1.
    let stray = [0x08, 0x08, 0x10, 0x01, 0x18, 0x02];
    check(
        "POST",
        "/raft",
        &good,
        &stray,
        500,
        "error processing raft message",
    );

    check(
        "POST",
        "/members/promote/x",
        &[],
        b"",
        404,
        "member x not found in cluster",
    );
    check(
        "POST",
        "/leases",
        &[],
        b"\xff",
        400,
        "error unmarshalling request",
    );
    check("GET", "/leases", &[], b"", 405, "Method Not Allowed");
    check("GET", "/health", &[], b"", 404, "404 page not found");
    check("GET", "/downgrade/enabled", &[], b"", 200, "false");
    let (status, members) = send_http_request(port, "GET", "/members", &[], b"");
    let parsed: serde_json::Value = serde_json::from_str(&members).expect("JSON");
    assert_eq!((status, parsed.as_array().map(Vec::len)), (200, Some(2)));
    let (status, probed) = send_http_request(port, "GET", "/raft/probing", &[], b"");
    assert!(
        status == 200 && probed.starts_with("{\"OK\":true,\"Now\":"),
        "{probed}"
    );
    cluster.etcdctl_ok(&["put", "k", "v"]);
}

fn garbage_on_peer_port_does_not_crash_members(subject: ServerUnderTest) {
    warnings::allow(causes::BAD_HANDSHAKE);
    warnings::allow(causes::BAD_RAFT_MESSAGE);
    let Some(cluster) = TestCluster::start(&[subject; 3], &[]) else {
        return;
    };
    let (cluster_id, own) = cluster_and_member_id(&cluster, 0);
    let own = u64::from_str_radix(&own, 16).expect("an ID");
    let (_, other) = cluster_and_member_id(&cluster, 1);
    let other = u64::from_str_radix(&other, 16).expect("an ID");
    let port = cluster.peer_port(0);
    let headers = [
        ("X-Server-Version", "3.7.1"),
        ("X-Min-Cluster-Version", "3.0.0"),
        ("X-Etcd-Cluster-ID", cluster_id.as_str()),
    ];
    // Send known and unknown message types from valid and invalid senders, with extreme indexes. Terms stay
    // low because official members step down on a higher term.
    for kind in (0..30).filter(|kind| subject == ServerUnderTest::Kvorum || *kind < 3) {
        for from in [other, 0, 77] {
            for index in [0, u64::MAX >> 1] {
                let mut body = Vec::new();
                for (field, value) in [
                    (1, kind),
                    (2, own),
                    (3, from),
                    (4, 1),
                    (5, 1),
                    (6, index),
                    (8, index),
                ] {
                    body.push(field << 3);
                    encode_varint(value, &mut body);
                }
                send_http_request(port, "POST", "/raft", &headers, &body);
            }
        }
    }
    for raw in [
        &b"\0\0\0\0"[..],
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04",
        b"GET",
    ] {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the peer port is open");
        let _ = stream.write_all(raw);
    }
    cluster.put("k", "v");
    cluster.wait_for_equal_hashes();
    assert_eq!(cluster.endpoints().len(), 3);
    let health = cluster.etcdctl_ok(&["endpoint", "health"]);
    assert!(!health.contains("unhealthy"), "{health}");
}

/// Returns the HTTP headers and raft message of a snapshot transfer, without the data.
pub(super) fn snapshot_request_prefix(from: u64, to: u64, cluster: &str, term: u64) -> Vec<u8> {
    let message = raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgSnap as i32),
        from: Some(from),
        to: Some(to),
        term: Some(term),
        snapshot: Some(raftpb::Snapshot {
            metadata: Some(raftpb::SnapshotMetadata {
                index: Some(1_000),
                term: Some(term),
                ..raftpb::SnapshotMetadata::default()
            }),
            ..raftpb::Snapshot::default()
        }),
        ..raftpb::Message::default()
    };
    let message = message.encode_to_vec();
    let mut bytes = format!(
        "POST /raft/snapshot HTTP/1.1\r\nHost: x\r\nConnection: close\r\nX-Server-Version: 3.7.1\r\n\
         X-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: {cluster}\r\nX-Server-From: {from:x}\r\n\
         Content-Length: 1000000\r\n\r\n"
    )
    .into_bytes();
    bytes.extend((message.len() as u64).to_be_bytes());
    bytes.extend(message);
    bytes
}

/// While one snapshot is being received, another from an earlier term is rejected before it is written to
/// disk.
#[test]
fn only_one_snapshot_is_received_at_a_time() {
    let Some(cluster) = TestCluster::start(&[ServerUnderTest::Kvorum; 2], &[]) else {
        return;
    };
    let (cluster_id, own) = cluster_and_member_id(&cluster, 0);
    let (_, other) = cluster_and_member_id(&cluster, 1);
    let id = |hex: &str| u64::from_str_radix(hex, 16).expect("an ID");
    let begin = |term| {
        let bytes = snapshot_request_prefix(id(&other), id(&own), &cluster_id, term);
        let stream = TcpStream::connect(("127.0.0.1", cluster.peer_port(0)));
        let mut stream = stream.expect("the peer port is open");
        stream.write_all(&bytes).expect("the request is sent");
        stream
    };
    let wait_for = |what: &str, count: u32| {
        let line = format!("etcd_network_snapshot_receive_{what}{{From=\"{other}\"}} {count}");
        cluster.poll_until(&line, || {
            let page = kvorum_e2e::http::get(cluster.client_port(0), "/metrics");
            let body = page.expect("an HTTP response").body;
            body.lines().any(|it| it == line).then_some(())
        });
    };
    let first = begin(2);
    wait_for("inflights_total", 1);
    let mut refusal = [0; 4096];
    let mut second = begin(1);
    let limit = Some(Duration::from_secs(60));
    second.set_read_timeout(limit).expect("the timeout is set");
    let length = second.read(&mut refusal).expect("a response");
    let refusal = String::from_utf8_lossy(&refusal[..length]);
    assert!(refusal.starts_with("HTTP/1.1 500 "), "{refusal}");
    wait_for("inflights_total", 1);
    // Aborting a snapshot transfer frees its slot.
    drop((first, second));
    wait_for("failures", 1);
    wait_for("inflights_total", 0);
    let _third = begin(2);
    wait_for("inflights_total", 1);
    cluster.put("k", "v");
    cluster.wait_for_equal_hashes();
}

/// The malformed snapshots have bad magic, a newer format, truncation, an oversized chunk or a bad checksum.
#[test]
fn malformed_snapshots_are_rejected() {
    warnings::allow(&["failed to save incoming database snapshot"]);
    let Some(cluster) = TestCluster::start(&[ServerUnderTest::Kvorum; 2], &[]) else {
        return;
    };
    let (cluster_id, own) = cluster_and_member_id(&cluster, 0);
    let (_, other) = cluster_and_member_id(&cluster, 1);
    let id = |hex: &str| u64::from_str_radix(hex, 16).expect("an ID");
    let head = snapshot_request_prefix(id(&other), id(&own), &cluster_id, 2);
    let head = String::from_utf8_lossy(&head).into_owned();
    let headers_end = head.find("\r\n\r\n").expect("headers") + 4;
    let message =
        snapshot_request_prefix(id(&other), id(&own), &cluster_id, 2)[headers_end..].to_vec();
    for (snapshot, expected_error) in [
        (
            &b"what is this?"[..],
            "failed to save KV snapshot (received data is not a snapshot stream (wrong magic number))",
        ),
        (
            b"KVORUMst\xff\0\0\0",
            "(snapshot stream format 255 is newer than the supported format 1)",
        ),
        (b"KVORUMst\x01\0\0\0", "(snapshot stream is truncated)"),
        (
            b"KVORUMst\x01\0\0\0\x01\xff\xff\xff\xff\0\0\0\0",
            "(snapshot chunk or manifest of length 4294967295 exceeds the limit of 262144)",
        ),
        (
            b"KVORUMst\x01\0\0\0\x01\x01\0\0\0\0\0\0\0x",
            "(checksum is ",
        ),
    ] {
        let body = [&message[..], snapshot].concat();
        let headers = head[..headers_end]
            .replace("/raft/snapshot", "/kvorum/snapshot")
            .replace("1000000", &body.len().to_string());
        let stream = TcpStream::connect(("127.0.0.1", cluster.peer_port(0)));
        let mut stream = stream.expect("the peer port is open");
        stream
            .write_all(headers.as_bytes())
            .expect("the request is sent");
        stream.write_all(&body).expect("the request is sent");
        let mut response = String::new();
        let _ = stream.read_to_string(&mut response);
        assert!(response.starts_with("HTTP/1.1 500 "), "{response}");
        assert!(
            response.contains(expected_error),
            "{expected_error}: {response}"
        );
    }
    cluster.put("k", "v");
    cluster.wait_for_equal_hashes();
}

fn encode_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn peer_connections_appear_in_metrics(subject: ServerUnderTest) {
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &[]) else {
        return;
    };
    cluster.etcdctl_ok(&["put", "k", "v"]);
    // Followers exchange no messages, so check a follower's link to the leader.
    let leader = cluster.wait_for_leader();
    let member = (leader + 1) % 3;
    let (_, own) = cluster_and_member_id(&cluster, member);
    let (_, other) = cluster_and_member_id(&cluster, leader);
    let page = |cluster: &TestCluster| {
        let page = kvorum_e2e::http::get(cluster.client_port(member), "/metrics");
        page.expect("an HTTP response").body
    };
    let wait_for = |cluster: &TestCluster, line: &str| {
        cluster.poll_until(line, || {
            page(cluster)
                .lines()
                .any(|it| it.starts_with(line))
                .then_some(())
        });
    };
    let pair = format!("{{Local=\"{own}\",Remote=\"{other}\"}}");
    wait_for(&cluster, &format!("etcd_network_active_peers{pair} 1"));
    wait_for(&cluster, &format!("etcd_network_known_peers{pair} 1"));
    wait_for(
        &cluster,
        &format!("etcd_network_peer_sent_bytes_total{{To=\"{other}\"}}"),
    );
    wait_for(
        &cluster,
        &format!("etcd_network_peer_received_bytes_total{{From=\"{other}\"}}"),
    );
    wait_for(
        &cluster,
        &format!("etcd_network_peer_round_trip_time_seconds_count{{To=\"{other}\"}}"),
    );
    wait_for(&cluster, "etcd_server_is_learner 0");
    wait_for(&cluster, "etcd_server_learner_promote_successes 0");
    cluster.kill(leader);
    wait_for(&cluster, &format!("etcd_network_active_peers{pair} 0"));
    wait_for(
        &cluster,
        &format!("etcd_network_disconnected_peers_total{pair}"),
    );
}
