//! Tests the server with standard tools: h2spec, gzip clients, `go tool pprof` and an OpenTelemetry
//! collector.

mod conformance;
mod gzip;
mod profiles;
mod rotation;
mod traces;

use std::process::Command;
use std::time::Duration;

use kvorum_e2e::peers::{ServerUnderTest, third_party_file};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::SingleMemberServer;

/// A timeout so long that only a hung tool reaches it.
const HANG_TIMEOUT: Duration = Duration::from_secs(300);

fn start_kvorum(flags: &[&str]) -> SingleMemberServer {
    SingleMemberServer::start(ServerUnderTest::Kvorum, flags).expect("our server is built")
}

/// A tool built from `clients/wire`; `None` is recorded as a skip.
fn tool_command(name: &str) -> Option<Command> {
    third_party_file("wire-tools", name).map(Command::new)
}

/// Runs a command that must succeed, and returns its standard output.
fn run_for_stdout(command: &mut Command) -> String {
    let outcome = run_to_completion(command, "", HANG_TIMEOUT);
    assert_eq!(
        outcome.code,
        Some(0),
        "{}{}",
        outcome.stdout,
        outcome.stderr
    );
    outcome.stdout
}
