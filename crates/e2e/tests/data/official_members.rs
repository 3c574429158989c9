//! Tests mixed clusters with several official releases: snapshots in both directions, restarts and takeovers.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::folder;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::official;
use kvorum_e2e::peers::{ServerUnderTest, third_party_file};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::small_disk::SmallDisk;
use kvorum_proto::raftpb;
use prost::Message;

const TIMEOUT: Duration = Duration::from_secs(120);
/// More puts than the leader retains in its raft log.
const PUTS: usize = 40;

#[test]
fn etcd_3_5_member_accepts_kvorum_snapshot() {
    check_snapshot_exchange(ServerUnderTest::Official351, "3.5");
}

#[test]
fn etcd_3_6_member_accepts_kvorum_snapshot() {
    check_snapshot_exchange(ServerUnderTest::Official3614, "3.6");
}

#[test]
fn etcd_3_7_member_accepts_kvorum_snapshot() {
    check_snapshot_exchange(ServerUnderTest::Official371, "3.7");
}

/// One official member and two Kvorum members. The leader retains few entries, so lagging members need a
/// snapshot.
fn start_mixed_cluster(subject: ServerUnderTest) -> Option<TestCluster> {
    let members = [subject, ServerUnderTest::Kvorum, ServerUnderTest::Kvorum];
    let flags = ["--snapshot-count=20", "--election-timeout=5000"];
    let mut cluster = TestCluster::new_unstarted(&members, &flags)?;
    for member in 0..members.len() {
        if member > 0 || supports_catchup_entries_flag(subject) {
            cluster.add_flags(member, &["--snapshot-catchup-entries=5"]);
        }
    }
    cluster.launch_all();
    Some(cluster)
}

/// etcd 3.5.1 always retains 5,000 entries.
fn supports_catchup_entries_flag(subject: ServerUnderTest) -> bool {
    subject != ServerUnderTest::Official351
}

fn write_past_log_retention(cluster: &TestCluster, leader: usize, prefix: &str) {
    for number in 0..PUTS {
        cluster.etcdctl_ok_on(leader, &["put", &format!("{prefix}{number}"), "v"]);
    }
}

/// Keeps `follower` down until it needs a snapshot, then restarts it.
fn force_snapshot_transfer(cluster: &mut TestCluster, leader: usize, follower: usize) {
    cluster.move_leader_to(leader);
    cluster.kill(follower);
    // The other follower may lead by now.
    cluster.move_leader_to(leader);
    write_past_log_retention(cluster, leader, &format!("to{follower}-"));
    cluster.wait_until_log_is_shorter(leader, PUTS);
    cluster.launch(follower);
    assert!(cluster.wait_for_log_line(leader, "sent database snapshot", TIMEOUT));
    cluster.wait_ready(follower);
    cluster.wait_for_equal_hashes();
}

fn list_members(cluster: &TestCluster, member: usize) -> String {
    cluster.etcdctl_ok_on(member, &["member", "list", "-w", "simple"])
}

fn check_snapshot_exchange(subject: ServerUnderTest, version: &str) {
    let Some(mut cluster) = start_mixed_cluster(subject) else {
        return;
    };
    // A removed member, and one that has not started yet.
    let add = ["member", "add", "x", "--learner", "--peer-urls"];
    let added = cluster.change_membership(&[&add[..], &["http://127.0.0.1:1"]].concat());
    let id = added.split_whitespace().nth(1).expect("an ID").to_owned();
    cluster.change_membership(&["member", "remove", &id]);
    cluster.change_membership(&[&add[..], &["http://127.0.0.1:2"]].concat());
    let listed = list_members(&cluster, 1);

    force_snapshot_transfer(&mut cluster, 1, 0);
    assert_eq!(list_members(&cluster, 0), listed);
    // After a restart, the received snapshot is the member's only source of state.
    cluster.restart(0);
    cluster.terminate(0);
    cluster.launch(0);
    cluster.wait_ready(0);
    cluster.wait_for_equal_hashes();
    assert_eq!(list_members(&cluster, 0), listed);
    let output = cluster.etcdctl_ok_on(0, &["endpoint", "status", "-w", "fields"]);
    assert!(
        output.contains(&format!("\"Version\" : \"{version}.")),
        "{output}"
    );

    check_official_restore_of_our_snapshot(&cluster, subject);

    // The official member can lead and apply membership changes on top of the snapshot.
    cluster.move_leader_to(0);
    cluster.put("led", "by-official");
    let learner = listed.lines().find(|line| line.contains("unstarted"));
    let learner = learner.and_then(|line| line.split(',').next());
    cluster.change_membership(&["member", "remove", learner.expect("an ID")]);
    if supports_catchup_entries_flag(subject) {
        force_snapshot_transfer(&mut cluster, 0, 2);
        cluster.restart(2);
        cluster.wait_for_equal_hashes();
    }

    force_snapshot_transfer(&mut cluster, 1, 0);
    restart_member_as_kvorum(&mut cluster, 0);
}

/// A snapshot saved from a Kvorum member must work with tools and servers of the cluster's version.
fn check_official_restore_of_our_snapshot(cluster: &TestCluster, subject: ServerUnderTest) {
    let folder = subject.install_dir_name().expect("an official release");
    let tool = third_party_file(folder, "etcdutl").expect("the release is installed");
    let file = cluster.folder().join("saved");
    let saved =
        block_on(official::download_snapshot_bytes(cluster.client_port(1))).expect("a snapshot");
    fs::write(&file, saved).expect("the write succeeds");
    let mut restored =
        SingleMemberServer::new_unstarted(subject, &[]).expect("the binary is installed");
    let mut restore = Command::new(tool);
    restore.args(["snapshot", "restore"]).arg(&file);
    restore.arg("--data-dir").arg(restored.data_directory());
    let outcome = run_to_completion(&mut restore, "", TIMEOUT);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    restored.launch();
    restored.wait_ready();
    let (hash, ..) = block_on(official::hash_kv(restored.port())).expect("a hash");
    assert_eq!(u64::from(hash), cluster.wait_for_equal_hashes().0);
}

fn restart_member_as_kvorum(cluster: &mut TestCluster, member: usize) {
    cluster.kill(member);
    let ours = cluster.replace_binary(member, ServerUnderTest::Kvorum);
    ours.expect("Kvorum is built");
    cluster.launch(member);
    cluster.wait_ready(member);
    let text = "took over etcd's data directory";
    assert!(cluster.wait_for_log_line(member, text, TIMEOUT));
    cluster.put("after", "take-over");
    cluster.wait_for_equal_hashes();
}

/// Kvorum 0.1 sent snapshots without the membership. etcd 3.5 and 3.6 panic on such a snapshot, and on every
/// later start.
#[test]
fn takeover_recovers_from_snapshot_without_membership() {
    let Some(mut cluster) = start_mixed_cluster(ServerUnderTest::Official351) else {
        return;
    };
    force_snapshot_transfer(&mut cluster, 1, 0);
    cluster.kill(0);
    let snap = cluster.data_directory(0).join("member/snap");
    remove_membership_from_snap_file(&newest_snap_file(&snap));
    cluster.launch(0);
    let (status, _) = cluster.wait_exit(0);
    assert!(
        !status.success(),
        "the official server must fail on this snapshot"
    );
    restart_member_as_kvorum(&mut cluster, 0);
}

fn file_names(folder: &Path) -> BTreeSet<OsString> {
    let files = fs::read_dir(folder).expect("a directory");
    files
        .map(|file| file.expect("a file").file_name())
        .collect()
}

fn newest_snap_file(snap: &Path) -> PathBuf {
    let files = fs::read_dir(snap).expect("a directory");
    let files = files.map(|file| file.expect("a file").path());
    let snaps = files.filter(|path| path.extension().is_some_and(|it| it == "snap"));
    snaps.max().expect("it received a snapshot")
}

/// A `.snap` file of an official server.
#[derive(Clone, PartialEq, Message)]
struct SnapFile {
    #[prost(uint32, optional, tag = "1")]
    crc: Option<u32>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    data: Option<Bytes>,
}

fn remove_membership_from_snap_file(path: &Path) {
    let file = fs::read(path).expect("a file");
    let mut file = SnapFile::decode(&file[..]).expect("a .snap file");
    let snapshot = file.data.take().expect("a snapshot");
    let mut snapshot = raftpb::Snapshot::decode(snapshot).expect("a snapshot");
    assert!(snapshot.data.take().is_some_and(|data| !data.is_empty()));
    let data = snapshot.encode_to_vec();
    file.crc = Some(crc32c::crc32c(&data));
    file.data = Some(data.into());
    fs::write(path, file.encode_to_vec()).expect("the write succeeds");
}

/// Size of the disk. An official server allocates 128 MB of it for its log.
const DISK_BYTES: u64 = 512 << 20;
const VALUES: usize = 40;
const VALUE_BYTES: usize = 1 << 20;
/// Enough free space for an official server, but not for a takeover, which copies the data.
const FREE_BYTES: u64 = 110 << 20;

#[test]
fn takeover_without_disk_space_fails_without_changes() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[ServerUnderTest::Official371], &[]) else {
        return;
    };
    let test = "takeover_without_disk_space_fails_without_changes";
    let Some(disk) = SmallDisk::mount_for_member(&mut cluster, 0, DISK_BYTES, test) else {
        return;
    };
    cluster.launch_all();
    block_on(async {
        let connection = RawGrpcConnection::open(cluster.client_port(0)).await;
        let connection = connection.expect("the server accepts connections");
        for number in 0..VALUES {
            let key = format!("key{number}");
            let put = connection.put_value_of_size(&key, VALUE_BYTES).await;
            put.expect("acknowledged");
        }
    });
    let hash = cluster.wait_for_equal_hashes();
    cluster.terminate(0);
    disk.add_ballast(disk.free_bytes() - FREE_BYTES);
    // The WAL is not compared: Kvorum appends a record, which official servers accept.
    let member = disk.data_directory().join("member");
    let fingerprint = || {
        (
            file_names(&member),
            folder::fingerprint_directory(&member.join("snap")),
        )
    };
    let before = fingerprint();

    let ours = cluster.replace_binary(0, ServerUnderTest::Kvorum);
    ours.expect("Kvorum is built");
    cluster.launch(0);
    let (status, _) = cluster.wait_exit(0);
    assert_eq!(status.code(), Some(1));
    let log = cluster.log_lines(0).join("\n");
    assert!(log.contains("not enough disk space in"), "{log}");
    assert!(log.contains(" MB and try again"), "{log}");
    assert_eq!(fingerprint(), before);

    let theirs = cluster.replace_binary(0, ServerUnderTest::Official371);
    theirs.expect("the release is installed");
    cluster.launch(0);
    cluster.wait_ready(0);
    assert_eq!(cluster.wait_for_equal_hashes(), hash);
    disk.remove_ballast();
    restart_member_as_kvorum(&mut cluster, 0);
}
