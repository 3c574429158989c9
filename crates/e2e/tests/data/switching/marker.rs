//! No tool takes the file of `--kvorum-db-marker` for a database. `rollbacks` starts the servers on it.

use std::fs;
use std::process::Command;

use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::process::{ProcessOutput, run_to_completion};
use kvorum_e2e::server::SingleMemberServer;

use crate::switching::releases::{RELEASES, TIMEOUT, offline_tool};

fn stopped_member_with_marker() -> SingleMemberServer {
    let server = SingleMemberServer::start(Kvorum, &["--kvorum-db-marker"]);
    let mut server = server.expect("Kvorum is built");
    server.terminate();
    server
}

fn run_in(server: &SingleMemberServer, mut command: Command, arguments: &str) -> ProcessOutput {
    command.args(arguments.split(' '));
    run_to_completion(command.current_dir(server.data_directory()), "", TIMEOUT)
}

#[test]
fn every_tool_refuses_a_copy_of_the_marker() {
    let server = stopped_member_with_marker();
    let marker = server.data_directory().join("member/snap/db");
    let text = fs::read_to_string(&marker).expect("the marker is text");
    assert!(text.contains("not a backup") && text.contains("snapshot save"));
    let releases = RELEASES.into_iter().filter(|it| it.etcd_binary().is_some());
    for release in releases.chain([Kvorum]) {
        for arguments in [
            "snapshot status member/snap/db",
            "snapshot restore member/snap/db --data-dir=restored",
            "snapshot restore member/snap/db --data-dir=restored --skip-hash-check",
        ] {
            let outcome = run_in(&server, offline_tool(release), arguments);
            assert_ne!(outcome.code, Some(0), "{release:?} {arguments}");
            let names_cause = outcome.stderr.contains("marker of --kvorum-db-marker");
            assert!(names_cause || release != Kvorum, "{outcome:?}");
            assert_eq!(fs::read_to_string(&marker).ok().as_ref(), Some(&text));
            // Some releases leave a directory behind.
            let _ = fs::remove_dir_all(server.data_directory().join("restored"));
        }
    }
}

#[test]
fn own_tools_work_on_a_directory_with_the_marker() {
    let server = stopped_member_with_marker();
    for arguments in [
        "defrag --data-dir=.",
        "migrate --data-dir=. --target-version=3.7",
        "snapshot save --data-dir=. ../saved.db",
        "snapshot status ../saved.db",
    ] {
        let outcome = run_in(&server, offline_tool(Kvorum), arguments);
        assert_eq!(outcome.code, Some(0), "{arguments}: {outcome:?}");
    }
}

#[test]
fn restore_writes_the_marker_on_request_and_no_member_starts_on_it_alone() {
    let server = stopped_member_with_marker();
    let mut tool = offline_tool(Kvorum);
    tool.env("ETCD_KVORUM_DB_MARKER", "true");
    run_in(
        &server,
        offline_tool(Kvorum),
        "snapshot save --data-dir=. ../saved.db",
    );
    let restored = run_in(
        &server,
        tool,
        "snapshot restore ../saved.db --data-dir=../copy",
    );
    assert_eq!(restored.code, Some(0), "{restored:?}");
    let member = server.data_directory().join("../copy/member");
    assert!(member.join("snap/db").exists());

    for directory in ["wal", "state"] {
        fs::remove_dir_all(member.join(directory)).expect("the restore has written it");
    }
    let listen = "--listen-peer-urls=http://127.0.0.1:0 --listen-client-urls=http://127.0.0.1:0";
    for mode in ["--kvorum-check", "--force-new-cluster"] {
        let etcd = Command::new(Kvorum.etcd_binary().expect("Kvorum is built"));
        let flags =
            format!("{mode} --data-dir=../copy {listen} --advertise-client-urls=http://a:1");
        let outcome = run_in(&server, etcd, &flags);
        assert_eq!(outcome.code, Some(1), "{outcome:?}");
        assert!((outcome.stdout + &outcome.stderr).contains("only the marker"));
    }
}
