//! Runs the command line tools.

use std::path::Path;
use std::process::Command;

use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdctl_binary};
use kvorum_e2e::process::{BackgroundProcess, ProcessOutput, run_to_completion};
use kvorum_e2e::server::SingleMemberServer;

/// Timeouts for a busy machine. They are too long to rescue a command that waits for a dead endpoint.
pub(crate) const PATIENT: &str = "--dial-timeout=10m --command-timeout=10m";

pub(crate) fn start_kvorum(flags: &[&str]) -> SingleMemberServer {
    SingleMemberServer::start(ServerUnderTest::Kvorum, flags).expect("Kvorum is built")
}

pub(crate) fn command(tool: &Path, words: &str) -> Command {
    let mut command = Command::new(tool);
    command.env_clear().args(words.split_whitespace());
    command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command
}

pub(crate) fn etcdctl(endpoints: &str, words: &str) -> Command {
    let words = format!("--endpoints={endpoints} {PATIENT} {words}");
    command(&kvorum_etcdctl_binary(), &words)
}

pub(crate) fn etcdctl_v2(endpoints: &str, words: &str) -> Command {
    let words = format!("--endpoints={endpoints} --timeout=10m --total-timeout=10m {words}");
    let mut command = command(&kvorum_etcdctl_binary(), &words);
    command.env("ETCDCTL_API", "2");
    command
}

pub(crate) fn run(command: &mut Command) -> ProcessOutput {
    run_to_completion(command, "", LIMIT)
}

/// Returns the standard output of a command that must succeed.
#[track_caller]
pub(crate) fn succeed(command: &mut Command) -> String {
    let output = run(command);
    assert_eq!(output.code, Some(0), "{command:?}: {output:?}");
    output.stdout
}

#[track_caller]
pub(crate) fn assert_fails_with(command: &mut Command, text: &str) {
    let output = run(command);
    assert!(matches!(output.code, Some(1..)), "{command:?}: {output:?}");
    assert!(output.stderr.contains(text), "{command:?}: {output:?}");
}

/// Returns the index of the first line with `text`.
#[track_caller]
pub(crate) fn wait_for_line(process: &BackgroundProcess, text: &str) -> usize {
    let found = process.wait_for_output_line(text, 0, LIMIT);
    found.unwrap_or_else(|| panic!("no {text:?} in {:#?}", process.output_lines()))
}

#[track_caller]
pub(crate) fn assert_exits_with_error(process: &mut BackgroundProcess, text: &str) {
    wait_for_line(process, text);
    let (status, _) = process.wait_exit(LIMIT).expect("the process exits");
    assert!(
        matches!(status.code(), Some(1..)),
        "{:?}",
        process.output_lines()
    );
}
