//! Tests for replacing, revoking and monitoring certificates while the server runs.

use std::fs;
use std::thread;

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::http;
use kvorum_e2e::peers::{self, ServerUnderTest};
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::free_port;
use kvorum_e2e::warnings::{self, causes};

use super::{
    CLIENT_AUTH, CLIENT_FLAGS, HTTP1_OK, TIMEOUT, command_in_dir, create_ca_and_certificates,
    expect_success, get_health, run_etcdctl, run_openssl, start_tls_server,
};

const WITH_CRL: [&str; 3] = [CLIENT_AUTH[0], CLIENT_AUTH[1], "--client-crl-file={}/crl"];

/// Official servers fail handshakes between the replacement of the certificate and that of its key, and do
/// not reload the CA bundle.
#[test]
fn certificates_can_be_replaced_step_by_step() {
    let (folder, old) = create_ca_and_certificates();
    let copy = |from: &str, to: &str| {
        fs::copy(folder.join(from), folder.join(to)).expect("a file");
    };
    let new = TestCa::new(&folder, "new-ca");
    old.issue_certificate("old-client", "old", &[]);
    new.issue_certificate("new-server", "new", &["127.0.0.1"]);
    new.issue_certificate("new-client", "new", &[]);
    copy("ca.pem", "old-ca.pem");
    copy("ca.pem", "trusted.pem");
    let flags = ["--client-cert-auth", "--trusted-ca-file={}/trusted.pem"];
    let server =
        start_tls_server(ServerUnderTest::Kvorum, &folder, &flags).expect("the server is built");
    let get = |trusted: &str, certificate: &str| {
        copy(trusted, "ca.pem");
        get_health(&folder, Some(certificate), server.port())
    };
    assert_eq!(get("old-ca.pem", "old-client"), HTTP1_OK);
    copy("new-server.pem", "server.pem");
    let result = get("old-ca.pem", "old-client");
    assert_eq!(result, HTTP1_OK, "the key does not match yet");
    assert!(server.wait_for_log_line("keeping the previous ones", TIMEOUT));
    copy("new-server.key", "server.key");
    assert_eq!(get("old-ca.pem", "old-client"), "closed");
    assert_eq!(get("new-ca.pem", "old-client"), HTTP1_OK);
    assert_eq!(get("new-ca.pem", "new-client"), "closed");
    copy("new-ca.pem", "trusted.pem");
    assert_eq!(get("new-ca.pem", "new-client"), HTTP1_OK);
    assert_eq!(get("new-ca.pem", "old-client"), "closed");
    drop(server);
    fs::remove_dir_all(&folder).expect("the directory exists");
}

#[test]
fn no_request_fails_while_tls_files_are_rewritten() {
    let (folder, ca) = create_ca_and_certificates();
    ca.write_revocation_list("crl", &[]);
    let write_bundle =
        || fs::copy(folder.join("ca.pem"), folder.join("trusted.pem")).expect("a copy");
    write_bundle();
    let flags = [
        "--trusted-ca-file={}/trusted.pem",
        "--client-crl-file={}/crl",
    ];
    let server =
        start_tls_server(ServerUnderTest::Kvorum, &folder, &flags).expect("the server is built");
    let port = server.port();
    thread::scope(|scope| {
        let requests = scope.spawn(|| {
            for _ in 0..100 {
                assert_eq!(get_health(&folder, Some("client"), port), HTTP1_OK);
            }
        });
        while !requests.is_finished() {
            fs::write(folder.join("crl"), "").expect("a file");
            ca.issue_certificate("server", "server", &["127.0.0.1"]);
            ca.write_revocation_list("crl", &[]);
            write_bundle();
        }
    });
    fs::remove_dir_all(folder).expect("the directory exists");
}

#[test]
fn certificate_revocation_closes_connections_and_survives_corrupt_crl() {
    warnings::allow(&["closing connection with a revoked certificate"]);
    let (folder, ca) = create_ca_and_certificates();
    ca.write_revocation_list("crl", &[]);
    let server =
        start_tls_server(ServerUnderTest::Kvorum, &folder, &WITH_CRL).expect("the server is built");
    let (tool, endpoint) = (peers::kvorum_etcdctl_binary(), server.endpoint());
    expect_success(run_etcdctl(
        &tool,
        &folder,
        &endpoint,
        &format!("{CLIENT_FLAGS} put k first"),
    ));
    let line = format!("--endpoints={endpoint} {CLIENT_FLAGS} watch k --rev=1");
    let watch = BackgroundProcess::spawn(&mut command_in_dir(tool, &folder, &line));
    assert!(watch.wait_for_output_line("first", 0, TIMEOUT).is_some());
    ca.write_revocation_list("crl.der", &["client"]);
    run_openssl(&folder, "crl -inform DER -in crl.der -outform PEM -out crl");
    assert!(server.wait_for_log_line("closing connection with a revoked certificate", TIMEOUT));
    assert!(
        server.wait_for_log_line("rejected connection on client endpoint", TIMEOUT),
        "the watch has to reconnect"
    );
    fs::write(folder.join("crl"), "rubbish").expect("a file");
    assert_eq!(get_health(&folder, Some("client"), server.port()), "closed");
    assert_eq!(get_health(&folder, Some("server"), server.port()), HTTP1_OK);
    fs::remove_dir_all(folder).expect("the directory exists");
}

#[test]
fn certificate_expiry_is_exported_and_logged() {
    warnings::allow(causes::EXPIRING_CERTIFICATE);
    let (folder, _ca) = create_ca_and_certificates();
    let renew = |days: f64| {
        run_openssl(
            &folder,
            &format!("req -x509 -key server.key -subj /CN=server -days {days} -out server.pem"),
        );
    };
    renew(100.0);
    let port = free_port();
    let metrics = format!("--listen-metrics-urls=http://127.0.0.1:{port}");
    let server = start_tls_server(
        ServerUnderTest::Kvorum,
        &folder,
        &[&metrics, CLIENT_AUTH[1]],
    )
    .expect("the server is built");
    let wait_for_days = |file: &str, expected: std::ops::Range<f64>| {
        let name = format!(
            "kvorum_certificate_expiry_days{{file={:?}}}",
            folder.join(file)
        );
        server.poll_until(&name, || {
            let samples = http::parse_metric_samples(&http::get(port, "/metrics").ok()?.body);
            expected.contains(samples.get(&name)?).then_some(())
        });
    };
    wait_for_days("server.pem", 99.0..100.1);
    wait_for_days("ca.pem", 1000.0..f64::MAX);
    let warning = "certificate expires soon";
    assert!(!server.log_lines().concat().contains(warning));
    renew(3.0);
    wait_for_days("server.pem", 2.0..3.1);
    assert!(server.wait_for_log_line(warning, TIMEOUT));
    fs::remove_dir_all(folder).expect("the directory exists");
}
