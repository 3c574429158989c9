//! Hundreds of clients stop reading. Their replies, in the member and in its sockets, stay within the memory limit.

use std::cell::Cell;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{LIMIT, RawGrpcConnection, block_on};
use kvorum_e2e::http;
use kvorum_e2e::memory_guard::anonymous_bytes;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_proto::etcdserverpb::{RangeRequest, WatchResponse};

use super::{MIB, WATCH, connect, metric, put_all, watch_prefix};

const LIMIT_BYTES: u64 = 96 * MIB;

/// Three quarters of the sockets' share of the limit.
const CROWDED_BYTES: u64 = LIMIT_BYTES / 100 * 15 / 4 * 3;

/// Twice as many are still below the usual limit of 1,024 open files.
const CLIENTS: usize = 400;

const SOCKETS: &str = "kvorum_memory_pool_bytes{pool=\"sockets\"}";

fn start() -> Option<TestCluster> {
    let limit = format!("--kvorum-memory-limit={LIMIT_BYTES}");
    TestCluster::start(&[Kvorum], &["--unsafe-no-fsync", "--enable-v2", &limit])
}

/// The output that the kernel holds for the clients of a port, also in sockets that the member has closed.
fn socket_bytes(port: u16) -> u64 {
    let table = std::fs::read_to_string("/proc/net/tcp").expect("Linux has this table");
    let local = format!(":{port:04X}");
    let queues = table.lines().filter_map(|line| {
        let fields = Vec::from_iter(line.split_whitespace());
        let (output, _) = fields[4].split_once(':')?;
        fields[1]
            .ends_with(&local)
            .then(|| u64::from_str_radix(output, 16).expect("a hexadecimal number"))
    });
    queues.sum()
}

/// Adds up what cgroup v2 charges, which this machine may not have.
#[track_caller]
fn assert_within_limit(cluster: &TestCluster) {
    let (own, sockets) = (
        anonymous_bytes(cluster.pid(0)),
        socket_bytes(cluster.client_port(0)),
    );
    assert!(
        own > 0 && own + sockets <= LIMIT_BYTES,
        "{own} bytes, and {sockets} in sockets"
    );
}

/// A stalled client is ended only once others need its memory. The kernel decides how much a socket holds, from 16 KiB
/// up, so further watchers stall until the sockets are crowded.
#[test]
fn sockets_of_stalled_watchers_count_and_are_freed() {
    let Some(cluster) = start() else { return };
    let port = cluster.client_port(0);
    block_on(async {
        let (writer, mut stalled) = (connect(&cluster, 0).await, Vec::new());
        let peak_bytes = Cell::new(0);
        loop {
            let is_first = stalled.is_empty();
            for _ in 0..if is_first { CLIENTS } else { CLIENTS / 8 } {
                let slow = RawGrpcConnection::open_and_stall_after(port, 4096);
                let (slow, request) = (slow.await.unwrap(), watch_prefix("w", 0, false));
                let mut watch = slow.open_stream(WATCH, &request).await.unwrap();
                watch.next::<WatchResponse>().await.unwrap();
                stalled.push(watch);
            }
            for _ in 0..10 {
                writer.put_value_of_size("w", 100_000).await.unwrap();
                assert_within_limit(&cluster);
            }
            cluster.poll_until("the sockets to count", || {
                assert_within_limit(&cluster);
                (metric(&cluster, 0, SOCKETS) > (4 * MIB) as f64).then_some(())
            });
            let is_any_ended = cluster.poll_until("a stalled client to be ended", || {
                assert_within_limit(&cluster);
                peak_bytes.update(|it| socket_bytes(port).max(it));
                let is_crowded = metric(&cluster, 0, SOCKETS) > CROWDED_BYTES as f64;
                let is_ended = metric(&cluster, 0, "kvorum_overload_stalled_calls_total") > 0.0;
                (is_ended || !is_crowded).then_some(is_ended)
            });
            if is_any_ended {
                break;
            }
            assert!(stalled.len() < 2 * CLIENTS, "the sockets count too little");
        }
        cluster.poll_until("stalled clients to lose their sockets", || {
            assert_within_limit(&cluster);
            (socket_bytes(port) < peak_bytes.get()).then_some(())
        });
    });
}

/// Guards against a write buffer that each WebSocket keeps, as large as its largest message.
#[test]
fn idle_websocket_watchers_stay_within_the_limit() {
    const UPGRADE: &str = "GET /v3/watch HTTP/1.1\r\nHost: m\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
        Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
    const WATCH_W: &[u8] = br#"{"create_request":{"key":"dw=="}}"#;
    let Some(cluster) = start() else { return };
    // A text frame with a mask of zeros.
    let create = [&[0x81, 0x80 | WATCH_W.len() as u8, 0, 0, 0, 0], WATCH_W].concat();
    let mut watchers = Vec::from_iter((0..CLIENTS).map(|_| {
        let mut socket = TcpStream::connect(cluster.client_address(0)).unwrap();
        socket.set_read_timeout(Some(LIMIT)).unwrap();
        for request in [UPGRADE.as_bytes(), &create] {
            socket.write_all(request).unwrap();
            assert_ne!(socket.read(&mut [0; 1024]).unwrap(), 0);
        }
        socket
    }));
    block_on(async {
        connect(&cluster, 0)
            .await
            .put_value_of_size("w", 200_000)
            .await
            .unwrap()
    });
    // Each reads most of the event, in whatever order the member has memory for them.
    std::thread::scope(|scope| {
        for socket in &mut watchers {
            scope.spawn(|| socket.read_exact(&mut vec![0; 260_000]).unwrap());
        }
    });
    assert_within_limit(&cluster);
}

/// Each of these lists is small enough to be encoded at once.
#[test]
fn unread_light_lists_stay_within_the_limit() {
    let Some(cluster) = start() else { return };
    block_on(async {
        let keys = (0..80).map(|it| format!("/{it}"));
        put_all(&connect(&cluster, 0).await, keys, 10_000, 0)
            .await
            .unwrap();
        let list = RangeRequest {
            key: "/".into(),
            range_end: "0".into(),
            ..RangeRequest::default()
        };
        let mut stalled = Vec::new();
        for _ in 0..CLIENTS {
            let slow = RawGrpcConnection::open_and_stall_after(cluster.client_port(0), 4096);
            let slow = slow.await.unwrap();
            stalled.push(
                slow.open_stream("etcdserverpb.KV/Range", &list)
                    .await
                    .unwrap(),
            );
            // Its reply shows that the member has seen the list, and that small requests pass.
            connect(&cluster, 0)
                .await
                .put_value_of_size("small", 1)
                .await
                .unwrap();
        }
        assert_within_limit(&cluster);
    });
}

#[test]
fn unread_http_replies_stay_within_the_limit() {
    let post = |body: &str| {
        format!(
            "POST /v3/kv/range HTTP/1.1\r\nHost: m\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
    };
    for request in [
        post(r#"{"key":"dw=="}"#),
        post(r#"{"key":"dw==","range_end":"eA=="}"#),
        "GET /v2/keys/w HTTP/1.1\r\nHost: m\r\n\r\n".to_owned(),
        "GET /v2/keys/w HTTP/1.0\r\n\r\n".to_owned(),
    ] {
        let Some(cluster) = start() else { return };
        let port = cluster.client_port(0);
        block_on(async {
            connect(&cluster, 0)
                .await
                .put_value_of_size("w", 1_200_000)
                .await
                .unwrap()
        });
        let form = format!("value={}", "v".repeat(600_000));
        let put = format!(
            "PUT /v2/keys/w HTTP/1.0\r\nContent-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
            form.len()
        );
        assert!(http::send_raw_http(port, put.as_bytes()).unwrap().len() > form.len());
        let stalled = Vec::from_iter((0..CLIENTS).map(|_| {
            let mut socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
            socket.write_all(request.as_bytes()).unwrap();
            // A request that waits for memory gets no response.
            socket
                .set_read_timeout(Some(Duration::from_millis(5)))
                .unwrap();
            let _ = socket.read(&mut [0]);
            socket
        }));
        cluster.put("small", "write");
        assert_within_limit(&cluster);
        drop(stalled);
        let closing = request.replacen("\r\n", "\r\nConnection: close\r\n", 1);
        cluster.poll_until("a whole reply", || {
            let reply = http::send_raw_http(port, closing.as_bytes()).ok()?;
            (reply.len() > 600_000).then_some(())
        });
    }
}
