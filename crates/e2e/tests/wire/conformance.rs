//! h2spec, the conformance suite of HTTP/2 and HPACK.

use kvorum_e2e::certificates::Certificates;
use kvorum_e2e::peers::Subject;
use kvorum_e2e::server::{Server, new_folder};

use crate::{ours, output, tool};

/// Without a limit, h2spec skips its test of the limit.
const STREAM_LIMIT: &str = "--max-concurrent-streams=50";

fn check(server: &Server, options: &[&str]) {
    let Some(mut h2spec) = tool("h2spec") else {
        return;
    };
    h2spec.args(["--strict", "--timeout=60", "--host=127.0.0.1"]);
    let report = output(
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
    check(&ours(&[STREAM_LIMIT]), &[]);
}

#[test]
fn h2spec_passes_over_tls() {
    let folder = new_folder();
    let certificates = Certificates::new(&folder);
    let [certificate, key] = ["server.pem", "server.key"].map(|name| certificates.path(name));
    let flags = [
        STREAM_LIMIT,
        "--cert-file",
        &certificate,
        "--key-file",
        &key,
    ];
    let server = Server::start_secure(Subject::Kvorum, &flags).unwrap();
    check(&server, &["--tls", "--insecure", "--path=/version"]);
    std::fs::remove_dir_all(folder).unwrap();
}
