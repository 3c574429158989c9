//! Gateway tests with large bodies, and with clients that do not read their responses.

use std::io::Write as _;

use base64::prelude::{BASE64_STANDARD, Engine as _};

use crate::gateway::client::StreamingResponse;
use crate::gateway::setup::{GatewayFixture, HttpProtocol};
use crate::gateway::streams::WATCH;

/// Memory of the server that is not backed by files.
fn server_anonymous_memory_bytes(setup: &GatewayFixture) -> usize {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", setup.server.pid())).expect("a process");
    let mut words = status
        .split_whitespace()
        .skip_while(|word| *word != "RssAnon:");
    words
        .nth(1)
        .and_then(|kb| kb.parse::<usize>().ok())
        .expect("a size")
        * 1024
}

#[test]
fn gateway_does_not_buffer_large_unread_range_responses() {
    const KEYS: usize = 200;
    const READERS: usize = 16;
    let value = "ABCD".repeat(25_000);
    for protocol in [HttpProtocol::Http1, HttpProtocol::Http2Tls] {
        let setup = GatewayFixture::start_kvorum(protocol, &[]);
        for key in 0..KEYS {
            let key = BASE64_STANDARD.encode(key.to_string());
            setup.client.post_expecting_ok(
                "/v3/kv/put",
                &format!(r#"{{"key":"{key}","value":"{value}"}}"#),
            );
        }
        let before = server_anonymous_memory_bytes(&setup);
        let list = || {
            setup
                .client
                .post("/v3/kv/range", r#"{"key":"AA==","range_end":"AA=="}"#)
        };
        let unread = [(); READERS].map(|()| list());
        let read = list().next_json();
        let grown = server_anonymous_memory_bytes(&setup).saturating_sub(before);
        assert!(
            grown < READERS * KEYS * value.len() / 2,
            "{protocol:?}: {grown} bytes"
        );
        assert!(unread.iter().all(|response| response.status == 200));
        let pairs = read["kvs"].as_array().unwrap();
        assert_eq!(
            pairs.iter().filter(|pair| pair["value"] == value).count(),
            KEYS
        );
    }
}

#[test]
fn refused_requests_leave_an_http1_connection_usable() {
    let setup = GatewayFixture::start_kvorum(HttpProtocol::Http1, &["--max-request-bytes=1024"]);
    let mut socket = setup.client.connect_tcp();
    let large = " ".repeat(5 << 20);
    for (path, body, status) in [
        ("kv/txn", &*large, 429),
        ("unknown", &large, 404),
        ("kv/txn", "{}", 200),
    ] {
        let head = format!("POST /v3/{path} HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked");
        write!(
            socket,
            "{head}\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n",
            body.len()
        )
        .unwrap();
        assert_eq!(
            StreamingResponse::read_http1(socket.try_clone().unwrap(), true).status,
            status
        );
    }
}

#[test]
fn unread_bodies_do_not_exhaust_http2_window() {
    let setup = GatewayFixture::start_kvorum(HttpProtocol::Http2Tls, &[]);
    // Each request body fits into one HTTP/2 frame, and together they exceed the connection's flow control
    // window.
    let body = " ".repeat(16_000);
    for _ in 0..400 {
        assert_eq!(setup.client.post("/version", &body).status, 405);
    }
    setup.client.post_expecting_ok("/v3/kv/txn", &body);
}

#[test]
fn gateway_serves_over_a_thousand_watches_on_one_http2_connection() {
    let setup = GatewayFixture::start_kvorum(HttpProtocol::Http2Tls, &[]);
    let watches: Vec<_> = (0..1100)
        .map(|_| setup.client.post("/v3/watch", WATCH))
        .collect();
    setup
        .client
        .post_expecting_ok("/v3/kv/put", r#"{"key":"YQ=="}"#);
    for mut watch in watches {
        assert_eq!(watch.next_json()["result"]["created"], true);
        assert_eq!(
            watch.next_json()["result"]["events"][0]["kv"]["key"],
            "YQ=="
        );
    }
}
