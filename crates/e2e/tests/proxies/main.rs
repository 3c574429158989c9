//! The gRPC proxy and the TCP gateway in front of a member.

use std::process::Command;

use kvorum_e2e::certificates::TestCertificates;
use kvorum_e2e::grpc::{LIMIT, RawGrpcConnection, RawGrpcStream, block_on};
use kvorum_e2e::http;
use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdctl_binary};
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir, free_port};
use kvorum_proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, WatchCreateRequest, WatchRequest, WatchResponse,
    watch_request::RequestUnion,
};

fn proxy_command(kind: &str, port: u16, endpoints: &str) -> Command {
    let mut command = Command::new(
        ServerUnderTest::Kvorum
            .etcd_binary()
            .expect("Kvorum is built"),
    );
    command
        .args([kind, "start", "--endpoints", endpoints])
        .arg(format!("--listen-addr=127.0.0.1:{port}"));
    command
}

fn start_server_and_proxy(kind: &str) -> (SingleMemberServer, BackgroundProcess, u16) {
    let server = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built");
    let port = free_port();
    let proxy = BackgroundProcess::spawn(&mut proxy_command(kind, port, &server.endpoint()));
    proxy
        .wait_for_output_line("notifying init daemon", 0, LIMIT)
        .expect("a ready proxy");
    (server, proxy, port)
}

#[track_caller]
fn assert_etcdctl_prints(port: u16, words: &str, expected: &str) {
    let words =
        format!("--endpoints=127.0.0.1:{port} --dial-timeout=60s --command-timeout=60s {words}");
    let outcome = run_to_completion(
        Command::new(kvorum_etcdctl_binary()).args(words.split(' ')),
        "",
        LIMIT,
    );
    let output = outcome.stdout + &outcome.stderr;
    assert!(output.contains(expected), "{words}: {output}");
}

fn read_metric(port: u16, path: &str, name: &str) -> f64 {
    http::parse_metric_samples(&http::get(port, path).expect("metrics").body)[name]
}

async fn next_watch_response(stream: &mut RawGrpcStream) -> WatchResponse {
    stream
        .next()
        .await
        .expect("an open stream")
        .expect("a response")
}

async fn open_watch(
    connection: &RawGrpcConnection,
    token: &str,
    start_revision: i64,
) -> (RawGrpcStream, WatchResponse) {
    let mut stream = connection
        .start_call("etcdserverpb.Watch/Watch", &[("token", token)])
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
    let created = next_watch_response(&mut stream).await;
    (stream, created)
}

#[test]
fn proxies_forward_calls_and_streams() {
    for kind in ["gateway", "grpc-proxy"] {
        let (server, _proxy, port) = start_server_and_proxy(kind);
        assert_etcdctl_prints(port, "put k hello", "OK");
        assert_etcdctl_prints(server.port(), "get k", "hello");
        assert_etcdctl_prints(port, "get k --rev=99", "future revision");
        assert_etcdctl_prints(port, "lease keep-alive --once 1", "not found");
        server.poll_until("health", || {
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
            let outcome = run_to_completion(
                &mut proxy_command(kind, port, &format!("{host}:{port}")),
                "",
                LIMIT,
            );
            assert_eq!(outcome.code, Some(1));
            assert!(outcome.stderr.contains("own listen address"), "{outcome:?}");
        }
    }
}

#[test]
fn grpc_proxy_rejects_certificate_with_common_name() {
    let folder = create_temp_dir();
    let files = TestCertificates::new(&folder);
    let mut proxy = proxy_command(
        "grpc-proxy",
        free_port(),
        &format!("unix://{}", files.path("socket")),
    );
    let outcome = run_to_completion(proxy.args(["--cert", &files.path("client.pem")]), "", LIMIT);
    assert!(outcome.stderr.contains("common name"), "{outcome:?}");
    std::fs::remove_dir_all(folder).expect("removed");
}

#[test]
fn cache_and_shared_watches_follow_permissions() {
    let (server, _proxy, port) = start_server_and_proxy("grpc-proxy");
    let as_root = |words, expected| {
        assert_etcdctl_prints(server.port(), &format!("--user=root:r {words}"), expected);
    };
    for words in [
        "user add root:r",
        "user grant-role root root",
        "user add ann:a",
        "role add app",
        "role grant-permission app read k",
        "user grant-role ann app",
    ] {
        assert_etcdctl_prints(port, words, "");
    }
    assert_etcdctl_prints(port, "auth enable", "Enabled");
    let get =
        |expected| assert_etcdctl_prints(port, "--user=ann:a get k --consistency=s", expected);
    as_root("put k old", "OK");
    get("old");
    get("old");
    assert_eq!(
        read_metric(port, "/proxy/metrics", "etcd_grpc_proxy_cache_hits_total"),
        1.0
    );
    assert_etcdctl_prints(port, "get k --consistency=s", "user name is empty");
    block_on(async {
        let connection = RawGrpcConnection::open(port).await.expect("connected");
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
            streams.push(open_watch(&connection, &token, 0).await.0);
        }
        let watchers = || {
            read_metric(
                server.port(),
                "/metrics",
                "etcd_debugging_mvcc_watcher_total",
            )
        };
        server.poll_until("single watcher", || (watchers() == 1.0).then_some(()));
        let (mut from_history, _) = open_watch(&connection, &token, 1).await;
        assert_eq!(next_watch_response(&mut from_history).await.events.len(), 1);
        streams.push(from_history);
        as_root("put k new", "OK");
        get("new");
        for stream in &mut streams {
            assert_eq!(
                next_watch_response(stream).await.events[0]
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
                next_watch_response(stream)
                    .await
                    .cancel_reason
                    .contains("permission denied")
            );
        }
        assert!(open_watch(&connection, &token, 0).await.1.canceled);
    });
}
