//! Tests for flags whose effect is visible only on a running server.

use std::time::{Duration, Instant};

use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::http::{FetchedPage, get, send_raw_http};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::{SingleMemberServer, free_port};
use kvorum_e2e::warnings::{self, causes};
use kvorum_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};

on_each_server!(
    cors_and_host_whitelist_are_enforced,
    http_and_metrics_can_use_separate_ports,
    extensive_metrics_measure_each_method,
    slow_calls_and_applies_are_logged,
    wal_dir_flag_relocates_the_wal,
    socket_reuse_flags_allow_sharing_a_port,
    physical_compaction_may_exceed_request_timeout,
);

async fn range_succeeds(port: u16) -> bool {
    let connection = RawGrpcConnection::open(port)
        .await
        .expect("the server accepts connections");
    let request = RangeRequest {
        key: "a".into(),
        ..RangeRequest::default()
    };
    let response = connection.call("etcdserverpb.KV/Range", &request).await;
    response.map(|_: RangeResponse| ()).is_ok()
}

fn cors_and_host_whitelist_are_enforced(subject: ServerUnderTest) {
    warnings::allow(&["rejected an HTTP request whose Host header"]);
    let flags = ["--cors=http://here:80", "--host-whitelist=127.0.0.1"];
    let Some(server) = SingleMemberServer::start(subject, &flags) else {
        return;
    };
    let get_health = |host: &str, origin: &str| {
        let request = format!(
            "GET /health HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}\r\nConnection: close\r\n\r\n"
        );
        let response = send_raw_http(server.port(), request.as_bytes()).expect("a response");
        String::from_utf8_lossy(&response).to_lowercase()
    };
    let response = get_health("127.0.0.1:1", "http://here:80");
    assert!(response.starts_with("http/1.1 200"), "{response}");
    assert!(
        response.contains("access-control-allow-origin: http://here:80"),
        "{response}"
    );
    let response = get_health("127.0.0.1", "http://elsewhere:80");
    let status = match subject {
        ServerUnderTest::Kvorum => "http/1.1 403",
        _ => "http/1.1 200",
    };
    assert!(response.starts_with(status), "{response}");
    assert!(
        !response.contains("access-control-allow-origin"),
        "{response}"
    );
    let response = get_health("elsewhere", "http://here:80");
    assert!(response.starts_with("http/1.1 421"), "{response}");
    assert!(response.contains("cve-2018-5702"), "{response}");
}

fn http_and_metrics_can_use_separate_ports(subject: ServerUnderTest) {
    warnings::allow(causes::BAD_HANDSHAKE);
    let (http, metrics) = (free_port(), free_port());
    let Some(server) = SingleMemberServer::start(
        subject,
        &[
            &format!("--listen-client-http-urls=http://127.0.0.1:{http}"),
            &format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"),
        ],
    ) else {
        return;
    };
    let status = |port, path| get(port, path).map(|page: FetchedPage| page.status).ok();
    assert!(block_on(range_succeeds(server.port())));
    assert_eq!(
        status(server.port(), "/version"),
        None,
        "the port must serve only gRPC"
    );
    assert_eq!(status(http, "/version"), Some(200));
    assert_eq!(status(metrics, "/metrics"), Some(200));
    assert_eq!(status(metrics, "/health"), Some(200));
    assert_eq!(status(metrics, "/version"), Some(404));
}

fn extensive_metrics_measure_each_method(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &["--metrics=extensive"]) else {
        return;
    };
    assert!(block_on(range_succeeds(server.port())));
    // The metric is updated after the response is sent.
    server.poll_until("duration of a range", || {
        let page = get(server.port(), "/metrics").expect("an HTTP response");
        let measured = page.body.lines().any(|line| {
            line.starts_with("grpc_server_handling_seconds_count")
                && line.contains("grpc_method=\"Range\"")
                && !line.ends_with(" 0")
        });
        measured.then_some(())
    });
}

fn slow_calls_and_applies_are_logged(subject: ServerUnderTest) {
    let flags = [
        "--warning-apply-duration=1ns",
        "--warning-unary-request-duration=1ns",
    ];
    let Some(server) = SingleMemberServer::start(subject, &flags) else {
        return;
    };
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        let request = PutRequest {
            key: "a".into(),
            ..PutRequest::default()
        };
        let response = connection.call("etcdserverpb.KV/Put", &request).await;
        response.map(|_: PutResponse| ()).expect("put");
    });
    for text in ["apply request took too long", "request stats"] {
        assert!(
            server.wait_for_log_line(text, Duration::from_secs(60)),
            "no {text}"
        );
    }
}

fn wal_dir_flag_relocates_the_wal(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &["--wal-dir=elsewhere"]) else {
        return;
    };
    let data = server.data_directory();
    let elsewhere = data.parent().expect("a directory").join("elsewhere");
    let first = "0000000000000000-0000000000000000.wal";
    assert!(elsewhere.join(first).exists());
    assert!(!data.join("member/wal").exists());
}

fn socket_reuse_flags_allow_sharing_a_port(subject: ServerUnderTest) {
    let flags = ["--socket-reuse-port", "--socket-reuse-address"];
    let (Some(server), Some(second)) = (
        SingleMemberServer::start(subject, &flags),
        SingleMemberServer::new_unstarted(subject, &flags),
    ) else {
        return;
    };
    let mut second_process = BackgroundProcess::spawn(&mut second.launch_command(server.port()));
    let ready = second_process.wait_for_output_line(
        subject.ready_log_message(),
        0,
        Duration::from_secs(60),
    );
    assert!(
        ready.is_some(),
        "{}",
        second_process.output_lines().join("\n")
    );
    second_process.kill();
}

fn physical_compaction_may_exceed_request_timeout(subject: ServerUnderTest) {
    let flags = [
        "--heartbeat-interval=10",
        "--election-timeout=50",
        "--compaction-batch-limit=1",
        "--compaction-sleep-interval=700ms",
    ];
    // The server's request timeout is 5 s plus two election timeouts.
    let request_timeout = Duration::from_millis(5100);
    let Some(server) = SingleMemberServer::start(subject, &flags) else {
        return;
    };
    block_on(async {
        let connection = RawGrpcConnection::open(server.port())
            .await
            .expect("the server accepts connections");
        // Kvorum would remove the versions of a single key in one step.
        for key in ["a", "b", "c", "d", "e", "f"].repeat(2) {
            let put = PutRequest {
                key: key.into(),
                ..PutRequest::default()
            };
            let response = connection.call("etcdserverpb.KV/Put", &put).await;
            let _: PutResponse = response.expect("put");
        }
        let compact = CompactionRequest {
            revision: 13,
            physical: true,
        };
        let started = Instant::now();
        let response = connection.call("etcdserverpb.KV/Compact", &compact).await;
        let _: CompactionResponse = response.expect("compact");
        assert!(
            started.elapsed() > request_timeout,
            "{:?}",
            started.elapsed()
        );
    });
}
