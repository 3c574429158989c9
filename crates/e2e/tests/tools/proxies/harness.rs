//! Test helpers that start proxies and send requests through them.

use std::path::PathBuf;
use std::process::Command;

use kvorum_e2e::grpc::{LIMIT, RawGrpcConnection, RawGrpcStream};
use kvorum_e2e::http;
use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdctl_binary};
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};
use kvorum_e2e::server::{SingleMemberServer, free_port};
use kvorum_proto::etcdserverpb::{
    WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};

pub(crate) const PROXY_KINDS: [&str; 2] = ["gateway", "grpc-proxy"];

pub(crate) fn kvorum_binary() -> PathBuf {
    ServerUnderTest::Kvorum
        .etcd_binary()
        .expect("Kvorum is built")
}

pub(crate) fn start_member() -> SingleMemberServer {
    SingleMemberServer::start(ServerUnderTest::Kvorum, &[]).expect("Kvorum is built")
}

pub(crate) fn proxy_command(kind: &str, port: u16, endpoints: &str) -> Command {
    let mut command = Command::new(kvorum_binary());
    command
        .args([kind, "start", "--endpoints", endpoints])
        .arg(format!("--listen-addr=127.0.0.1:{port}"));
    command
}

#[track_caller]
pub(crate) fn wait_for_log(process: &BackgroundProcess, text: &str) {
    let found = process.wait_for_output_line(text, 0, LIMIT);
    assert!(
        found.is_some(),
        "no {text:?} in {:#?}",
        process.output_lines()
    );
}

pub(crate) fn spawn_until_ready(command: &mut Command) -> BackgroundProcess {
    let proxy = BackgroundProcess::spawn(command);
    wait_for_log(&proxy, "notifying init daemon");
    proxy
}

/// Starts a proxy and returns it with its port. For a gRPC proxy, also waits until it has connected to a
/// member.
pub(crate) fn start_proxy(kind: &str, endpoints: &str, flags: &str) -> (BackgroundProcess, u16) {
    let port = free_port();
    let proxy =
        spawn_until_ready(proxy_command(kind, port, endpoints).args(flags.split_whitespace()));
    if kind == "grpc-proxy" {
        wait_for_log(&proxy, "the proxy connected to a member's endpoint");
    }
    (proxy, port)
}

pub(crate) fn etcdctl_output(port: u16, words: &str, input: &str) -> String {
    let words =
        format!("--endpoints=127.0.0.1:{port} --dial-timeout=60s --command-timeout=60s {words}");
    let outcome = run_to_completion(
        Command::new(kvorum_etcdctl_binary()).args(words.split(' ')),
        input,
        LIMIT,
    );
    outcome.stdout + &outcome.stderr
}

#[track_caller]
pub(crate) fn assert_etcdctl_prints(port: u16, words: &str, expected: &str) {
    let output = etcdctl_output(port, words, "");
    assert!(output.contains(expected), "{words}: {output}");
}

pub(crate) fn read_metric(port: u16, path: &str, name: &str) -> f64 {
    http::parse_metric_samples(&http::get(port, path).expect("metrics").body)[name]
}

pub(crate) async fn next_watch_response(stream: &mut RawGrpcStream) -> WatchResponse {
    stream
        .next()
        .await
        .expect("an open stream")
        .expect("a response")
}

/// Watches the key `k` on a new stream.
pub(crate) async fn send_watch_request_on_new_stream(
    connection: &RawGrpcConnection,
    token: &str,
    start_revision: i64,
) -> RawGrpcStream {
    let headers = (!token.is_empty()).then_some(("token", token));
    let mut stream = connection
        .start_call("etcdserverpb.Watch/Watch", headers.as_slice())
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
    stream
}

pub(crate) async fn open_watch(
    connection: &RawGrpcConnection,
    token: &str,
    start_revision: i64,
) -> (RawGrpcStream, WatchResponse) {
    let mut stream = send_watch_request_on_new_stream(connection, token, start_revision).await;
    let created = next_watch_response(&mut stream).await;
    (stream, created)
}

pub(crate) async fn assert_next_watch_event_has_value(stream: &mut RawGrpcStream, value: &str) {
    let response = next_watch_response(stream).await;
    let kvs = response.events.iter().flat_map(|event| &event.kv);
    let seen: Vec<_> = kvs.map(|kv| (&kv.key[..], &kv.value[..])).collect();
    assert_eq!(seen, [(&b"k"[..], value.as_bytes())]);
}
