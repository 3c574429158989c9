//! Requests that must be refused, and secrets that must not leak.

use std::fs;

use kvorum_e2e::peers::Subject;
use kvorum_e2e::server::Server;
use kvorum_e2e::{http, on_each_server};
use kvorum_proto::authpb::permission::Type::{Readwrite, Write};
use kvorum_proto::etcdserverpb::StatusResponse;
use kvorum_proto::etcdserverpb::request_op::Request as Operation;

use crate::client::{self, Client, DENIED, NO_USER, OK, PASSWORD, WATCH_DENIED};
use crate::requests::*;

on_each_server!(
    keys_cannot_be_reached_through_leases_transactions_or_watches,
    cluster_calls_need_an_identity_and_health_pages_do_not,
    authentication_needs_root_and_permissions_need_keys,
);

fn keys_cannot_be_reached_through_leases_transactions_or_watches(subject: Subject) {
    let Some((_server, root)) = client::start(subject, &[]) else {
        return;
    };
    root.add_user("ann", &[(Readwrite, "mine", ""), (Write, "dropbox", "")]);
    root.must(grant_lease(1, 3600));
    root.must(put_with_lease("secret", 1));
    let put =
        |key, lease, prev_kv| otherwise(Operation::RequestPut(put_request(key, lease, prev_kv)));
    let nested = |txn| otherwise(Operation::RequestTxn(txn));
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
        assert_eq!(ann.outcome(&request), expected, "{}", request.description);
    }
}

fn cluster_calls_need_an_identity_and_health_pages_do_not(subject: Subject) {
    let Some((server, root)) = client::start(subject, &[]) else {
        return;
    };
    let methods = "Cluster/MemberList Maintenance/Alarm Maintenance/Status KV/Compact Lease/LeaseGrant \
        Lease/LeaseRevoke Lease/LeaseKeepAlive Lease/LeaseTimeToLive Lease/LeaseLeases";
    for method in methods.split(' ') {
        assert_eq!(
            root.with_token("").outcome(&rpc(method, ())),
            NO_USER,
            "{method}"
        );
    }
    let page = |path| http::get(server.port(), path).expect("an HTTP response");
    for path in ["/health", "/livez", "/readyz", "/version"] {
        assert_eq!(page(path).status, 200, "{path}");
    }
    assert_eq!(
        http::samples(&page("/metrics").body)["etcd_debugging_auth_revision"],
        4.0
    );
}

fn authentication_needs_root_and_permissions_need_keys(subject: Subject) {
    let Some(server) = Server::start(subject, &[]) else {
        return;
    };
    let client = Client::connect(server.port());
    let invalid = "code 3: etcdserver: invalid auth management";
    for (request, expected) in [
        (
            rpc("Auth/AuthEnable", ()),
            "code 9: etcdserver: root user does not exist",
        ),
        // There is no minimum length.
        (add_user("root", Some("x")), OK),
        (
            rpc("Auth/AuthEnable", ()),
            "code 9: etcdserver: root user does not have root role",
        ),
        (named("RoleAdd", "red"), OK),
        (grant("red", Write, "", "\0"), invalid),
        (grant("red", Write, "b", "b"), invalid),
        (grant("red", Write, "b", "a"), invalid),
    ] {
        assert_eq!(
            client.outcome(&request),
            expected,
            "{}",
            request.description
        );
    }
}

#[test]
fn denied_and_oversized_requests_stay_out_of_the_log() {
    let (_server, root) =
        client::start(Subject::Kvorum, &["--quota-backend-bytes=1"]).expect("Kvorum is built");
    let index = || {
        root.ask::<StatusResponse>(rpc("Maintenance/Status", ()))
            .raft_index
    };
    let before = index();
    for request in [put("key"), add_user("eve", Some(PASSWORD))] {
        assert_eq!(root.with_token("").outcome(&request), NO_USER);
    }
    let name = "n".repeat(32_769);
    for request in [add_user(&name, None), named("RoleAdd", &name)] {
        assert_eq!(
            root.outcome(&request),
            "code 3: etcdserver: request is too large"
        );
    }
    assert_eq!(index(), before);
    root.add_user(&name[1..], &[]);
    root.must(rpc("Maintenance/Snapshot", ()));
}

#[test]
fn passwords_and_tokens_reach_no_log_or_page() {
    let verbose = [
        "--log-level=debug",
        "--metrics=extensive",
        "--warning-unary-request-duration=1ns",
        "--warning-apply-duration=1ns",
    ];
    let (mut server, root) = client::start(Subject::Kvorum, &verbose).expect("Kvorum is built");
    root.add_user("ann", &[]);
    let ann = root.login("ann");
    root.must(change_password("ann", PASSWORD, ""));
    for request in [
        put("key"),
        watch("key", ""),
        login("ann", &PASSWORD.repeat(2)),
        login(PASSWORD, "ann"),
    ] {
        assert_ne!(ann.outcome(&request), OK);
    }
    let pages = ["/metrics", "/debug/vars"]
        .map(|path| http::get(server.port(), path).expect("an HTTP response").body);
    server.terminate();
    let output = server.log().concat() + &pages.concat();
    assert!(output.contains("token-fingerprint") && output.contains("Auth/UserAdd"));
    for secret in [PASSWORD, "$2a$", &root.token[..16], &ann.token[..16]] {
        assert!(!output.contains(secret), "{secret} was written");
    }
    let entries = fs::read(server.last_wal()).expect("the log file");
    let entries = String::from_utf8_lossy(&entries);
    assert!(entries.contains("ann") && !entries.contains(PASSWORD));
}
