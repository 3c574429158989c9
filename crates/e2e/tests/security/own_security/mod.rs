//! Tests our etcdctl and client library with TLS and authentication, including token renewal.

#[path = "../../../../client/docs/secure.rs"]
#[expect(unreachable_pub, reason = "an example is for other crates")]
mod secure;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use kvorum_client::{Client, Config, Credentials, LeaseKeeper, Tls, TlsOptions, Watcher};
use kvorum_e2e::certificates::TestCertificates;
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{self, ServerUnderTest, third_party_file};
use kvorum_e2e::process::{ProcessOutput, run_to_completion};
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir};
use kvorum_e2e::warnings::{self, causes};
use kvorum_proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};
use kvorum_proto::ids::LeaseId;

on_each_server!(
    tls_flags_match_official_etcdctl,
    a_certificate_for_another_host_is_refused,
    self_signed_server_certificate_works_as_ca,
    certificate_common_name_identifies_user,
    client_logs_in_again_after_server_restart,
    client_reports_authentication_failure_for_wrong_password
);

const TIMEOUT: Duration = Duration::from_secs(120);

/// A temporary directory, removed on drop.
struct TempDir(PathBuf);

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn new_temp_dir() -> TempDir {
    TempDir(create_temp_dir())
}

/// Starts a server that requires client certificates.
fn start_tls_server(
    subject: ServerUnderTest,
    certificates: &TestCertificates,
    name: &str,
) -> Option<SingleMemberServer> {
    let flags = [
        "--cert-file",
        &certificates.path(&format!("{name}.pem")),
        "--key-file",
        &certificates.path(&format!("{name}.key")),
        "--trusted-ca-file",
        &certificates.path("ca.pem"),
        "--client-cert-auth",
    ];
    SingleMemberServer::start_with_tls(subject, &flags)
}

fn run_etcdctl(tool: &PathBuf, endpoint: &str, arguments: &[&str]) -> ProcessOutput {
    let mut command = Command::new(tool);
    command.env("ETCDCTL_ENDPOINTS", endpoint).args(arguments);
    run_to_completion(&mut command, "", TIMEOUT)
}

/// Returns the exit code, stdout, and the stderr lines that are not log output.
fn strip_log_lines(outcome: &ProcessOutput) -> (Option<i32>, String, Vec<String>) {
    let errors = outcome.stderr.lines();
    let errors = errors.filter(|line| !line.starts_with("{\"level\""));
    (
        outcome.code,
        outcome.stdout.clone(),
        errors.map(str::to_owned).collect(),
    )
}

fn tls_flags_match_official_etcdctl(subject: ServerUnderTest) {
    let folder = new_temp_dir();
    let files = TestCertificates::new(&folder.0);
    let (Some(official), Some(server)) = (
        third_party_file("etcd-3.7.1", "etcdctl"),
        start_tls_server(subject, &files, "server"),
    ) else {
        return;
    };
    let ca = format!("--cacert={}", files.path("ca.pem"));
    let other_ca = format!("--cacert={}", files.path("other-ca.pem"));
    let cert = format!("--cert={}", files.path("client.pem"));
    let key = format!("--key={}", files.path("client.key"));
    let other_cert = format!("--cert={}", files.path("other.pem"));
    let other_key = format!("--key={}", files.path("other.key"));
    let secure = server.endpoint();
    let bare = secure.replace("https://", "");
    let plain = secure.replace("https://", "http://");
    let localhost = secure.replace("127.0.0.1", "localhost");
    let skip = "--insecure-skip-tls-verify";
    let limit = "--command-timeout=700ms";
    let good: &[&str] = &[&ca, &cert, &key];
    let cases: &[(&str, &[&str], &[&str], bool)] = &[
        (&secure, good, &["put", "a", "1"], true),
        (&bare, good, &["get", "a"], true),
        (&localhost, good, &["get", "a", "-w", "fields"], true),
        (
            &secure,
            &[skip, &cert, &key],
            &["member", "list", "-w", "json"],
            true,
        ),
        (
            &secure,
            good,
            &["watch", "a", "--rev=1", "--", "false"],
            false,
        ),
        (&secure, good, &["lease", "grant"], false),
        (&secure, good, &["check", "datascale", "--prefix=a"], false),
        (&secure, &[&ca], &["get", "a", limit], false),
        (
            &secure,
            &[&other_ca, &cert, &key],
            &["get", "a", limit],
            false,
        ),
        (&secure, &[&cert, &key], &["get", "a", limit], false),
        (
            &secure,
            &[&ca, &other_cert, &other_key],
            &["get", "a", limit],
            false,
        ),
        (&secure, &[], &["get", "a", limit], false),
        (&plain, good, &["get", "a", limit], false),
        (&bare, &[], &["get", "a", limit], false),
        (
            &bare,
            &["--insecure-transport=false"],
            &["get", "a", limit],
            false,
        ),
        (&secure, &[&ca, &cert], &["get", "a"], false),
        (&secure, &[&ca, &key], &["get", "a"], false),
    ];
    for (endpoint, flags, arguments, works) in cases {
        let arguments = [*flags, *arguments].concat();
        let theirs = strip_log_lines(&run_etcdctl(&official, endpoint, &arguments));
        let ours = strip_log_lines(&run_etcdctl(
            &peers::kvorum_etcdctl_binary(),
            endpoint,
            &arguments,
        ));
        assert_eq!(ours, theirs, "{endpoint} {arguments:?}");
        assert_eq!(
            ours.0 == Some(0),
            *works,
            "{endpoint} {arguments:?} {ours:?}"
        );
    }
}

fn a_certificate_for_another_host_is_refused(subject: ServerUnderTest) {
    let folder = new_temp_dir();
    let files = TestCertificates::new(&folder.0);
    let Some(server) = start_tls_server(subject, &files, "elsewhere") else {
        return;
    };
    let flags = [
        &format!("--cacert={}", files.path("ca.pem")),
        &format!("--cert={}", files.path("client.pem")),
        &format!("--key={}", files.path("client.key")),
        // Long enough for a handshake, on a machine that is busy with something else.
        "--command-timeout=4s",
    ];
    let get = [&flags[..], &["get", "a"]].concat();
    let outcome = run_etcdctl(&peers::kvorum_etcdctl_binary(), &server.endpoint(), &get);
    assert_eq!(outcome.code, Some(1));
    let expected_error = "x509: cannot validate certificate for 127.0.0.1";
    assert!(
        outcome.stderr.contains(expected_error),
        "{}",
        outcome.stderr
    );
    // The library lets the caller override the server name.
    let tls = Tls::new(&TlsOptions {
        ca_file: Some(files.path("ca.pem").into()),
        cert_file: Some(files.path("client.pem").into()),
        key_file: Some(files.path("client.key").into()),
        server_name: Some("node.elsewhere.example".to_owned()),
        skip_verify: false,
    });
    let mut config = Config::new([server.endpoint()]);
    config.tls = Some(tls.expect("valid TLS files"));
    let client = Client::new(&config)
        .expect("a client")
        .with_timeout(TIMEOUT);
    block_on(async {
        let status = client.status().await.expect("the server responds");
        assert_eq!(status.version, "3.7.1");
    });
}

/// Many tutorials use one certificate as both server certificate and CA.
fn self_signed_server_certificate_works_as_ca(subject: ServerUnderTest) {
    let folder = new_temp_dir();
    let files = TestCertificates::new(&folder.0);
    let (cert, key) = (files.path("alone.pem"), files.path("alone.key"));
    let flags = ["--cert-file", &cert, "--key-file", &key];
    let (Some(official), Some(server)) = (
        third_party_file("etcd-3.7.1", "etcdctl"),
        SingleMemberServer::start_with_tls(subject, &flags),
    ) else {
        return;
    };
    let (own, elsewhere) = (format!("--cacert={cert}"), server.endpoint());
    let elsewhere = elsewhere.replace("127.0.0.1", "localhost");
    for (endpoint, works) in [(server.endpoint(), true), (elsewhere, false)] {
        // After a failed handshake, the tools retry until the timeout.
        let limit = format!("--command-timeout={}", if works { "60s" } else { "700ms" });
        for tool in [&official, &peers::kvorum_etcdctl_binary()] {
            let outcome = run_etcdctl(tool, &endpoint, &[&own, "get", "a", &limit]);
            assert_eq!(
                outcome.code == Some(0),
                works,
                "{tool:?} {}",
                outcome.stderr
            );
        }
    }
}

#[test]
fn invalid_tls_files_fail_immediately() {
    let folder = new_temp_dir();
    let files = TestCertificates::new(&folder.0);
    let path = |name: &str| files.path(name);
    for (flags, expected_error) in [
        (vec![format!("--cacert={}", path("none.pem"))], "none.pem"),
        (
            vec![format!("--cacert={}", path("server.key"))],
            "server.key",
        ),
        (
            vec![
                format!("--cert={}", path("client.pem")),
                format!("--key={}", path("client.pem")),
            ],
            "client.pem",
        ),
        (
            vec![
                format!("--cert={}", path("client.pem")),
                format!("--key={}", path("other.key")),
            ],
            "other.key",
        ),
    ] {
        let mut arguments: Vec<&str> = flags.iter().map(String::as_str).collect();
        arguments.extend(["get", "a"]);
        let outcome = run_etcdctl(
            &peers::kvorum_etcdctl_binary(),
            "https://127.0.0.1:1",
            &arguments,
        );
        assert_eq!(outcome.code, Some(128), "{flags:?}: {}", outcome.stderr);
        assert!(
            outcome.stderr.contains(expected_error),
            "{}",
            outcome.stderr
        );
    }
}

fn certificate_common_name_identifies_user(subject: ServerUnderTest) {
    let folder = new_temp_dir();
    let files = TestCertificates::new(&folder.0);
    let Some(server) = start_tls_server(subject, &files, "server") else {
        return;
    };
    let flags = [
        &format!("--cacert={}", files.path("ca.pem")),
        &format!("--cert={}", files.path("client.pem")),
        &format!("--key={}", files.path("client.key")),
    ];
    let flags = flags.map(String::as_str);
    let etcdctl = |arguments: &[&str]| {
        let arguments = [&flags, arguments].concat();
        let outcome = run_etcdctl(
            &peers::kvorum_etcdctl_binary(),
            &server.endpoint(),
            &arguments,
        );
        (outcome.code, outcome.stdout + &outcome.stderr)
    };
    for setup in [
        &["user", "add", "root:secret"][..],
        &["user", "add", "worker", "--no-password"],
        &["role", "add", "r"],
        &["role", "grant-permission", "r", "readwrite", "own"],
        &["user", "grant-role", "worker", "r"],
        &["auth", "enable"],
        &["put", "own", "1"],
    ] {
        assert_eq!(etcdctl(setup).0, Some(0), "{setup:?}");
    }
    let (code, text) = etcdctl(&["put", "foreign", "1"]);
    assert_eq!(
        (code, text.as_str()),
        (Some(1), "Error: etcdserver: permission denied\n")
    );
    let root = secure::connect(&server.endpoint(), &folder.0).expect("valid TLS files");
    block_on(async {
        let response = root
            .with_timeout(TIMEOUT)
            .put(&put_request("foreign"))
            .await;
        response.expect("root may write everything");
    });
    // `--user` takes precedence over the certificate.
    let (code, text) = etcdctl(&["--user=root:secret", "put", "foreign", "1"]);
    assert_eq!((code, text.as_str()), (Some(0), "OK\n"));
}

fn put_request(key: &str) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        ..PutRequest::default()
    }
}

/// Returns the server and a client for `root`.
fn start_with_auth(subject: ServerUnderTest) -> Option<(SingleMemberServer, Client)> {
    warnings::allow(causes::USERS);
    let server = SingleMemberServer::start(subject, &[])?;
    let anonymous = Client::new(&Config::new([server.endpoint()])).expect("a client");
    let anonymous = anonymous.with_timeout(TIMEOUT);
    block_on(async {
        anonymous
            .user_add("root", Some("secret"))
            .await
            .expect("a user");
        anonymous.role_add("root").await.expect("a role");
        anonymous
            .user_grant_role("root", "root")
            .await
            .expect("a grant");
        anonymous.auth_enable().await.expect("authentication");
        let refused = anonymous
            .put(&put_request("k"))
            .await
            .expect_err("anonymous writes are rejected");
        assert!(
            refused.has_status_message("etcdserver: user name is empty"),
            "{refused}"
        );
    });
    let mut config = Config::new([server.endpoint()]);
    config.credentials = Some(Credentials::Password {
        user: "root".to_owned(),
        password: "secret".to_owned(),
    });
    let root = Client::new(&config)
        .expect("a client")
        .with_timeout(TIMEOUT);
    Some((server, root))
}

async fn next_event_revision(watcher: &mut Watcher) -> i64 {
    let next = tokio::time::timeout(TIMEOUT, watcher.next()).await;
    let response = next
        .expect("no timeout")
        .expect("no error")
        .expect("the stream is open");
    let kv = response.events[0].kv.as_ref();
    kv.expect("events have a pair").mod_revision
}

async fn wait_for_renewal(keeper: &mut LeaseKeeper) {
    let next = tokio::time::timeout(TIMEOUT, keeper.next()).await;
    assert!(next.expect("no timeout").expect("no error").is_some());
}

/// Simple tokens are kept in memory, so a restart invalidates them.
fn client_logs_in_again_after_server_restart(subject: ServerUnderTest) {
    let Some((mut server, root)) = start_with_auth(subject) else {
        return;
    };
    block_on(async {
        let lease = root.lease_grant(60).await.expect("a lease").id;
        let mut keeper = root.lease_keep_alive(LeaseId(lease));
        wait_for_renewal(&mut keeper).await;
        let request = WatchCreateRequest {
            key: "k".into(),
            ..WatchCreateRequest::default()
        };
        let mut watcher = root.watch(request).await.expect("a watch");
        let revision = |response: kvorum_proto::etcdserverpb::PutResponse| {
            response.header.expect("a response header").revision
        };
        let first = revision(root.put(&put_request("k")).await.expect("a put"));
        assert_eq!(next_event_revision(&mut watcher).await, first);
        server.restart();
        // Detect the dead connection with a read. A put would fail.
        let read = RangeRequest {
            key: "k".into(),
            ..RangeRequest::default()
        };
        root.range(&read).await.expect("a range with a new token");
        let second = revision(root.put(&put_request("k")).await.expect("a put"));
        assert_eq!(next_event_revision(&mut watcher).await, second);
        let mut keeper = root.lease_keep_alive(LeaseId(lease));
        wait_for_renewal(&mut keeper).await;
        // The client also handles tokens outdated by an auth change.
        root.role_add("another").await.expect("a role");
        root.put(&put_request("k")).await.expect("a put");
    });
}

fn client_reports_authentication_failure_for_wrong_password(subject: ServerUnderTest) {
    let Some((server, _)) = start_with_auth(subject) else {
        return;
    };
    let mut config = Config::new([server.endpoint()]);
    config.credentials = Some(Credentials::Password {
        user: "root".to_owned(),
        password: "wrong".to_owned(),
    });
    let client = Client::new(&config)
        .expect("a client")
        .with_timeout(TIMEOUT);
    let text = "etcdserver: authentication failed, invalid user ID or password";
    block_on(async {
        for refused in [
            client
                .authenticate()
                .await
                .expect_err("the password is wrong"),
            client
                .put(&put_request("k"))
                .await
                .expect_err("the password is wrong"),
        ] {
            assert!(refused.has_status_message(text), "{refused}");
        }
    });
}
