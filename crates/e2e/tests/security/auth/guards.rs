//! Tests that unauthorized requests are refused and that passwords and tokens do not leak.

use std::fs;

use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::{http, on_each_server};
use kvorum_proto::authpb::permission::Type::{Readwrite, Write};
use kvorum_proto::etcdserverpb::StatusResponse;
use kvorum_proto::etcdserverpb::request_op::Request;

use crate::auth::client::{self, AuthClient, DENIED, NO_USER, OK, PASSWORD, WATCH_DENIED};
use crate::auth::requests::*;

on_each_server!(
    leases_txns_and_watches_cannot_bypass_key_permissions,
    cluster_rpcs_require_login_unlike_health_pages,
    auth_enable_needs_root_and_grant_permission_needs_valid_range,
);

fn leases_txns_and_watches_cannot_bypass_key_permissions(subject: ServerUnderTest) {
    let Some((_server, root)) = client::start_with_auth(subject, &[]) else {
        return;
    };
    root.add_user("ann", &[(Readwrite, "mine", ""), (Write, "dropbox", "")]);
    root.assert_ok(grant_lease(1, 3600));
    root.assert_ok(put_with_lease("secret", 1));
    let put = |key, lease, prev_kv| {
        txn_with_failure_op(Request::RequestPut(put_request(key, lease, prev_kv)))
    };
    let nested = |txn| txn_with_failure_op(Request::RequestTxn(txn));
    let ann = root.login("ann");
    for (request, expected) in [
        (time_to_live(1, false), OK),
        (time_to_live(1, true), DENIED),
        (keep_alive(1), DENIED),
        (revoke_lease(1), DENIED),
        (rpc("KV/Txn", nested(nested(put("mine", 0, true)))), OK),
        (
            rpc("KV/Txn", nested(nested(put("secret", 0, false)))),
            DENIED,
        ),
        (rpc("KV/Txn", put("dropbox", 0, false)), OK),
        (rpc("KV/Txn", put("dropbox", 0, true)), DENIED),
        (rpc("KV/Txn", put("mine", 1, false)), DENIED),
        (watch("mine", ""), OK),
        (watch("mine", "\0"), WATCH_DENIED),
    ] {
        assert_eq!(
            ann.call_status(&request),
            expected,
            "{}",
            request.description
        );
    }
}

fn cluster_rpcs_require_login_unlike_health_pages(subject: ServerUnderTest) {
    let Some((server, root)) = client::start_with_auth(subject, &[]) else {
        return;
    };
    let methods = "Cluster/MemberList Maintenance/Alarm Maintenance/Status KV/Compact Lease/LeaseGrant \
        Lease/LeaseRevoke Lease/LeaseKeepAlive Lease/LeaseTimeToLive Lease/LeaseLeases";
    for method in methods.split(' ') {
        assert_eq!(
            root.with_token("").call_status(&rpc(method, ())),
            NO_USER,
            "{method}"
        );
    }
    let page = |path| http::get(server.port(), path).expect("an HTTP response");
    for path in ["/health", "/livez", "/readyz", "/version"] {
        assert_eq!(page(path).status, 200, "{path}");
    }
    assert_eq!(
        http::parse_metric_samples(&page("/metrics").body)["etcd_debugging_auth_revision"],
        4.0
    );
}

fn auth_enable_needs_root_and_grant_permission_needs_valid_range(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let client = AuthClient::connect(server.port());
    let invalid = "code 3: etcdserver: invalid auth management";
    for (request, expected) in [
        (
            rpc("Auth/AuthEnable", ()),
            "code 9: etcdserver: root user does not exist",
        ),
        // Passwords have no minimum length.
        (add_user("root", Some("x")), OK),
        (
            rpc("Auth/AuthEnable", ()),
            "code 9: etcdserver: root user does not have root role",
        ),
        (auth_rpc_with_name("RoleAdd", "red"), OK),
        (grant_permission("red", Write, "", "\0"), invalid),
        (grant_permission("red", Write, "b", "b"), invalid),
        (grant_permission("red", Write, "b", "a"), invalid),
    ] {
        assert_eq!(
            client.call_status(&request),
            expected,
            "{}",
            request.description
        );
    }
}

#[test]
fn denied_and_oversized_requests_never_reach_raft_log() {
    let (_server, root) =
        client::start_with_auth(ServerUnderTest::Kvorum, &["--quota-backend-bytes=1"])
            .expect("Kvorum is built");
    let index = || {
        root.expect_response::<StatusResponse>(rpc("Maintenance/Status", ()))
            .raft_index
    };
    let before = index();
    for request in [put("key"), add_user("eve", Some(PASSWORD))] {
        assert_eq!(root.with_token("").call_status(&request), NO_USER);
    }
    let name = "n".repeat(32_769);
    for request in [add_user(&name, None), auth_rpc_with_name("RoleAdd", &name)] {
        assert_eq!(
            root.call_status(&request),
            "code 3: etcdserver: request is too large"
        );
    }
    assert_eq!(index(), before);
    root.add_user(&name[1..], &[]);
    root.assert_ok(rpc("Maintenance/Snapshot", ()));
}

#[test]
fn logs_and_http_pages_leak_no_passwords_or_tokens() {
    let verbose = [
        "--log-level=debug",
        "--metrics=extensive",
        "--warning-unary-request-duration=1ns",
        "--warning-apply-duration=1ns",
    ];
    let (mut server, root) =
        client::start_with_auth(ServerUnderTest::Kvorum, &verbose).expect("Kvorum is built");
    root.add_user("ann", &[]);
    let ann = root.login("ann");
    root.assert_ok(change_password("ann", PASSWORD, ""));
    for request in [
        put("key"),
        watch("key", ""),
        login("ann", &PASSWORD.repeat(2)),
        login(PASSWORD, "ann"),
    ] {
        assert_ne!(ann.call_status(&request), OK);
    }
    let pages = ["/metrics", "/debug/vars"].map(|path| {
        http::get(server.port(), path)
            .expect("an HTTP response")
            .body
    });
    server.terminate();
    let output = server.log_lines().concat() + &pages.concat();
    assert!(output.contains("token-fingerprint") && output.contains("Auth/UserAdd"));
    for secret in [PASSWORD, "$2a$", &root.token[..16], &ann.token[..16]] {
        assert!(!output.contains(secret), "{secret} was written");
    }
    let entries = fs::read(server.last_wal()).expect("the log file");
    let entries = String::from_utf8_lossy(&entries);
    assert!(entries.contains("ann") && !entries.contains(PASSWORD));
}
