//! Child processes of `etcdctl lock` and `etcdctl watch`.

use std::process::Command;

use kvorum_e2e::peers::{self, Subject};
use kvorum_e2e::process::{Process, run};
use kvorum_e2e::server::Server;

use super::{LIMIT, done, etcdctl, text};

/// Prints one line at startup and another on SIGTERM.
const PATIENT: &[u8] =
    b"trap 'echo asked to end; exit 0' TERM; echo begun; while :; do sleep 0.05; done";

/// Otherwise they would swallow the input of a `while read` loop.
#[test]
fn commands_leave_the_input_of_the_tool_alone() {
    let Some(server) = Server::start(Subject::Kvorum, &[]) else {
        return;
    };
    let tool = peers::etcdctl();
    let script = format!(
        "while read word; do {} lock l cat; echo \"$word\"; done",
        tool.display()
    );
    let mut shell = Command::new("sh");
    shell.env("ETCDCTL_ENDPOINTS", server.endpoint());
    let outcome = run(shell.args(["-c", &script]), "a\nb\nc\n", LIMIT);
    assert_eq!(outcome.stdout, "a\nb\nc\n", "{}", outcome.stderr);

    let endpoint = server.endpoint();
    let mut session = Process::spawn_with_input(&mut etcdctl(&endpoint, &[b"watch", b"-i"]));
    session.write("watch k --rev=1 -- sh -c \"cat; echo nothing to read\"\n");
    done(&endpoint, &[b"put", b"k", b"v"]);
    let ran = session.wait_for("nothing to read", 0, LIMIT);
    assert!(ran.is_some(), "{:?}", session.lines());
    session.write("watch j --rev=1\n");
    done(&endpoint, &[b"put", b"j", b"next line"]);
    let next = session.wait_for("next line", 0, LIMIT);
    assert!(next.is_some(), "{:?}", session.lines());
}

fn lose_lock(lose: impl FnOnce(&mut Server)) {
    let Some(mut server) = Server::start(Subject::Kvorum, &[]) else {
        return;
    };
    let words: &[&[u8]] = &[b"lock", b"l", b"--ttl=2", b"--", b"sh", b"-c", PATIENT];
    let mut lock = Process::spawn(&mut etcdctl(&server.endpoint(), words));
    assert!(lock.wait_for("begun", 0, LIMIT).is_some());
    lose(&mut server);
    let (status, _) = lock.wait_exit(LIMIT).expect("the process exits");
    let lines = lock.lines();
    assert_eq!(status.code(), Some(1), "{lines:?}");
    assert!(lines[1].contains("Error: the lock is lost"), "{lines:?}");
    assert_eq!(lines[2], "asked to end");
}

#[test]
fn a_command_is_ended_when_its_lock_is_revoked() {
    lose_lock(|server| {
        let leases = text(&done(&server.endpoint(), &[b"lease", b"list"]));
        let lease = leases.lines().nth(1).expect("the lease of the lock");
        done(&server.endpoint(), &[b"lease", b"revoke", lease.as_bytes()]);
    });
}

#[test]
fn a_command_is_ended_when_its_lock_cannot_be_renewed() {
    lose_lock(Server::kill);
}
