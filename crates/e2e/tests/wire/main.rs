//! The server as standard tools see it: h2spec, gzip clients, `go tool pprof`, an OpenTelemetry collector.

mod conformance;
mod gzip;
mod profiles;
mod rotation;
mod traces;

use std::process::Command;
use std::time::Duration;

use kvorum_e2e::peers::{Subject, peer};
use kvorum_e2e::process::run;
use kvorum_e2e::server::Server;

/// Only a hanging tool takes this long.
const HANG: Duration = Duration::from_secs(300);

fn ours(flags: &[&str]) -> Server {
    Server::start(Subject::Kvorum, flags).expect("our server is built")
}

/// A tool built from `clients/wire`; `None` is recorded as a skip.
fn tool(name: &str) -> Option<Command> {
    peer("wire-tools", name).map(Command::new)
}

/// Runs a command that must succeed, and returns its standard output.
fn output(command: &mut Command) -> String {
    let outcome = run(command, "", HANG);
    assert_eq!(
        outcome.code,
        Some(0),
        "{}{}",
        outcome.stdout,
        outcome.stderr
    );
    outcome.stdout
}
