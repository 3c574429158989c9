//! The audit log of a real member.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use kvorum_client::{CompareResult, FluentClient, compare_version};
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on, frame};
use kvorum_e2e::http;
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir};
use kvorum_e2e::warnings;
use kvorum_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse, PutRequest};
use prost::Message as _;
use serde_json::{Value, json};

use super::{ADD_USERS, ANN, FAST, ROOT, items, run_all};
use crate::runbooks::tools::{assert_fails_with, etcdctl, start_kvorum};

struct Audited {
    server: SingleMemberServer,
    folder: PathBuf,
}

impl Audited {
    fn start(flags: &[&str]) -> Self {
        let folder = create_temp_dir();
        let path = format!("--kvorum-audit-log={}/audit.log", folder.display());
        Self {
            server: start_kvorum(&[&FAST, flags, &[&path]].concat()),
            folder,
        }
    }

    fn with_client(&self, calls: impl AsyncFnOnce(FluentClient) -> Result<()>) {
        block_on(async { calls(FluentClient::new([self.server.endpoint()])?).await })
            .expect("the calls succeed");
    }

    /// Returns the gRPC code.
    fn put_with_token(&self, key: &'static str, token: &str) -> u32 {
        let put = PutRequest {
            key: key.into(),
            ..PutRequest::default()
        };
        let result = block_on(async {
            let connection = RawGrpcConnection::open(self.server.port()).await?;
            let mut call = connection
                .start_call("etcdserverpb.KV/Put", &[("token", token)])
                .await?;
            call.send_raw(frame(&put.encode_to_vec()), true)?;
            call.next_bytes().await
        });
        match result {
            Ok(_) => 0,
            Err(RawGrpcError::Status { code, .. }) => code,
            Err(error) => panic!("{error}"),
        }
    }

    /// Returns the complete lines. A kill may cut one.
    fn stop(mut self) -> Vec<Value> {
        self.server.terminate();
        let text = fs::read_to_string(self.folder.join("audit.log")).expect("an audit log");
        fs::remove_dir_all(self.folder).expect("the folder exists");
        text.lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect()
    }
}

#[track_caller]
fn only_line_with<'a>(lines: &'a [Value], fields: &Value) -> &'a Value {
    let matches = |line: &&Value| {
        fields
            .as_object()
            .expect("fields")
            .iter()
            .all(|(name, value)| line[name] == *value)
    };
    match Vec::from_iter(lines.iter().filter(matches))[..] {
        [line] => line,
        _ => panic!("expected one line with {fields} in {}", json!(lines)),
    }
}

#[test]
fn audit_log_names_callers_but_no_secrets() {
    let audited = Audited::start(&[]);
    let (endpoint, folder) = (&audited.server.endpoint(), audited.folder.display());
    run_all(
        endpoint,
        &format!("{ADD_USERS}; {ANN} put /app/k hunter2; {ROOT} snapshot save {folder}/db"),
    );
    for words in [
        "put /x 1",
        "get /x",
        "watch /x",
        "defrag",
        "user delete root",
    ] {
        assert_fails_with(
            &mut etcdctl(endpoint, &format!("{ANN} {words}")),
            "permission denied",
        );
    }
    assert_fails_with(
        &mut etcdctl(endpoint, "--user=hunter2:ann get k"),
        "authentication failed",
    );
    let doctor = etcdctl(endpoint, &format!("{ANN} doctor --slow")).output();
    assert!(!doctor.expect("etcdctl runs").status.success());
    let mut token = String::new();
    audited.with_client(async |client| {
        let login = AuthenticateRequest {
            name: "ann".to_owned(),
            password: "hunter2".to_owned(),
        };
        token = client
            .call_method::<AuthenticateResponse>("/etcdserverpb.Auth/Authenticate", &login)
            .await?
            .token;
        Ok(())
    });
    // A simple token starts with 16 letters. The copy keeps the part that is searched for below.
    let altered = format!("{}0{}", &token[..15], &token[16..]);
    for (key, sent, code) in [
        ("/app/t", &token, 0),
        ("/y", &token, 7),
        ("/app/u", &altered, 16),
    ] {
        assert_eq!(audited.put_with_token(key, sent), code, "{key}");
    }
    let (lines, here) = (audited.stop(), "127.0.0.1");
    for fields in [
        json!({ "op": "put", "user": "ann", "remote": here, "revision": 2, "put": ["/app/k"] }),
        json!({ "op": "user-grant-role", "name": "ann", "role": "app" }),
        json!({ "op": "role-grant-permission", "permission": "READWRITE", "key": "/app/" }),
        json!({ "op": "call", "method": "RoleGrantPermission", "remote": here }),
        json!({ "op": "call", "method": "Authenticate", "user": "root" }),
        json!({ "op": "call", "method": "Snapshot", "user": "root", "remote": here }),
        json!({ "op": "denied", "method": "Put", "user": "ann", "key": "/x" }),
        json!({ "op": "put", "user": "ann", "put": ["/app/t"] }),
        json!({ "op": "denied", "method": "Put", "user": "ann", "key": "/y" }),
        json!({ "op": "denied", "method": "Put", "key": "/app/u" }),
        json!({ "op": "denied", "method": "Range", "key": "/x" }),
        json!({ "op": "denied", "method": "Watch", "key": "/x" }),
        json!({ "op": "denied", "method": "Defragment" }),
        json!({ "op": "denied", "method": "UserDelete" }),
        json!({ "op": "denied", "method": "Report", "user": "ann", "remote": here }),
        json!({ "op": "denied", "method": "Authenticate", "user": "(unknown)" }),
    ] {
        assert!(only_line_with(&lines, &fields)["ts"].is_string());
    }
    // A password's hash starts with `$2`, which is `JDJ` in base64.
    for secret in ["hunter2", "$2", "JDJ", &token[..8]] {
        assert!(!json!(lines).to_string().contains(secret), "{secret}");
    }
}

#[test]
fn audit_log_lists_the_keys_that_really_changed() {
    let audited = Audited::start(&[
        "--kvorum-audit-exclude=/noisy/, /loud/",
        "--max-txn-ops=5000",
    ]);
    audited.with_client(async |client| {
        let txn = client
            .txn()
            .when(compare_version("k", CompareResult::Equal, 9));
        let txn = txn
            .and_then(client.put("not taken", ""))
            .or_else(client.delete("missing"));
        txn.or_else(client.put("taken", ""))
            .or_else(client.put("/noisy/k", ""))
            .await?;
        client.put("/loud/k", "").await?;
        // Enough keys for a delete in slices.
        let puts = (0..5000).map(|number| client.put(format!("/many/{number}"), ""));
        puts.fold(client.txn(), |txn, put| txn.and_then(put))
            .await?;
        client.delete("/many/").prefix().await?;
        Ok(())
    });
    assert_fails_with(
        &mut etcdctl(&audited.server.endpoint(), "put k v --lease 1"),
        "lease not found",
    );
    let lines = audited.stop();
    only_line_with(
        &lines,
        &json!({ "revision": 2, "put": ["taken", "/noisy/k"], "deleted": null }),
    );
    assert!(!json!(lines).to_string().contains("not taken"));
    assert!(only_line_with(&lines, &json!({ "op": "put" }))["error"].is_string());
    let delete = only_line_with(
        &lines,
        &json!({ "op": "delete", "changed": 5000, "remote": "127.0.0.1" }),
    );
    assert_eq!(items(&delete["deleted"]).len(), 1000);
    assert!(lines.iter().all(|line| line["op"] != "gap"));
}

#[test]
fn after_kills_each_write_has_a_line_or_gap() {
    let mut audited = Audited::start(&["--snapshot-count=20", "--kvorum-checkpoint-pause=1ms"]);
    let path = audited.folder.join("audit.log");
    for round in 0..4 {
        audited.with_client(async |client| {
            for _ in 0..50 {
                client.put("k", "").await?;
            }
            Ok(())
        });
        audited.server.kill();
        // A power cut also loses the end of the file.
        let text = fs::read(&path).expect("an audit log");
        fs::write(&path, &text[..text.len().saturating_sub(round * 1500)]).expect("a file");
        audited.server.restart();
    }
    let (mut next, mut skipped) = (2, 0);
    for line in audited.stop().iter().chain([&json!({ "revision": 202 })]) {
        let number = |name: &str| line[name].as_u64();
        if let (Some(first), Some(last)) = (number("first_index"), number("index")) {
            skipped += last + 1 - first;
        } else if let Some(revision) = number("revision") {
            assert!(
                (next..=next + skipped).contains(&revision),
                "expected revision {next}: {line}"
            );
            (next, skipped) = (revision + 1, 0);
        }
    }
}

#[test]
fn full_audit_disk_is_reported_and_blocks_no_write() {
    warnings::allow(&["cannot write the audit log"]);
    let server = start_kvorum(&[FAST[0], "--kvorum-audit-log=/dev/full"]);
    run_all(&server.endpoint(), "put k 1; put k 2");
    server.poll_until("lost lines", || {
        let samples = http::parse_metric_samples(&http::get(server.port(), "/metrics").ok()?.body);
        (samples["kvorum_audit_log_lost_total"] >= 2.0).then_some(())
    });
}

#[test]
fn removed_audit_file_is_written_anew() {
    let audited = Audited::start(&[]);
    let (endpoint, file) = (audited.server.endpoint(), audited.folder.join("audit.log"));
    run_all(&endpoint, "put first v");
    audited.server.poll_until("the line", || {
        fs::read_to_string(&file)
            .ok()
            .filter(|it| it.contains("first"))
    });
    fs::remove_file(&file).expect("the file exists");
    run_all(&endpoint, "put later v");
    only_line_with(&audited.stop(), &json!({"put": ["later"]}));
}

#[test]
fn denied_election_is_audited_and_grants_no_lease() {
    let audited = Audited::start(&[]);
    let endpoint = audited.server.endpoint();
    run_all(&endpoint, ADD_USERS);
    let allowed = block_on(async {
        let connection = RawGrpcConnection::open(audited.server.port()).await?;
        let login = AuthenticateRequest {
            name: "ann".into(),
            password: "hunter2".into(),
        };
        let login: AuthenticateResponse = connection
            .call("etcdserverpb.Auth/Authenticate", &login)
            .await?;
        let mut allowed = Vec::new();
        for (method, name) in [
            ("v3electionpb.Election/Leader", b"/ours/e"),
            ("v3lockpb.Lock/Lock", b"/ours/l"),
            ("v3lockpb.Lock/Lock", b"/app/ll"),
        ] {
            let mut call = connection
                .start_call(method, &[("token", &login.token)])
                .await?;
            call.send_raw(frame(&[b"\x0a\x07", &name[..]].concat()), true)?;
            allowed.push(call.next_bytes().await.is_ok());
        }
        Ok::<_, RawGrpcError>(allowed)
    });
    assert_eq!(allowed, Ok(vec![false, false, true]));
    assert!(run_all(&endpoint, &format!("{ROOT} lease list")).starts_with("found 1 leases"));
    let lines = audited.stop();
    assert_eq!(
        lines
            .iter()
            .filter(|line| line["op"] == "denied" && line["user"] == "ann")
            .count(),
        2,
        "{lines:#?}"
    );
    let lock = lines.iter().find(|line| {
        line["put"][0]
            .as_str()
            .is_some_and(|key| key.starts_with("/app/ll/"))
    });
    assert!(
        lock.is_some_and(|line| line["remote"].is_string()),
        "{lines:#?}"
    );
}
