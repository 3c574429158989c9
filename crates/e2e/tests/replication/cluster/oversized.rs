//! Tests that members survive oversized length prefixes in peer streams, posted messages and snapshot
//! headers, and frames that announce the maximum length but are truncated.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::warnings::{self, causes};

use crate::cluster::peer_port::{cluster_and_member_id, read_http_response, send_http_request};

on_each_server!(oversized_frames_do_not_crash_members);

/// Size limits of a stream message and of the message that precedes a snapshot.
const MESSAGE_BYTES_MAX: u64 = 512 << 20;
const HEAD_BYTES_MAX: u64 = 64 << 20;
/// Allowed growth of a member's peak memory. Less than the announced size of one frame.
const MEMORY_KIB_MAX: u64 = 128 << 10;

fn peak_memory_kib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the process is running");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let number = line.and_then(|line| line.split_whitespace().next());
    number.and_then(|it| it.parse().ok()).expect("a number")
}

fn length_prefix(bytes: u64) -> Vec<u8> {
    bytes.to_be_bytes().to_vec()
}

fn oversized_message_frames() -> Vec<Vec<u8>> {
    vec![
        length_prefix(u64::MAX),
        length_prefix(1 << 40),
        length_prefix(MESSAGE_BYTES_MAX + 1),
        [length_prefix(MESSAGE_BYTES_MAX).as_slice(), b"abc"].concat(),
    ]
}

/// Official members trust any length on the append stream and crash allocating it, so they only get a link
/// heartbeat.
fn oversized_append_frames(subject: ServerUnderTest) -> Vec<Vec<u8>> {
    if subject != ServerUnderTest::Kvorum {
        return vec![vec![0]];
    }
    let whole = oversized_message_frames()
        .into_iter()
        .map(|it| [&[2][..], &it].concat());
    let entries = |count, rest: &[u8]| [&[1][..], &length_prefix(count), rest].concat();
    let short = [
        entries(u64::MAX, b""),
        entries(1, &length_prefix(u64::MAX)),
        entries(1, &length_prefix(MESSAGE_BYTES_MAX + 1)),
        entries(
            1,
            &[length_prefix(MESSAGE_BYTES_MAX).as_slice(), b"abc"].concat(),
        ),
        entries(1 << 20, b"abc"),
    ];
    whole.chain(short).collect()
}

/// A fake peer that serves oversized frames on its streams. Dropping it frees the port.
struct OversizedFramePeer {
    port: u16,
    state: Arc<OversizedFramePeerState>,
    thread: Option<JoinHandle<()>>,
}

struct OversizedFramePeerState {
    messages: Vec<Vec<u8>>,
    appends: Vec<Vec<u8>>,
    /// Number of frames sent on the message stream and on the append stream.
    frames_sent: [AtomicUsize; 2],
    is_stopped: AtomicBool,
}

impl OversizedFramePeer {
    fn listen(port: u16, subject: ServerUnderTest) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
        let state = Arc::new(OversizedFramePeerState {
            messages: oversized_message_frames(),
            appends: oversized_append_frames(subject),
            frames_sent: [const { AtomicUsize::new(0) }; 2],
            is_stopped: AtomicBool::new(false),
        });
        let thread_state = Arc::clone(&state);
        let thread = thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                if thread_state.is_stopped.load(Ordering::Relaxed) {
                    break;
                }
                // The member may disconnect at any time.
                let _ = thread_state.respond_with_next_frame(stream);
            }
        });
        Self {
            port,
            state,
            thread: Some(thread),
        }
    }

    fn has_sent_every_frame(&self, times: usize) -> bool {
        let sent = |kind: usize| self.state.frames_sent[kind].load(Ordering::Relaxed);
        sent(0) >= times * self.state.messages.len() && sent(1) >= times * self.state.appends.len()
    }
}

impl OversizedFramePeerState {
    fn respond_with_next_frame(&self, mut stream: TcpStream) -> std::io::Result<()> {
        stream.set_read_timeout(Some(Duration::from_secs(10)))?;
        let mut head = [0; 4096];
        let length = stream.read(&mut head)?;
        let head = String::from_utf8_lossy(&head[..length]).into_owned();
        let next = |kind: usize, frames: &[Vec<u8>]| {
            let index = self.frames_sent[kind].fetch_add(1, Ordering::Relaxed);
            frames[index % frames.len()].clone()
        };
        let body = if head.starts_with("GET /raft/stream/message/") {
            next(0, &self.messages)
        } else if head.starts_with("GET /raft/stream/msgapp/") {
            next(1, &self.appends)
        } else {
            Vec::new()
        };
        stream.write_all(
            b"HTTP/1.1 200 OK\r\nX-Server-Version: 3.7.1\r\nX-Min-Cluster-Version: 3.0.0\r\n\r\n",
        )?;
        stream.write_all(&body)
    }
}

impl Drop for OversizedFramePeer {
    fn drop(&mut self) {
        self.state.is_stopped.store(true, Ordering::Relaxed);
        // Connect once to unblock `accept`, so that the listener thread sees the stop flag.
        let _ = TcpStream::connect(("127.0.0.1", self.port));
        if let Some(thread) = self.thread.take() {
            thread.join().expect("the thread does not panic");
        }
    }
}

/// Posts a Raft message that is shorter than its announced length. Returns the response's status and body.
fn post_truncated_message(port: u16, headers: &[(&str, &str)], announced: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the peer port is open");
    let limit = Some(Duration::from_secs(60));
    stream.set_read_timeout(limit).expect("the timeout is set");
    let mut head = "POST /raft HTTP/1.1\r\nHost: x\r\nConnection: close\r\n".to_owned();
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    head.push_str(announced);
    stream
        .write_all(head.as_bytes())
        .expect("the request is sent");
    stream
        .shutdown(Shutdown::Write)
        .expect("the stream is open");
    read_http_response(&mut stream)
}

/// Asserts that oversized peer requests are rejected with etcd's error messages.
fn check_oversized_posts_are_rejected(
    cluster: &TestCluster,
    subject: ServerUnderTest,
    member: usize,
) {
    let (cluster_id, _) = cluster_and_member_id(cluster, member);
    let port = cluster.peer_port(member);
    let headers = [
        ("X-Server-Version", "3.7.1"),
        ("X-Min-Cluster-Version", "3.0.0"),
        ("X-Etcd-Cluster-ID", cluster_id.as_str()),
    ];
    for announced in [
        "Content-Length: 1099511627776\r\n\r\nabc",
        "Transfer-Encoding: chunked\r\n\r\nfffffffffffffff\r\nabc",
    ] {
        let response = post_truncated_message(port, &headers, announced);
        let expected = (400, "error reading raft message".to_owned());
        assert_eq!(response, expected, "{announced}");
    }
    let too_long = "failed to decode raft message (rafthttp: error limit exceeded)";
    let missing = "failed to decode raft message (unexpected EOF)";
    let check_snapshot = |path: &str, bytes: u64, expected: &str| {
        let body = [length_prefix(bytes).as_slice(), b"abc"].concat();
        let response = send_http_request(port, "POST", path, &headers, &body);
        assert_eq!(response, (400, expected.to_owned()), "{path}: {bytes}");
    };
    let paths = ["/raft/snapshot", "/kvorum/snapshot"];
    let official = subject != ServerUnderTest::Kvorum;
    for path in &paths[..if official { 1 } else { 2 }] {
        check_snapshot(path, u64::MAX, too_long);
        check_snapshot(path, HEAD_BYTES_MAX + 1, too_long);
        check_snapshot(path, HEAD_BYTES_MAX, missing);
    }
}

fn oversized_frames_do_not_crash_members(subject: ServerUnderTest) {
    warnings::allow(causes::BAD_RAFT_MESSAGE);
    let Some(mut cluster) = TestCluster::start(&[subject; 3], &[]) else {
        return;
    };
    cluster.put("k", "v");
    let before = [0, 1].map(|member| peak_memory_kib(cluster.pid(member)));
    for member in 0..3 {
        check_oversized_posts_are_rejected(&cluster, subject, member);
    }
    cluster.put("after", "requests");

    // Replace the third member with the fake peer. The other two request streams from it.
    cluster.kill(2);
    let fake_peer = OversizedFramePeer::listen(cluster.peer_port(2), subject);
    cluster.poll_until("all frames sent", || {
        cluster.put("beside", "streams");
        fake_peer.has_sent_every_frame(4).then_some(())
    });
    drop(fake_peer);
    for (member, before) in before.into_iter().enumerate() {
        let growth = peak_memory_kib(cluster.pid(member)) - before;
        eprintln!("{subject:?}: peak memory of member {member} grew by {growth} KiB");
        // Memory growth is bounded only for Kvorum: official members allocate a frame's announced length.
        let bounded = growth < MEMORY_KIB_MAX || subject != ServerUnderTest::Kvorum;
        assert!(
            bounded,
            "peak memory of member {member} grew by {growth} KiB"
        );
    }
    cluster.launch(2);
    cluster.wait_ready(2);
    cluster.put("after", "streams");
    cluster.wait_for_equal_hashes();
    assert_eq!(cluster.endpoints().len(), 3);
    let health = cluster.etcdctl_ok(&["endpoint", "health"]);
    assert!(!health.contains("unhealthy"), "{health}");
}
