//! Documented guarantees of `kvorum-client`: the examples run, every future is cancel-safe, and no response
//! causes a panic.

// The examples in the client's documentation are included as modules, so that the tests can run them.
#[path = "../../../client/docs/election.rs"]
#[expect(unreachable_pub, reason = "an example is for other crates")]
mod election;
#[path = "../../../client/docs/first_steps.rs"]
#[expect(unreachable_pub, reason = "an example is for other crates")]
mod first_steps;
#[path = "../../../client/docs/lease.rs"]
#[expect(unreachable_pub, reason = "an example is for other crates")]
mod lease;
#[path = "../../../client/docs/lock.rs"]
#[expect(unreachable_pub, reason = "an example is for other crates")]
mod lock;
#[path = "../../../client/docs/mirror.rs"]
#[expect(unreachable_pub, reason = "an example is for other crates")]
mod mirror;
#[path = "../../../client/docs/namespace.rs"]
#[expect(unreachable_pub, reason = "an example is for other crates")]
mod namespace;
#[path = "../../../client/docs/snapshot.rs"]
#[expect(unreachable_pub, reason = "an example is for other crates")]
mod snapshot;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::{BufMut as _, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use kvorum_client::{Client, Config, Error, KeyRange};
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};
use kvorum_proto::ids::LeaseId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

on_each_server!(
    documentation_examples_run,
    watcher_next_is_cancel_safe,
    lease_keep_alive_is_cancel_safe,
    snapshot_download_is_cancel_safe,
    canceled_calls_leave_connection_usable
);

const TIMEOUT: Duration = Duration::from_secs(120);
const CANCEL_AFTER: Duration = Duration::from_millis(2);

fn new_client(endpoint: &str) -> Client {
    let client = Client::new(&Config::new([endpoint])).expect("a valid endpoint");
    client.with_timeout(TIMEOUT)
}

async fn put(client: &Client, key: String, value: Vec<u8>) -> i64 {
    let request = PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    };
    let response = client.put(&request).await.expect("a put");
    response.header.expect("a response header").revision
}

async fn get_value(client: &Client, key: &'static str) -> Option<Bytes> {
    let request = RangeRequest {
        key: key.into(),
        ..RangeRequest::default()
    };
    let response = client.range(&request).await.expect("a range");
    response.kvs.first().map(|kv| kv.value.clone())
}

fn documentation_examples_run(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let endpoint = server.endpoint();
    let client = new_client(&endpoint);
    block_on(async {
        let observed = first_steps::put_get_and_watch(&[&endpoint]).await;
        let expected = [
            "read b\"config/color\" = b\"blue\"",
            "saw b\"config/color\" = b\"blue\"",
        ];
        assert_eq!(observed.expect("the example succeeds"), expected);
        let held = lock::run_with_lock(&client, async {
            let locks = KeyRange::prefix("jobs/backup/");
            let request = RangeRequest {
                key: locks.key,
                range_end: locks.range_end,
                ..RangeRequest::default()
            };
            client.range(&request).await.expect("a range").count
        });
        assert_eq!(held.await, Ok(1));
        let led = election::run_as_leader(&client, async {});
        assert_eq!(led.await, Ok(true));
        let lease = lease::register_worker(&client, 2).await.expect("a lease");
        assert!(get_value(&client, "workers/host-1").await.is_some());
        client
            .lease_revoke(LeaseId(lease))
            .await
            .expect("revoke succeeds");
        let last = async {
            put(&client, "config/size".to_owned(), b"7".to_vec()).await;
        };
        let (copy, ()) = tokio::join!(
            mirror::mirror_until_key_exists(&client, "config/size"),
            last
        );
        let pair = |key: &str, value: &str| (key.as_bytes().to_vec(), value.as_bytes().to_vec());
        let expected = [pair("config/color", "blue"), pair("config/size", "7")];
        assert_eq!(copy, Ok(BTreeMap::from(expected)));
        namespace::put_in_namespace(&client)
            .await
            .expect("the example succeeds");
        assert_eq!(
            get_value(&client, "app/color").await.as_deref(),
            Some(&b"blue"[..])
        );
        let mut left = None;
        let file = snapshot::download_snapshot(&client, |bytes| left = Some(bytes)).await;
        let file = file.expect("the example succeeds");
        assert_eq!(left, Some(0));
        // The snapshot file is a sector-aligned database followed by a 32-byte checksum.
        assert_eq!(file.len() % 512, 32);
    });
}

fn watcher_next_is_cancel_safe(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let client = new_client(&server.endpoint());
    block_on(async {
        let range = KeyRange::prefix("k");
        let request = WatchCreateRequest {
            key: range.key,
            range_end: range.range_end,
            fragment: true,
            ..WatchCreateRequest::default()
        };
        let mut watcher = client.watch(request).await.expect("a watch");
        let writer = client.clone();
        let writer = tokio::spawn(async move {
            let mut written = Vec::new();
            for number in 0..60 {
                // Large enough to span several HTTP/2 frames.
                written.push(put(&writer, format!("k/{number}"), vec![b'v'; 100_000]).await);
            }
            written
        });
        let deadline = Instant::now() + TIMEOUT;
        let (mut observed, mut dropped) = (Vec::new(), 0);
        while observed.len() < 60 {
            // The first future is always canceled, because nothing has been written yet.
            let cancel_after = [Duration::ZERO, CANCEL_AFTER][dropped % 2];
            let Ok(result) = timeout(cancel_after, watcher.next()).await else {
                dropped += 1;
                assert!(Instant::now() < deadline, "no event in time");
                continue;
            };
            let response = result.expect("no error").expect("the stream is open");
            let events = response.events.into_iter();
            observed.extend(events.filter_map(|event| Some(event.kv?.mod_revision)));
        }
        assert_eq!(observed, writer.await.expect("the writer does not panic"));
        assert!(dropped > 0, "no future was dropped");
    });
}

fn lease_keep_alive_is_cancel_safe(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let client = new_client(&server.endpoint());
    block_on(async {
        // Renewals come every third of the TTL; the rest is slack for machine stalls.
        const TTL_SECONDS: i64 = 9;
        let lease = LeaseId(client.lease_grant(TTL_SECONDS).await.expect("a lease").id);
        let mut keeper = client.lease_keep_alive(lease);
        let granted = Instant::now();
        let mut renewals = 0;
        // The first renewal is immediate. By the fifth, the lease has outlived its TTL.
        while renewals < 5 {
            if let Ok(response) = timeout(CANCEL_AFTER, keeper.next()).await {
                assert!(response.expect("no error").is_some(), "the lease is lost");
                renewals += 1;
            }
        }
        let age = granted.elapsed();
        assert!(
            age > Duration::from_secs(TTL_SECONDS.unsigned_abs()),
            "{age:?}"
        );
        let left = client.lease_time_to_live(lease, false).await;
        assert!(left.expect("a response").ttl >= 0);
    });
}

fn snapshot_download_is_cancel_safe(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let client = new_client(&server.endpoint());
    block_on(async {
        for number in 0..40 {
            put(&client, format!("k/{number}"), vec![b'v'; 200_000]).await;
        }
        let mut snapshot = client.snapshot().await.expect("a snapshot");
        let mut file = Vec::new();
        let deadline = Instant::now() + TIMEOUT;
        loop {
            // Cancels the future whenever no chunk is ready.
            match timeout(Duration::ZERO, snapshot.next()).await {
                Ok(chunk) => match chunk.expect("no error") {
                    Some(bytes) => file.extend_from_slice(&bytes),
                    None => break,
                },
                Err(_) => {
                    assert!(Instant::now() < deadline, "timed out waiting for a chunk");
                    tokio::task::yield_now().await;
                }
            }
        }
        assert!(file.len() > 40 * 200_000, "{} bytes", file.len());
        let (database, sum) = file.split_at(file.len() - 32);
        use sha2::{Digest as _, Sha256};
        assert_eq!(Sha256::digest(database)[..], *sum);
    });
}

fn canceled_calls_leave_connection_usable(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let client = new_client(&server.endpoint());
    block_on(async {
        put(&client, "k".to_owned(), vec![b'v'; 1_000_000]).await;
        // Enough calls to exceed the stream limit if canceled streams leaked.
        for _ in 0..300 {
            let request = RangeRequest {
                key: "k".into(),
                ..RangeRequest::default()
            };
            let _ = timeout(Duration::ZERO, client.range(&request)).await;
            let _ = timeout(Duration::from_micros(500), client.range(&request)).await;
        }
        assert_eq!(
            get_value(&client, "k").await.map(|value| value.len()),
            Some(1_000_000)
        );
    });
}

async fn assert_all_calls_fail(endpoint: &str, case: &str) {
    let config = Config::new([endpoint]);
    let client = Client::new(&config).expect("a valid endpoint");
    let client = client.with_timeout(Duration::from_millis(500));
    let request = RangeRequest {
        key: "k".into(),
        ..RangeRequest::default()
    };
    let response = client.range(&request).await;
    assert!(response.is_err(), "{case}: {response:?}");
    let put = client.put(&PutRequest::default()).await;
    assert!(put.is_err(), "{case}: {put:?}");
    // Streaming calls may either fail or retry forever.
    let limit = Duration::from_millis(300);
    let watch = timeout(limit, client.watch(WatchCreateRequest::default())).await;
    assert!(!matches!(watch, Ok(Ok(_))), "{case}: a watch");
    let kept = timeout(limit, client.lease_keep_alive_once(LeaseId(7))).await;
    assert!(!matches!(kept, Ok(Ok(_))), "{case}: {kept:?}");
    let snapshot = timeout(limit, client.snapshot()).await;
    if let Ok(Ok(mut snapshot)) = snapshot {
        let chunk: Result<_, Error> = snapshot.next().await;
        // An empty stream is acceptable.
        assert!(!matches!(chunk, Ok(Some(_))), "{case}: {chunk:?}");
    }
}

#[test]
fn invalid_http2_from_server_is_an_error() {
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    let frame = |kind: u8, stream: u8, body: &[u8]| {
        let head = [0, 0, body.len() as u8, kind, 0, 0, 0, 0, stream];
        [&SETTINGS[..], &head, body].concat()
    };
    let greetings: Vec<Vec<u8>> = vec![
        Vec::new(),
        b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec(),
        vec![0xff; 200],
        (0..=255).collect(),
        SETTINGS.to_vec(),
        // A frame header that announces the maximum length.
        [&SETTINGS[..], &[0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 1]].concat(),
        // HEADERS for an unopened stream, then undecodable HEADERS.
        frame(1, 9, &[0x88]),
        frame(1, 1, &[0xff; 20]),
        // GOAWAY, then a truncated PING.
        frame(7, 0, &[0, 0, 0, 0, 0, 0, 0, 11]),
        frame(6, 0, &[1, 2, 3]),
    ];
    block_on(async {
        for (number, greeting) in greetings.into_iter().enumerate() {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let endpoint = listener.local_addr().expect("an address").to_string();
            let server = tokio::spawn(async move {
                while let Ok((mut stream, _)) = listener.accept().await {
                    let _ = stream.write_all(&greeting).await;
                    let mut buffer = [0; 1024];
                    let _ = timeout(Duration::from_millis(50), stream.read(&mut buffer)).await;
                }
            });
            assert_all_calls_fail(&endpoint, &format!("greeting {number}")).await;
            server.abort();
        }
    });
}

#[derive(Clone)]
struct InvalidGrpcResponse {
    status: StatusCode,
    content_type: Option<&'static str>,
    body: Bytes,
    trailers: Option<(&'static str, &'static [u8])>,
}

async fn serve_invalid_response(
    stream: TcpStream,
    response: InvalidGrpcResponse,
) -> Result<(), h2::Error> {
    let mut connection = h2::server::handshake(stream).await?;
    while let Some(request) = connection.accept().await {
        let (_request, mut respond) = request?;
        let mut head = Response::new(());
        *head.status_mut() = response.status;
        if let Some(kind) = response.content_type {
            let kind = HeaderValue::from_static(kind);
            head.headers_mut().insert("content-type", kind);
        }
        let mut body = respond.send_response(head, false)?;
        body.send_data(response.body.clone(), response.trailers.is_none())?;
        if let Some((name, value)) = response.trailers {
            let mut trailers = HeaderMap::new();
            let value = HeaderValue::from_bytes(value).expect("visible or opaque bytes");
            trailers.insert(name, value);
            body.send_trailers(trailers)?;
        }
    }
    Ok(())
}

#[test]
fn invalid_grpc_from_server_is_an_error() {
    let frame = |flag: u8, length: u32, body: &[u8]| {
        let mut frame = BytesMut::new();
        frame.put_u8(flag);
        frame.put_u32(length);
        frame.put_slice(body);
        frame.freeze()
    };
    let good = InvalidGrpcResponse {
        status: StatusCode::OK,
        content_type: Some("application/grpc"),
        body: Bytes::new(),
        trailers: Some(("grpc-status", b"0")),
    };
    let body = |body: Bytes| InvalidGrpcResponse {
        body,
        ..good.clone()
    };
    let trailers = |name, value: &'static [u8]| InvalidGrpcResponse {
        trailers: Some((name, value)),
        ..good.clone()
    };
    let responses = vec![
        // A response with status OK but no message.
        good.clone(),
        // Truncated, oversized, compressed and undecodable messages.
        body(frame(0, 10, b"short")),
        body(frame(0, u32::MAX, b"long")),
        body(frame(1, 3, b"abc")),
        body(frame(0, 6, &[0xff; 6])),
        body(Bytes::from_static(b"\0\0")),
        // Trailers with a missing or invalid `grpc-status`.
        trailers("other", b"0"),
        trailers("grpc-status", b"-1"),
        trailers("grpc-status", b"99999999999999999999"),
        trailers("grpc-status", &[0xff, 0xfe]),
        InvalidGrpcResponse {
            trailers: None,
            ..good.clone()
        },
        InvalidGrpcResponse {
            status: StatusCode::NOT_FOUND,
            content_type: Some("text/html"),
            body: Bytes::from_static(b"<html>not here</html>"),
            trailers: None,
        },
        InvalidGrpcResponse {
            content_type: None,
            body: Bytes::from_static(b"{}"),
            trailers: None,
            ..good
        },
    ];
    block_on(async {
        for (number, response) in responses.into_iter().enumerate() {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let endpoint = listener.local_addr().expect("an address").to_string();
            let server = tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    tokio::spawn(serve_invalid_response(stream, response.clone()));
                }
            });
            assert_all_calls_fail(&endpoint, &format!("response {number}")).await;
            server.abort();
        }
    });
}
