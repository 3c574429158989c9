//! Tests for long-lived JSON gateway streams: live events, later requests, cancellation and WebSocket.

use std::io::Write as _;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tungstenite::Message;

use crate::gateway::client::{GatewayClient, StreamingResponse, receive_json, send_and_receive};
use crate::gateway::setup::{GatewayFixture, HttpProtocol};

pub(crate) const WATCH: &str = r#"{"create_request":{"key":"YQ=="}}"#;
const PUT: &str = r#"{"key":"YQ==","value":"MQ=="}"#;
const NO_WATCHERS: &str = "etcd_debugging_mvcc_watcher_total 0";

on_each_server!(
    gateway_watch_delivers_events_until_client_disconnects,
    gateway_watch_over_http2_accepts_further_requests,
    websockets_carry_watches,
    gateway_snapshot_stream_ends_with_its_checksum,
);

fn assert_put_event(line: &Value) {
    assert_eq!(line["result"]["events"][0]["kv"]["value"], "MQ==", "{line}");
}

fn gateway_watch_delivers_events_until_client_disconnects(subject: ServerUnderTest) {
    for protocol in [HttpProtocol::Http1, HttpProtocol::Http2Tls] {
        let Some(setup) = GatewayFixture::start(subject, protocol, &[]) else {
            return;
        };
        let mut watch = setup.client.post("/v3/watch", WATCH);
        assert_eq!(watch.next_json()["result"]["created"], true);
        for _ in 0..2 {
            setup.client.post_expecting_ok("/v3/kv/put", PUT);
            assert_put_event(&watch.next_json());
        }
        setup.wait_for_metric("etcd_debugging_mvcc_watcher_total 1");
        drop(watch);
        setup.wait_for_metric(NO_WATCHERS);
    }
}

fn gateway_watch_over_http2_accepts_further_requests(subject: ServerUnderTest) {
    let Some(setup) = GatewayFixture::start(subject, HttpProtocol::Http2Tls, &[]) else {
        return;
    };
    let http2 = setup.client.http2.as_ref().expect("HTTP/2");
    let (response, mut upload) = http2.start_request("POST", "/v3/watch", &[]);
    let mut send = |text: &'static str| {
        upload
            .send_data(text.into(), false)
            .expect("an open stream");
    };
    send(WATCH);
    send(r#"{"progress_"#);
    let mut watch = http2.wait_for_response(response);
    assert_eq!(watch.next_json()["result"]["created"], true);
    setup.client.post_expecting_ok("/v3/kv/put", PUT);
    assert_put_event(&watch.next_json());
    send(r#"request":{}}"#);
    assert_eq!(watch.next_json()["result"]["watch_id"], "-1");
    send(r#"{"cancel_request":{}}"#);
    assert_eq!(watch.next_json()["result"]["canceled"], true);
}

fn websockets_carry_watches(subject: ServerUnderTest) {
    for protocol in [HttpProtocol::Http1, HttpProtocol::Http1Tls] {
        let Some(setup) = GatewayFixture::start(subject, protocol, &["--cors=*"]) else {
            return;
        };
        let origin = [("Origin", "http://app.example")];
        let mut socket = setup
            .client
            .open_websocket("/v3/watch", &origin)
            .expect("an upgrade");
        assert_eq!(
            send_and_receive(&mut socket, WATCH)["result"]["created"],
            true
        );
        setup.client.post_expecting_ok("/v3/kv/put", PUT);
        assert_put_event(&receive_json(&mut socket));
        socket.send(Message::Ping("hi".into())).expect("a ping");
        assert_eq!(socket.read().expect("a pong"), Message::Pong("hi".into()));
        assert_eq!(
            send_and_receive(&mut socket, WATCH)["result"]["watch_id"],
            "1"
        );
    }
}

fn gateway_snapshot_stream_ends_with_its_checksum(subject: ServerUnderTest) {
    let Some(setup) = GatewayFixture::start(subject, HttpProtocol::Http1, &[]) else {
        return;
    };
    let mut response = setup.client.post("/v3/maintenance/snapshot", "");
    let mut blobs = Vec::new();
    while let Some(line) = response.next_line() {
        let line: Value = serde_json::from_str(&line).expect("JSON");
        let blob = line["result"]["blob"].as_str().unwrap_or("");
        blobs.push(BASE64_STANDARD.decode(blob).expect("base64"));
    }
    let checksum = blobs.pop().expect("a last line");
    assert_eq!(checksum, Sha256::digest(blobs.concat())[..]);
}

#[test]
fn websocket_closes_after_unary_response_or_error() {
    let setup = GatewayFixture::start_kvorum(HttpProtocol::Http1, &[]);
    // A value so large that the response takes several frames.
    let value = "AAAA".repeat(400_000);
    let put = json!({ "key": "YQ==", "value": value }).to_string();
    for (path, request, field, expected) in [
        ("/v3/kv/put", &*put, "/header/revision", json!("2")),
        ("/v3/kv/range", PUT, "/kvs/0/value", json!(value)),
        ("/v3/kv/range", "{}", "/code", json!(3)),
        ("/v3/watch", "{}", "/error/code", json!(3)),
        ("/v3/unknown", "{}", "/message", json!("Not Found")),
    ] {
        let mut socket = setup.client.open_websocket(path, &[]).unwrap();
        assert!(
            send_and_receive(&mut socket, request).pointer(field) == Some(&expected),
            "{path} {field}"
        );
        assert!(socket.read().unwrap().is_close());
    }
    let mut socket = setup.client.open_websocket("/v3/watch", &[]).unwrap();
    send_and_receive(&mut socket, WATCH);
    setup.wait_for_metric("etcd_debugging_mvcc_watcher_total 1");
    socket.close(None).unwrap();
    assert!(socket.read().unwrap().is_close());
    setup.wait_for_metric(NO_WATCHERS);
}

#[test]
fn invalid_request_mid_stream_ends_it_with_error() {
    let setup = GatewayFixture::start_kvorum(HttpProtocol::Http1, &[]);
    let mut socket = setup.client.connect_tcp();
    let head = "POST /v3/watch HTTP/1.1\r\nHost: a\r\nContent-Length";
    write!(socket, "{head}: {}\r\n\r\n{WATCH}", WATCH.len() + 3).unwrap();
    let mut watch = StreamingResponse::read_http1(socket.try_clone().unwrap(), true);
    assert_eq!(watch.next_json()["result"]["created"], true);
    socket.write_all(b"{x}").unwrap();
    assert_eq!(watch.next_json()["error"]["code"], 3);
    assert_eq!((watch.status, watch.next_line()), (200, None));
}

#[test]
fn gateway_sends_each_stream_response_as_one_http_chunk() {
    let setup = GatewayFixture::start_kvorum(HttpProtocol::Http1, &[]);
    let requests: Vec<_> = (1..=500).map(|id| format!(r#"{{"ID":{id}}}"#)).collect();
    let response = setup.client.post("/v3/lease/keepalive", &requests.concat());
    let ids = response
        .chunks
        .map(|chunk| serde_json::from_slice::<Value>(&chunk).unwrap()["result"]["ID"].take());
    assert!(ids.eq((1..=500).map(|id| id.to_string())));
}

#[test]
fn a_waiter_that_disconnects_leaves_the_lock_queue() {
    let setup = GatewayFixture::start_kvorum(HttpProtocol::Http1, &[]);
    let lock = r#"{"name":"bA=="}"#;
    setup.client.post_expecting_ok("/v3/lock/lock", lock);
    let mut waiter = setup.client.connect_tcp();
    let head = "POST /v3/lock/lock HTTP/1.1\r\nHost: a\r\nContent-Length";
    write!(waiter, "{head}: {}\r\n\r\n{lock}", lock.len()).unwrap();
    let queue = r#"{"create_request":{"key":"bA==","range_end":"bQ==","start_revision":3}}"#;
    let mut watch = setup.client.post("/v3/watch", queue);
    let mut event = || watch.next_json()["result"]["events"][0].clone();
    let (_created, queued) = (event(), event());
    drop(waiter);
    let left = event();
    assert_eq!(left["type"], "DELETE");
    assert_eq!(left["kv"]["key"], queued["kv"]["key"]);
}

#[test]
fn gateway_responds_503_when_member_has_no_leader() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[ServerUnderTest::Kvorum; 2], &[]) else {
        return;
    };
    let port = cluster.client_port(0);
    let client = GatewayClient::http1(port, None);
    cluster.launch(0);
    cluster.poll_until("open port", || kvorum_e2e::http::get(port, "/version").ok());
    assert_eq!(client.post("/v3/kv/put", PUT).status, 503);
    cluster.launch(1);
    cluster.wait_ready(0);
    let watch = || {
        client.request(
            "POST",
            "/v3/watch",
            &[("Grpc-Metadata-Hasleader", "true")],
            WATCH,
        )
    };
    let mut open = cluster.poll_until("watch", || Some(watch()).filter(|it| it.status == 200));
    assert_eq!(open.next_json()["result"]["created"], true);
    cluster.kill(1);
    let error = json!({ "error": { "code": 14, "message": "etcdserver: no leader" } });
    assert_eq!((open.next_json(), open.next_line()), (error.clone(), None));
    let mut refused = cluster.poll_until("refusal", || Some(watch()).filter(|it| it.status == 503));
    assert_eq!(refused.next_json(), error);
}
