//! Dashboard tests that need no browser.

use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{LIMIT, RawGrpcConnection, block_on};
use kvorum_e2e::peers::{ServerUnderTest, third_party_file};
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::{http, process};
use kvorum_proto::etcdserverpb::{
    PutRequest, RequestOp, TxnRequest, TxnResponse, request_op::Request,
};

const DASHBOARD_HEADERS: &str = "Host: localhost\r\nX-Kvorum-Dashboard: 1";

fn send_http_request(port: u16, target: &str, headers: &str, body: &str) -> String {
    let request = format!(
        "{target} HTTP/1.1\r\n{headers}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    String::from_utf8_lossy(&http::send_raw_http(port, request.as_bytes()).expect("a response"))
        .into_owned()
}

#[test]
fn dashboard_rejects_unlisted_hosts_and_cross_origin_requests() {
    let (page, call) = ("GET /dashboard/", "POST /dashboard/api/keys");
    let foreign = format!("{DASHBOARD_HEADERS}\r\nOrigin: http://other.test");
    let cases = [
        (page, "Host: [::1]:1", [200, 200, 404]),
        (page, "Host: 192.0.2.1", [404, 200, 404]),
        (page, "Host: listed.test", [404, 200, 404]),
        (page, "Host: other.test", [404, 421, 404]),
        (
            page,
            "Host: localhost\r\nX-Forwarded-For: x",
            [404, 200, 404],
        ),
        (call, DASHBOARD_HEADERS, [200, 200, 404]),
        (call, "Host: localhost", [403, 403, 404]),
        (call, foreign.as_str(), [403, 403, 403]),
        (
            "OPTIONS /dashboard/api/keys",
            DASHBOARD_HEADERS,
            [405, 405, 200],
        ),
    ];
    for (index, mode) in ["local", "on", "off"].into_iter().enumerate() {
        let server = SingleMemberServer::start(
            ServerUnderTest::Kvorum,
            &["--kvorum-dashboard", mode, "--host-whitelist=*,listed.test"],
        )
        .unwrap();
        for (target, headers, statuses) in cases {
            let response = send_http_request(server.port(), target, headers, "{}").to_lowercase();
            assert_eq!(
                response[9..12],
                statuses[index].to_string(),
                "{mode}: {target} {headers}"
            );
            assert!(mode == "off" || !response.contains("access-control"));
        }
    }
}

#[test]
fn other_sites_cannot_frame_or_read_the_dashboard() {
    let server = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]).unwrap();
    for target in ["GET /dashboard/", "POST /dashboard/api/keys"] {
        let response = send_http_request(server.port(), target, DASHBOARD_HEADERS, "{}");
        let (head, _) = response.split_once("\r\n\r\n").expect("a whole response");
        for expected in [
            "content-type: ",
            "content-security-policy: default-src 'none';",
            "frame-ancestors 'none'",
            "x-frame-options: deny",
            "x-content-type-options: nosniff",
            "cross-origin-resource-policy: same-origin",
            "cache-control: no-store",
        ] {
            let count = head.to_lowercase().matches(expected).count();
            assert_eq!(count, 1, "{expected} in the response to {target}:\n{head}");
        }
    }
}

#[test]
fn dashboard_counts_keys_per_folder_exactly_among_a_million() {
    let server =
        SingleMemberServer::start(ServerUnderTest::Kvorum, &["--max-txn-ops=4000"]).unwrap();
    block_on(async {
        let connection = RawGrpcConnection::open(server.port()).await.unwrap();
        for folder in 0..250 {
            let put = |key| RequestOp {
                request: Some(Request::RequestPut(PutRequest {
                    key: format!("{folder:03}/{key:04}").into(),
                    ..PutRequest::default()
                })),
            };
            let txn = TxnRequest {
                success: (0..4000).map(put).collect(),
                ..TxnRequest::default()
            };
            connection
                .call::<TxnResponse>("etcdserverpb.KV/Txn", &txn)
                .await
                .unwrap();
        }
    });
    let page = send_http_request(
        server.port(),
        "POST /dashboard/api/keys",
        DASHBOARD_HEADERS,
        r#"{"separator":"Lw=="}"#,
    );
    assert_eq!(page.matches(r#""count":4000"#).count(), 200, "{page}");
    assert!(page.contains(r#""total":1000000"#) && page.contains(r#""remaining":200000"#));
}

#[test]
fn secret_appears_as_yaml_without_its_values_until_it_is_downloaded() {
    let cluster = TestCluster::start(&[ServerUnderTest::Kvorum], &[]).expect("Kvorum is built");
    let secret = r#"{"apiVersion":"v1","kind":"Secret","data":{"password":"aHVudGVyMg=="}}"#;
    cluster.put("key", secret);
    let shown = |call: &str, query: &str, pointer: &str| {
        let target = format!("POST /dashboard/api/{call}");
        let query = format!(r#"{{"key":"a2V5",{query}}}"#);
        let response =
            send_http_request(cluster.client_port(0), &target, DASHBOARD_HEADERS, &query);
        let page = http::parse_response(response.as_bytes()).expect("a response");
        let reply: serde_json::Value = serde_json::from_str(&page.body).expect("valid JSON");
        let value = reply
            .pointer(pointer)
            .and_then(|it| it.as_str())
            .expect("a value");
        String::from_utf8(BASE64_STANDARD.decode(value).expect("base64")).expect("text")
    };
    let hidden = "apiVersion: v1\ndata:\n  password: (hidden)\nkind: Secret";
    assert_eq!(shown("value", r#""revision":2"#, "/pair/value"), hidden);
    assert_eq!(
        shown("watch", r#""revision":2"#, "/events/0/pair/value"),
        hidden
    );
    assert_eq!(shown("value", r#""whole":true"#, "/pair/value"), secret);
}

#[test]
fn leader_exports_round_trip_metrics_for_etcd_followers() {
    let Some(cluster) = TestCluster::start(
        &[ServerUnderTest::Kvorum, ServerUnderTest::Official371],
        &[],
    ) else {
        return;
    };
    let (port, follower) = (cluster.client_port(0), cluster.member_id_hex(1));
    cluster.poll_until("latency samples", || {
        cluster.move_leader_to(0);
        cluster.put("key", "value");
        let samples = http::parse_metric_samples(&http::get(port, "/metrics").ok()?.body);
        let trips = |kind| {
            samples.get(&format!(
                "kvorum_{kind}_round_trip_seconds_count{{To=\"{follower}\"}}"
            ))
        };
        let counts = [
            trips("append")?,
            trips("heartbeat")?,
            samples.get("kvorum_commit_seconds_count")?,
        ];
        let overview = send_http_request(
            port,
            "POST /dashboard/api/overview",
            DASHBOARD_HEADERS,
            "{}",
        );
        (counts.iter().all(|count| **count > 0.0)
            && overview.matches(r#""failure":null"#).count() == 2)
            .then_some(())
    });
}

#[test]
fn prometheus_alert_rules_pass_their_tests() {
    let Some(promtool) = third_party_file("promtool", "promtool") else {
        return;
    };
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../monitoring/tests");
    let files = std::fs::read_dir(folder)
        .unwrap()
        .map(|it| it.unwrap().path());
    let tested = process::run_to_completion(
        Command::new(promtool).args(["test", "rules"]).args(files),
        "",
        LIMIT,
    );
    assert_eq!(tested.code, Some(0), "{}{}", tested.stdout, tested.stderr);
}
