//! Tests that no HTTP port serves a foreign web page.

use std::io::Read as _;

use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::server::free_port;
use serde_json::json;

use super::setup::{self, FORM, call, connect_and_send, send};

const FOREIGN: &str = "Origin: https://site.example\r\n";

/// The status of a `GET` for a host name that the server does not know.
fn status_under_other_name(port: u16, path: &str, agent: &str) -> String {
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: site.example\r\nUser-Agent: {agent}\r\n\r\n");
    let mut start = [0; 12];
    let mut socket = connect_and_send(port, request.as_bytes());
    socket.read_exact(&mut start).expect("a response");
    String::from_utf8_lossy(&start[9..]).into_owned()
}

#[test]
fn foreign_and_rebound_pages_are_refused_on_every_port() {
    let metrics_port = free_port();
    let metrics = format!("--listen-metrics-urls=http://127.0.0.1:{metrics_port}");
    let cluster = setup::start_member(Kvorum, &["--enable-v2", &metrics]).expect("Kvorum is built");
    let port = cluster.client_port(0);
    let (_v2_proxy, v2_port) = setup::start_v2_proxy(&cluster);
    let (_grpc_proxy, grpc_port) = setup::start_grpc_proxy(&cluster, &[]);
    for (port, path) in [
        (port, "/v2/keys/"),
        (port, "/debug/vars"),
        (cluster.peer_port(0), "/members"),
        (metrics_port, "/metrics"),
        (v2_port, "/v2/keys/"),
        (grpc_port, "/metrics"),
    ] {
        assert_eq!(
            send(port, format!("GET {path}"), FOREIGN, "").status,
            403,
            "{path}"
        );
        assert_eq!(
            status_under_other_name(port, path, "Mozilla/5.0"),
            "421",
            "{path}"
        );
        assert_eq!(
            status_under_other_name(port, path, "curl/8"),
            "200",
            "{path}"
        );
    }
    // A browser sends these without a preflight.
    for port in [port, v2_port] {
        let form = send(port, "POST /v2/keys/a", [FOREIGN, FORM].concat(), "value=1");
        let put = send(port, "POST /v3/kv/put", FOREIGN, r#"{"key":"YQ=="}"#);
        assert_eq!((form.status, put.status), (403, 403));
    }
    assert_eq!(send(port, "GET /v2/keys/a", "", "").status, 404);
    assert!(call(port, "kv/range", "", json!({ "key": "YQ==" }))["kvs"].is_null());
}
