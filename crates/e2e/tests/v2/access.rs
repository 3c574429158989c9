//! v2 users, and the guard on the reserved keys.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kvorum_e2e::folder;
use kvorum_e2e::peers::Subject;
use kvorum_e2e::server::Server;
use serde_json::{Value, json};

use crate::client::{Client, ours, start, v3};
use crate::comparison::compare;

#[test]
fn v2_users_work_as_in_etcd_once_v3_has_a_root() {
    let Some((_official, official)) = start(Subject::Official3423) else {
        return;
    };
    let (server, guest) = ours();
    let add_root = r#"PUT /v2/auth/users/root {"user":"root","password":"p"}"#;
    guest.expect(409, add_root);
    for line in ["user add root:secret", "user add plain:p", "auth enable"] {
        v3(&server, line);
    }
    for client in [guest, guest.login("root:wrong"), guest.login("plain:p")] {
        client.expect(401, add_root);
        client.expect(401, "DELETE /v2/members/1");
    }
    let (root, app) = (guest.login("root:secret"), guest.login("app:new"));
    compare(
        root,
        official.login("root:secret"),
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
        guest.expect(401, request);
        guest.login("app:old").expect(401, request);
        app.expect(official.login("app:new").send(request).status, request);
    }
    compare(guest, official, ["GET /v2/keys/app"]);

    let mut watch = app.send("GET /v2/keys/app/a?wait=true&stream=true");
    root.expect(200, "PUT /v2/keys/app/a");
    assert_eq!(watch.event(), "set /app/a");
    root.expect(200, "DELETE /v2/auth/roles/app");
    root.expect(200, "PUT /v2/keys/app/a");
    assert_eq!(watch.line(), "");
    root.expect(200, "DELETE /v2/auth/enable");
    guest.expect(200, "GET /v2/keys/app");
}

#[test]
fn v3_clients_cannot_reach_v2_data_even_without_the_flag() {
    let (mut first, client) = ours();
    client.expect(201, "PUT /v2/keys/a value=1");
    first.terminate();
    let mut server = Server::prepare(Subject::Kvorum, &[]).unwrap();
    folder::copy(&first.data_directory(), &server.data_directory());
    server.restart();
    let client = Client::new(server.port());
    client.expect(404, "GET /v2/keys/a");
    let call = |status, path: &str, body: &Value| {
        client.expect(status, &format!("POST /v3/{path} {body}"))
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
    assert_eq!(watch.json()["result"]["created"], true);
    assert_eq!(watch.json()["result"]["events"][0]["kv"]["key"], "YQ==");
}
