//! Requests as people type them, which Go's HTTP server accepts.

use std::io::Read as _;
use std::net::Shutdown;

use kvorum_e2e::http::{self, FetchedPage};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official3423};
use kvorum_e2e::server::free_port;
use serde_json::json;

use crate::routes::setup::{self, FORM, call, parse_json, request_bytes, send};

on_each_server!(pages_are_found_under_any_spelling_of_their_path);

fn pages_are_found_under_any_spelling_of_their_path(subject: ServerUnderTest) {
    let metrics_port = free_port();
    let metrics = format!("--listen-metrics-urls=http://127.0.0.1:{metrics_port}");
    let Some(cluster) = setup::start_member(subject, &[&metrics]) else {
        return;
    };
    let port = cluster.client_port(0);
    let proxy = (subject == Kvorum).then(|| setup::start_grpc_proxy(&cluster, &[]));
    let mut pages = vec![
        (port, "version"),
        (port, "livez"),
        (metrics_port, "health"),
        (cluster.peer_port(0), "members"),
        (cluster.peer_port(0), "version"),
    ];
    pages.extend(proxy.iter().map(|(_, port)| (*port, "health")));
    for (port, page) in pages {
        for prefix in ["//", "/./", "/a/../", "/../", "/v3/../", "/raft/../"] {
            let redirect = send(port, format!("GET {prefix}{page}?a=1&b"), "", "");
            assert_eq!(redirect.status, 307, "{prefix}{page}");
            assert_eq!(redirect.headers["location"], format!("/{page}?a=1&b"));
            assert_eq!(
                redirect.body,
                format!("<a href=\"/{page}?a=1&amp;b\">Temporary Redirect</a>.\n\n")
            );
        }
        let escaped = format!("/%{:x}{}", page.as_bytes()[0], &page[1..]);
        for target in [
            escaped,
            format!("/{page}?\"<>#"),
            format!("http://localhost/{page}"),
        ] {
            assert_eq!(
                send(port, format!("GET {target}"), "A: b\r\n c\r\n", "").status,
                200,
                "{target}"
            );
        }
        for (target, status) in [("/%zz", 400), ("page", 400), ("/<page>", 404)] {
            assert_eq!(
                send(port, format!("GET {target}"), "", "").status,
                status,
                "{target}"
            );
        }
    }
    assert_eq!(send(port, "get /version", "", "").status, 405);
}

/// Sends a request as the second of its connection, because etcd limits the first request line to 4 KiB.
fn send_second(port: u16, start: String, headers: &str, body: &str) -> FetchedPage {
    let first = b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let requests = [&first[..], &request_bytes(start, headers, body)].concat();
    let responses = http::send_raw_http(port, &requests).expect("the port is open");
    let second = responses.windows(9).rposition(|it| it == b"HTTP/1.1 ");
    http::parse_response(&responses[second.expect("a response")..]).expect("an HTTP response")
}

/// Runs `check` on the client port of etcd 3.4, of Kvorum, and of Kvorum's v2 proxy.
fn on_each_v2_port(check: impl Fn(u16)) {
    for (subject, is_proxied) in [(Official3423, false), (Kvorum, false), (Kvorum, true)] {
        if let Some(cluster) = setup::start_member(subject, &["--enable-v2"]) {
            eprintln!("{subject:?}, through a proxy: {is_proxied}");
            let proxy = is_proxied.then(|| setup::start_v2_proxy(&cluster));
            check(
                proxy
                    .as_ref()
                    .map_or(cluster.client_port(0), |(_, port)| *port),
            );
        }
    }
}

#[test]
fn v2_stores_keys_and_values_that_the_url_does_not_escape() {
    on_each_v2_port(|port| {
        let long = "x".repeat(200_000);
        for text in [
            r#"{"a":"10.1.0.0"}"#,
            "<b>",
            r"`\^|[]",
            "a#b",
            "Zürich",
            &long,
        ] {
            let node = parse_json(&send_second(
                port,
                format!("PUT /v2/keys/k?value={text}"),
                "",
                "",
            ))["node"]
                .take();
            assert!(node["value"] == text, "{text:.40}");
            let key = &text[..text.len().min(5000)];
            let node = parse_json(&send_second(
                port,
                format!("PUT /v2/keys/{key}"),
                FORM,
                "value=1",
            ))["node"]
                .take();
            assert!(node["key"] == format!("/{key}"), "{text:.40}");
        }
        assert_eq!(
            send(port, b"PUT /v2/keys/\xe9?value=\xfc", "", "").status,
            201
        );
        assert_eq!(
            send(port, "PUT /v2/keys/%E9?prevValue=%FC", "", "").status,
            200
        );
        let both = send_second(
            port,
            format!("PUT /v2/keys/k?value={long}&ttl=99"),
            FORM,
            "value=body",
        );
        let node = parse_json(&both)["node"].take();
        assert!(node["value"] == "body" && node["ttl"].is_number());
    });
}

#[test]
fn size_limits_count_the_decoded_value() {
    on_each_v2_port(|port| {
        let value = "%22".repeat(1 << 20);
        assert_eq!(
            send(port, "PUT /v2/keys/k", FORM, &format!("value={value}")).status,
            201
        );
        let swap = format!("value={value}&prevValue={value}");
        assert_eq!(
            send(port, "PUT /v2/keys/k?noValueOnSuccess=true", FORM, &swap).status,
            200
        );
    });
    if let Some(cluster) = setup::start_member(Kvorum, &[]) {
        let put = format!(
            r#"{{"key":"YQ==","value":"{}"}}"#,
            r"\u002B".repeat(1_500_000)
        );
        assert_eq!(
            send(cluster.client_port(0), "POST /v3/kv/put", "", &put).status,
            200
        );
    }
    let Some(cluster) = setup::start_member(Kvorum, &["--enable-v2", "--max-request-bytes=1000"])
    else {
        return;
    };
    let put = |bytes| {
        send(
            cluster.client_port(0),
            "PUT /v2/keys/k",
            FORM,
            &format!("value={}", "%22".repeat(bytes)),
        )
    };
    assert_eq!(put(1000).status, 201);
    let refused = put(1001);
    assert!(
        refused.status == 400 && refused.body.contains("--max-request-bytes"),
        "{refused:?}"
    );
}

#[test]
fn header_names_are_spelled_like_go_does() {
    on_each_v2_port(|port| {
        let response = http::send_raw_http(port, &request_bytes("PUT /v2/keys/k", "", "")).unwrap();
        let response = String::from_utf8(response).unwrap();
        for name in [
            "X-Etcd-Index",
            "X-Etcd-Cluster-Id",
            "X-Raft-Term",
            "Content-Type",
            "Content-Length",
            "Date",
        ] {
            assert!(
                response.contains(&format!("\r\n{name}: ")),
                "{name}: {response}"
            );
        }
    });
}

#[test]
fn pipelined_requests_keep_their_own_targets_and_bodies() {
    on_each_v2_port(|port| {
        let inner = "value=GET /<a> HTTP/1.1\r\n b\r\n\r\n";
        let (head, length) = (format!("HTTP/1.1\r\nHost: a\r\n{FORM}"), inner.len());
        let requests = format!(
            "POST /v2/keys/\"1\" {head}Content-Length: {length}\r\n\r\n{inner}\r\n\
             PUT /v2/keys/<2> {head}Transfer-Encoding: chunked\r\n\r\n{length:x};a=b\r\n{inner}\r\n0\r\nA: b\r\n\r\n\
             GET /v2/keys/<2>?\" {head}Connection: close\r\n\r\n"
        );
        let responses =
            String::from_utf8(http::send_raw_http(port, requests.as_bytes()).unwrap()).unwrap();
        let value = r#""value":"GET /\u003ca\u003e HTTP/1.1\r\n b\r\n\r\n""#;
        assert_eq!(responses.matches(value).count(), 3, "{responses}");
    });
}

/// Sends a request like `nc -N`, and returns what arrives until the server closes the connection.
fn send_and_half_close(port: u16, start: &str, body: &str) -> Vec<u8> {
    let request = format!(
        "{start} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}\r\n",
        body.len()
    );
    let mut socket = setup::connect_and_send(port, request.as_bytes());
    socket.shutdown(Shutdown::Write).expect("an open socket");
    let mut response = Vec::new();
    socket
        .read_to_end(&mut response)
        .unwrap_or_else(|error| panic!("{start}: {error}"));
    response
}

#[test]
fn half_closed_requests_get_their_whole_response_unless_they_wait() {
    let Some(cluster) = setup::start_member(Kvorum, &["--enable-v2"]) else {
        return;
    };
    let port = cluster.client_port(0);
    let (grpc_proxy, v2_proxy) = (
        setup::start_grpc_proxy(&cluster, &[]),
        setup::start_v2_proxy(&cluster),
    );
    let fetch = |port, start: &str, body: &str| -> FetchedPage {
        let page = http::parse_response(&send_and_half_close(port, start, body));
        page.unwrap_or_else(|error| panic!("{start}: {error:.200}"))
    };
    assert_eq!(fetch(grpc_proxy.1, "GET /health", "").status, 200);
    assert_eq!(fetch(cluster.peer_port(0), "GET /members", "").status, 200);
    let large = json!({ "key": "YQ==", "value": "AAAA".repeat(300_000) }).to_string();
    call(port, "lock/lock", "", json!({ "name": "bA==" }));
    for port in [port, v2_proxy.1] {
        assert!(fetch(port, "PUT /v2/keys/a?value=1", "").status < 300);
        for (start, body, expected) in [
            ("GET /health", "", r#""health":"true""#),
            ("POST /v3/kv/put", &large, "revision"),
            ("POST /v3/kv/range", r#"{"key":"YQ=="}"#, r#""count":"1"}"#),
            ("POST /v3/lease/keepalive", r#"{"ID":7}"#, r#""ID":"7""#),
            (
                "POST /v3/maintenance/snapshot",
                "",
                r#"=","version":"3.7.0"}}"#,
            ),
        ] {
            assert!(fetch(port, start, body).body.contains(expected), "{start}");
        }
        // These would wait forever, so the end of the input ends them.
        send_and_half_close(port, "GET /v2/keys/a?wait=true", "");
        send_and_half_close(
            port,
            "POST /v3/watch",
            r#"{"create_request":{"key":"YQ=="}}"#,
        );
        send_and_half_close(port, "POST /v3/lock/lock", r#"{"name":"bA=="}"#);
        send_and_half_close(port, "POST /v3/election/campaign", r#"{"name":"bA=="}"#);
        send_and_half_close(port, "POST /v3/election/observe", r#"{"name":"ZQ=="}"#);
    }
    let from_history = fetch(port, "GET /v2/keys/a?wait=true&waitIndex=1", "");
    assert_eq!(parse_json(&from_history)["node"]["value"], "1");
}
