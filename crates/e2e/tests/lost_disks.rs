//! Members that restart with a different disk: empty, stale, or restored from a snapshot.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::peers::{self, Subject, peer};
use kvorum_e2e::process::run;

/// Timeout for a log line or a command.
const LIMIT: Duration = Duration::from_secs(120);

const BOOTSTRAPPED: &str = "has already been bootstrapped";

fn text(path: &Path) -> &str {
    path.to_str().expect("a UTF-8 path")
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory") {
        let path = entry.expect("an entry").path();
        let target = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy(&path, &target);
        } else {
            fs::copy(&path, &target).expect("a file to copy");
        }
    }
}

/// Waits for exit code 1 and returns the last log line.
fn why_it_ended(cluster: &mut Cluster, member: usize) -> String {
    let (status, _) = cluster.wait_exit(member);
    let log = cluster.log(member);
    assert_eq!(status.code(), Some(1), "{}", log.join("\n"));
    log.last().expect("a last line").clone()
}

/// Extracts the commands in backticks and splits each into words.
fn commands(line: &str) -> Vec<Vec<String>> {
    let quoted = line.split('`').skip(1).step_by(2);
    let words = |command: &str| command.split(' ').map(str::to_owned).collect();
    quoted.map(words).collect()
}

/// Runs the commands from the member's error message.
fn replace(cluster: &mut Cluster, member: usize, line: &str) {
    let commands = commands(line);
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
        cluster.change(&words);
    }
    let _ = fs::remove_dir_all(cluster.data_directory(member));
    let list = cluster.list();
    let joins = [
        "--initial-cluster",
        &list,
        "--initial-cluster-state=existing",
    ];
    cluster.replace_flags(member, &joins);
    cluster.launch(member);
    cluster.wait_ready(member);
    cluster.same_hash();
}

fn found_again(cluster: &mut Cluster, member: usize) {
    let list = cluster.list();
    cluster.replace_flags(member, &["--initial-cluster", &list]);
    cluster.launch(member);
}

fn save(cluster: &Cluster) -> PathBuf {
    let file = cluster.folder().join("saved");
    let _ = fs::remove_file(&file);
    let saved = cluster.etcdctl_on(0, &["snapshot", "save", text(&file)]);
    assert_eq!(saved.code, Some(0), "{saved:?}");
    file
}

fn restore(cluster: &Cluster, member: usize, tool: &Path, file: &Path, flags: &[&str]) {
    let (data, list, url) = (
        cluster.data_directory(member),
        cluster.list(),
        cluster.peer_url(member),
    );
    let _ = fs::remove_dir_all(&data);
    let mut command = Command::new(tool);
    command
        .args(["snapshot", "restore", text(file), "--data-dir", text(&data)])
        .args(["--name", &format!("n{member}"), "--initial-cluster", &list])
        .args(["--initial-advertise-peer-urls", &url])
        .args(flags);
    let outcome = run(&mut command, "", LIMIT);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
}

fn put_some(cluster: &Cluster, prefix: &str, count: usize) {
    for number in 0..count {
        cluster.put(&format!("{prefix}{number}"), "v");
    }
}

#[test]
fn replaced_member_that_loses_its_disk_again_does_not_found_a_cluster() {
    let Some(mut cluster) = Cluster::start(&[Subject::Kvorum; 3], &[]) else {
        return;
    };
    put_some(&cluster, "k", 3);
    for _ in 0..2 {
        cluster.kill(2);
        cluster.wipe(2);
        found_again(&mut cluster, 2);
        let error = why_it_ended(&mut cluster, 2);
        assert!(error.contains(BOOTSTRAPPED), "{error}");
        let log = cluster.data_directory(2).join("member/wal");
        assert!(!log.exists(), "no WAL may be created");
        replace(&mut cluster, 2, &error);
    }
}

#[test]
fn old_copy_of_a_disk_stops_its_member() {
    let Some(mut cluster) = Cluster::start(&[Subject::Kvorum; 3], &[]) else {
        return;
    };
    cluster.have_lead(0);
    put_some(&cluster, "k", 5);
    cluster.same_hash();
    cluster.kill(2);
    let backup = cluster.folder().join("kept");
    copy(&cluster.data_directory(2), &backup);
    cluster.launch(2);
    cluster.wait_ready(2);
    put_some(&cluster, "later", 5);
    cluster.same_hash();

    // Only the same leader remembers the member's progress, so retry if an election intervenes.
    let old = "is an old copy";
    for _ in 0..10 {
        cluster.kill(2);
        cluster.wipe(2);
        copy(&backup, &cluster.data_directory(2));
        let from = cluster.log(2).len();
        cluster.launch(2);
        let is_refused = cluster.wait("rejection or successful startup", || {
            let log = cluster.log(2).split_off(from);
            let logged = |text| log.iter().any(|line| line.contains(text));
            (logged(old) || logged("ready to serve client requests")).then(|| logged(old))
        });
        if is_refused {
            let error = why_it_ended(&mut cluster, 2);
            assert!(error.contains(old), "{error}");
            return replace(&mut cluster, 2, &error);
        }
        put_some(&cluster, "again", 5);
        cluster.same_hash();
    }
    panic!("an old copy of the disk was never recognized");
}

/// After a power outage the wiped member starts first, so no peer can reject it yet.
#[test]
fn member_that_founds_alone_stops_when_its_peers_know_it() {
    let Some(mut cluster) = Cluster::start(&[Subject::Kvorum; 3], &[]) else {
        return;
    };
    put_some(&cluster, "k", 5);
    let (hash, revision) = cluster.same_hash();
    for member in 0..3 {
        cluster.kill(member);
    }
    cluster.wipe(2);
    cluster.launch(2);
    assert!(cluster.logs(2, "starting local member", LIMIT));
    cluster.launch(0);
    let error = why_it_ended(&mut cluster, 2);
    assert!(error.contains("already been bootstrapped"), "{error}");
    cluster.launch(1);
    cluster.wait_ready(0);
    cluster.wait_ready(1);
    assert_eq!(cluster.same_hash(), (hash, revision));
    replace(&mut cluster, 2, &error);
}

/// Restores one member of a running cluster under its old name.
fn restore_one(others: Subject, flags: &[&str]) {
    let subjects = [others, others, Subject::Kvorum];
    let Some(mut cluster) = Cluster::start(&subjects, &[]) else {
        return;
    };
    put_some(&cluster, "k", 5);
    let file = save(&cluster);
    put_some(&cluster, "later", 3);
    let before = cluster.same_hash();
    for restarted in [false, true] {
        cluster.kill(2);
        restore(&cluster, 2, &peers::etcdutl(), &file, flags);
        if restarted {
            // The peers forget its progress and are unreachable when it starts.
            cluster.kill(0);
            cluster.kill(1);
        }
        cluster.launch(2);
        if restarted {
            assert!(cluster.logs(2, "restarting local member", LIMIT));
            cluster.launch(0);
            cluster.launch(1);
        }
        let error = why_it_ended(&mut cluster, 2);
        assert!(error.contains("already been bootstrapped"), "{error}");
        cluster.wait_ready(0);
        cluster.wait_ready(1);
        assert_eq!(cluster.same_hash(), before);
        if restarted {
            replace(&mut cluster, 2, &error);
        }
    }
}

#[test]
fn restored_member_is_refused_by_a_running_cluster() {
    restore_one(Subject::Kvorum, &[]);
}

#[test]
fn restored_member_with_a_raised_revision_is_refused_by_official_members() {
    let raised = ["--bump-revision", "1000000", "--mark-compacted"];
    restore_one(Subject::Official371, &raised);
}

#[test]
fn two_restored_members_do_not_outvote_the_one_with_the_data() {
    let Some(mut cluster) = Cluster::start(&[Subject::Kvorum; 3], &[]) else {
        return;
    };
    put_some(&cluster, "k", 5);
    let file = save(&cluster);
    put_some(&cluster, "later", 5);
    let (_, revision) = cluster.same_hash();
    for member in 1..3 {
        cluster.kill(member);
        restore(&cluster, member, &peers::etcdutl(), &file, &[]);
    }
    for member in 1..3 {
        cluster.launch(member);
    }
    for member in 1..3 {
        let error = why_it_ended(&mut cluster, member);
        assert!(error.contains("already been bootstrapped"), "{error}");
    }
    let get = ["get", "later4", "--consistency=s", "--print-value-only"];
    assert_eq!(cluster.must_on(0, &get), "v\n");
    assert_eq!(cluster.standing(0).expect("the member reports its status").revision, revision);
}

/// A member that never ran cannot have lost entries, but its restored state may still be wrong.
#[test]
fn restored_member_that_was_never_started_is_refused() {
    let Some(mut cluster) = Cluster::prepare(&[Subject::Kvorum; 3], &[]) else {
        return;
    };
    for member in 0..2 {
        cluster.launch(member);
    }
    for member in 0..2 {
        cluster.wait_ready(member);
    }
    put_some(&cluster, "k", 5);
    let file = save(&cluster);
    let before = cluster.same_hash();
    restore(&cluster, 2, &peers::etcdutl(), &file, &[]);
    cluster.launch(2);
    let error = why_it_ended(&mut cluster, 2);
    assert!(error.contains("was restored from a snapshot"), "{error}");
    assert_eq!(cluster.same_hash(), before);
    replace(&mut cluster, 2, &error);
}

/// Restores all members from one snapshot, each with its own etcdutl. The third starts late.
fn restore_all(subjects: [Subject; 3], last: Last) {
    let Some(official) = peer("etcd-3.7.1", "etcdutl") else {
        return;
    };
    let Some(mut cluster) = Cluster::start(&subjects, &["--snapshot-count=50"]) else {
        return;
    };
    put_some(&cluster, "k", 10);
    let file = save(&cluster);
    for (member, subject) in subjects.into_iter().enumerate() {
        cluster.kill(member);
        let ours = peers::etcdutl();
        let tool = if subject == Subject::Kvorum {
            &ours
        } else {
            &official
        };
        restore(&cluster, member, tool, &file, &[]);
    }
    for member in 0..2 {
        cluster.launch(member);
    }
    for member in 0..2 {
        cluster.wait_ready(member);
    }
    put_some(&cluster, "after", 3);
    if last == Last::Compacted {
        put_some(&cluster, "more", 120);
        let (_, revision) = cluster.same_hash();
        cluster.must(&["compact", &revision.to_string()]);
    }
    if last == Last::Empty {
        cluster.wipe(2);
    }
    cluster.launch(2);
    cluster.wait_ready(2);
    put_some(&cluster, "all", 3);
    cluster.same_hash();
    for member in 0..3 {
        cluster.restart(member);
    }
    cluster.same_hash();
    let list = cluster.must(&["member", "list"]);
    assert_eq!(list.matches(", started, ").count(), 3, "{list}");
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Last {
    /// The others have committed a few more writes.
    Late,
    /// The others have compacted their log.
    Compacted,
    /// Its data directory was not restored.
    Empty,
}

#[test]
fn last_restored_member_may_start_late() {
    restore_all([Subject::Kvorum; 3], Last::Late);
    restore_all([Subject::Kvorum; 3], Last::Compacted);
}

#[test]
fn last_restored_member_joins_official_ones() {
    let official = Subject::Official371;
    restore_all([official, official, Subject::Kvorum], Last::Late);
}

#[test]
fn member_that_was_forgotten_in_a_restore_gets_the_data() {
    restore_all([Subject::Kvorum; 3], Last::Empty);
}

/// The leader has acknowledged the write, but the follower has not yet learned that it is committed.
#[test]
fn survivor_keeps_the_last_acknowledged_write() {
    let Some(mut cluster) = Cluster::start(&[Subject::Kvorum; 2], &[]) else {
        return;
    };
    put_some(&cluster, "k", 5);
    let survivor = 1 - cluster.leader();
    cluster.must(&["put", "last", "v"]);
    cluster.kill(survivor);
    cluster.kill(1 - survivor);
    cluster.replace_flags(survivor, &["--force-new-cluster"]);
    cluster.launch(survivor);
    cluster.wait_ready(survivor);
    let get = ["get", "last", "--print-value-only"];
    assert_eq!(cluster.must(&get), "v\n");
    assert_eq!(cluster.must(&["member", "list"]).lines().count(), 1);
}

/// Two members were restored and continued while the third was down. Their terms and indexes collide with its
/// history.
#[test]
fn member_that_missed_a_restore_keeps_its_data() {
    let Some(mut cluster) = Cluster::start(&[Subject::Kvorum; 3], &[]) else {
        return;
    };
    put_some(&cluster, "k", 5);
    let file = save(&cluster);
    put_some(&cluster, "later", 5);
    cluster.same_hash();
    for member in 0..3 {
        cluster.terminate(member);
    }
    for member in 1..3 {
        restore(&cluster, member, &peers::etcdutl(), &file, &[]);
        cluster.launch(member);
    }
    for member in 1..3 {
        cluster.wait_ready(member);
    }
    put_some(&cluster, "other", 20);
    let (hash, revision) = cluster.same_hash();
    cluster.launch(0);
    let error = why_it_ended(&mut cluster, 0);
    assert!(error.contains("different histories"), "{error}");
    assert_eq!(cluster.same_hash(), (hash, revision));
    for member in 1..3 {
        cluster.kill(member);
    }
    // Its data is intact.
    cluster.replace_flags(0, &["--force-new-cluster"]);
    cluster.launch(0);
    cluster.wait_ready(0);
    let get = ["get", "later4", "--print-value-only"];
    assert_eq!(cluster.must(&get), "v\n");
    assert_eq!(cluster.must(&["get", "other0"]), "");
}

/// The survivor keeps the cluster's ID and has other entries at the same indexes. The member that restarts must not blame
/// its own disk for that: it learns that it was removed, and exits normally.
#[test]
fn member_restarts_beside_a_survivor_that_split_off() {
    let Some(mut cluster) = Cluster::start(&[Subject::Kvorum; 3], &[]) else {
        return;
    };
    put_some(&cluster, "k", 5);
    cluster.terminate(2);
    put_some(&cluster, "majority", 20);
    cluster.terminate(0);
    cluster.terminate(1);
    cluster.replace_flags(2, &["--force-new-cluster"]);
    cluster.restart(2);
    put_some(&cluster, "survivor", 20);
    cluster.launch(0);
    let (status, _) = cluster.wait_exit(0);
    let log = cluster.log(0).join("\n");
    assert!(status.success(), "{log}");
    assert!(log.contains("permanently removed"), "{log}");
}

/// A joining member responds to peers before there is a leader, but has an empty membership until then.
#[test]
fn member_that_joins_early_holds_up_no_first_election() {
    let Some(mut cluster) = Cluster::prepare(&[Subject::Kvorum; 3], &[]) else {
        return;
    };
    cluster.add_flags(1, &["--initial-cluster-state=existing"]);
    cluster.launch(0);
    // The peer port is serving after this line.
    assert!(cluster.logs(0, "started remote peer", LIMIT));
    cluster.launch(1);
    assert!(cluster.logs(1, "joining a running cluster", LIMIT));
    cluster.launch(2);
    for member in 0..3 {
        cluster.wait_ready(member);
    }
}
