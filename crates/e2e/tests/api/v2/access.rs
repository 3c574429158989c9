//! Tests v2 authentication, and that v3 clients cannot access the reserved keys that hold v2 data.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::folder;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use serde_json::{Value, json};

use crate::v2::client::{
    V2Client, run_v3_etcdctl, start_kvorum_v2, start_v2_server, try_v3_etcdctl,
};
use crate::v2::comparison::assert_same_responses;

#[test]
fn v2_auth_matches_etcd_once_v3_root_exists() {
    let Some((_official, official)) = start_v2_server(ServerUnderTest::Official3423) else {
        return;
    };
    let (server, guest) = start_kvorum_v2();
    let add_root = r#"PUT /v2/auth/users/root {"user":"root","password":"p"}"#;
    guest.expect_status(409, add_root);
    for line in ["user add root:secret", "user add plain:p", "auth enable"] {
        run_v3_etcdctl(&server, line);
    }
    for client in [
        guest,
        guest.with_credentials("root:wrong"),
        guest.with_credentials("plain:p"),
    ] {
        client.expect_status(401, add_root);
        client.expect_status(401, "DELETE /v2/members/1");
    }
    let (root, app) = (
        guest.with_credentials("root:secret"),
        guest.with_credentials("app:new"),
    );
    assert_same_responses(
        root,
        official.with_credentials("root:secret"),
        include_str!("users.txt").lines(),
    );
    let requests = [
        "PUT /v2/keys/app/a",
        "PUT /v2/keys/exact",
        "GET /v2/keys/exact",
        "GET /v2/keys/exact?recursive=true",
        "GET /v2/keys/app/?recursive=true",
        "GET /v2/keys/app",
        "GET /v2/auth/users",
        "DELETE /v2/members/1",
    ];
    for request in requests {
        guest.expect_status(401, request);
        guest
            .with_credentials("app:old")
            .expect_status(401, request);
        app.expect_status(
            official.with_credentials("app:new").send(request).status,
            request,
        );
    }
    assert_same_responses(guest, official, ["GET /v2/keys/app"]);

    let mut watch = app.send("GET /v2/keys/app/a?wait=true&stream=true");
    root.expect_status(200, "PUT /v2/keys/app/a");
    assert_eq!(watch.next_event_summary(), "set /app/a");
    root.expect_status(200, "DELETE /v2/auth/roles/app");
    root.expect_status(200, "PUT /v2/keys/app/a");
    assert_eq!(watch.next_line(), "");
    root.expect_status(200, "DELETE /v2/auth/enable");
    guest.expect_status(200, "GET /v2/keys/app");
}

#[test]
fn v3_clients_can_never_access_v2_data() {
    let (mut first, client) = start_kvorum_v2();
    client.expect_status(201, "PUT /v2/keys/a value=1");
    first.terminate();
    let mut server = SingleMemberServer::new_unstarted(ServerUnderTest::Kvorum, &[]).unwrap();
    folder::copy_recursively(&first.data_directory(), &server.data_directory());
    server.restart();
    let client = V2Client::new(server.port());
    client.expect_status(404, "GET /v2/keys/a");
    let call = |status, path: &str, body: &Value| {
        client.expect_status(status, &format!("POST /v3/{path} {body}"))
    };
    let key = BASE64_STANDARD.encode([&[0xff; 16][..], b"i"].concat());
    let (reserved, all) = (
        json!({ "key": key }),
        json!({ "key": "AA==", "range_end": "AA==" }),
    );
    for path in ["kv/range", "kv/put", "kv/deleterange"] {
        call(403, path, &reserved);
    }
    call(403, "kv/txn", &json!({ "compare": [reserved] }));
    call(
        403,
        "kv/txn",
        &json!({ "success": [{ "request_txn": { "success": [{ "request_put": reserved }] } }] }),
    );
    call(500, "lock/unlock", &reserved);
    call(200, "kv/put", &json!({ "key": "YQ==" }));
    assert_eq!(call(200, "kv/range", &all)["count"], "1");
    assert_eq!(call(200, "kv/deleterange", &all)["deleted"], "1");
    let watch =
        json!({ "create_request": { "key": "AA==", "range_end": "AA==", "start_revision": 1 } });
    let mut watch = client.send(&format!("POST /v3/watch {watch}"));
    assert_eq!(watch.next_json()["result"]["created"], true);
    assert_eq!(
        watch.next_json()["result"]["events"][0]["kv"]["key"],
        "YQ=="
    );
}

#[test]
fn v3_authentication_stays_on_while_v2_users_exist() {
    let (server, guest) = start_kvorum_v2();
    for line in ["user add root:p", "auth enable"] {
        run_v3_etcdctl(&server, line);
    }
    let root = guest.with_credentials("root:p");
    root.expect_status(
        201,
        r#"PUT /v2/auth/users/ann {"user":"ann","password":"p"}"#,
    );
    let refusal = try_v3_etcdctl(&server, "--user=root:p auth disable").stderr;
    assert!(refusal.contains("while v2 users exist"), "{refusal}");
    assert!(
        try_v3_etcdctl(&server, "auth disable")
            .stderr
            .contains("user name is empty")
    );
    root.expect_status(200, "DELETE /v2/auth/users/ann");
    run_v3_etcdctl(&server, "--user=root:p auth disable");
}

#[test]
fn v2_users_stay_in_force_if_an_official_member_disables_v3_authentication() {
    let members = [ServerUnderTest::Kvorum, ServerUnderTest::Official371];
    let Some(mut cluster) = TestCluster::new_unstarted(&members, &["--bcrypt-cost=4"]) else {
        return;
    };
    cluster.add_flags(0, &["--enable-v2"]);
    cluster.launch_all();
    let guest = V2Client::new(cluster.client_port(0));
    let root = guest.with_credentials("root:p");
    // An election can interrupt any step, so they are repeated until all have taken effect.
    cluster.poll_until("v2 authentication", || {
        cluster.etcdctl_on(0, &["user", "add", "root:p"]);
        cluster.etcdctl_on(0, &["auth", "enable"]);
        root.send(r#"PUT /v2/auth/users/root {"user":"root","password":"p"}"#);
        root.send("PUT /v2/auth/enable");
        root.send("DELETE /v2/auth/roles/guest");
        (guest.send("GET /v2/keys").status == 401).then_some(())
    });
    cluster.poll_until("the end of v3 authentication", || {
        cluster.etcdctl_on(1, &["--user=root:p", "auth", "disable"]);
        (cluster.etcdctl_on(0, &["get", "k"]).code == Some(0)).then_some(())
    });
    cluster.wait_for_equal_hashes();
    guest.expect_status(401, "GET /v2/keys");
    guest.expect_status(401, "PUT /v2/keys/a");
    root.expect_status(200, "GET /v2/keys");
}

#[test]
fn revoked_v2_rights_stay_revoked_when_authentication_returns() {
    let (server, guest) = start_kvorum_v2();
    for line in ["user add root:p", "auth enable"] {
        run_v3_etcdctl(&server, line);
    }
    let (root, ann) = (
        guest.with_credentials("root:p"),
        guest.with_credentials("ann:p"),
    );
    root.expect_status(
        201,
        r#"PUT /v2/auth/users/root {"user":"root","password":"p"}"#,
    );
    root.expect_status(
        200,
        r#"PUT /v2/auth/users/ann {"user":"ann","password":"p","roles":["root"]}"#,
    );
    root.expect_status(200, "PUT /v2/auth/enable");
    guest.expect_status(201, "PUT /v2/keys/a");
    ann.expect_status(200, "GET /v2/auth/users");
    for request in [
        r#"PUT /v2/auth/roles/guest {"role":"guest","revoke":{"kv":{"write":["/*"]}}}"#,
        r#"PUT /v2/auth/users/ann {"user":"ann","revoke":["root"]}"#,
        "DELETE /v2/auth/enable",
        "PUT /v2/auth/enable",
    ] {
        root.expect_status(200, request);
    }
    guest.expect_status(200, "GET /v2/keys/a");
    guest.expect_status(401, "PUT /v2/keys/a");
    ann.expect_status(401, "GET /v2/auth/users");
    root.expect_status(200, "DELETE /v2/auth/users/ann");
}
