//! Mixed clusters with several official releases: snapshots in both directions, restarts and takeovers.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::folder;
use kvorum_e2e::grpc::{Connection, block_on};
use kvorum_e2e::official;
use kvorum_e2e::peers::{Subject, peer};
use kvorum_e2e::process::run;
use kvorum_e2e::server::Server;
use kvorum_e2e::small_disk::SmallDisk;
use kvorum_proto::raftpb;
use prost::Message;

const LIMIT: Duration = Duration::from_secs(120);
/// Exceeds the number of entries that the leader retains.
const PUTS: usize = 40;

#[test]
fn member_of_3_5_lives_on_with_a_snapshot_of_ours() {
    check(Subject::Official351, "3.5");
}

#[test]
fn member_of_3_6_lives_on_with_a_snapshot_of_ours() {
    check(Subject::Official3614, "3.6");
}

#[test]
fn member_of_3_7_lives_on_with_a_snapshot_of_ours() {
    check(Subject::Official371, "3.7");
}

/// One official member and two Kvorum members. The leader retains few entries, so lagging members need a
/// snapshot.
fn start(subject: Subject) -> Option<Cluster> {
    let members = [subject, Subject::Kvorum, Subject::Kvorum];
    let flags = ["--snapshot-count=20", "--election-timeout=5000"];
    let mut cluster = Cluster::prepare(&members, &flags)?;
    for member in 0..members.len() {
        if member > 0 || sends_snapshots(subject) {
            cluster.add_flags(member, &["--snapshot-catchup-entries=5"]);
        }
    }
    cluster.launch_all();
    Some(cluster)
}

/// etcd 3.5.1 always retains 5,000 entries.
fn sends_snapshots(subject: Subject) -> bool {
    subject != Subject::Official351
}

fn fill(cluster: &Cluster, leader: usize, prefix: &str) {
    for number in 0..PUTS {
        cluster.must_on(leader, &["put", &format!("{prefix}{number}"), "v"]);
    }
}

/// Keeps `follower` down until it needs a snapshot, then restarts it.
fn send_snapshot(cluster: &mut Cluster, leader: usize, follower: usize) {
    cluster.have_lead(leader);
    cluster.kill(follower);
    // The other follower may lead by now.
    cluster.have_lead(leader);
    fill(cluster, leader, &format!("to{follower}-"));
    cluster.launch(follower);
    assert!(cluster.logs(leader, "sent database snapshot", LIMIT));
    cluster.wait_ready(follower);
    cluster.same_hash();
}

fn members(cluster: &Cluster, member: usize) -> String {
    cluster.must_on(member, &["member", "list", "-w", "simple"])
}

fn check(subject: Subject, version: &str) {
    let Some(mut cluster) = start(subject) else {
        return;
    };
    // A removed member, and one that has not started yet.
    let add = ["member", "add", "x", "--learner", "--peer-urls"];
    let added = cluster.change(&[&add[..], &["http://127.0.0.1:1"]].concat());
    let id = added.split_whitespace().nth(1).expect("an ID").to_owned();
    cluster.change(&["member", "remove", &id]);
    cluster.change(&[&add[..], &["http://127.0.0.1:2"]].concat());
    let listed = members(&cluster, 1);

    send_snapshot(&mut cluster, 1, 0);
    assert_eq!(members(&cluster, 0), listed);
    // After a restart, the snapshot is its only source of state.
    cluster.restart(0);
    cluster.terminate(0);
    cluster.launch(0);
    cluster.wait_ready(0);
    cluster.same_hash();
    assert_eq!(members(&cluster, 0), listed);
    let output = cluster.must_on(0, &["endpoint", "status", "-w", "fields"]);
    assert!(
        output.contains(&format!("\"Version\" : \"{version}.")),
        "{output}"
    );

    restore_elsewhere(&cluster, subject);

    // The official member can lead and apply membership changes on top of the snapshot.
    cluster.have_lead(0);
    cluster.put("led", "by-official");
    let learner = listed.lines().find(|line| line.contains("unstarted"));
    let learner = learner.and_then(|line| line.split(',').next());
    cluster.change(&["member", "remove", learner.expect("an ID")]);
    if sends_snapshots(subject) {
        send_snapshot(&mut cluster, 0, 2);
        cluster.restart(2);
        cluster.same_hash();
    }

    send_snapshot(&mut cluster, 1, 0);
    take_over(&mut cluster, 0);
}

/// A snapshot saved from a Kvorum member must work with tools and servers of the cluster's version.
fn restore_elsewhere(cluster: &Cluster, subject: Subject) {
    let folder = subject.folder().expect("an official release");
    let tool = peer(folder, "etcdutl").expect("the release is installed");
    let file = cluster.folder().join("saved");
    let saved = block_on(official::snapshot(cluster.client_port(1))).expect("a snapshot");
    fs::write(&file, saved).expect("the write succeeds");
    let mut restored = Server::prepare(subject, &[]).expect("the binary is installed");
    let mut restore = Command::new(tool);
    restore.args(["snapshot", "restore"]).arg(&file);
    restore.arg("--data-dir").arg(restored.data_directory());
    let outcome = run(&mut restore, "", LIMIT);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    restored.launch();
    restored.wait_ready();
    let (hash, ..) = block_on(official::hash_kv(restored.port())).expect("a hash");
    assert_eq!(u64::from(hash), cluster.same_hash().0);
}

fn take_over(cluster: &mut Cluster, member: usize) {
    cluster.kill(member);
    let ours = cluster.replace_binary(member, Subject::Kvorum);
    ours.expect("Kvorum is built");
    cluster.launch(member);
    cluster.wait_ready(member);
    let text = "took over the data directory of an official etcd server";
    assert!(cluster.logs(member, text, LIMIT));
    cluster.put("after", "take-over");
    cluster.same_hash();
}

/// Kvorum 0.1 sent snapshots without the membership. etcd 3.5 and 3.6 panic on such a snapshot, and on every
/// later start.
#[test]
fn member_damaged_by_a_snapshot_without_membership_is_taken_over() {
    let Some(mut cluster) = start(Subject::Official351) else {
        return;
    };
    send_snapshot(&mut cluster, 1, 0);
    cluster.kill(0);
    let snap = cluster.data_directory(0).join("member/snap");
    remove_membership(&newest_snap_file(&snap));
    cluster.launch(0);
    let (status, _) = cluster.wait_exit(0);
    assert!(!status.success(), "the official server must fail on this snapshot");
    take_over(&mut cluster, 0);
}

fn names(folder: &Path) -> BTreeSet<OsString> {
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

fn remove_membership(path: &Path) {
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
const LEFT_BYTES: u64 = 110 << 20;

#[test]
fn take_over_on_a_nearly_full_disk_is_refused_and_changes_nothing() {
    let Some(mut cluster) = Cluster::prepare(&[Subject::Official371], &[]) else {
        return;
    };
    let test = "takeover_without_disk_space_fails_without_changes";
    let Some(disk) = SmallDisk::give(&mut cluster, 0, DISK_BYTES, test) else {
        return;
    };
    cluster.launch_all();
    block_on(async {
        let connection = Connection::open(cluster.client_port(0)).await;
        let connection = connection.expect("the server accepts connections");
        for number in 0..VALUES {
            let key = format!("key{number}");
            let put = connection.put_bytes(&key, VALUE_BYTES).await;
            put.expect("acknowledged");
        }
    });
    let hash = cluster.same_hash();
    cluster.terminate(0);
    disk.add_ballast(disk.free_bytes() - LEFT_BYTES);
    // The WAL is not compared: Kvorum appends a record, which official servers accept.
    let member = disk.data().join("member");
    let fingerprint = || (names(&member), folder::print(&member.join("snap")));
    let before = fingerprint();

    let ours = cluster.replace_binary(0, Subject::Kvorum);
    ours.expect("Kvorum is built");
    cluster.launch(0);
    let (status, _) = cluster.wait_exit(0);
    assert_eq!(status.code(), Some(1));
    let log = cluster.log(0).join("\n");
    assert!(log.contains("not enough disk space in"), "{log}");
    assert!(log.contains(" MB and try again"), "{log}");
    assert_eq!(fingerprint(), before);

    let theirs = cluster.replace_binary(0, Subject::Official371);
    theirs.expect("the release is installed");
    cluster.launch(0);
    cluster.wait_ready(0);
    assert_eq!(cluster.same_hash(), hash);
    disk.remove_ballast();
    take_over(&mut cluster, 0);
}
