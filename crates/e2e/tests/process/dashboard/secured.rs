//! The dashboard of a cluster with TLS and users: with a certificate in the browser, and through `etcdctl dashboard`.

use std::fs;
use std::process::Command;

use kvorum_e2e::certificates::TestCertificates;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::http;
use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdctl_binary};
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};
use kvorum_e2e::warnings::{self, causes};
use serde_json::json;

use crate::dashboard::browser::Browser;

fn etcdctl_dashboard(endpoints: &[String]) -> Command {
    let mut command = Command::new(kvorum_etcdctl_binary());
    command.env_clear().args([
        "dashboard",
        "--dial-timeout=1m",
        "--endpoints",
        &endpoints.join(","),
    ]);
    command
}

/// Returns the process, and the printed address up to the token.
fn start_relay(command: &mut Command) -> (BackgroundProcess, String) {
    let relay = BackgroundProcess::spawn(command);
    let found = relay.wait_for_output_line("/dashboard/", 0, LIMIT);
    let lines = relay.output_lines();
    let url = &lines[found.unwrap_or_else(|| panic!("{lines:#?}"))];
    (relay, url.replace("/dashboard/", ""))
}

fn assert_fails_with(command: &mut Command, text: &str) {
    let output = run_to_completion(command, "", LIMIT);
    assert!(
        matches!(output.code, Some(1..)) && output.stderr.contains(text),
        "{output:?}"
    );
}

/// Starts the members with certificates, a backup, and the users root and ann. Returns the TLS flags of a client.
fn launch_secured(cluster: &mut TestCluster, files: &TestCertificates) -> [String; 3] {
    let flag = |name: &str, file| format!("--{name}={}", files.path(file));
    let client = [
        flag("cacert", "ca.pem"),
        flag("cert", "client.pem"),
        flag("key", "client.key"),
    ];
    cluster.enable_peer_tls();
    cluster.enable_client_tls(client.to_vec());
    for member in 0..3 {
        cluster.add_flags(member, &["--client-cert-auth", "--bcrypt-cost=4"]);
        for (name, file) in [
            ("cert-file", "server.pem"),
            ("key-file", "server.key"),
            ("trusted-ca-file", "ca.pem"),
        ] {
            cluster.add_flags(
                member,
                &[&flag(name, file), &flag(&format!("peer-{name}"), file)],
            );
        }
    }
    let backup = format!("--kvorum-backup-url=file://{}", files.path("backup"));
    cluster.add_flags(1, &[&backup]);
    cluster.launch_all();
    let setup = "put /app/colour blue; put /secret 1; user add root:pass; user add ann:pass; role add app; \
        role grant-permission app read /app/ --prefix; user grant-role ann app; auth enable";
    for words in setup.split("; ") {
        cluster.etcdctl_ok(&Vec::from_iter(words.split(' ')));
    }
    for member in 0..3 {
        cluster.poll_until("authentication", || {
            cluster
                .etcdctl_on(member, &["get", "/secret"])
                .stderr
                .contains("permission denied")
                .then_some(())
        });
    }
    client
}

#[test]
fn dashboard_works_with_tls_and_users() {
    warnings::allow(causes::EXPIRING_CERTIFICATE);
    let Some((mut browser, mut cluster)) = Browser::launch_with_unstarted_cluster(&[]) else {
        return;
    };
    let files = TestCertificates::new(cluster.folder());
    let tls = launch_secured(&mut cluster, &files);

    // The certificate's name is no user, so the page must offer a login.
    let certificate = json!({ "origin": cluster.endpoint(0), "certPath": files.path("client.pem"), "keyPath": files.path("client.key") });
    browser.run_step("certificate", &certificate.to_string());
    browser.run_step("use", &cluster.endpoint(0));
    browser.run_step("open", "overview");
    browser.run_step("text", "^Log in$");
    browser.run_step("text", r"^\d+ s old$");
    browser.run_step("logInAsRoot", "keys");
    browser.run_step("text", "^secret$");

    let endpoints = cluster.endpoints();
    assert_fails_with(
        etcdctl_dashboard(&endpoints).args(&tls),
        "log in with --user",
    );
    assert_fails_with(
        etcdctl_dashboard(&endpoints)
            .args(&tls)
            .arg("--user=ann:wrong"),
        "authentication failed",
    );
    let (_relay, base) = start_relay(
        etcdctl_dashboard(&endpoints)
            .args(&tls)
            .arg("--user=ann:pass"),
    );
    browser.run_step("use", &base);
    browser.run_step("open", "keys?key=/app/colour");
    browser.run_step("text", "blue");
    browser.run_step("open", "keys?key=/secret");
    browser.run_step("text", "needs read permission on the key /secret");

    browser.run_step("open", "overview");
    let bundle = ["ca.pem", "expired.pem"].map(|name| fs::read(files.path(name)).unwrap());
    fs::write(files.path("bundle.pem"), bundle.concat()).unwrap();
    fs::rename(files.path("bundle.pem"), files.path("ca.pem")).unwrap();
    browser.run_step("sentence", r"^A certificate of n0 expired \d+ days ago");
    browser.run_step("audit", "expired");
    cluster.kill(0);
    browser.run_step("sentence", "^n0 is unreachable");
    cluster.kill(2);
    browser.run_step("sentence", "^No quorum");
    browser.run_step("width", "360");
    browser.run_step("audit", "no-quorum-narrow");
}

#[test]
fn etcdctl_dashboard_needs_token_and_own_origin() {
    let servers = [
        ServerUnderTest::Official371,
        ServerUnderTest::Kvorum,
        ServerUnderTest::Kvorum,
    ];
    let Some(mut cluster) = TestCluster::new_unstarted(&servers, &[]) else {
        return;
    };
    cluster.add_flags(1, &["--kvorum-dashboard=off"]);
    cluster.launch_all();
    let endpoints = cluster.endpoints();
    assert_fails_with(&mut etcdctl_dashboard(&endpoints[..1]), "runs etcd");
    assert_fails_with(
        &mut etcdctl_dashboard(&endpoints[..2]),
        "--kvorum-dashboard=off",
    );
    let (_relay, base) = start_relay(&mut etcdctl_dashboard(&endpoints));
    let (port, token) = base
        .strip_prefix("http://127.0.0.1:")
        .unwrap()
        .split_once('/')
        .unwrap();
    assert_fails_with(
        etcdctl_dashboard(&endpoints).args(["--port", port]),
        "in use",
    );
    let (_second, other) = start_relay(&mut etcdctl_dashboard(&endpoints));
    let (_, other_token) = other.rsplit_once('/').unwrap();

    let own = "localhost\r\nX-Kvorum-Dashboard: 1";
    for (method, token, path, host, status) in [
        ("GET", token, "app.js", "localhost", 200),
        ("POST", token, "api/overview", own, 200),
        ("POST", other_token, "api/overview", own, 404),
        ("POST", "", "api/overview", own, 404),
        ("GET", token, "", "other.test", 404),
        ("GET", token, "", "localhost\r\nVia: proxy", 404),
        ("GET", token, "api/overview", own, 405),
        ("POST", token, "api/overview", "localhost", 403),
        (
            "POST",
            token,
            "api/overview",
            &format!("{own}\r\nOrigin: http://other.test"),
            403,
        ),
    ] {
        let request = format!(
            "{method} /{token}/dashboard/{path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n"
        );
        let response = http::send_raw_http(port.parse().unwrap(), request.as_bytes()).unwrap();
        let page = http::parse_response(&response).unwrap();
        assert_eq!(page.status, status, "{request}");
        assert_eq!(page.headers["referrer-policy"], "no-referrer");
    }
}
