//! Starts on directories that are empty, incomplete or out of reach.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::process::Command;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::warnings::{self, causes};

use crate::switching::releases::{FAST, TIMEOUT, offline_tool};
use crate::switching::state;

const NOBODY: u32 = 65534;

#[test]
fn member_snap_exists_without_a_database() {
    let mut server = SingleMemberServer::start(Kvorum, &[]).expect("Kvorum is built");
    let snap = server.data_directory().join("member/snap");
    assert!(snap.is_dir() && !snap.join("db").exists());
    server.terminate();
    // Earlier releases had no such directory.
    fs::remove_dir_all(&snap).expect("a directory");
    server.restart();
    assert!(snap.is_dir() && !snap.join("db").exists());
}

#[test]
fn cluster_is_rebuilt_in_place_under_a_new_token() {
    warnings::allow(causes::OTHER_CLUSTER);
    let mut cluster = TestCluster::start(&[Kvorum; 3], &FAST).expect("Kvorum is built");
    cluster.put("old", "value");
    for member in 0..3 {
        cluster.terminate(member);
        cluster.wipe_data(member);
        cluster.add_flags(member, &["--initial-cluster-token=new"]);
        cluster.launch(member);
        assert!(cluster.wait_for_log_line(member, "starting local member", TIMEOUT));
    }
    for member in 0..3 {
        cluster.wait_ready(member);
        let read = || state::read_keys(cluster.client_port(member), false).ok();
        assert_eq!(cluster.poll_until("a read", read), (1, Vec::new()));
    }
}

/// Runs the server to its exit and returns its last log line.
fn fatal_line(command: &mut Command) -> String {
    let outcome = run_to_completion(command, "", TIMEOUT);
    assert_eq!(outcome.code, Some(1), "{outcome:?}");
    let last = outcome.stderr.lines().last().expect("a log line");
    assert!(last.contains("cannot use the data directory"), "{last}");
    last.to_owned()
}

#[test]
fn forgotten_wal_dir_does_not_found_an_empty_cluster() {
    let mut server = SingleMemberServer::start(Kvorum, &[]).expect("Kvorum is built");
    server.terminate();
    let wal = server.data_directory().join("member/wal");
    fs::rename(&wal, server.data_directory().with_file_name("wal")).expect("the WAL is moved");
    let line = fatal_line(&mut server.launch_command(server.port()));
    assert!(line.contains("check --wal-dir"), "{line}");
    assert!(!wal.exists());
}

#[test]
fn migrate_and_defrag_as_root_preserve_file_ownership() {
    // Only root can give files away. For others, the test shows that nothing is in their way.
    let owner = match rustix::process::geteuid() {
        it if it.is_root() => NOBODY,
        it => it.as_raw(),
    }
    .to_string();
    let mut server = SingleMemberServer::start(Kvorum, &[]).expect("Kvorum is built");
    server.terminate();
    let data = server.data_directory();
    let run = |command: &mut Command| run_to_completion(command, "", TIMEOUT);
    let closed = Permissions::from_mode(0o700);
    fs::set_permissions(data.parent().expect("it is absolute"), closed).expect("our own folder");
    let given = run(Command::new("chown").args(["-R", &owner]).arg(&data));
    assert_eq!(given.code, Some(0), "{given:?}");
    for (words, error) in [
        ("migrate --to-etcd 3.7", ""),
        ("migrate --to-etcd 3.7", "already in etcd's format"),
        ("migrate --target-version 3.6", ""),
        ("defrag", ""),
    ] {
        let mut tool = offline_tool(Kvorum);
        let outcome = run(tool.args(words.split(' ')).arg("--data-dir").arg(&data));
        assert_eq!(outcome.code == Some(0), error.is_empty(), "{outcome:?}");
        assert!(outcome.stderr.contains(error), "{outcome:?}");
        let others = run(Command::new("find").arg(&data).args(["!", "-uid", &owner]));
        assert_eq!((others.code, &*others.stdout), (Some(0), ""), "{words}");
    }
}

#[test]
fn inaccessible_directory_is_reported_with_owner_and_remedy() {
    let mut server = SingleMemberServer::start(Kvorum, &[]).expect("Kvorum is built");
    server.terminate();
    let (data, is_root) = (
        server.data_directory(),
        rustix::process::geteuid().is_root(),
    );
    for path in [data.clone(), data.join("member/state"), server.last_wal()] {
        let mut command = server.launch_command(server.port());
        let permissions = fs::metadata(&path).expect("the path exists").permissions();
        let remedy = if is_root {
            chown(&path, Some(NOBODY), None).expect("root may change the owner");
            let unprivileged = command;
            command = Command::new("setpriv");
            command.arg("--bounding-set=-dac_override,-dac_read_search");
            command
                .arg(unprivileged.get_program())
                .args(unprivileged.get_args());
            "chown -R 0:"
        } else {
            fs::set_permissions(&path, Permissions::from_mode(0o000)).expect("our own file");
            "chmod -R u+rwX"
        };
        let line = fatal_line(&mut command);
        let problem = format!("cannot use {}, which has owner", path.display());
        assert!(line.contains(&problem) && line.contains(remedy), "{line}");
        chown(&path, is_root.then_some(0), None).expect("the owner is restored");
        fs::set_permissions(&path, permissions).expect("the mode is restored");
    }
}
