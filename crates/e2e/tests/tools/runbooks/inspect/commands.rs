//! Who sees what in `du`, `history` and `top`, and what they say about mistakes.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::http;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::server::create_temp_dir;
use serde_json::{Value, json};

use super::{ADD_USERS, ANN, FAST, ROOT, decode, items, json_of, mixed_cluster, run_all};
use crate::proxies::harness::start_proxy;
use crate::runbooks::tools::{assert_fails_with, etcdctl, start_kvorum, succeed};

fn send_http(port: u16, start: &str, body: &str) -> Value {
    let headers = "Host: localhost\r\nConnection: close\r\nX-Kvorum-Dashboard: 1";
    let request = format!(
        "{start} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let response =
        http::send_raw_http(port, request.as_bytes()).and_then(|it| http::parse_response(&it));
    serde_json::from_str(&response.expect("a response").body).expect("JSON")
}

#[test]
fn du_and_history_show_only_readable_keys() {
    assert_only_readable_keys_are_shown(&FAST);
}

#[test]
fn du_and_history_show_only_readable_keys_with_a_jwt() {
    let folder = create_temp_dir();
    let key = folder.join("jwt.key");
    fs::write(&key, "k".repeat(32)).expect("a file");
    let jwt = format!(
        "--auth-token=jwt,sign-method=HS256,priv-key={}",
        key.display()
    );
    assert_only_readable_keys_are_shown(&[FAST[0], FAST[1], &jwt]);
    fs::remove_dir_all(folder).expect("the folder exists");
}

fn assert_only_readable_keys_are_shown(flags: &[&str]) {
    let server = start_kvorum(flags);
    let endpoint = &server.endpoint();
    run_all(
        endpoint,
        &format!("put /app/a 1; put /secret/a 1; put /secret/b 1; del /secret/b; {ADD_USERS}"),
    );
    let usage = json_of(endpoint, &format!("{ANN} du"));
    assert_eq!(
        Vec::from_iter(items(&usage["rows"]).map(|row| decode(&row["prefix"]))),
        ["/app/"]
    );
    assert_eq!(
        usage["total"],
        json_of(endpoint, &format!("{ROOT} du /app/"))["total"]
    );
    for words in [
        "du /secret/",
        "history /secret/b",
        "history --prefix /",
        "top",
    ] {
        assert_fails_with(
            &mut etcdctl(endpoint, &format!("{ANN} {words}")),
            "permission denied",
        );
        assert_fails_with(&mut etcdctl(endpoint, words), "user name is empty");
    }
    for (user, sees_author) in [(ANN, false), (ROOT, true)] {
        let change = &json_of(endpoint, &format!("{user} history /app/a"))["changes"][0];
        assert_eq!(
            (&change["revision"], change["author"].is_object()),
            (&json!(2), sees_author)
        );
    }
}

#[test]
fn du_and_history_refuse_a_write_only_user() {
    let server = start_kvorum(&FAST);
    let endpoint = &server.endpoint();
    let add_users = ADD_USERS.replace("readwrite", "write");
    run_all(endpoint, &format!("{add_users}; {ANN} put /app/a 1"));
    for words in ["du", "du /app/", "history /app/a", "history --prefix /app/"] {
        assert_fails_with(
            &mut etcdctl(endpoint, &format!("{ANN} {words}")),
            "permission denied",
        );
    }
}

#[test]
fn learner_refuses_usage_and_history() {
    let mut cluster = TestCluster::start(&[Kvorum], &FAST).expect("Kvorum is built");
    let learner = cluster.add_member(Kvorum, true).expect("Kvorum is built");
    cluster.restart(learner);
    for method in ["kvorumpb.Insight/Usage", "kvorumpb.Insight/History"] {
        let result = block_on(async {
            let connection = RawGrpcConnection::open(cluster.client_port(learner)).await?;
            connection.call_bytes(method, &[]).await
        });
        let error = result.expect_err(method).to_string();
        assert!(
            error.ends_with("not supported for learner"),
            "{method}: {error}"
        );
    }
}

#[test]
fn v2_keys_and_other_namespaces_stay_hidden() {
    let server = start_kvorum(&[FAST[0], "--enable-v2"]);
    assert_eq!(
        send_http(server.port(), "PUT /v2/keys/k?value=1", "")["action"],
        "set"
    );
    run_all(&server.endpoint(), "put /inside/k 1; put /outside/k 1");
    let (_proxy, port) = start_proxy("grpc-proxy", &server.endpoint(), "--namespace=/inside/");
    let proxy = format!("127.0.0.1:{port}");
    for (endpoint, keys) in [(&server.endpoint(), 2), (&proxy, 1)] {
        assert_eq!(json_of(endpoint, "du")["total"]["keys"], keys);
        let history = succeed(etcdctl(endpoint, "history -w json --prefix").arg(""));
        assert_eq!(history.matches("\"puts\"").count(), keys, "{history}");
    }
    assert_fails_with(&mut etcdctl(&proxy, "top"), "--namespace");
}

#[test]
fn dashboard_and_gateway_have_the_sizes_of_du() {
    let server = start_kvorum(&FAST);
    run_all(
        &server.endpoint(),
        "put /r/a/1 1; put /r/a/1 22; put /r/a/2 333; put /r/b/1 1",
    );
    let row = &json_of(&server.endpoint(), "du /r/")["rows"][0];
    // Each record has 80 bytes of overhead, 10 of field tags and numbers, its key and its value.
    assert_eq!(
        *row,
        json!({ "prefix": "L3IvYS8=", "keys": 2, "live_bytes": 197, "history_bytes": 97 })
    );
    let largest = send_http(
        server.port(),
        "POST /dashboard/api/largest",
        r#"{"separator":"Lw=="}"#,
    );
    assert_eq!(
        largest["folders"][0],
        json!({ "key": "L3IvYS8=", "count": 2, "size": 197, "history": 97 })
    );
    let usage = send_http(server.port(), "POST /v3/kvorum/usage", r#"{"depth":2}"#);
    assert_eq!(usage["rows"][0]["live_bytes"], "197");
}

#[test]
fn history_names_authors_of_writes_through_any_member() {
    let Some(mut cluster) = mixed_cluster() else {
        return;
    };
    cluster.launch_all();
    run_all(&cluster.endpoint(0), ADD_USERS);
    for (index, user, words) in [
        (0, ROOT, "put /app/k 1"),
        (1, ANN, "put /app/k 2"),
        (2, ANN, "del --prefix /app/"),
    ] {
        // A member that has yet to enable authentication would take the write as anonymous.
        cluster.poll_until("authentication", || {
            cluster
                .etcdctl_on(index, &["get", "k"])
                .stderr
                .contains("user name")
                .then_some(())
        });
        run_all(&cluster.endpoint(index), &format!("{user} {words}"));
    }
    let (first, here) = (&cluster.endpoint(0), "127.0.0.1");
    let authors = |flags: &str| -> Value {
        let found = json_of(first, &format!("{ROOT} history /app/k {flags}"));
        items(&found["changes"])
            .map(|it| json!(["user", "member", "address"].map(|field| &it["author"][field])))
            .collect()
    };
    assert_eq!(
        authors(""),
        json!([
            ["ann", "n2", null],
            ["ann", "n1", null],
            ["root", "n0", here]
        ])
    );
    assert_eq!(
        authors("--cluster"),
        json!([
            ["ann", "n2", here],
            ["ann", "n1", null],
            ["root", "n0", here]
        ])
    );

    let load = json_of(first, &format!("{ROOT} top --cluster --interval 1ms"));
    assert_eq!(
        (&load["seen"], &load["not_seen"][0]["member"]),
        (&json!(["n0", "n2"]), &json!("n1"))
    );
    assert!(run_all(first, &format!("{ROOT} top --interval 1ms")).contains("add --cluster"));
    assert_fails_with(
        &mut etcdctl(&cluster.endpoint(1), &format!("{ROOT} top")),
        "n1: needs Kvorum",
    );
}

#[test]
fn history_shows_leases_and_no_time_after_replay() {
    let mut server = start_kvorum(&FAST);
    let lease = json_of(&server.endpoint(), "lease grant 3600")["ID"]
        .as_i64()
        .expect("an ID");
    run_all(
        &server.endpoint(),
        &format!("put k v --lease {lease:x}; lease revoke {lease:x}"),
    );
    let author = |endpoint: String| json_of(&endpoint, "history k")["changes"][0]["author"].clone();
    assert!(author(server.endpoint())["time"].is_u64());
    server.terminate();
    server.restart();
    let replayed = author(server.endpoint());
    assert_eq!(
        (&replayed["lease"], &replayed["time"]),
        (&json!(lease), &Value::Null)
    );
}

#[test]
fn du_and_history_escape_control_characters() {
    let server = start_kvorum(&FAST);
    let text = OsStr::from_bytes(b"\x1b[2J\n\xff");
    succeed(etcdctl(&server.endpoint(), "put").args([text, text]));
    for words in ["du", "history", "history --prefix"] {
        let output = succeed(etcdctl(&server.endpoint(), words).arg(text));
        assert!(output.contains(r#""\x1b[2J\n\xff""#), "{output}");
    }
}

#[test]
fn mistaken_du_history_or_top_names_the_cause() {
    let server = start_kvorum(&FAST);
    for (words, cause) in [
        ("du a b", "one prefix"),
        ("du -w table", "simple or json"),
        ("history", "one key or prefix"),
        ("history k --rev x", "invalid revision"),
        ("history k --rev 9", "future revision"),
        ("top /app/", "only flags"),
        ("top --by user", "client, key or prefix"),
        ("top --sort size", "requests or bytes"),
        ("top --depth 2", "need --by prefix"),
        ("top --interval 2m", "between 1ms and 1m"),
    ] {
        assert_fails_with(&mut etcdctl(&server.endpoint(), words), cause);
    }
}

#[test]
fn history_filters_by_user() {
    let server = start_kvorum(&FAST);
    let endpoint = server.endpoint();
    run_all(
        &endpoint,
        &format!("{ADD_USERS}; {ANN} put /app/anns v; {ROOT} put /app/roots v"),
    );
    for flag in ["--by ann", "--user ann", "--since 1h --by ann"] {
        let listed = run_all(&endpoint, &format!("{ROOT} history --prefix /app/ {flag}"));
        assert!(
            listed.contains("/app/anns") && !listed.contains("/app/roots"),
            "{listed}"
        );
    }
    assert_fails_with(
        &mut etcdctl(
            &endpoint,
            &format!("{ANN} history --prefix /app/ --since 1h"),
        ),
        "only root",
    );
}
