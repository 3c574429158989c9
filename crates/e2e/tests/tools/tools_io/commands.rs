//! Tests for the child processes of `etcdctl lock` and `etcdctl watch`.

use std::process::Command;

use kvorum_e2e::peers::{self, ServerUnderTest};
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};
use kvorum_e2e::server::SingleMemberServer;

use super::{TIMEOUT, etcdctl_command, lossy_string, run_etcdctl};

/// A shell script that prints one line at startup and another on SIGTERM.
const WAIT_FOR_SIGTERM_SCRIPT: &[u8] =
    b"trap 'echo asked to end; exit 0' TERM; echo begun; while :; do sleep 0.05; done";

/// If etcdctl's child commands read stdin, they would swallow the input of a surrounding `while read` loop.
#[test]
fn child_commands_do_not_consume_stdin() {
    let Some(server) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let tool = peers::kvorum_etcdctl_binary();
    let script = format!(
        "while read word; do {} lock l cat; echo \"$word\"; done",
        tool.display()
    );
    let mut shell = Command::new("sh");
    shell.env("ETCDCTL_ENDPOINTS", server.endpoint());
    let outcome = run_to_completion(shell.args(["-c", &script]), "a\nb\nc\n", TIMEOUT);
    assert_eq!(outcome.stdout, "a\nb\nc\n", "{}", outcome.stderr);

    let endpoint = server.endpoint();
    let mut session =
        BackgroundProcess::spawn_with_input(&mut etcdctl_command(&endpoint, &[b"watch", b"-i"]));
    session.write_stdin("watch k --rev=1 -- sh -c \"cat; echo nothing to read\"\n");
    run_etcdctl(&endpoint, &[b"put", b"k", b"v"]);
    let ran = session.wait_for_output_line("nothing to read", 0, TIMEOUT);
    assert!(ran.is_some(), "{:?}", session.output_lines());
    session.write_stdin("watch j --rev=1\n");
    run_etcdctl(&endpoint, &[b"put", b"j", b"next line"]);
    let next = session.wait_for_output_line("next line", 0, TIMEOUT);
    assert!(next.is_some(), "{:?}", session.output_lines());
}

fn check_child_is_terminated_on_lock_loss(lose: impl FnOnce(&mut SingleMemberServer)) {
    let Some(mut server) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let words: &[&[u8]] = &[
        b"lock",
        b"l",
        b"--ttl=2",
        b"--",
        b"sh",
        b"-c",
        WAIT_FOR_SIGTERM_SCRIPT,
    ];
    let mut lock = BackgroundProcess::spawn(&mut etcdctl_command(&server.endpoint(), words));
    assert!(lock.wait_for_output_line("begun", 0, TIMEOUT).is_some());
    lose(&mut server);
    let (status, _) = lock.wait_exit(TIMEOUT).expect("the process exits");
    let lines = lock.output_lines();
    assert_eq!(status.code(), Some(1), "{lines:?}");
    assert!(lines[1].contains("Error: the lock is lost"), "{lines:?}");
    assert_eq!(lines[2], "asked to end");
}

#[test]
fn etcdctl_lock_terminates_its_command_when_lease_is_revoked() {
    check_child_is_terminated_on_lock_loss(|server| {
        let leases = lossy_string(&run_etcdctl(&server.endpoint(), &[b"lease", b"list"]));
        let lease = leases.lines().nth(1).expect("the lease of the lock");
        run_etcdctl(&server.endpoint(), &[b"lease", b"revoke", lease.as_bytes()]);
    });
}

#[test]
fn etcdctl_lock_terminates_its_command_when_renewal_fails() {
    check_child_is_terminated_on_lock_loss(SingleMemberServer::kill);
}
