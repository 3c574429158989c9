//! Another directory takes the place of one that a member is using, by mount or by rename, or another file that of
//! its WAL file.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::peers::record_skip;
use kvorum_e2e::server::free_port;
use kvorum_e2e::warnings::{self, causes};

const STOP_REASON: &str = "is no longer the directory that this member started with";
/// With these, a member writes several checkpoints between a swap and its stop.
const FREQUENT_CHECKPOINTS: [&str; 2] = ["--snapshot-count=5", "--kvorum-checkpoint-pause=10ms"];

#[derive(Clone, Copy, Debug)]
pub(crate) enum Swap {
    Mount,
    Rename,
}

impl Swap {
    /// Call it before the first member starts. Records a skip and returns `None` if mounting is not possible.
    pub(crate) fn prepare(self, cluster: &mut TestCluster) -> Option<()> {
        if let Self::Mount = self {
            let allowed = Command::new("unshare").args(["--mount", "true"]).status();
            if !allowed.is_ok_and(|it| it.success()) {
                record_skip("swapped_by_mount", "needs a mount namespace");
                return None;
            }
            cluster.set_wrapper_command(0, &["unshare", "--mount"]);
        }
        Some(())
    }

    /// Makes `path` lead to `other` for the first member. Returns where the test finds the original and the other
    /// directory afterwards.
    pub(crate) fn run(
        self,
        cluster: &TestCluster,
        path: &Path,
        other: &Path,
    ) -> (PathBuf, PathBuf) {
        match self {
            Self::Mount => {
                let mut command = Command::new("nsenter");
                command.arg(format!("--target={}", cluster.pid(0)));
                run(command
                    .args(["--mount", "mount", "--bind"])
                    .args([other, path]));
                (path.to_owned(), other.to_owned())
            }
            Self::Rename => {
                let (cwd, flags) = (rustix::fs::CWD, rustix::fs::RenameFlags::EXCHANGE);
                rustix::fs::renameat_with(cwd, path, cwd, other, flags).expect("two directories");
                (other.to_owned(), path.to_owned())
            }
        }
    }
}

fn run(command: &mut Command) {
    assert!(command.status().is_ok_and(|it| it.success()), "{command:?}");
}

pub(crate) fn copy_directory(from: &Path, to: &Path) {
    run(Command::new("cp").arg("-a").args([from, to]));
}

/// The time of modification and the content of each file below `root`, by its relative path.
pub(crate) fn read_files(root: &Path) -> BTreeMap<PathBuf, (SystemTime, Vec<u8>)> {
    let (mut files, mut directories) = (BTreeMap::new(), vec![PathBuf::new()]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(root.join(&directory))
            .expect("a directory")
            .flatten()
        {
            let name = directory.join(entry.file_name());
            // A backup's uploads come and go.
            match entry
                .metadata()
                .and_then(|it| Ok((it.is_dir(), it.modified()?)))
            {
                Ok((true, _)) => directories.push(name),
                Ok((false, time)) => {
                    files.extend(fs::read(entry.path()).ok().map(|it| (name, (time, it))));
                }
                Err(_) => {}
            }
        }
    }
    files
}

/// Puts until `count` puts are done or one fails, and returns the last revision.
fn put_keys(cluster: &TestCluster, count: usize) -> Option<i64> {
    block_on(async {
        let connection = RawGrpcConnection::open(cluster.client_port(0)).await.ok()?;
        let mut revision = None;
        for number in 0..count {
            match connection.put_value_of_size(&number.to_string(), 100).await {
                Ok(put) => revision = Some(put),
                Err(_) => break,
            }
        }
        revision
    })
}

fn assert_stops_for(cluster: &mut TestCluster, path: &Path) {
    assert_eq!(cluster.wait_exit(0).0.code(), Some(1));
    let log = cluster.log_lines(0);
    let reason = format!("{} {STOP_REASON}", path.display());
    assert!(
        log.last().is_some_and(|line| line.contains(&reason)),
        "{log:#?}"
    );
}

/// The member's checkpoints went into a volume that was mounted late, and replaced the real ones.
fn check_swap_under_load(swap: Swap) {
    for (name, flags) in [
        ("n0", [].as_slice()),
        ("n0/member/state", &[]),
        ("n0/member/wal", &[]),
        ("log", &["--wal-dir=log"]),
    ] {
        let mut cluster =
            TestCluster::new_unstarted(&[Kvorum], &FREQUENT_CHECKPOINTS).expect("Kvorum is built");
        if swap.prepare(&mut cluster).is_none() {
            return;
        }
        cluster.add_flags(0, flags);
        let (path, other) = (cluster.folder().join(name), cluster.folder().join("other"));
        cluster.restart(0);
        put_keys(&cluster, 20).expect("the member serves");
        cluster.terminate(0);
        copy_directory(&path, &other);
        let before = read_files(&other);
        cluster.restart(0);
        let early = put_keys(&cluster, 20).expect("the member serves");

        let (original, other) = swap.run(&cluster, &path, &other);
        let acknowledged = put_keys(&cluster, 20_000).unwrap_or(early);
        assert_stops_for(&mut cluster, &path);
        assert!(
            read_files(&other) == before,
            "{name}: the other directory has changed"
        );

        if original != path {
            swap.run(&cluster, &path, &original);
        }
        cluster.restart(0);
        assert!(
            put_keys(&cluster, 1) > Some(acknowledged),
            "{name}: a write is lost"
        );
    }
}

#[test]
fn member_stops_and_leaves_a_late_volume_unchanged() {
    check_swap_under_load(Swap::Mount);
}

#[test]
fn member_stops_and_leaves_a_directory_moved_into_its_place_unchanged() {
    check_swap_under_load(Swap::Rename);
}

/// The member went on writing to a file without a name, and lost those writes at its next start.
#[test]
fn member_stops_and_keeps_its_writes_when_its_wal_file_is_replaced_or_deleted() {
    let replace: fn(&Path) = |file| {
        let copy = file.with_extension("rsync");
        fs::copy(file, &copy).expect("a WAL file");
        fs::rename(copy, file).expect("a writable directory");
    };
    let delete: fn(&Path) = |file| fs::remove_file(file).expect("a WAL file");
    for (directory, flags, fault, is_stopped_at_once) in [
        ("n0/member/wal", [].as_slice(), replace, false),
        ("n0/member/wal", &[], replace, true),
        ("log", &["--wal-dir=log"], delete, false),
    ] {
        warnings::allow(causes::EXIT);
        let mut cluster = TestCluster::new_unstarted(&[Kvorum], flags).expect("Kvorum is built");
        cluster.restart(0);
        let early = put_keys(&cluster, 20).expect("the member serves");
        let name = "0000000000000000-0000000000000000.wal";
        fault(&cluster.folder().join(directory).join(name));
        let count = if is_stopped_at_once { 1 } else { 20_000 };
        let acknowledged = put_keys(&cluster, count).unwrap_or(early);
        if is_stopped_at_once {
            run(Command::new("kill").arg(cluster.pid(0).to_string()));
        }
        assert_eq!(cluster.wait_exit(0).0.code(), Some(1));
        let last = cluster.log_lines(0).pop().expect("a log");
        assert!(
            last.contains(name) && last.contains("has put its own file back"),
            "{last}"
        );
        cluster.restart(0);
        assert!(
            put_keys(&cluster, 1) > Some(acknowledged),
            "{directory}: a write is lost"
        );
    }
}

/// After `cp` had put an older copy over the file, the member acknowledged writes, and then restarted without them, or not at all.
#[test]
fn single_member_saves_its_data_when_its_wal_file_is_destroyed() {
    let overwrite: fn(&Path, &[u8]) = |file, old| fs::write(file, old).expect("a WAL file");
    let delete: fn(&Path, &[u8]) =
        |file, _| fs::remove_dir_all(file.with_file_name("")).expect("a directory");
    for (fault, later_puts) in [(overwrite, 20), (overwrite, 0), (delete, 20_000)] {
        warnings::allow(causes::EXIT);
        let mut cluster = TestCluster::start(&[Kvorum], &[]).expect("Kvorum is built");
        let member = cluster.data_directory(0).join("member");
        let file = member.join("wal/0000000000000000-0000000000000000.wal");
        let old = fs::read(&file).expect("a WAL file");
        let early = put_keys(&cluster, 20).expect("the member serves");
        fs::write(member.join("last-snapshot.db.part"), "a leftover").expect("a directory");
        fault(&file, &old);
        let acknowledged = put_keys(&cluster, later_puts).unwrap_or(early);
        if later_puts == 0 {
            run(Command::new("kill").arg(cluster.pid(0).to_string()));
        }
        assert_eq!(cluster.wait_exit(0).0.code(), Some(1));
        let last = cluster.log_lines(0).pop().expect("a log");
        assert!(last.contains("has saved all of its data as"), "{last}");

        cluster.launch(0);
        assert_eq!(cluster.wait_exit(0).0.code(), Some(1));
        let last = cluster.log_lines(0).pop().expect("a log");
        assert!(last.contains("member/last-snapshot.db"), "{last}");
        let snapshot = cluster.folder().join("snapshot.db");
        fs::copy(member.join("last-snapshot.db"), &snapshot).expect("a snapshot");
        let status = Command::new(kvorum_e2e::peers::kvorum_etcdutl_binary())
            .args(["snapshot", "status", "--write-out=json"])
            .arg(&snapshot)
            .output();
        let status: serde_json::Value =
            serde_json::from_slice(&status.expect("a tool").stdout).expect("a snapshot's status");
        assert!(
            status["revision"].as_i64() >= Some(acknowledged),
            "{status}"
        );
    }
}

/// Each member said that the others had the data.
#[test]
fn all_members_save_their_data_when_one_job_deletes_their_wals() {
    warnings::allow(causes::EXIT);
    let mut cluster = TestCluster::start(&[Kvorum; 3], &[]).expect("Kvorum is built");
    put_keys(&cluster, 1).expect("the cluster serves");
    let members = [0, 1, 2].map(|index| cluster.data_directory(index).join("member"));
    for member in &members {
        fs::remove_dir_all(member.join("wal")).expect("a directory");
    }
    for (index, member) in members.iter().enumerate() {
        assert_eq!(cluster.wait_exit(index).0.code(), Some(1));
        assert!(member.join("last-snapshot.db").exists(), "member {index}");
    }
}

/// It would otherwise join under a new ID, and so retire the member on the volume.
#[test]
fn member_that_waits_to_join_stops_when_its_volume_arrives() {
    let mut cluster = TestCluster::new_unstarted(&[Kvorum], &[]).expect("Kvorum is built");
    cluster.replace_flags(
        0,
        &[&format!("--kvorum-join=http://127.0.0.1:{}", free_port())],
    );
    cluster.launch(0);
    assert!(cluster.wait_for_log_line(0, "waiting to join the cluster", Duration::from_secs(120)));
    let (path, other) = (cluster.data_directory(0), cluster.folder().join("other"));
    fs::create_dir(&other).expect("a writable folder");
    let (_, other) = Swap::Rename.run(&cluster, &path, &other);
    assert_stops_for(&mut cluster, &path);
    assert_eq!(fs::read_dir(other).expect("a directory").count(), 0);
}

#[test]
fn member_stops_for_a_volume_that_it_may_not_enter_but_not_for_a_changed_mode() {
    let mut cluster = TestCluster::new_unstarted(&[Kvorum], &["--data-dir=volume/data"])
        .expect("Kvorum is built");
    if rustix::process::geteuid().is_root() {
        cluster.set_wrapper_command(
            0,
            &["setpriv", "--bounding-set=-dac_override,-dac_read_search"],
        );
    }
    cluster.restart(0);
    let (path, other) = (
        cluster.folder().join("volume"),
        cluster.folder().join("other"),
    );
    let set_mode = |path: &Path, mode| {
        fs::set_permissions(path, Permissions::from_mode(mode)).expect("a directory");
    };
    set_mode(&path, 0o600);
    assert!(!cluster.wait_for_log_line(0, STOP_REASON, Duration::from_millis(2500)));
    put_keys(&cluster, 1).expect("the member serves");
    fs::create_dir(&other).expect("a writable folder");
    set_mode(&other, 0o600);
    let (original, _) = Swap::Rename.run(&cluster, &path, &other);
    assert_stops_for(&mut cluster, &path.join("data"));
    set_mode(&original, 0o700);
}

#[test]
fn link_to_a_missing_volume_is_refused() {
    warnings::allow(causes::OPEN_DIRECTORY);
    for link in ["n0", "n0/member", "n0/member/state"] {
        let mut cluster = TestCluster::new_unstarted(&[Kvorum], &[]).expect("Kvorum is built");
        let (link, volume) = (cluster.folder().join(link), cluster.folder().join("volume"));
        fs::create_dir_all(link.with_file_name("")).expect("a writable folder");
        symlink(volume.join("data"), &link).expect("a link");
        cluster.launch(0);
        assert_eq!(cluster.wait_exit(0).0.code(), Some(1));
        let log = cluster.log_lines(0).join("\n");
        assert!(
            log.contains("check that its volume is mounted") && !volume.exists(),
            "{log}"
        );
    }
}
