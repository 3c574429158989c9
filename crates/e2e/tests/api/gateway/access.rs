//! Tests access control in the JSON gateway: ports, hosts, origins, certificates and tokens.

use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::free_port;
use kvorum_e2e::warnings;

use crate::gateway::client::{GatewayClient, Headers, send_and_receive};
use crate::gateway::setup::{GatewayFixture, HttpProtocol};
use crate::gateway::streams::WATCH;

const KEY: &str = r#"{"key":"YQ=="}"#;

on_each_server!(
    the_gateway_can_be_turned_off,
    gateway_serves_whitelisted_hosts_on_http_ports,
    gateway_rejects_certificates_with_common_name_once_auth_is_enabled,
    websockets_take_tokens_from_subprotocol_or_cookie,
);

/// Turns authentication on and returns a token of root.
fn enable_auth_and_get_root_token(client: &GatewayClient) -> String {
    let root = r#"{"name":"root","password":"secret"}"#;
    client.post_expecting_ok("/v3/auth/user/add", root);
    client.post_expecting_ok("/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#);
    client.post_expecting_ok("/v3/auth/enable", "");
    let response = client.post_expecting_ok("/v3/auth/authenticate", root);
    response["token"].as_str().expect("a token").to_owned()
}

fn the_gateway_can_be_turned_off(subject: ServerUnderTest) {
    let Some(setup) = GatewayFixture::start(
        subject,
        HttpProtocol::Http1,
        &["--enable-grpc-gateway=false"],
    ) else {
        return;
    };
    let mut response = setup.client.post("/v3/kv/range", KEY);
    assert_eq!(response.status, 404);
    assert_eq!(
        response.next_line().as_deref(),
        Some("404 page not found\n")
    );
}

fn gateway_serves_whitelisted_hosts_on_http_ports(subject: ServerUnderTest) {
    warnings::allow(&["rejected an HTTP request whose Host header"]);
    let (http, metrics) = (free_port(), free_port());
    let flags = [
        "--host-whitelist=127.0.0.1",
        &format!("--listen-client-http-urls=http://127.0.0.1:{http}"),
        &format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"),
    ];
    let Some(setup) = GatewayFixture::start(subject, HttpProtocol::Http1, &flags) else {
        return;
    };
    setup.server.poll_until("metrics port", || {
        kvorum_e2e::http::get(metrics, "/livez").ok()
    });
    for (port, method, host, status) in [
        (http, "POST", "127.0.0.1", 200),
        (http, "POST", "other.example", 421),
        (http, "OPTIONS", "other.example", 421),
        (metrics, "POST", "127.0.0.1", 404),
    ] {
        let response = GatewayClient::http1(port, None).request(
            method,
            "/v3/kv/range",
            &[("Host", host)],
            KEY,
        );
        assert_eq!(response.status, status, "{method} {host}");
    }
}

fn gateway_rejects_certificates_with_common_name_once_auth_is_enabled(subject: ServerUnderTest) {
    for protocol in [HttpProtocol::Http1Tls, HttpProtocol::Http2Tls] {
        let Some(setup) = GatewayFixture::start(subject, protocol, &["--bcrypt-cost=4"]) else {
            return;
        };
        let root = setup.client_with_certificate("root");
        root.post_expecting_ok("/v3/kv/put", KEY);
        let token = enable_auth_and_get_root_token(&setup.client);
        for (path, headers) in [
            ("/v3/kv/range", &[("Authorization", &*token)][..]),
            ("/v3beta/kv/range", &[]),
        ] {
            let mut response = root.request("POST", path, headers, "");
            assert_eq!(response.status, 400);
            assert!(
                response
                    .next_line()
                    .expect("a body")
                    .starts_with("CommonName of client sending")
            );
        }
        assert!(
            root.open_websocket("/v3/watch", &[])
                .is_err_and(|error| error.contains("400"))
        );
        assert_eq!(root.request("GET", "/version", &[], "").status, 200);
    }
}

fn websockets_take_tokens_from_subprotocol_or_cookie(subject: ServerUnderTest) {
    let Some(setup) = GatewayFixture::start(subject, HttpProtocol::Http1, &["--bcrypt-cost=4"])
    else {
        return;
    };
    let token = enable_auth_and_get_root_token(&setup.client);
    let may_watch = |headers: Headers<'_>| {
        let mut socket = setup
            .client
            .open_websocket("/v3/watch", headers)
            .expect("an upgrade");
        let result = send_and_receive(&mut socket, WATCH)["result"].take();
        result["created"] == true && result["canceled"] != true
    };
    assert!(!may_watch(&[]));
    assert!(may_watch(&[(
        "Sec-WebSocket-Protocol",
        &format!("Bearer, {token}")
    )]));
    assert!(may_watch(&[("Cookie", &format!("a=b; token={token}"))]));
    assert_eq!(
        may_watch(&[("Authorization", &token)]),
        subject == ServerUnderTest::Kvorum
    );
}

#[test]
fn gateway_works_with_client_cert_allowed_hostname_flag() {
    let setup = GatewayFixture::start_kvorum(
        HttpProtocol::Http1Tls,
        &["--client-cert-allowed-hostname=client.example"],
    );
    assert_eq!(setup.client.post("/v3/kv/put", KEY).status, 200);
}

#[test]
fn gateway_never_identifies_users_by_client_certificate() {
    // Without `--client-cert-auth`, the certificate is still verified, but not refused for its common name.
    for (flag, certificate) in [
        ("--client-cert-auth=false", "root"),
        ("--client-cert-auth", "anonymous"),
    ] {
        let setup =
            GatewayFixture::start_kvorum(HttpProtocol::Http2Tls, &["--bcrypt-cost=4", flag]);
        enable_auth_and_get_root_token(&setup.client);
        for path in ["/v3/kv/range", "/v3/cluster/member/list"] {
            let error = setup
                .client_with_certificate(certificate)
                .post(path, KEY)
                .next_json();
            assert_eq!(
                error["message"], "etcdserver: user name is empty",
                "{flag} {path}"
            );
        }
    }
}

#[test]
fn cors_allowlist_applies_to_gateway_requests_and_websockets() {
    let setup = GatewayFixture::start_kvorum(
        HttpProtocol::Http1,
        &["--cors=https://app.example:443,http://app.example:8080"],
    );
    let upgrades = |headers: Headers<'_>| setup.client.open_websocket("/v3/watch", headers).is_ok();
    for (origin, is_listed) in [
        ("https://app.example", true),
        ("http://app.example:8080", true),
        ("http://app.example", false),
        ("https://other.example", false),
    ] {
        let headers = [("Origin", origin)];
        for method in ["OPTIONS", "POST"] {
            let response = setup.client.request(method, "/v3/kv/txn", &headers, "");
            assert_eq!(
                (response.status, response.header("vary")),
                if is_listed {
                    (200, Some("Origin"))
                } else {
                    (403, None)
                }
            );
            assert_eq!(
                response.header("access-control-allow-origin"),
                is_listed.then_some(origin)
            );
        }
        assert_eq!(upgrades(&headers), is_listed, "{origin}");
    }
    assert!(upgrades(&[]) && upgrades(&[("Origin", "http://127.0.0.1")]));
}
