//! A header that is not ASCII, or has several lines, still counts for every guard.

use std::io::Read as _;
use std::net::TcpStream;

use kvorum_e2e::peers::ServerUnderTest;
use tungstenite::WebSocket;
use tungstenite::protocol::Role;

use crate::routes::setup::{self, send};

/// UTF-8, Latin-1 and a byte that is neither.
const NOT_ASCII: [&[u8]; 3] = ["é".as_bytes(), b"\xe9", b"\x80"];

const HANDSHAKE: &[u8] =
    b"Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
    Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";

#[test]
fn unreadable_or_repeated_headers_open_no_guard() {
    let flags = ["--enable-v2", "--cors=http://app.example:80"];
    let Some(cluster) = setup::start_member(ServerUnderTest::Kvorum, &flags) else {
        return;
    };
    let (port, peer_port) = (cluster.client_port(0), cluster.peer_port(0));
    let (_proxy, proxy_port) = setup::start_v2_proxy(&cluster);
    setup::enable_users(port);
    setup::enable_v2_users(port);
    let guest = r#"{"role":"guest","permissions":{"kv":{"read":["/*"]}}}"#;
    assert_eq!(
        send(port, "PUT /v2/auth/roles/guest", setup::BASIC_ROOT, guest).status,
        201
    );
    let own = b"X-Kvorum-Dashboard: 1\r\n";
    let origin = b"Origin: http://localhost\r\n";
    let overview = "POST /dashboard/api/overview";
    let cases: &[(u16, &str, &[u8], &str, u16)] = &[
        (port, "GET /dashboard/", b"", "X-Forwarded-For", 404),
        (port, "GET /dashboard/", b"", "Forwarded", 404),
        (port, "GET /dashboard/", b"", "Via", 404),
        (port, "GET /dashboard/", b"", "X-Real-IP", 404),
        (port, overview, own, "Origin", 403),
        (port, overview, &[&own[..], origin].concat(), "Origin", 403),
        (port, overview, own, "Authorization", 401),
        (port, "GET /v2/keys/", b"", "Authorization", 401),
        (proxy_port, "GET /v2/keys/", b"", "Authorization", 401),
        (port, "POST /v3/auth/status", b"", "Authorization", 401),
        (
            port,
            "POST /v3/auth/status",
            b"",
            "Grpc-Metadata-Token",
            401,
        ),
        (port, "POST /v3/auth/status", b"", "Grpc-Timeout", 400),
        (
            peer_port,
            "GET /members/hashkv",
            b"",
            "X-Etcd-Cluster-ID",
            412,
        ),
        (peer_port, "GET /kvorum/digest", b"", "X-Raft-To", 412),
    ];
    for text in NOT_ASCII {
        let line = |name: &str| [name.as_bytes(), b": ", text, b"\r\n"].concat();
        for (port, start, before, name, status) in cases {
            assert_ne!(
                send(*port, start, before, "").status,
                *status,
                "{start} without {name}"
            );
            let page = send(*port, start, [*before, &line(name)].concat(), "");
            assert_eq!(page.status, *status, "{start} with {name}: {page:?}");
        }
        for before in [&b""[..], origin] {
            let (head, _) = open_websocket(port, &[before, &line("Origin")].concat());
            assert!(head.starts_with("HTTP/1.1 403"), "{head}");
        }
    }
    for (target, status) in [
        ("localhost", 200),
        ("127.0.0.1", 404),
        ("other.example", 404),
    ] {
        let page = send(port, format!("GET http://{target}/dashboard/"), "", "");
        assert_eq!(page.status, status, "{target}");
    }
    assert_eq!(send(proxy_port, "GET /dashboard/", "", "").status, 404);
}

/// Returns the head of the response, and the socket.
fn open_websocket(port: u16, headers: &[u8]) -> (String, WebSocket<TcpStream>) {
    let start = b"GET /v3/watch HTTP/1.1\r\nHost: localhost\r\nConnection: keep-alive\r\n";
    let mut socket = setup::connect_and_send(port, &[start, HANDSHAKE, headers, b"\r\n"].concat());
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let mut byte = [0];
        socket.read_exact(&mut byte).expect("a response");
        head.push(byte[0].into());
    }
    (head, WebSocket::from_raw_socket(socket, Role::Client, None))
}

#[test]
fn websocket_finds_its_token_among_any_cookies() {
    let Some(cluster) = setup::start_member(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let port = cluster.client_port(0);
    setup::enable_users(port);
    let token = format!("token={}\r\n", setup::log_in(port, "root"));
    for text in NOT_ASCII {
        for separator in ["; ", "\r\nCookie: "] {
            let cookies = [
                b"Cookie: city=",
                text,
                separator.as_bytes(),
                token.as_bytes(),
            ]
            .concat();
            let (head, mut socket) = open_websocket(port, &cookies);
            assert!(head.starts_with("HTTP/1.1 101"), "{head}");
            socket
                .send(r#"{"create_request":{"key":"YQ=="}}"#.into())
                .unwrap();
            let reply = socket.read().unwrap().to_string();
            assert!(
                reply.contains("created") && !reply.contains("canceled"),
                "{reply}"
            );
        }
    }
}
