//! Tests for members that restart with a different disk: empty, stale, or restored from a snapshot.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::{self, ServerUnderTest, third_party_file};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::warnings::{self, causes};

/// Timeout for a log line or a command.
const TIMEOUT: Duration = Duration::from_secs(120);

const BOOTSTRAPPED: &str = "has already been bootstrapped";

fn path_str(path: &Path) -> &str {
    path.to_str().expect("a UTF-8 path")
}

pub(crate) fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory") {
        let path = entry.expect("an entry").path();
        let target = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy_directory(&path, &target);
        } else {
            fs::copy(&path, &target).expect("a file to copy");
        }
    }
}

/// Waits for exit code 1 and returns the last log line.
fn wait_for_fatal_error(cluster: &mut TestCluster, member: usize) -> String {
    let (status, _) = cluster.wait_exit(member);
    let log = cluster.log_lines(member);
    assert_eq!(status.code(), Some(1), "{}", log.join("\n"));
    log.last().expect("a last line").clone()
}

/// Extracts the commands in backticks that change the cluster, and splits each into words.
fn parse_suggested_commands(line: &str) -> Vec<Vec<String>> {
    let quoted = line.split('`').skip(1).step_by(2);
    let quoted = quoted.filter(|it| *it != "etcdctl member list");
    let words = |command: &str| command.split(' ').map(str::to_owned).collect();
    quoted.map(words).collect()
}

/// Replaces a member by running the commands that its error message suggests.
fn replace_member_as_suggested(cluster: &mut TestCluster, member: usize, line: &str) {
    let commands = parse_suggested_commands(line);
    let name = format!("n{member}");
    assert_eq!(commands.len(), 2, "{line}");
    assert_eq!(commands[0][..3], ["etcdctl", "member", "remove"], "{line}");
    assert_eq!(
        commands[1][..4],
        ["etcdctl", "member", "add", &name],
        "{line}"
    );
    for command in &commands {
        let words: Vec<&str> = command[1..].iter().map(String::as_str).collect();
        cluster.change_membership(&words);
    }
    let _ = fs::remove_dir_all(cluster.data_directory(member));
    let list = cluster.initial_cluster_flag();
    let joins = [
        "--initial-cluster",
        &list,
        "--initial-cluster-state=existing",
    ];
    cluster.replace_flags(member, &joins);
    cluster.launch(member);
    cluster.wait_ready(member);
    cluster.wait_for_equal_hashes();
}

fn launch_as_initial_member(cluster: &mut TestCluster, member: usize) {
    let list = cluster.initial_cluster_flag();
    cluster.replace_flags(member, &["--initial-cluster", &list]);
    cluster.launch(member);
}

pub(crate) fn save_snapshot(cluster: &TestCluster) -> PathBuf {
    let file = cluster.folder().join("saved");
    let _ = fs::remove_file(&file);
    let saved = cluster.etcdctl_on(0, &["snapshot", "save", path_str(&file)]);
    assert_eq!(saved.code, Some(0), "{saved:?}");
    file
}

pub(crate) fn restore_data_directory(
    cluster: &TestCluster,
    member: usize,
    tool: &Path,
    file: &Path,
    flags: &[&str],
) {
    let (data, list, url) = (
        cluster.data_directory(member),
        cluster.initial_cluster_flag(),
        cluster.peer_url(member),
    );
    let _ = fs::remove_dir_all(&data);
    let mut command = Command::new(tool);
    command
        .args([
            "snapshot",
            "restore",
            path_str(file),
            "--data-dir",
            path_str(&data),
        ])
        .args(["--name", &format!("n{member}"), "--initial-cluster", &list])
        .args(["--initial-advertise-peer-urls", &url])
        .args(flags);
    let outcome = run_to_completion(&mut command, "", TIMEOUT);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
}

fn put_numbered_keys(cluster: &TestCluster, prefix: &str, count: usize) {
    for number in 0..count {
        cluster.put(&format!("{prefix}{number}"), "v");
    }
}

#[test]
fn repeatedly_wiped_member_never_bootstraps_new_cluster() {
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Kvorum; 3], &[]) else {
        return;
    };
    put_numbered_keys(&cluster, "k", 3);
    for _ in 0..2 {
        cluster.kill(2);
        cluster.wipe_data(2);
        launch_as_initial_member(&mut cluster, 2);
        let error = wait_for_fatal_error(&mut cluster, 2);
        assert!(error.contains(BOOTSTRAPPED), "{error}");
        let log = cluster.data_directory(2).join("member/wal");
        assert!(!log.exists(), "no WAL may be created");
        replace_member_as_suggested(&mut cluster, 2, &error);
    }
}

#[test]
fn member_with_stale_disk_copy_exits() {
    warnings::allow(causes::OPEN_DIRECTORY);
    warnings::allow(causes::OTHER_CLUSTER);
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Kvorum; 3], &[]) else {
        return;
    };
    cluster.move_leader_to(0);
    put_numbered_keys(&cluster, "k", 5);
    cluster.wait_for_equal_hashes();
    cluster.kill(2);
    let backup = cluster.folder().join("kept");
    copy_directory(&cluster.data_directory(2), &backup);
    cluster.launch(2);
    cluster.wait_ready(2);
    put_numbered_keys(&cluster, "later", 5);
    cluster.wait_for_equal_hashes();

    // Only the same leader remembers the member's progress, so retry if an election intervenes.
    let old = "is an old copy";
    for _ in 0..10 {
        cluster.kill(2);
        cluster.wipe_data(2);
        copy_directory(&backup, &cluster.data_directory(2));
        let from = cluster.log_lines(2).len();
        cluster.launch(2);
        let is_refused = cluster.poll_until("rejection or successful startup", || {
            let log = cluster.log_lines(2).split_off(from);
            let logged = |text| log.iter().any(|line| line.contains(text));
            (logged(old) || logged("ready to serve client requests")).then(|| logged(old))
        });
        if is_refused {
            let error = wait_for_fatal_error(&mut cluster, 2);
            assert!(error.contains(old), "{error}");
            // The next leader cannot tell, and the member's vote could elect one that lacks acknowledged writes.
            let other = 1 - cluster.wait_for_leader();
            cluster.move_leader_to(other);
            cluster.launch(2);
            let refusal = wait_for_fatal_error(&mut cluster, 2);
            assert!(refusal.contains("if the disk was rolled back"), "{refusal}");
            return replace_member_as_suggested(&mut cluster, 2, &error);
        }
        put_numbered_keys(&cluster, "again", 5);
        cluster.wait_for_equal_hashes();
    }
    panic!("an old copy of the disk was never recognized");
}

/// After a power outage the wiped member starts first, so no peer can reject it yet.
#[test]
fn wiped_member_started_first_exits_when_peers_return() {
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Kvorum; 3], &[]) else {
        return;
    };
    put_numbered_keys(&cluster, "k", 5);
    let (hash, revision) = cluster.wait_for_equal_hashes();
    for member in 0..3 {
        cluster.kill(member);
    }
    cluster.wipe_data(2);
    cluster.launch(2);
    assert!(cluster.wait_for_log_line(2, "starting local member", TIMEOUT));
    cluster.launch(0);
    let error = wait_for_fatal_error(&mut cluster, 2);
    assert!(error.contains("already been bootstrapped"), "{error}");
    cluster.launch(1);
    cluster.wait_ready(0);
    cluster.wait_ready(1);
    assert_eq!(cluster.wait_for_equal_hashes(), (hash, revision));
    replace_member_as_suggested(&mut cluster, 2, &error);
}

/// Restores one member of a running cluster from a snapshot under its old name, and checks that it is
/// rejected.
fn check_restored_member_is_rejected(others: ServerUnderTest, flags: &[&str]) {
    let subjects = [others, others, ServerUnderTest::Kvorum];
    let Some(mut cluster) = TestCluster::start(&subjects, &[]) else {
        return;
    };
    put_numbered_keys(&cluster, "k", 5);
    let file = save_snapshot(&cluster);
    put_numbered_keys(&cluster, "later", 3);
    let before = cluster.wait_for_equal_hashes();
    for restarted in [false, true] {
        cluster.kill(2);
        restore_data_directory(&cluster, 2, &peers::kvorum_etcdutl_binary(), &file, flags);
        if restarted {
            // Kill the peers, so that they forget the restored member's progress and are unreachable when it
            // starts.
            cluster.kill(0);
            cluster.kill(1);
        }
        cluster.launch(2);
        if restarted {
            assert!(cluster.wait_for_log_line(2, "restarting local member", TIMEOUT));
            cluster.launch(0);
            cluster.launch(1);
        }
        let error = wait_for_fatal_error(&mut cluster, 2);
        assert!(error.contains("already been bootstrapped"), "{error}");
        cluster.wait_ready(0);
        cluster.wait_ready(1);
        assert_eq!(cluster.wait_for_equal_hashes(), before);
        if restarted {
            replace_member_as_suggested(&mut cluster, 2, &error);
        }
    }
}

#[test]
fn restored_member_is_refused_by_a_running_cluster() {
    check_restored_member_is_rejected(ServerUnderTest::Kvorum, &[]);
}

#[test]
fn restored_member_with_bumped_revision_cannot_join_etcd() {
    let raised = ["--bump-revision", "1000000", "--mark-compacted"];
    check_restored_member_is_rejected(ServerUnderTest::Official371, &raised);
}

#[test]
fn restored_majority_cannot_overwrite_member_with_newer_data() {
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Kvorum; 3], &[]) else {
        return;
    };
    put_numbered_keys(&cluster, "k", 5);
    let file = save_snapshot(&cluster);
    put_numbered_keys(&cluster, "later", 5);
    let (_, revision) = cluster.wait_for_equal_hashes();
    for member in 1..3 {
        cluster.kill(member);
        restore_data_directory(
            &cluster,
            member,
            &peers::kvorum_etcdutl_binary(),
            &file,
            &[],
        );
    }
    for member in 1..3 {
        cluster.launch(member);
    }
    for member in 1..3 {
        let error = wait_for_fatal_error(&mut cluster, member);
        assert!(error.contains("already been bootstrapped"), "{error}");
    }
    let get = ["get", "later4", "--consistency=s", "--print-value-only"];
    assert_eq!(cluster.etcdctl_ok_on(0, &get), "v\n");
    assert_eq!(
        cluster
            .endpoint_status(0)
            .expect("the member reports its status")
            .revision,
        revision
    );
}

/// A member that never ran cannot have lost entries, but its restored state may still be wrong.
#[test]
fn restored_member_that_was_never_started_is_refused() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[ServerUnderTest::Kvorum; 3], &[]) else {
        return;
    };
    for member in 0..2 {
        cluster.launch(member);
    }
    for member in 0..2 {
        cluster.wait_ready(member);
    }
    put_numbered_keys(&cluster, "k", 5);
    let file = save_snapshot(&cluster);
    let before = cluster.wait_for_equal_hashes();
    restore_data_directory(&cluster, 2, &peers::kvorum_etcdutl_binary(), &file, &[]);
    cluster.launch(2);
    let error = wait_for_fatal_error(&mut cluster, 2);
    assert!(error.contains("(just restored here, "), "{error}");
    assert_eq!(cluster.wait_for_equal_hashes(), before);
    replace_member_as_suggested(&mut cluster, 2, &error);
}

/// Restores all members from one snapshot, each with its own etcdutl. The third starts late.
fn check_whole_cluster_restore(subjects: [ServerUnderTest; 3], last: LastMemberScenario) {
    let Some(official) = third_party_file("etcd-3.7.1", "etcdutl") else {
        return;
    };
    let Some(mut cluster) = TestCluster::start(&subjects, &["--snapshot-count=50"]) else {
        return;
    };
    put_numbered_keys(&cluster, "k", 10);
    let file = save_snapshot(&cluster);
    for (member, subject) in subjects.into_iter().enumerate() {
        cluster.kill(member);
        let ours = peers::kvorum_etcdutl_binary();
        let tool = if subject == ServerUnderTest::Kvorum {
            &ours
        } else {
            &official
        };
        restore_data_directory(&cluster, member, tool, &file, &[]);
    }
    for member in 0..2 {
        cluster.launch(member);
    }
    for member in 0..2 {
        cluster.wait_ready(member);
    }
    put_numbered_keys(&cluster, "after", 3);
    if last == LastMemberScenario::Compacted {
        put_numbered_keys(&cluster, "more", 120);
        let (_, revision) = cluster.wait_for_equal_hashes();
        cluster.etcdctl_ok(&["compact", &revision.to_string()]);
    }
    if last == LastMemberScenario::Empty {
        cluster.wipe_data(2);
    }
    cluster.launch(2);
    cluster.wait_ready(2);
    put_numbered_keys(&cluster, "all", 3);
    cluster.wait_for_equal_hashes();
    for member in 0..3 {
        cluster.restart(member);
    }
    cluster.wait_for_equal_hashes();
    let list = cluster.etcdctl_ok(&["member", "list"]);
    assert_eq!(list.matches(", started, ").count(), 3, "{list}");
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LastMemberScenario {
    /// The other members have committed a few more writes.
    Late,
    /// The other members have compacted their log.
    Compacted,
    /// The last member's data directory was not restored.
    Empty,
}

#[test]
fn last_restored_member_may_start_late() {
    check_whole_cluster_restore([ServerUnderTest::Kvorum; 3], LastMemberScenario::Late);
    check_whole_cluster_restore([ServerUnderTest::Kvorum; 3], LastMemberScenario::Compacted);
}

#[test]
fn late_restored_member_joins_restored_etcd_members() {
    let official = ServerUnderTest::Official371;
    check_whole_cluster_restore(
        [official, official, ServerUnderTest::Kvorum],
        LastMemberScenario::Late,
    );
}

#[test]
fn empty_member_catches_up_with_restored_cluster() {
    check_whole_cluster_restore([ServerUnderTest::Kvorum; 3], LastMemberScenario::Empty);
}

/// The leader has acknowledged the write, but the follower has not yet learned that it is committed.
#[test]
fn force_new_cluster_on_follower_keeps_last_acknowledged_write() {
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Kvorum; 2], &[]) else {
        return;
    };
    put_numbered_keys(&cluster, "k", 5);
    let survivor = 1 - cluster.wait_for_leader();
    cluster.etcdctl_ok(&["put", "last", "v"]);
    cluster.kill(survivor);
    cluster.kill(1 - survivor);
    cluster.replace_flags(survivor, &["--force-new-cluster"]);
    cluster.launch(survivor);
    cluster.wait_ready(survivor);
    let get = ["get", "last", "--print-value-only"];
    assert_eq!(cluster.etcdctl_ok(&get), "v\n");
    assert_eq!(cluster.etcdctl_ok(&["member", "list"]).lines().count(), 1);
}

/// Two members were restored and continued while the third was down. Their terms and indexes collide with its
/// history.
#[test]
fn member_that_missed_a_restore_keeps_its_data() {
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Kvorum; 3], &[]) else {
        return;
    };
    put_numbered_keys(&cluster, "k", 5);
    let file = save_snapshot(&cluster);
    put_numbered_keys(&cluster, "later", 5);
    cluster.wait_for_equal_hashes();
    for member in 0..3 {
        cluster.terminate(member);
    }
    for member in 1..3 {
        restore_data_directory(
            &cluster,
            member,
            &peers::kvorum_etcdutl_binary(),
            &file,
            &[],
        );
        cluster.launch(member);
    }
    for member in 1..3 {
        cluster.wait_ready(member);
    }
    put_numbered_keys(&cluster, "other", 20);
    let (hash, revision) = cluster.wait_for_equal_hashes();
    cluster.launch(0);
    let error = wait_for_fatal_error(&mut cluster, 0);
    assert!(error.contains("different histories"), "{error}");
    assert_eq!(cluster.wait_for_equal_hashes(), (hash, revision));
    for member in 1..3 {
        cluster.kill(member);
    }
    // Member 0's data is intact.
    cluster.replace_flags(0, &["--force-new-cluster"]);
    cluster.launch(0);
    cluster.wait_ready(0);
    let get = ["get", "later4", "--print-value-only"];
    assert_eq!(cluster.etcdctl_ok(&get), "v\n");
    assert_eq!(cluster.etcdctl_ok(&["get", "other0"]), "");
}

/// The survivor keeps the cluster's ID and has other entries at the same indexes. The member that restarts must not blame
/// its own disk for that: it learns that it was removed, and exits normally.
#[test]
fn old_member_exits_cleanly_after_forced_new_cluster() {
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Kvorum; 3], &[]) else {
        return;
    };
    put_numbered_keys(&cluster, "k", 5);
    cluster.terminate(2);
    put_numbered_keys(&cluster, "majority", 20);
    cluster.terminate(0);
    cluster.terminate(1);
    cluster.replace_flags(2, &["--force-new-cluster"]);
    cluster.restart(2);
    put_numbered_keys(&cluster, "survivor", 20);
    cluster.launch(0);
    let (status, _) = cluster.wait_exit(0);
    let log = cluster.log_lines(0).join("\n");
    assert!(status.success(), "{log}");
    assert!(log.contains("permanently removed"), "{log}");
}

/// A joining member responds to peers before there is a leader, but has an empty membership until then.
#[test]
fn member_joining_before_first_election_does_not_block_it() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[ServerUnderTest::Kvorum; 3], &[]) else {
        return;
    };
    cluster.add_flags(1, &["--initial-cluster-state=existing"]);
    cluster.launch(0);
    // The peer port is serving after this line.
    assert!(cluster.wait_for_log_line(0, "started remote peer", TIMEOUT));
    cluster.launch(1);
    assert!(cluster.wait_for_log_line(1, "joining a running cluster", TIMEOUT));
    cluster.launch(2);
    for member in 0..3 {
        cluster.wait_ready(member);
    }
}
