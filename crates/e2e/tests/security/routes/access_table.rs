//! Calls every route in `docs/design/access.md` as each kind of caller. A unit test of `embed` keeps the table complete.

use std::fs;

use kvorum_e2e::grpc::{RawGrpcConnection, block_on, frame};
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::{create_temp_dir, free_port};
use kvorum_e2e::warnings::{self, causes};
use serde_json::json;

use crate::routes::setup::{self, BASIC_ROOT, call, send};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Caller {
    Anonymous,
    /// A user without roles.
    User,
    Root,
}

#[derive(Debug)]
struct Row {
    port: &'static str,
    routes: Vec<&'static str>,
    who: &'static str,
}

impl Row {
    fn admits(&self, caller: Caller) -> bool {
        match self.who {
            "anyone" => true,
            "any user" => caller != Caller::Anonymous,
            "permitted user" | "root" | "permitted v2 user" | "v2 root" => caller == Caller::Root,
            "peer" => false,
            other => panic!("unknown kind of caller: {other}"),
        }
    }

    fn is_rpc(&self) -> bool {
        !self.routes[0].starts_with('/')
    }
}

fn read_table() -> Vec<Row> {
    let page = include_str!("../../../../../docs/design/access.md");
    let (_, table) = page.split_once("## Routes").expect("the table");
    let lines = table.lines().filter_map(|line| line.strip_prefix("| "));
    let rows = lines.skip(1).map(|line| {
        let cells: Vec<_> = line.split(" | ").collect();
        Row {
            port: cells[0],
            routes: cells[1].split('`').skip(1).step_by(2).collect(),
            who: cells[2],
        }
    });
    rows.collect()
}

/// A valid request about the key `a`, the lease 1 that has it, or the election `e`.
fn request_for(method: &str) -> &'static [u8] {
    match method.split_once('/').expect("a method") {
        ("KV", "Compact") | ("Lease", _) => b"\x08\x01",
        ("KV", "Txn") => b"\x0a\x03\x1a\x01a",
        ("Watch", _) => b"\x0a\x03\x0a\x01a",
        (_, "Proclaim" | "Resign") => b"\x0a\x08\x0a\x01e\x12\x01e\x18\x01",
        ("v3electionpb.Election", _) => b"\x0a\x01e",
        (_, "Top") => b"\x08\x01",
        (_, "FilteredTop") => b"\x0a\x02\x08\x01",
        ("KV" | "Auth" | "v3lockpb.Lock", _) | (_, "History") => b"\x0a\x01a",
        _ => b"",
    }
}

fn is_denial(text: &str) -> bool {
    text.contains("user name is empty") || text.contains("permission denied")
}

async fn first_response(
    connection: &RawGrpcConnection,
    method: &str,
    token: Option<&str>,
) -> String {
    let package = if method.contains('.') {
        ""
    } else {
        "etcdserverpb."
    };
    let (path, header) = (
        format!("{package}{method}"),
        token.map(|token| ("token", token)),
    );
    let mut stream = connection
        .start_call(&path, header.as_slice())
        .await
        .expect("a stream");
    // If the server has already ended the call, the next read reports why.
    let _ = stream.send_raw(frame(request_for(method)), true);
    match stream.next_bytes().await {
        Ok(message) => String::from_utf8_lossy(&message.expect("a message")).into_owned(),
        Err(error) => error.to_string(),
    }
}

#[test]
fn every_rpc_admits_the_callers_that_the_access_table_names() {
    let Some(cluster) = setup::start_member(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let port = cluster.client_port(0);
    call(port, "lease/grant", "", json!({ "ID": 1, "TTL": 3600 }));
    call(port, "kv/put", "", json!({ "key": "YQ==", "lease": 1 }));
    setup::enable_users(port);
    let (_proxy, proxy_port) = setup::start_grpc_proxy(&cluster, &[]);
    let mut rows: Vec<_> = read_table().into_iter().filter(Row::is_rpc).collect();
    rows.sort_by_key(|row| row.routes[0] == "Auth/AuthDisable");
    assert!(rows.len() >= 52);
    let (ann, root) = (setup::log_in(port, "ann"), setup::log_in(port, "root"));
    let mut wrong = Vec::new();
    for (caller, token, port) in [
        (Caller::Anonymous, None, port),
        (Caller::Anonymous, None, proxy_port),
        (Caller::User, Some(&*ann), port),
        (Caller::User, Some(&*ann), proxy_port),
        (Caller::Root, Some(&*root), port),
    ] {
        block_on(async {
            let connection = RawGrpcConnection::open(port).await.expect("a connection");
            for row in &rows {
                let response = first_response(&connection, row.routes[0], token).await;
                if is_denial(&response) == row.admits(caller) || response.contains("unmarshal") {
                    wrong.push(format!("{caller:?} on {port}: {row:?}: {response:?}"));
                }
            }
        });
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// A path that a route with `*` stands for.
fn example_path(route: &str) -> String {
    match route {
        "/v2/stats/*" => "/v2/stats/self".to_owned(),
        "/raft/stream/*" => "/raft/stream/message/1".to_owned(),
        _ => route.replace("/*", "/1").replace('*', ""),
    }
}

#[test]
fn every_http_route_admits_the_callers_that_the_access_table_names() {
    warnings::allow(causes::MEMBERSHIP_CHANGE);
    warnings::allow(causes::OTHER_CLUSTER);
    let metrics_port = free_port();
    let metrics = format!("--listen-metrics-urls=http://127.0.0.1:{metrics_port}");
    let folder = create_temp_dir();
    let quota_file = folder.join("quotas.yaml");
    fs::write(&quota_file, "[]").expect("a writable folder");
    let quotas = format!("--kvorum-quota-file={}", quota_file.display());
    let flags = ["--enable-v2", "--enable-pprof", &metrics, &quotas];
    let Some(cluster) = setup::start_member(ServerUnderTest::Kvorum, &flags) else {
        return;
    };
    let port = cluster.client_port(0);
    call(port, "lease/grant", "", json!({ "ID": 1, "TTL": 3600 }));
    call(port, "kv/put", "", json!({ "key": "YQ==", "lease": 1 }));
    setup::enable_users(port);
    setup::enable_v2_users(port);
    let grpc_proxy = setup::start_grpc_proxy(&cluster, &["--enable-pprof"]);
    let v2_proxy = setup::start_v2_proxy(&cluster);
    let common = setup::cluster_id_header(cluster.peer_port(0)) + "X-Kvorum-Dashboard: 1\r\n";
    let token = |name| format!("Authorization: {}\r\n", setup::log_in(port, name));
    let callers = [
        (Caller::Anonymous, String::new()),
        (Caller::User, token("ann")),
        (Caller::Root, token("root")),
    ];
    let mut wrong = Vec::new();
    for row in read_table().iter().filter(|row| !row.is_rpc()) {
        let port = match row.port {
            "client" => port,
            "metrics" => metrics_port,
            "peer" => cluster.peer_port(0),
            "gRPC proxy" => grpc_proxy.1,
            "v2 proxy" => v2_proxy.1,
            other => panic!("unknown port: {other}"),
        };
        for (route, (caller, login)) in row
            .routes
            .iter()
            .flat_map(|it| callers.iter().map(move |c| (it, c)))
        {
            let is_post =
                route.starts_with("/dashboard/api/") || route.starts_with("/members/promote/");
            let start = format!(
                "{} {}",
                if is_post { "POST" } else { "GET" },
                example_path(route)
            );
            let login = if *caller == Caller::Root && route.starts_with("/v2/") {
                BASIC_ROOT
            } else {
                login
            };
            let page = send(
                port,
                &start,
                format!("{common}{login}"),
                if is_post { DASHBOARD_QUERY } else { "" },
            );
            // etcd answers a promotion that it denies with 500.
            let is_denied = matches!(page.status, 401 | 403 | 500);
            if is_denied == row.admits(*caller) || page.body == "404 page not found\n" {
                wrong.push(format!(
                    "{caller:?} on {}: {start}: {} {}",
                    row.port, page.status, page.body
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    drop(cluster);
    fs::remove_dir_all(folder).expect("the test owns it");
}

/// Has the fields of every call of the dashboard.
const DASHBOARD_QUERY: &str = r#"{"key":"YQ==","prefix":"","separator":"","text":"","seconds":1}"#;

#[test]
fn dashboard_overview_shows_member_urls_only_to_users() {
    let Some(cluster) = setup::start_member(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let port = cluster.client_port(0);
    setup::enable_users(port);
    let ann = format!("Authorization: {}\r\n", setup::log_in(port, "ann"));
    for (login, user) in [("", ""), (&ann, "ann")] {
        let headers = format!("X-Kvorum-Dashboard: 1\r\n{login}");
        let page = send(port, "POST /dashboard/api/overview", headers, "{}");
        let overview = setup::parse_json(&page);
        assert_eq!(overview["user"], user);
        assert_eq!(
            overview["members"][0]["peerUrls"].is_null(),
            user.is_empty()
        );
    }
}
