//! Misbehaving connections must not affect other clients.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_e2e::http;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::warnings::{self, causes};
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const RANGE: &str = "etcdserverpb.KV/Range";
const PUT: &str = "etcdserverpb.KV/Put";
const WATCH: &str = "etcdserverpb.Watch/Watch";

/// The HTTP/2 client connection preface.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// An empty SETTINGS frame.
const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
/// A PING frame with eight bytes of content.
const PING: [u8; 17] = [0, 0, 8, 6, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];
/// Frame type of GOAWAY.
const GOAWAY: u8 = 7;
/// A TLS ClientHello, truncated after its header.
const CLIENT_HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";

on_each_server!(
    connection_sending_garbage_is_closed,
    malformed_or_oversized_http_requests_get_4xx_status,
    stalled_connections_do_not_block_other_clients,
    many_idle_connections_do_not_block_other_clients,
    ping_flood_closes_only_offending_connection,
    stream_reset_flood_does_not_block_other_clients,
    unread_watch_does_not_block_other_clients,
);

/// One put and one read over a new connection.
async fn assert_put_and_get_succeed(server: &SingleMemberServer) {
    let connection = RawGrpcConnection::open(server.port())
        .await
        .expect("the server accepts connections");
    let put = PutRequest {
        key: "serves".into(),
        value: "x".into(),
        ..PutRequest::default()
    };
    let written: Result<PutResponse, RawGrpcError> = connection.call(PUT, &put).await;
    written.expect("put");
    let range = RangeRequest {
        key: "serves".into(),
        ..RangeRequest::default()
    };
    let read: Result<RangeResponse, RawGrpcError> = connection.call(RANGE, &range).await;
    assert_eq!(read.expect("range").count, 1);
}

fn connect(server: &SingleMemberServer) -> TcpStream {
    let stream =
        TcpStream::connect(("127.0.0.1", server.port())).expect("the server accepts connections");
    stream
        .set_read_timeout(Some(Duration::from_secs(60)))
        .expect("the timeout is set");
    stream
}

fn connection_sending_garbage_is_closed(subject: ServerUnderTest) {
    warnings::allow(causes::BAD_HANDSHAKE);
    let Some(server) = SingleMemberServer::start(subject, &["--unsafe-no-fsync"]) else {
        return;
    };
    for garbage in [
        &b"\x00\x01\x02\x03rubbish\r\n\r\n"[..],
        CLIENT_HELLO,
        b"\r\n\r\n\r\n\r\n",
    ] {
        let mut stream = connect(&server);
        stream.write_all(garbage).expect("the data is sent");
        // After a half-close, the server must not wait for more data.
        stream
            .shutdown(std::net::Shutdown::Write)
            .expect("shutdown succeeds");
        let mut response = Vec::new();
        let _ = stream.read_to_end(&mut response);
        assert!(
            response.len() < 1000,
            "unexpectedly long response to garbage: {response:?}"
        );
    }
    block_on(assert_put_and_get_succeed(&server));
}

fn malformed_or_oversized_http_requests_get_4xx_status(subject: ServerUnderTest) {
    warnings::allow(causes::BAD_HANDSHAKE);
    let Some(server) = SingleMemberServer::start(subject, &["--unsafe-no-fsync"]) else {
        return;
    };
    let long = format!(
        "GET /health HTTP/1.1\r\nHost: x\r\nX-Long: {}\r\n\r\n",
        "x".repeat(2 << 20)
    );
    let ample = format!(
        "GET /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\nX-Long: {}\r\n{}\r\n",
        "x".repeat(1000 << 10),
        "X-Short: y\r\n".repeat(500)
    );
    let cases: [(&str, &[u8], &str); 9] = [
        ("no host", b"GET /health HTTP/1.1\r\n\r\n", "HTTP/1.1 400"),
        (
            "two hosts",
            b"GET /health HTTP/1.1\r\nHost: x\r\nHost: y\r\n\r\n",
            "HTTP/1.1 400",
        ),
        (
            "invalid host",
            b"GET /health HTTP/1.1\r\nHost: x y\r\n\r\n",
            "HTTP/1.1 400",
        ),
        (
            "absolute URI without a Host header",
            b"GET http://x/health HTTP/1.1\r\n\r\n",
            "HTTP/1.1 400",
        ),
        (
            "no host in HTTP/1.0",
            b"GET /health HTTP/1.0\r\n\r\n",
            "HTTP/1.0 200",
        ),
        ("headers just below 1 MiB", ample.as_bytes(), "HTTP/1.1 200"),
        (
            "a header without a name",
            b"GET /health HTTP/1.1\r\nHost: x\r\n: y\r\n\r\n",
            "HTTP/1.1 400",
        ),
        (
            "negative content length",
            b"POST /v3/x HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n",
            "HTTP/1.1 400",
        ),
        ("headers over 1 MiB", long.as_bytes(), "HTTP/1.1 431"),
    ];
    for (name, request, expected) in cases {
        let response = http::send_raw_http(server.port(), request).expect("a response");
        let response = String::from_utf8_lossy(&response).into_owned();
        assert!(response.starts_with(expected), "{name}: {response}");
    }
    block_on(assert_put_and_get_succeed(&server));
}

fn stalled_connections_do_not_block_other_clients(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &["--unsafe-no-fsync"]) else {
        return;
    };
    let mut kept = Vec::new();
    for start in [
        &b""[..],
        b"P",
        PREFACE,
        &PREFACE[..10],
        b"GET /health HTTP/1.1\r\nHost:",
    ] {
        let mut stream = connect(&server);
        stream.write_all(start).expect("the data is sent");
        kept.push(stream);
    }
    block_on(assert_put_and_get_succeed(&server));
    // The last connection completes its request byte by byte.
    let mut slow = kept.pop().expect("a stalled connection");
    slow.set_nodelay(true).expect("TCP_NODELAY is set");
    for byte in b" x\r\nConnection: close\r\n\r\n" {
        slow.write_all(&[*byte]).expect("the data is sent");
        // A round trip on another connection makes the server read each byte separately.
        http::get(server.port(), "/version").expect("an HTTP response");
    }
    let mut response = String::new();
    slow.read_to_string(&mut response).expect("a response");
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    block_on(assert_put_and_get_succeed(&server));
}

/// Serializes tests that use most of the file descriptor limit.
static MANY_FILES: Mutex<()> = Mutex::new(());

fn many_idle_connections_do_not_block_other_clients(subject: ServerUnderTest) {
    const CONNECTIONS_MAX: u64 = 10_000;
    /// File descriptors reserved for other tests and for the server itself.
    const FILES_LEFT: u64 = 1_000;
    /// Every nth open connection is used again at the end of the test.
    const REUSE_EVERY: usize = 20;
    let guard = MANY_FILES.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(server) = SingleMemberServer::start(subject, &["--unsafe-no-fsync"]) else {
        return;
    };
    // The server inherits this process's open file limit, and raises it in the same way.
    let connections = CONNECTIONS_MAX.min(raise_open_file_limit().saturating_sub(FILES_LEFT));
    let before = resident_kilobytes(server.pid());
    block_on(async {
        let mut idle = Vec::new();
        for number in 0..connections {
            let connection = RawGrpcConnection::open(server.port()).await;
            idle.push(connection.unwrap_or_else(|error| panic!("connection {number}: {error}")));
            if number % 1_000 == 0 {
                assert_put_and_get_succeed(&server).await;
            }
        }
        assert_put_and_get_succeed(&server).await;
        let after = resident_kilobytes(server.pid());
        eprintln!(
            "{subject:?}: {before} kB before, {after} kB with {connections} of {CONNECTIONS_MAX} \
             idle connections: {} bytes for each",
            after.saturating_sub(before) * 1024 / connections
        );
        let range = RangeRequest {
            key: "serves".into(),
            ..RangeRequest::default()
        };
        for connection in idle.iter().step_by(REUSE_EVERY) {
            let read: Result<RangeResponse, RawGrpcError> = connection.call(RANGE, &range).await;
            assert_eq!(read.expect("an idle connection wakes up").count, 1);
        }
    });
    drop(guard);
}

/// Raises the limit on open files and returns the new limit.
fn raise_open_file_limit() -> u64 {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    // If raising the open file limit fails, the test opens fewer connections.
    let _ = setrlimit(Resource::Nofile, raised);
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

fn resident_kilobytes(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the process is running");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let number = line.and_then(|line| line.split_whitespace().next());
    number
        .and_then(|number| number.parse().ok())
        .expect("a number of kB")
}

fn ping_flood_closes_only_offending_connection(subject: ServerUnderTest) {
    warnings::allow(&["client pings too often"]);
    const PINGS: usize = 20_000;
    let Some(server) = SingleMemberServer::start(subject, &["--unsafe-no-fsync"]) else {
        return;
    };
    let mut stream = connect(&server);
    let mut reader = stream.try_clone().expect("a second handle");
    // Read concurrently, or both sides would block on full buffers.
    let responses = std::thread::spawn(move || {
        let mut responses = Vec::new();
        let _ = reader.read_to_end(&mut responses);
        responses
    });
    stream.write_all(PREFACE).expect("the data is sent");
    stream.write_all(&SETTINGS).expect("the data is sent");
    // The server may close the connection during the write.
    let _ = stream.write_all(&PING.repeat(PINGS));
    let _ = stream.shutdown(std::net::Shutdown::Write);
    let responses = responses.join().expect("the reader ends");
    assert!(
        http2_frame_types(&responses).contains(&GOAWAY),
        "no GOAWAY among {:?}",
        http2_frame_types(&responses).len()
    );
    block_on(assert_put_and_get_succeed(&server));
}

fn http2_frame_types(mut bytes: &[u8]) -> Vec<u8> {
    let mut types = Vec::new();
    while let [high, middle, low, kind, _, _, _, _, _, rest @ ..] = bytes {
        types.push(*kind);
        let length = usize::from(*high) << 16 | usize::from(*middle) << 8 | usize::from(*low);
        bytes = rest.get(length..).unwrap_or_default();
    }
    types
}

fn stream_reset_flood_does_not_block_other_clients(subject: ServerUnderTest) {
    const STREAMS: usize = 5_000;
    let Some(server) = SingleMemberServer::start(subject, &["--unsafe-no-fsync"]) else {
        return;
    };
    block_on(async {
        let flood = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        for _ in 0..STREAMS {
            // The server is allowed to close the connection.
            let Ok(mut stream) = flood.start_call(RANGE, &[]).await else {
                break;
            };
            stream.reset();
        }
        assert_put_and_get_succeed(&server).await;
    });
}

fn unread_watch_does_not_block_other_clients(subject: ServerUnderTest) {
    const PUTS: u32 = 400;
    const VALUE_BYTES: usize = 100_000;
    let Some(server) = SingleMemberServer::start(subject, &["--unsafe-no-fsync"]) else {
        return;
    };
    block_on(async {
        let stalled = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let active = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let writer = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let create = WatchCreateRequest {
            key: "w".into(),
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let mut never_read = stalled
            .open_stream(WATCH, &request)
            .await
            .expect("open succeeds");
        let mut read = active
            .open_stream(WATCH, &request)
            .await
            .expect("open succeeds");
        let created: WatchResponse = read
            .next()
            .await
            .expect("a response")
            .expect("the stream is open");
        assert!(created.created);
        let value = Bytes::from(vec![b'x'; VALUE_BYTES]);
        let mut observed = 0;
        for number in 0..PUTS {
            let put = PutRequest {
                key: "w".into(),
                value: value.clone(),
                ..PutRequest::default()
            };
            let written: Result<PutResponse, RawGrpcError> = writer.call(PUT, &put).await;
            written.unwrap_or_else(|error| panic!("put {number}: {error}"));
            let response: WatchResponse = read
                .next()
                .await
                .expect("a response")
                .expect("the stream is open");
            observed += response.events.len() as u32;
        }
        assert_eq!(observed, PUTS, "the other watcher misses nothing");
        // The stalled watcher also gets every event once it starts reading.
        let mut late = 0;
        while late < PUTS {
            let response: WatchResponse = never_read
                .next()
                .await
                .expect("a response")
                .expect("the stream is open");
            late += response.events.len() as u32;
        }
        assert_put_and_get_succeed(&server).await;
    });
}
