//! Tests that a cluster tolerates a fake peer that sends oversized frames, garbage, and messages with the
//! wrong sender or recipient.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::warnings::{self, causes};

on_each_server!(cluster_tolerates_peer_sending_invalid_frames);

/// The IDs of the two real members, once known, and the number of frames sent.
#[derive(Default)]
struct FakePeerState {
    members: [AtomicU64; 2],
    frames_sent: AtomicUsize,
}

/// Types of raft messages.
const HEARTBEAT: u8 = 8;
pub(crate) const SNAPSHOT: u8 = 7;

/// Encodes a minimal raft message with a length prefix.
pub(crate) fn encode_raft_frame(kind: u8, term: u64, from: u64, to: u64) -> Vec<u8> {
    let mut body = vec![0x08, kind];
    for (tag, value) in [(0x10, to), (0x18, from), (0x20, term)] {
        body.push(tag);
        encode_varint(value, &mut body);
    }
    if kind == SNAPSHOT {
        // Snapshot metadata: index 1, term 1.
        body.extend([0x4a, 6, 0x12, 4, 0x10, 1, 0x18, 1]);
    }
    let mut frame = (body.len() as u64).to_be_bytes().to_vec();
    frame.extend(body);
    frame
}

fn encode_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Cycles through the kinds of invalid frames.
fn nth_invalid_frame(state: &FakePeerState, index: usize) -> Vec<u8> {
    let [first, second] = state
        .members
        .each_ref()
        .map(|id| id.load(Ordering::Relaxed));
    match index % 7 {
        // Frames with an oversized length prefix.
        0 => u64::MAX.to_be_bytes().to_vec(),
        1 => [(1_u64 << 40).to_be_bytes().as_slice(), b"abc"].concat(),
        // A frame with invalid protobuf.
        2 => [5_u64.to_be_bytes().as_slice(), b"\xff\xff\xff\xff\xff"].concat(),
        // Wrong sender, unknown sender, wrong recipient.
        3 => encode_raft_frame(HEARTBEAT, 1, first, second),
        4 => encode_raft_frame(HEARTBEAT, 1, 77, first),
        5 => encode_raft_frame(HEARTBEAT, 1, first, 78),
        _ => b"\0\0\0".to_vec(),
    }
}

fn respond_with_invalid_data(mut stream: TcpStream, state: &FakePeerState) -> std::io::Result<()> {
    let mut head = [0; 4096];
    let length = stream.read(&mut head)?;
    let head = String::from_utf8_lossy(&head[..length]).into_owned();
    let body = if head.starts_with("GET /raft/stream/") {
        nth_invalid_frame(state, state.frames_sent.fetch_add(1, Ordering::Relaxed))
    } else if head.starts_with("GET /version") {
        br#"{"etcdserver":"99.0.0","etcdcluster":"99.0.0"}"#.to_vec()
    } else {
        b"[{\"id\":1".to_vec()
    };
    stream.write_all(
        b"HTTP/1.1 200 OK\r\nX-Server-Version: 3.7.1\r\nX-Min-Cluster-Version: 3.0.0\r\n\r\n",
    )?;
    stream.write_all(&body)
}

fn cluster_tolerates_peer_sending_invalid_frames(subject: ServerUnderTest) {
    warnings::allow(causes::BAD_RAFT_MESSAGE);
    warnings::allow(&["request sent was ignored by remote peer"]);
    let Some(mut cluster) = TestCluster::new_unstarted(&[subject; 3], &[]) else {
        return;
    };
    let state = Arc::new(FakePeerState::default());
    let listener =
        TcpListener::bind(("127.0.0.1", cluster.peer_port(2))).expect("the port is free");
    let peer_state = Arc::clone(&state);
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            // The member may disconnect at any time.
            let _ = respond_with_invalid_data(stream, &peer_state);
        }
    });
    for member_index in 0..2 {
        cluster.launch(member_index);
    }
    for (member_index, id) in state.members[..2].iter().enumerate() {
        cluster.wait_ready(member_index);
        let member = cluster
            .endpoint_status(member_index)
            .expect("the member reports its status")
            .member;
        id.store(member, Ordering::Relaxed);
    }
    let from = state.frames_sent.load(Ordering::Relaxed);
    cluster.poll_until("delivery of all invalid frames", || {
        cluster.put("k", "v");
        (state.frames_sent.load(Ordering::Relaxed) >= from + 28).then_some(())
    });
    cluster.wait_for_equal_hashes();
    assert_eq!(cluster.endpoints().len(), 2);
    let health = cluster.etcdctl_ok(&["endpoint", "health"]);
    assert!(!health.contains("unhealthy"), "{health}");
}

#[test]
fn moved_peer_is_not_dialed_for_each_message() {
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Kvorum; 2], &[]) else {
        return;
    };
    let old_port = cluster.peer_port(1);
    cluster.kill(1);
    cluster.change_peer_port(1);
    let listener = TcpListener::bind(("127.0.0.1", old_port)).unwrap();
    let dials = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&dials);
    thread::spawn(move || {
        for _ in listener.incoming() {
            counter.fetch_add(1, Ordering::Relaxed);
        }
    });
    cluster.launch(1);
    cluster.wait_ready(1);
    cluster.put("ready", "yes");
    let (started, before) = (Instant::now(), dials.load(Ordering::Relaxed));
    block_on(async {
        let member = RawGrpcConnection::open(cluster.client_port(0))
            .await
            .unwrap();
        for _ in 0..200 {
            member.put_value_of_size("key", 1).await.unwrap();
        }
    });
    let dials = dials.load(Ordering::Relaxed) - before;
    assert!(dials < 20 + 10 * started.elapsed().as_secs(), "{dials}");
}
