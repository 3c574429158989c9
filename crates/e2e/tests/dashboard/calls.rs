//! Tests that need no browser.

use std::process::Command;

use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::grpc::{Connection, LIMIT, block_on};
use kvorum_e2e::peers::{Subject, peer};
use kvorum_e2e::server::Server;
use kvorum_e2e::{http, process};
use kvorum_proto::etcdserverpb::{
    PutRequest, RequestOp, TxnRequest, TxnResponse, request_op::Request,
};

const OURS: &str = "Host: localhost\r\nX-Kvorum-Dashboard: 1";

fn send(port: u16, target: &str, headers: &str, body: &str) -> String {
    let request = format!(
        "{target} HTTP/1.1\r\n{headers}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    String::from_utf8_lossy(&http::exchange(port, request.as_bytes()).expect("a response"))
        .into_owned()
}

#[test]
fn dashboard_refuses_other_hosts_and_sites() {
    let (page, call) = ("GET /dashboard/", "POST /dashboard/api/keys");
    let foreign = format!("{OURS}\r\nOrigin: http://other.test");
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
        (call, OURS, [200, 200, 404]),
        (call, "Host: localhost", [403, 403, 404]),
        (call, foreign.as_str(), [403, 403, 404]),
        ("OPTIONS /dashboard/api/keys", OURS, [405, 405, 200]),
    ];
    for (index, mode) in ["local", "on", "off"].into_iter().enumerate() {
        let server = Server::start(
            Subject::Kvorum,
            &[
                "--experimental-kvorum-dashboard",
                mode,
                "--host-whitelist=*,listed.test",
            ],
        )
        .unwrap();
        for (target, headers, statuses) in cases {
            let response = send(server.port(), target, headers, "{}").to_lowercase();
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
fn folders_of_a_million_keys_have_exact_counts() {
    let server = Server::start(Subject::Kvorum, &["--max-txn-ops=4000"]).unwrap();
    block_on(async {
        let connection = Connection::open(server.port()).await.unwrap();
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
    let page = send(
        server.port(),
        "POST /dashboard/api/keys",
        OURS,
        r#"{"separator":"Lw=="}"#,
    );
    assert_eq!(page.matches(r#""count":4000"#).count(), 200, "{page}");
    assert!(page.contains(r#""total":1000000"#) && page.contains(r#""remaining":200000"#));
}

#[test]
fn leader_exports_latency_of_official_followers_too() {
    let Some(cluster) = Cluster::start(&[Subject::Kvorum, Subject::Official371], &[]) else {
        return;
    };
    let (port, follower) = (cluster.client_port(0), cluster.id(1));
    cluster.wait("latency samples", || {
        cluster.have_lead(0);
        cluster.put("key", "value");
        let samples = http::samples(&http::get(port, "/metrics").ok()?.body);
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
        let overview = send(port, "POST /dashboard/api/overview", OURS, "{}");
        (counts.iter().all(|count| **count > 0.0)
            && overview.matches(r#""failure":null"#).count() == 2)
            .then_some(())
    });
}

#[test]
fn alert_rules_are_valid() {
    let Some(promtool) = peer("promtool", "promtool") else {
        return;
    };
    let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/../../monitoring/alerts.yml");
    let checked = process::run(
        Command::new(promtool).args(["check", "rules", rules]),
        "",
        LIMIT,
    );
    assert_eq!(checked.code, Some(0), "{}", checked.stderr);
}
