//! The gRPC proxy and the TCP gateway in front of a member.

use std::process::Command;

use kvorum_e2e::certificates::Certificates;
use kvorum_e2e::grpc::{Connection, LIMIT, Stream, block_on};
use kvorum_e2e::http;
use kvorum_e2e::peers::{Subject, etcdctl};
use kvorum_e2e::process::{Process, run};
use kvorum_e2e::server::{Server, free_port, new_folder};
use kvorum_proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, WatchCreateRequest, WatchRequest, WatchResponse,
    watch_request::RequestUnion,
};

fn command(kind: &str, port: u16, endpoints: &str) -> Command {
    let mut command = Command::new(Subject::Kvorum.etcd().expect("Kvorum is built"));
    command
        .args([kind, "start", "--endpoints", endpoints])
        .arg(format!("--listen-addr=127.0.0.1:{port}"));
    command
}

fn start(kind: &str) -> (Server, Process, u16) {
    let server = Server::start(Subject::Kvorum, &[]).expect("Kvorum is built");
    let port = free_port();
    let proxy = Process::spawn(&mut command(kind, port, &server.endpoint()));
    proxy
        .wait_for("notifying init daemon", 0, LIMIT)
        .expect("a ready proxy");
    (server, proxy, port)
}

#[track_caller]
fn check(port: u16, words: &str, expected: &str) {
    let words =
        format!("--endpoints=127.0.0.1:{port} --dial-timeout=60s --command-timeout=60s {words}");
    let outcome = run(Command::new(etcdctl()).args(words.split(' ')), "", LIMIT);
    let output = outcome.stdout + &outcome.stderr;
    assert!(output.contains(expected), "{words}: {output}");
}

fn metric(port: u16, path: &str, name: &str) -> f64 {
    http::samples(&http::get(port, path).expect("metrics").body)[name]
}

async fn next(stream: &mut Stream) -> WatchResponse {
    stream
        .next()
        .await
        .expect("an open stream")
        .expect("a response")
}

async fn watch(
    connection: &Connection,
    token: &str,
    start_revision: i64,
) -> (Stream, WatchResponse) {
    let mut stream = connection
        .start("etcdserverpb.Watch/Watch", &[("token", token)])
        .await
        .expect("a stream");
    let request = WatchCreateRequest {
        key: "k".into(),
        start_revision,
        ..Default::default()
    };
    stream
        .send(&WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(request)),
        })
        .expect("sent");
    let created = next(&mut stream).await;
    (stream, created)
}

#[test]
fn proxies_forward_calls_and_streams() {
    for kind in ["gateway", "grpc-proxy"] {
        let (server, _proxy, port) = start(kind);
        check(port, "put k hello", "OK");
        check(server.port(), "get k", "hello");
        check(port, "get k --rev=99", "future revision");
        check(port, "lease keep-alive --once 1", "not found");
        server.wait("health", || {
            http::get(port, "/health")
                .ok()
                .filter(|page| page.status == 200)
        });
    }
}

#[test]
fn proxies_refuse_themselves_as_endpoint() {
    for kind in ["gateway", "grpc-proxy"] {
        for host in ["127.0.0.1", "http://localhost"] {
            let port = free_port();
            let outcome = run(
                &mut command(kind, port, &format!("{host}:{port}")),
                "",
                LIMIT,
            );
            assert_eq!(outcome.code, Some(1));
            assert!(outcome.stderr.contains("own listen address"), "{outcome:?}");
        }
    }
}

#[test]
fn grpc_proxy_refuses_a_certificate_that_names_a_user() {
    let folder = new_folder();
    let files = Certificates::new(&folder);
    let mut proxy = command(
        "grpc-proxy",
        free_port(),
        &format!("unix://{}", files.path("socket")),
    );
    let outcome = run(proxy.args(["--cert", &files.path("client.pem")]), "", LIMIT);
    assert!(outcome.stderr.contains("common name"), "{outcome:?}");
    std::fs::remove_dir_all(folder).expect("removed");
}

#[test]
fn cache_and_shared_watches_follow_permissions() {
    let (server, _proxy, port) = start("grpc-proxy");
    let as_root =
        |words, expected| check(server.port(), &format!("--user=root:r {words}"), expected);
    for words in [
        "user add root:r",
        "user grant-role root root",
        "user add ann:a",
        "role add app",
        "role grant-permission app read k",
        "user grant-role ann app",
    ] {
        check(port, words, "");
    }
    check(port, "auth enable", "Enabled");
    let get = |expected| check(port, "--user=ann:a get k --consistency=s", expected);
    as_root("put k old", "OK");
    get("old");
    get("old");
    assert_eq!(
        metric(port, "/proxy/metrics", "etcd_grpc_proxy_cache_hits_total"),
        1.0
    );
    check(port, "get k --consistency=s", "user name is empty");
    block_on(async {
        let connection = Connection::open(port).await.expect("connected");
        let login = AuthenticateRequest {
            name: "ann".into(),
            password: "a".into(),
        };
        let AuthenticateResponse { token, .. } = connection
            .call("etcdserverpb.Auth/Authenticate", &login)
            .await
            .expect("a token");
        let mut streams = Vec::new();
        for _ in 0..50 {
            streams.push(watch(&connection, &token, 0).await.0);
        }
        let watchers = || {
            metric(
                server.port(),
                "/metrics",
                "etcd_debugging_mvcc_watcher_total",
            )
        };
        server.wait("single watcher", || (watchers() == 1.0).then_some(()));
        let (mut from_history, _) = watch(&connection, &token, 1).await;
        assert_eq!(next(&mut from_history).await.events.len(), 1);
        streams.push(from_history);
        as_root("put k new", "OK");
        get("new");
        for stream in &mut streams {
            assert_eq!(
                next(stream).await.events[0]
                    .kv
                    .as_ref()
                    .expect("a key")
                    .value,
                "new"
            );
        }
        as_root("user revoke-role ann app", "revoked");
        get("permission denied");
        for stream in &mut streams {
            assert!(
                next(stream)
                    .await
                    .cancel_reason
                    .contains("permission denied")
            );
        }
        assert!(watch(&connection, &token, 0).await.1.canceled);
    });
}
