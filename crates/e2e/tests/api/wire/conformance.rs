//! Runs h2spec, the conformance suite for HTTP/2 and HPACK, against our server.

use kvorum_e2e::certificates::TestCertificates;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir};
use kvorum_e2e::warnings::{self, causes};

use crate::wire::{run_for_stdout, start_kvorum, tool_command};

/// Without a limit on concurrent streams, h2spec skips its test of that limit.
const STREAM_LIMIT: &str = "--max-concurrent-streams=50";

fn assert_h2spec_passes(server: &SingleMemberServer, options: &[&str]) {
    warnings::allow(causes::BAD_HANDSHAKE);
    let Some(mut h2spec) = tool_command("h2spec") else {
        return;
    };
    h2spec.args(["--strict", "--timeout=60", "--host=127.0.0.1"]);
    let report = run_for_stdout(
        h2spec
            .arg(format!("--port={}", server.port()))
            .args(options),
    );
    assert!(
        report.contains("146 tests, 146 passed, 0 skipped, 0 failed"),
        "{report}"
    );
}

#[test]
fn h2spec_passes_in_plaintext() {
    assert_h2spec_passes(&start_kvorum(&[STREAM_LIMIT]), &[]);
}

#[test]
fn h2spec_passes_over_tls() {
    let folder = create_temp_dir();
    let certificates = TestCertificates::new(&folder);
    let [certificate, key] = ["server.pem", "server.key"].map(|name| certificates.path(name));
    let flags = [
        STREAM_LIMIT,
        "--cert-file",
        &certificate,
        "--key-file",
        &key,
    ];
    let server = SingleMemberServer::start_with_tls(ServerUnderTest::Kvorum, &flags).unwrap();
    assert_h2spec_passes(&server, &["--tls", "--insecure", "--path=/version"]);
    std::fs::remove_dir_all(folder).unwrap();
}
