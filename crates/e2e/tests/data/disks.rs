//! Tests for unusual disk setups: existing directories, mount points, and small or full disks.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_e2e::http::{get, parse_metric_samples};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{ServerUnderTest, record_skip};
use kvorum_e2e::warnings::{self, causes};
use kvorum_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, CompactionRequest, CompactionResponse,
    DeleteRangeRequest, DeleteRangeResponse, RangeRequest, RangeResponse,
    alarm_request::AlarmAction,
};

on_each_server!(wal_dir_may_be_existing_missing_or_symlinked);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn no_space_error() -> RawGrpcError {
    RawGrpcError::Status {
        code: 8,
        message: "etcdserver: mvcc: database space exceeded".into(),
    }
}

async fn connect(cluster: &TestCluster, member: usize) -> RawGrpcConnection {
    let connection = RawGrpcConnection::open(cluster.client_port(member)).await;
    connection.expect("the server accepts connections")
}

/// Starts and kills a member with `--wal-dir` twice. `set_up` gets the path before that, `check` afterwards.
fn check_writes_survive_restart_with_wal_dir(
    subject: ServerUnderTest,
    set_up: impl FnOnce(&Path),
    check: impl FnOnce(&Path),
) {
    let Some(mut cluster) = TestCluster::new_unstarted(&[subject], &[]) else {
        return;
    };
    let wal_dir = cluster.folder().join("log");
    set_up(&wal_dir);
    cluster.add_flags(0, &["--wal-dir", &wal_dir.display().to_string()]);
    for revision in 2..=3 {
        cluster.launch(0);
        cluster.wait_ready(0);
        block_on(async {
            let put = connect(&cluster, 0).await.put_value_of_size("k", 1).await;
            assert_eq!(put, Ok(revision));
        });
        cluster.kill(0);
    }
    check(&wal_dir);
}

fn wal_dir_may_be_existing_missing_or_symlinked(subject: ServerUnderTest) {
    let make = |path: &Path| fs::create_dir_all(path).expect("a directory");
    let link = |path: &Path| symlink("volume", path).expect("a link");
    let check =
        |make: &dyn Fn(&Path)| check_writes_survive_restart_with_wal_dir(subject, make, |_| ());
    check(&make);
    check(&|log| make(&log.join("lost+found")));
    check(&|log| {
        make(&log.with_file_name("volume"));
        link(log);
    });
    // A missing directory, then a dangling symlink.
    check(&|_| ());
    check(&link);
}

/// Official members replace a symlinked WAL directory with a real one and delete existing contents.
#[test]
fn wal_creation_preserves_symlinks_and_other_files() {
    let make = |log: &Path| {
        fs::create_dir_all(log.with_file_name("volume").join("lost+found")).expect("a directory");
        symlink("volume", log).expect("a link");
    };
    check_writes_survive_restart_with_wal_dir(ServerUnderTest::Kvorum, make, |log| {
        assert!(log.is_symlink());
        assert!(log.join("lost+found").is_dir());
    });
}

#[test]
fn precreated_member_directories_are_accepted() {
    warnings::allow(causes::OPEN_DIRECTORY);
    for subdirectory in ["member", "member/wal"] {
        let mut cluster =
            TestCluster::new_unstarted(&[ServerUnderTest::Kvorum], &[]).expect("Kvorum is built");
        fs::create_dir_all(cluster.data_directory(0).join(subdirectory)).expect("a directory");
        cluster.launch(0);
        cluster.wait_ready(0);
    }
}

/// Mounts a tmpfs on `subdirectory` of the data directory. Returns `None` if mount namespaces are
/// unavailable.
fn start_on_tmpfs(
    test: &str,
    subdirectory: &str,
    options: &str,
    flags: &[&str],
) -> Option<TestCluster> {
    let allowed = Command::new("unshare").args(["--mount", "true"]).status();
    if !allowed.is_ok_and(|it| it.success()) {
        record_skip(test, "needs a mount namespace");
        return None;
    }
    let mut cluster = TestCluster::new_unstarted(&[ServerUnderTest::Kvorum], flags)?;
    let folder = cluster.data_directory(0).join(subdirectory);
    let folder = folder.display();
    let script = format!(
        "mkdir -p {folder} && mount -t tmpfs -o {options},mode=700 tmpfs {folder} && exec \"$0\" \"$@\""
    );
    cluster.set_wrapper_command(0, &["unshare", "--mount", "sh", "-c", &script]);
    cluster.launch(0);
    cluster.wait_ready(0);
    Some(cluster)
}

fn path_in_mount_namespace(cluster: &TestCluster, subdirectory: &str) -> PathBuf {
    let folder = cluster.data_directory(0).join(subdirectory);
    let folder = folder.strip_prefix("/").expect("an absolute path");
    PathBuf::from(format!("/proc/{}/root", cluster.pid(0))).join(folder)
}

#[test]
fn wal_directory_may_be_a_mount_point() {
    warnings::allow(causes::OPEN_DIRECTORY);
    let test = "wal_directory_may_be_a_mount_point";
    let Some(cluster) = start_on_tmpfs(test, "member/wal", "size=100M", &[]) else {
        return;
    };
    let files =
        fs::read_dir(path_in_mount_namespace(&cluster, "member/wal")).expect("the WAL directory");
    assert!(files.count() > 0);
}

fn disk_usage_bytes(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).expect("a directory");
    let taken = entries.map(|entry| {
        let path = entry.expect("an entry").path();
        let bytes = path.metadata().map_or(0, |it| it.blocks() * 512);
        bytes
            + if path.is_dir() {
                disk_usage_bytes(&path)
            } else {
                0
            }
    });
    taken.sum()
}

/// A new official member uses 62 MiB of disk space when stopped, and twice that when running.
const NEW_MEMBER_BYTES_MAX: u64 = 62 << 20;

#[test]
fn new_member_uses_little_disk_space() {
    let mut cluster =
        TestCluster::new_unstarted(&[ServerUnderTest::Kvorum], &[]).expect("Kvorum is built");
    cluster.launch(0);
    cluster.wait_ready(0);
    block_on(async {
        connect(&cluster, 0)
            .await
            .put_value_of_size("k", 1)
            .await
            .expect("put");
    });
    // Include the reserve file in the measurement.
    cluster.poll_until("reserve", || {
        (read_metric_on_first_member(&cluster, RESERVE) > 0.0).then_some(())
    });
    let taken = disk_usage_bytes(&cluster.data_directory(0));
    assert!(taken <= NEW_MEMBER_BYTES_MAX, "{taken}");
}

const RESERVE: &str = "kvorum_disk_reserve_bytes";

fn read_metric_on_first_member(cluster: &TestCluster, name: &str) -> f64 {
    let page = get(cluster.client_port(0), "/metrics").expect("an HTTP response");
    parse_metric_samples(&page.body)[name]
}

/// Number of puts and value size. All puts overwrite the same key.
const SMALL_DISK_PUTS: (usize, usize) = (3_000, 32 << 10);

/// A 64 MiB disk is barely enough for official etcd to start.
#[test]
fn small_disk_reclaims_space_under_sustained_writes() {
    warnings::allow(causes::FULL_DISK);
    let test = "small_disk_reclaims_space_under_sustained_writes";
    let Some(cluster) = start_on_tmpfs(test, "", "size=64M", &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&cluster, 0).await;
        let (puts, bytes) = SMALL_DISK_PUTS;
        for _ in 0..puts {
            let revision = loop {
                match connection.put_value_of_size("k", bytes).await {
                    Ok(revision) => break revision,
                    // Writes can outpace the removal of old WAL files.
                    Err(failure) => assert_eq!(failure, no_space_error()),
                }
                wait_for_alarm_count(&connection, 0).await;
            };
            compact(&connection, revision).await;
        }
    });
}

async fn compact(connection: &RawGrpcConnection, revision: i64) {
    let compact = CompactionRequest {
        revision,
        physical: true,
    };
    let _: CompactionResponse = connection
        .call("etcdserverpb.KV/Compact", &compact)
        .await
        .expect("compact");
}

async fn delete_all(connection: &RawGrpcConnection) -> i64 {
    let everything = DeleteRangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..DeleteRangeRequest::default()
    };
    let deleted: DeleteRangeResponse = connection
        .call("etcdserverpb.KV/DeleteRange", &everything)
        .await
        .expect("delete");
    deleted.header.expect("a header").revision
}

async fn alarm_count(connection: &RawGrpcConnection) -> usize {
    let request = AlarmRequest {
        action: AlarmAction::Get as i32,
        ..AlarmRequest::default()
    };
    let response: AlarmResponse = connection
        .call("etcdserverpb.Maintenance/Alarm", &request)
        .await
        .expect("alarms");
    response.alarms.len()
}

async fn wait_for_alarm_count(connection: &RawGrpcConnection, count: usize) {
    while alarm_count(connection).await != count {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[test]
fn inode_exhaustion_blocks_writes_until_inodes_are_freed() {
    warnings::allow(causes::FULL_DISK);
    let test = "inode_exhaustion_blocks_writes_until_inodes_are_freed";
    // Frequent checkpoints keep creating files.
    let flags = ["--kvorum-checkpoint-pause=100ms", "--snapshot-count=10"];
    let Some(cluster) = start_on_tmpfs(test, "", "size=1G,nr_inodes=400", &flags) else {
        return;
    };
    let folder = path_in_mount_namespace(&cluster, "other");
    fs::create_dir(&folder).expect("a directory");
    block_on(async {
        let connection = connect(&cluster, 0).await;
        for _ in 0..100 {
            connection.put_value_of_size("k", 1000).await.expect("put");
        }
        let files =
            (0..).take_while(|number| fs::write(folder.join(number.to_string()), "").is_ok());
        assert!(files.count() > 100);
        while connection.put_value_of_size("k", 1000).await.is_ok() {}
        wait_for_alarm_count(&connection, 1).await;
        assert_eq!(
            connection.put_value_of_size("k", 1).await,
            Err(no_space_error())
        );
        // Reads and deletes still work.
        let range = RangeRequest {
            key: "k".into(),
            ..RangeRequest::default()
        };
        let read = connection.call::<RangeResponse>("etcdserverpb.KV/Range", &range);
        assert_eq!(read.await.expect("range").count, 1);
        let revision = delete_all(&connection).await;
        compact(&connection, revision).await;
        let message = "out of inodes";
        assert!(
            cluster.wait_for_log_line(0, message, Duration::from_secs(60)),
            "{message}"
        );

        fs::remove_dir_all(&folder).expect("the directory exists");
        wait_for_alarm_count(&connection, 0).await;
        connection.put_value_of_size("k", 1).await.expect("put");
    });
}

/// The shortages cover both the preparation of the next WAL file and the rotation to it.
#[test]
fn member_without_inodes_writes_until_it_needs_a_file() {
    const VALUE_BYTES: usize = 32 << 10;
    warnings::allow(causes::FULL_DISK);
    let test = "member_without_inodes_writes_until_it_needs_a_file";
    let Some(cluster) = start_on_tmpfs(test, "", "size=1G,nr_inodes=400", &[]) else {
        return;
    };
    // The member writes this file in the background, possibly after it has begun to serve.
    let history = path_in_mount_namespace(&cluster, "member/history");
    cluster.poll_until("the history file", || history.exists().then_some(()));
    let folder = path_in_mount_namespace(&cluster, "other");
    block_on(async {
        let connection = connect(&cluster, 0).await;
        let mut accepted_bytes = 0;
        while accepted_bytes < 80 << 20 {
            fs::create_dir(&folder).expect("a directory");
            let files = (0..).take_while(|it| fs::write(folder.join(it.to_string()), "").is_ok());
            assert!(files.count() > 100);
            let refusal = loop {
                match connection.put_value_of_size("k", VALUE_BYTES).await {
                    Ok(_) => accepted_bytes += VALUE_BYTES,
                    Err(error) => break error,
                }
            };
            assert_eq!(refusal, no_space_error());
            assert!(accepted_bytes > 6 << 20, "{accepted_bytes}");
            wait_for_alarm_count(&connection, 1).await;
            fs::remove_dir_all(&folder).expect("the directory exists");
            wait_for_alarm_count(&connection, 0).await;
        }
    });
}

/// A backend quota of 13 pages of 4 KiB, as in etcd's own tests.
const QUOTA: &str = "--quota-backend-bytes=53248";

#[test]
fn quota_alarm_clears_after_delete_and_compaction() {
    let Some(cluster) = TestCluster::start(&[ServerUnderTest::Kvorum; 3], &[QUOTA]) else {
        return;
    };
    block_on(async {
        let members = [
            connect(&cluster, 0).await,
            connect(&cluster, 1).await,
            connect(&cluster, 2).await,
        ];
        let full = loop {
            if let Err(failure) = members[0].put_value_of_size("k", 4096).await {
                break failure;
            }
        };
        assert_eq!(full, no_space_error());
        wait_for_alarm_count(&members[1], 1).await;
        let revision = delete_all(&members[1]).await;
        compact(&members[1], revision).await;
        // Neither a defragmentation nor a manual disarm is needed.
        wait_for_alarm_count(&members[2], 0).await;
        for member in &members {
            member
                .put_value_of_size("k", 4096)
                .await
                .expect("puts succeed after space is freed");
        }
        assert_eq!(alarm_count(&members[0]).await, 0);
    });
}

#[test]
fn quota_alarm_ends_when_the_quota_is_raised() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[ServerUnderTest::Kvorum], &[]) else {
        return;
    };
    cluster.add_flags(0, &[QUOTA]);
    cluster.launch_all();
    block_on(async {
        let connection = connect(&cluster, 0).await;
        for number in 0.. {
            let put = connection
                .put_value_of_size(&format!("{number}"), 4096)
                .await;
            if put.is_err() {
                break;
            }
        }
        wait_for_alarm_count(&connection, 1).await;
    });
    cluster.add_flags(0, &["--quota-backend-bytes=10000000"]);
    cluster.restart(0);
    block_on(async { wait_for_alarm_count(&connect(&cluster, 0).await, 0).await });
    cluster.put("again", "v");
}

#[test]
fn alarms_of_a_dead_member_end_unless_it_was_corrupt() {
    warnings::allow(causes::FULL_DISK);
    let Some(mut cluster) = TestCluster::start(&[ServerUnderTest::Kvorum; 3], &[]) else {
        return;
    };
    let dead = u64::from_str_radix(&cluster.member_id_hex(2), 16).expect("an ID");
    cluster.kill(2);
    cluster.wait_for_leader_among(&[0, 1]);
    block_on(async {
        let connection = connect(&cluster, 0).await;
        // The second ID is that of no member, as after a removal or a restore.
        for (member_id, kind) in [
            (dead, AlarmType::Nospace),
            (dead ^ 1, AlarmType::Nospace),
            (dead, AlarmType::Corrupt),
        ] {
            let request = AlarmRequest {
                action: AlarmAction::Activate as i32,
                member_id,
                alarm: kind as i32,
            };
            let raised =
                connection.call::<AlarmResponse>("etcdserverpb.Maintenance/Alarm", &request);
            raised.await.expect("an alarm");
        }
        wait_for_alarm_count(&connection, 1).await;
    });
    let alarms = cluster.etcdctl_ok_on(0, &["alarm", "list"]);
    assert!(alarms.contains("CORRUPT"), "{alarms}");
}

/// etcd opens no file for most writes, so it survives this too.
#[test]
fn checkpoint_waits_for_a_file_descriptor() {
    warnings::allow(causes::FULL_DISK);
    warnings::allow(&["*Too many open files"]);
    let flags = ["--kvorum-checkpoint-pause=100ms", "--snapshot-count=10"];
    let Some(cluster) = TestCluster::start(&[ServerUnderTest::Kvorum], &flags) else {
        return;
    };
    let has_logged = |text| cluster.wait_for_log_line(0, text, Duration::from_secs(60));
    block_on(async {
        let connection = connect_and_forbid_new_files(&cluster).await;
        for _ in 0..30 {
            connection.put_value_of_size("k", 1000).await.expect("put");
        }
        assert!(has_logged("checkpoint writes are paused"));
        limit_files(&cluster, 1024);
        assert!(has_logged("resuming checkpoint writes"));
    });
}

#[test]
fn wal_waits_for_a_descriptor_for_its_next_file() {
    warnings::allow(causes::FULL_DISK);
    warnings::allow(&[
        "*Too many open files",
        "*disk has stalled",
        "slow fdatasync",
    ]);
    // This limit makes WAL files of 10 MB.
    let flags = ["--kvorum-memory-limit=100000000"];
    let Some(cluster) = TestCluster::start(&[ServerUnderTest::Kvorum], &flags) else {
        return;
    };
    block_on(async {
        let connection = connect_and_forbid_new_files(&cluster).await;
        let mut puts = 0;
        let waiting = loop {
            let mut put = Box::pin(connection.put_value_of_size("k", 100_000));
            match tokio::time::timeout(Duration::from_secs(3), &mut put).await {
                Ok(result) => drop(result.expect("the member is alive")),
                Err(_) => break put,
            }
            puts += 1;
            assert!(puts < 200, "the WAL needed no new file");
        };
        limit_files(&cluster, 1024);
        waiting
            .await
            .expect("the put ends once there are descriptors");
    });
}

/// Guards against clients that take the descriptors of peers, so that leases which followers renew expire.
#[test]
fn connections_follow_a_changed_open_file_limit() {
    let Some(cluster) = TestCluster::start(&[ServerUnderTest::Kvorum], &[]) else {
        return;
    };
    limit_files(&cluster, 200);
    let mut clients = Vec::from_iter((0..200).map(|_| {
        TcpStream::connect(cluster.client_address(0)).expect("the backlog takes a connection")
    }));
    get(cluster.peer_port(0), "/version").expect("descriptors are left for peers");

    limit_files(&cluster, 1024);
    let mut last = clients.pop().expect("there are clients");
    last.set_read_timeout(Some(Duration::from_secs(30)))
        .unwrap();
    last.write_all(b"GET /version HTTP/1.0\r\n\r\n").unwrap();
    let response = std::io::read_to_string(last).expect("the new limit has room");
    assert!(response.contains("etcdserver"), "{response}");
}

/// The kernel completes a connection before the member accepts it, which takes a descriptor. Only a reply proves that.
async fn connect_and_forbid_new_files(cluster: &TestCluster) -> RawGrpcConnection {
    let connection = connect(cluster, 0).await;
    connection.put_value_of_size("k", 1).await.expect("put");
    limit_files(cluster, 0);
    connection
}

fn limit_files(cluster: &TestCluster, count: u32) {
    let (pid, limit) = (cluster.pid(0), format!("--nofile={count}:"));
    let status = Command::new("prlimit")
        .args([format!("--pid={pid}"), limit])
        .status();
    assert!(status.expect("util-linux is installed").success());
}

/// A delete writes each key again, and a compaction frees nothing before that is on the disk.
#[test]
fn disk_that_is_full_of_keys_can_be_emptied() {
    warnings::allow(causes::FULL_DISK);
    let test = "disk_that_is_full_of_keys_can_be_emptied";
    let Some(cluster) = start_on_tmpfs(test, "", "size=100M", &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&cluster, 0).await;
        let refusal = 'filling: {
            for number in 0..10_000 {
                let key = format!("k{number:x<20000}");
                if let Err(refusal) = connection.put_value_of_size(&key, 1).await {
                    break 'filling refusal;
                }
            }
            panic!("the disk never filled up");
        };
        assert_eq!(refusal, no_space_error());
        let revision = delete_all(&connection).await;
        compact(&connection, revision).await;
    });
    cluster.poll_until("a put", || {
        (cluster.etcdctl(&["put", "k", "v"]).code == Some(0)).then_some(())
    });
}
