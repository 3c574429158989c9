//! Tests that the proxies forward calls to a member, including under load and after a member has failed.

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::{http, on_each_server};
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse};
use rustix::process::Signal;
use tokio::task::JoinSet;

use crate::proxies::harness::{
    PROXY_KINDS, assert_etcdctl_prints, assert_next_watch_event_has_value, etcdctl_output,
    open_watch, read_metric, start_member, start_proxy, wait_for_log,
};

#[test]
fn proxies_forward_calls_and_streams() {
    for kind in PROXY_KINDS {
        let server = start_member();
        let (_proxy, port) = start_proxy(kind, &server.endpoint(), "");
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

on_each_server!(grpc_proxy_matches_responses_to_pipelined_calls);

/// Together, the values put exceed the member's HTTP/2 flow control window, and some exceed one frame.
fn grpc_proxy_matches_responses_to_pipelined_calls(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &["--max-concurrent-streams=50"]) else {
        return;
    };
    let (proxy, port) = start_proxy(
        "grpc-proxy",
        &server.endpoint(),
        "--max-recv-bytes=100000 --max-send-bytes=20000",
    );
    block_on(async {
        let connection = RawGrpcConnection::open(port).await.expect("connected");
        let mut calls = JoinSet::new();
        for bytes in 16_000..16_400 {
            let (connection, key) = (connection.clone(), format!("k{bytes}"));
            calls.spawn(async move {
                connection
                    .put_value_of_size(&key, bytes)
                    .await
                    .expect("put");
                let range = RangeRequest {
                    key: key.into(),
                    ..Default::default()
                };
                let response: RangeResponse = connection
                    .call("etcdserverpb.KV/Range", &range)
                    .await
                    .expect("range");
                assert_eq!(
                    (response.kvs[0].value.len(), response.kvs[0].version),
                    (bytes, 1)
                );
            });
        }
        calls.join_all().await;
    });
    assert_etcdctl_prints(port, "get k --prefix", "vs. 100000)");
    assert_etcdctl_prints(port, &format!("put k {}", "v".repeat(20_000)), "vs. 20000)");
    assert_etcdctl_prints(
        port,
        "put k v --lease=1",
        "etcdserver: requested lease not found",
    );
    assert!(
        !proxy
            .output_lines()
            .concat()
            .contains("lost the connection")
    );
}

#[test]
fn proxies_skip_a_dead_endpoint_and_return_to_it() {
    for kind in PROXY_KINDS {
        let (mut first, mut second) = (start_member(), start_member());
        first.kill();
        let (_proxy, port) = start_proxy(
            kind,
            &format!("{},{}", first.endpoint(), second.endpoint()),
            "",
        );
        for _ in 0..3 {
            assert_etcdctl_prints(port, "put k second", "OK");
        }
        second.kill();
        first.launch();
        first.wait_ready();
        first.poll_until("a put", || {
            etcdctl_output(port, "put k first", "")
                .contains("OK")
                .then_some(())
        });
        assert_etcdctl_prints(first.port(), "get k", "first");
    }
}

#[test]
fn shared_watch_fails_over_to_endpoint_discovered_by_auto_sync() {
    let mut cluster =
        TestCluster::start(&[ServerUnderTest::Kvorum; 3], &[]).expect("Kvorum is built");
    let (proxy, port) = start_proxy(
        "grpc-proxy",
        &cluster.endpoint(0),
        "--endpoints-auto-sync-interval=100ms",
    );
    wait_for_log(&proxy, &cluster.endpoint(1));
    wait_for_log(&proxy, &cluster.endpoint(2));
    let ports = [0, 1, 2].map(|member| cluster.client_port(member));
    let watchers = |member: usize| {
        read_metric(
            ports[member],
            "/metrics",
            "etcd_debugging_mvcc_watcher_total",
        )
    };
    block_on(async {
        let connection = RawGrpcConnection::open(port).await.expect("connected");
        let mut streams = [
            open_watch(&connection, "", 0).await.0,
            open_watch(&connection, "", 0).await.0,
        ];
        assert_etcdctl_prints(port, "put k before", "OK");
        for stream in &mut streams {
            assert_next_watch_event_has_value(stream, "before").await;
        }
        let failed = cluster.poll_until("a watcher", || {
            (0..3).find(|member| watchers(*member) == 1.0)
        });
        cluster.kill(failed);
        let put_once = "value(\"k\") = \"before\"\n\nput k after\n\n\n";
        cluster.poll_until("a write", || {
            etcdctl_output(port, "txn", put_once)
                .contains("FAILURE")
                .then_some(())
        });
        for stream in &mut streams {
            assert_next_watch_event_has_value(stream, "after").await;
        }
        cluster.poll_until("one watcher", || {
            (watchers((failed + 1) % 3) + watchers((failed + 2) % 3) == 1.0).then_some(())
        });
    });
}

#[test]
fn grpc_proxy_logs_unanswered_keepalive_ping_to_frozen_member() {
    let cluster = TestCluster::start(&[ServerUnderTest::Kvorum], &[]).expect("Kvorum is built");
    let (proxy, _) = start_proxy(
        "grpc-proxy",
        &cluster.endpoint(0),
        "--dial-keepalive-time=10s --dial-keepalive-timeout=100ms --permit-without-stream",
    );
    cluster.signal(0, Signal::STOP);
    wait_for_log(&proxy, "the member did not answer");
}
