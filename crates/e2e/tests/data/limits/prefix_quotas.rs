//! `--kvorum-quota-file` stops one tenant, and no other.

use std::fs;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcError, block_on};
use kvorum_e2e::http;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::warnings;

use super::{connect, metric, own_etcdctl, wait_for_finding};

const RULES: &str = "- {prefix: /a/, bytes: 1MiB}\n- {prefix: /b/, keys: 2}\n";

fn start(size: usize) -> Option<TestCluster> {
    let flags = [
        "--kvorum-quota-file=quotas.yaml",
        "--quota-backend-bytes=16777216",
        "--unsafe-no-fsync",
        "--bcrypt-cost=4",
    ];
    let mut cluster = TestCluster::new_unstarted(&vec![Kvorum; size], &flags)?;
    write_rules(&cluster, RULES);
    cluster.launch_all();
    Some(cluster)
}

fn write_rules(cluster: &TestCluster, rules: &str) {
    fs::write(cluster.folder().join("quotas.yaml"), rules).expect("the folder is writable");
}

#[test]
fn tenant_at_its_limit_fails_no_write_of_another() {
    let Some(mut cluster) = start(3) else {
        return;
    };
    block_on(async {
        let clients = [
            connect(&cluster, 0).await,
            connect(&cluster, 1).await,
            connect(&cluster, 2).await,
        ];
        let mut refusal = None;
        for client in clients.iter().cycle().take(600) {
            let (greedy, modest) = tokio::join!(
                client.put_value_of_size("/a/object", 50_000),
                client.put_value_of_size("/b/object", 100)
            );
            modest.unwrap();
            refusal = greedy.err();
        }
        let Some(RawGrpcError::Status { code: 8, message }) = refusal else {
            panic!("{refusal:?}");
        };
        let used = message
            .strip_prefix(r#"etcdserver: quota of prefix "/a/" exceeded: "#)
            .unwrap();
        let used: u64 = used
            .strip_suffix(" of 1048576 bytes in use, history included; deleting keys frees nothing until the history is compacted")
            .unwrap()
            .parse()
            .unwrap();
        // Each of three members may admit the whole limit before it learns of the others' writes.
        assert!((990_000..3 << 20).contains(&used), "{used}");
    });
    assert_eq!(cluster.etcdctl_ok(&["alarm", "list"]), "");
    assert_eq!(
        wait_for_finding(&cluster, "of 1.0 MiB. [prefix-quota]").code,
        Some(1)
    );
    let usage = own_etcdctl(&cluster, "du").stdout;
    assert!(
        usage.contains(" of 1.0 MiB  /a/") && usage.contains("1 of 2  "),
        "{usage}"
    );
    let page = send(
        cluster.client_port(0),
        "POST /dashboard/api/quotas",
        "",
        "{}",
    );
    assert!(page.contains(r#""bytesMax":1048576"#), "{page}");

    cluster.restart(0);
    let large = "x".repeat(100_000);
    let put = |cluster: &TestCluster| cluster.etcdctl_on(0, &["put", "/a/object", &large]);
    assert!(put(&cluster).stderr.contains("quota of prefix"));
    let deleted = cluster.etcdctl_ok(&["del", "/a/object", "-w", "json"]);
    let deleted: serde_json::Value = serde_json::from_str(&deleted).unwrap();
    cluster.etcdctl_ok(&["compaction", &deleted["header"]["revision"].to_string()]);
    cluster.poll_until("room below the prefix", || {
        (put(&cluster).code == Some(0)).then_some(())
    });
}

#[test]
fn member_without_the_file_follows_that_of_a_peer() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum; 2], &[]) else {
        return;
    };
    write_rules(&cluster, RULES);
    cluster.launch_all();
    cluster.add_flags(0, &["--kvorum-quota-file=quotas.yaml"]);
    cluster.restart(0);
    let wait_until_refused = |cluster: &TestCluster, key, is_expected| {
        cluster.poll_until("the limit", || {
            cluster.etcdctl_on(1, &["del", key]);
            let output = cluster.etcdctl_on(1, &["put", key, "v"]);
            let is_refused = output.stderr.contains("keys in use");
            (is_refused == is_expected && (is_refused || output.code == Some(0))).then_some(())
        });
    };
    cluster.put("/b/1", "v");
    cluster.put("/b/2", "v");
    wait_until_refused(&cluster, "/b/3", true);
    write_rules(&cluster, "- {prefix: /b/, keys: 3}\n");
    wait_until_refused(&cluster, "/b/3", false);
    wait_until_refused(&cluster, "/b/4", true);
    cluster.add_flags(0, &["--kvorum-quota-file="]);
    cluster.restart(0);
    wait_until_refused(&cluster, "/b/4", false);
}

#[test]
fn file_is_reloaded_unless_it_is_broken() {
    warnings::allow(&["cannot reload the quota file"]);
    let Some(cluster) = start(1) else {
        return;
    };
    let is_refused = |key| {
        cluster
            .etcdctl(&["put", key, "v"])
            .stderr
            .contains("2 of 2 keys in use")
    };
    assert_eq!(
        ["/b/1", "/b/2", "/b/3", "/b/1"].map(is_refused),
        [false, false, true, false]
    );
    write_rules(&cluster, "- {prefix: /b/, kes: 3}\n");
    wait_for_finding(&cluster, "keeps the previous limits. [quota-file]");
    assert!(is_refused("/b/3"));
    write_rules(&cluster, "- {prefix: /b/, keys: 3}\n");
    cluster.poll_until("the new limit", || (!is_refused("/b/3")).then_some(()));
    assert!(metric(&cluster, 0, "kvorum_quota_file_invalid") < 1.0);
}

#[test]
fn users_see_only_the_limits_of_their_keys() {
    let Some(cluster) = start(1) else {
        return;
    };
    for words in [
        "put /b/1 v",
        "put /b/2 v",
        "user add root:pass",
        "user add ann:pass",
        "role add a",
        "role grant-permission a read /a/ --prefix",
        "user grant-role ann a",
        "auth enable",
    ] {
        cluster.etcdctl_ok(&Vec::from_iter(words.split(' ')));
    }
    let usage = own_etcdctl(&cluster, "du --user=ann:pass").stdout;
    assert!(usage.contains("/a/") && !usage.contains("/b/"), "{usage}");
    cluster.poll_until("doctor to name the prefix", || {
        let findings = own_etcdctl(&cluster, "doctor --user=root:pass").stdout;
        findings.contains("/b/ has 2 of 2 keys").then_some(())
    });

    let post = |path: &str, headers: &str, body: &str| {
        send(
            cluster.client_port(0),
            &format!("POST {path}"),
            headers,
            body,
        )
    };
    let [root, ann] = ["root", "ann"].map(|name| {
        let login = post(
            "/v3/auth/authenticate",
            "",
            &format!(r#"{{"name":"{name}","password":"pass"}}"#),
        );
        serde_json::from_str::<serde_json::Value>(&login).unwrap()
    });
    let header = |login: &serde_json::Value| {
        format!("Authorization: {}\r\n", login["token"].as_str().unwrap())
    };
    for (headers, is_shown) in [
        (header(&root), true),
        (header(&ann), false),
        (String::new(), false),
    ] {
        let page = post("/dashboard/api/overview", &headers, "{}");
        assert!(
            page.contains("upkeep") && page.contains("/b/") == is_shown,
            "{page}"
        );
    }
    let id: u64 = root["header"]["cluster_id"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();
    let page = send(
        cluster.peer_port(0),
        "GET /kvorum/live",
        &format!("X-Etcd-Cluster-ID: {id:x}\r\n"),
        "",
    );
    assert!(page.contains("upkeep") && !page.contains("/b/"), "{page}");

    post("/v3/lease/grant", &header(&ann), r#"{"ID":7,"TTL":600}"#);
    for (login, error) in [(&root, "quota of prefix"), (&ann, "permission denied")] {
        // The name is "/b/".
        let refusal = post(
            "/v3/lock/lock",
            &header(login),
            r#"{"name":"L2Iv","lease":7}"#,
        );
        assert!(refusal.contains(error), "{refusal}");
    }
}

fn send(port: u16, route: &str, headers: &str, body: &str) -> String {
    let request = format!(
        "{route} HTTP/1.0\r\nHost: localhost\r\nX-Kvorum-Dashboard: 1\r\n{headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let response = http::send_raw_http(port, request.as_bytes());
    response
        .and_then(|it| http::parse_response(&it))
        .expect("the member responds")
        .body
}

#[test]
fn metrics_name_no_prefix_once_clients_need_a_login() {
    warnings::allow(warnings::causes::USERS);
    let Some(cluster) = start(1) else {
        return;
    };
    cluster.put("/b/1", "1");
    let metrics = || http::get(cluster.client_port(0), "/metrics").unwrap().body;
    assert!(metrics().contains(r#"{prefix="/b/",resource="keys"} 2"#));
    for line in [
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        cluster.etcdctl_ok(&Vec::from_iter(line.split(' ')));
    }
    let numbered = r##"kvorum_prefix_quota_used{prefix="#2",resource="keys"} 1"##;
    let page = cluster.poll_until("numbered prefixes", || {
        Some(metrics()).filter(|page| page.contains(numbered))
    });
    assert!(!page.contains("/a/") && !page.contains("/b/"), "{page}");
    let mut doctor = std::process::Command::new(kvorum_e2e::peers::kvorum_etcdctl_binary());
    doctor.args([
        "doctor",
        "--user=root:secret",
        "--endpoints",
        &cluster.endpoint(0),
    ]);
    let report = String::from_utf8(doctor.output().unwrap().stdout).unwrap();
    assert!(
        report.contains("The prefix /b/ has 1 of 2 keys."),
        "{report}"
    );
}
