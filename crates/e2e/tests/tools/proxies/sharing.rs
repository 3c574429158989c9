//! Tests for the gRPC proxy's read cache and shared watches.

use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};

use crate::proxies::harness::{
    assert_etcdctl_prints, assert_next_watch_event_has_value, next_watch_response, open_watch,
    read_metric, send_watch_request_on_new_stream, start_member, start_proxy,
};

fn wait_for_single_watcher(server: &SingleMemberServer) {
    let watchers = || {
        read_metric(
            server.port(),
            "/metrics",
            "etcd_debugging_mvcc_watcher_total",
        )
    };
    server.poll_until("a single watcher", || (watchers() == 1.0).then_some(()));
}

async fn log_in(connection: &RawGrpcConnection, user: &str) -> String {
    let login = AuthenticateRequest {
        name: user.into(),
        password: "p".into(),
    };
    let response: AuthenticateResponse = connection
        .call("etcdserverpb.Auth/Authenticate", &login)
        .await
        .expect("a token");
    response.token
}

#[test]
fn grpc_proxy_coalesces_ten_thousand_identical_watches_into_one() {
    let server = start_member();
    let (_proxy, port) = start_proxy("grpc-proxy", &server.endpoint(), "");
    block_on(async {
        let mut streams = Vec::new();
        for _ in 0..100 {
            let connection = RawGrpcConnection::open(port).await.expect("connected");
            for _ in 0..100 {
                streams.push(send_watch_request_on_new_stream(&connection, "", 0).await);
            }
        }
        for stream in &mut streams {
            assert!(next_watch_response(stream).await.created);
        }
        assert_etcdctl_prints(port, "put k v", "OK");
        for stream in &mut streams {
            assert_next_watch_event_has_value(stream, "v").await;
        }
        wait_for_single_watcher(&server);
        for kind in ["watchers", "events"] {
            let name = format!("etcd_grpc_proxy_{kind}_coalescing_total");
            assert_eq!(read_metric(port, "/proxy/metrics", &name), 9999.0);
        }
    });
}

on_each_server!(grpc_proxy_enforces_permissions_on_cached_reads_and_shared_watches);

fn grpc_proxy_enforces_permissions_on_cached_reads_and_shared_watches(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &["--bcrypt-cost=4"]) else {
        return;
    };
    let (_proxy, port) = start_proxy("grpc-proxy", &server.endpoint(), "");
    let as_user = |user, words, expected| {
        assert_etcdctl_prints(port, &format!("--user={user}:p {words}"), expected);
    };
    for words in [
        "user add root:p",
        "user grant-role root root",
        "user add ann:p",
        "user add bob:p",
        "role add app",
        "role grant-permission app read k",
        "user grant-role ann app",
    ] {
        assert_etcdctl_prints(port, words, "");
    }
    assert_etcdctl_prints(port, "auth enable", "Enabled");
    let get = "get k --consistency=s";
    as_user("root", "put k old", "OK");
    as_user("ann", "put k mine", "permission denied");
    as_user("ann", get, "old");
    as_user("ann", get, "old");
    assert_eq!(
        read_metric(port, "/proxy/metrics", "etcd_grpc_proxy_cache_hits_total"),
        1.0
    );
    as_user("bob", get, "permission denied");
    assert_etcdctl_prints(port, get, "user name is empty");
    block_on(async {
        let connection = RawGrpcConnection::open(port).await.expect("connected");
        let token = log_in(&connection, "ann").await;
        let mut streams = Vec::new();
        for _ in 0..5 {
            streams.push(open_watch(&connection, &token, 0).await.0);
        }
        wait_for_single_watcher(&server);
        for other in ["", &log_in(&connection, "bob").await] {
            assert!(open_watch(&connection, other, 0).await.1.canceled);
        }
        let (mut from_history, _) = open_watch(&connection, &token, 1).await;
        assert_next_watch_event_has_value(&mut from_history, "old").await;
        streams.push(from_history);
        assert_etcdctl_prints(server.port(), "--user=root:p put k new", "OK");
        as_user("ann", get, "new");
        for stream in &mut streams {
            assert_next_watch_event_has_value(stream, "new").await;
        }
        assert_etcdctl_prints(
            server.port(),
            "--user=root:p user revoke-role ann app",
            "revoked",
        );
        as_user("ann", get, "permission denied");
        // An official member keeps the shared watch open, so only the proxy's check refuses this watcher.
        assert!(open_watch(&connection, &token, 0).await.1.canceled);
        if subject == ServerUnderTest::Kvorum {
            for stream in &mut streams {
                assert!(
                    next_watch_response(stream)
                        .await
                        .cancel_reason
                        .contains("permission denied")
                );
            }
        }
    });
}
