//! Replacing, revoking and monitoring certificates while the server runs.

use std::fs;
use std::thread;

use kvorum_e2e::certificates::Authority;
use kvorum_e2e::http;
use kvorum_e2e::peers::{self, Subject};
use kvorum_e2e::process::Process;
use kvorum_e2e::server::free_port;

use super::{
    CLIENT, CLIENT_AUTH, LIMIT, SERVED, command, etcdctl, get_health, new_authority, openssl,
    start, stdout,
};

const WITH_CRL: [&str; 3] = [CLIENT_AUTH[0], CLIENT_AUTH[1], "--client-crl-file={}/crl"];

/// Official servers fail handshakes between the steps of a replacement, and do not reload the CA bundle.
#[test]
fn certificates_can_be_replaced_step_by_step() {
    let (folder, old) = new_authority();
    let copy = |from: &str, to: &str| {
        fs::copy(folder.join(from), folder.join(to)).expect("a file");
    };
    let new = Authority::new(&folder, "new-ca");
    old.issue("old-client", "old", &[]);
    new.issue("new-server", "new", &["127.0.0.1"]);
    new.issue("new-client", "new", &[]);
    copy("ca.pem", "old-ca.pem");
    copy("ca.pem", "trusted.pem");
    let flags = ["--client-cert-auth", "--trusted-ca-file={}/trusted.pem"];
    let server = start(Subject::Kvorum, &folder, &flags).expect("the server is built");
    let get = |trusted: &str, certificate: &str| {
        copy(trusted, "ca.pem");
        get_health(&folder, Some(certificate), server.port())
    };
    assert_eq!(get("old-ca.pem", "old-client"), SERVED);
    copy("new-server.pem", "server.pem");
    let result = get("old-ca.pem", "old-client");
    assert_eq!(result, SERVED, "the key does not match yet");
    assert!(server.logs("keeping the previous ones", LIMIT));
    copy("new-server.key", "server.key");
    assert_eq!(get("old-ca.pem", "old-client"), "closed");
    assert_eq!(get("new-ca.pem", "old-client"), SERVED);
    assert_eq!(get("new-ca.pem", "new-client"), "closed");
    copy("new-ca.pem", "trusted.pem");
    assert_eq!(get("new-ca.pem", "new-client"), SERVED);
    assert_eq!(get("new-ca.pem", "old-client"), "closed");
    drop(server);
    fs::remove_dir_all(&folder).expect("the directory exists");
}

#[test]
fn no_request_fails_while_files_are_rewritten() {
    let (folder, ca) = new_authority();
    ca.revoke("crl", &[]);
    let write_bundle =
        || fs::copy(folder.join("ca.pem"), folder.join("trusted.pem")).expect("a copy");
    write_bundle();
    let flags = [
        "--trusted-ca-file={}/trusted.pem",
        "--client-crl-file={}/crl",
    ];
    let server = start(Subject::Kvorum, &folder, &flags).expect("the server is built");
    let port = server.port();
    thread::scope(|scope| {
        let requests = scope.spawn(|| {
            for _ in 0..100 {
                assert_eq!(get_health(&folder, Some("client"), port), SERVED);
            }
        });
        while !requests.is_finished() {
            fs::write(folder.join("crl"), "").expect("a file");
            ca.issue("server", "server", &["127.0.0.1"]);
            ca.revoke("crl", &[]);
            write_bundle();
        }
    });
    fs::remove_dir_all(folder).expect("the directory exists");
}

#[test]
fn revocation_closes_open_connections_and_outlasts_a_broken_list() {
    let (folder, ca) = new_authority();
    ca.revoke("crl", &[]);
    let server = start(Subject::Kvorum, &folder, &WITH_CRL).expect("the server is built");
    let (tool, endpoint) = (peers::etcdctl(), server.endpoint());
    stdout(etcdctl(
        &tool,
        &folder,
        &endpoint,
        &format!("{CLIENT} put k first"),
    ));
    let line = format!("--endpoints={endpoint} {CLIENT} watch k --rev=1");
    let watch = Process::spawn(&mut command(tool, &folder, &line));
    assert!(watch.wait_for("first", 0, LIMIT).is_some());
    ca.revoke("crl.der", &["client"]);
    openssl(&folder, "crl -inform DER -in crl.der -outform PEM -out crl");
    assert!(server.logs("closing connection with a revoked certificate", LIMIT));
    assert!(
        server.logs("rejected connection on client endpoint", LIMIT),
        "the watch has to reconnect"
    );
    fs::write(folder.join("crl"), "rubbish").expect("a file");
    assert_eq!(get_health(&folder, Some("client"), server.port()), "closed");
    assert_eq!(get_health(&folder, Some("server"), server.port()), SERVED);
    fs::remove_dir_all(folder).expect("the directory exists");
}

#[test]
fn days_to_expiry_are_a_metric_and_a_warning() {
    let (folder, _ca) = new_authority();
    let renew = |days: f64| {
        openssl(
            &folder,
            &format!("req -x509 -key server.key -subj /CN=server -days {days} -out server.pem"),
        );
    };
    renew(100.0);
    let port = free_port();
    let metrics = format!("--listen-metrics-urls=http://127.0.0.1:{port}");
    let server =
        start(Subject::Kvorum, &folder, &[&metrics, CLIENT_AUTH[1]]).expect("the server is built");
    let wait_for_days = |file: &str, expected: std::ops::Range<f64>| {
        let name = format!(
            "kvorum_certificate_expiry_days{{file={:?}}}",
            folder.join(file)
        );
        server.wait(&name, || {
            let samples = http::samples(&http::get(port, "/metrics").ok()?.body);
            expected.contains(samples.get(&name)?).then_some(())
        });
    };
    wait_for_days("server.pem", 99.0..100.1);
    wait_for_days("ca.pem", 1000.0..f64::MAX);
    let warning = "certificate expires soon";
    assert!(!server.log().concat().contains(warning));
    renew(3.0);
    wait_for_days("server.pem", 2.0..3.1);
    assert!(server.logs(warning, LIMIT));
    fs::remove_dir_all(folder).expect("the directory exists");
}
