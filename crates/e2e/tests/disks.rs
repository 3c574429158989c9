//! Disk setups: existing directories, mount points, and small or full disks.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::grpc::{Connection, Failure, block_on};
use kvorum_e2e::http::{get, samples};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{Subject, skip};
use kvorum_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse, DeleteRangeRequest,
    DeleteRangeResponse, RangeRequest, RangeResponse, alarm_request::AlarmAction,
};

on_each_server!(log_goes_into_the_directory_that_is_given);

const PAUSE: Duration = Duration::from_millis(50);

fn refused() -> Failure {
    Failure::Status {
        code: 8,
        message: "etcdserver: mvcc: database space exceeded".into(),
    }
}

async fn connect(cluster: &Cluster, member: usize) -> Connection {
    let connection = Connection::open(cluster.client_port(member)).await;
    connection.expect("the server accepts connections")
}

/// Starts and kills a member with `--wal-dir` twice. `set_up` gets the path before that, `check` afterwards.
fn check_log_directory(subject: Subject, set_up: impl FnOnce(&Path), check: impl FnOnce(&Path)) {
    let Some(mut cluster) = Cluster::prepare(&[subject], &[]) else {
        return;
    };
    let wal_dir = cluster.folder().join("log");
    set_up(&wal_dir);
    cluster.add_flags(0, &["--wal-dir", &wal_dir.display().to_string()]);
    for revision in 2..=3 {
        cluster.launch(0);
        cluster.wait_ready(0);
        block_on(async {
            let put = connect(&cluster, 0).await.put_bytes("k", 1).await;
            assert_eq!(put, Ok(revision));
        });
        cluster.kill(0);
    }
    check(&wal_dir);
}

fn log_goes_into_the_directory_that_is_given(subject: Subject) {
    let make = |path: &Path| fs::create_dir_all(path).expect("a directory");
    let link = |path: &Path| symlink("volume", path).expect("a link");
    let check = |make: &dyn Fn(&Path)| check_log_directory(subject, make, |_| ());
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

/// Official members replace a symlink with a directory and delete existing contents.
#[test]
fn log_leaves_links_and_other_files_as_they_are() {
    let make = |log: &Path| {
        fs::create_dir_all(log.with_file_name("volume").join("lost+found")).expect("a directory");
        symlink("volume", log).expect("a link");
    };
    check_log_directory(Subject::Kvorum, make, |log| {
        assert!(log.is_symlink());
        assert!(log.join("lost+found").is_dir());
    });
}

#[test]
fn member_directories_made_beforehand_are_used() {
    for subdirectory in ["member", "member/wal"] {
        let mut cluster = Cluster::prepare(&[Subject::Kvorum], &[]).expect("Kvorum is built");
        fs::create_dir_all(cluster.data_directory(0).join(subdirectory)).expect("a directory");
        cluster.launch(0);
        cluster.wait_ready(0);
    }
}

/// Mounts a tmpfs on `subdirectory` of the data directory. Returns `None` if mount namespaces are
/// unavailable.
fn on_tmpfs(test: &str, subdirectory: &str, options: &str, flags: &[&str]) -> Option<Cluster> {
    let allowed = Command::new("unshare").args(["--mount", "true"]).status();
    if !allowed.is_ok_and(|it| it.success()) {
        skip(test, "needs a mount namespace");
        return None;
    }
    let mut cluster = Cluster::prepare(&[Subject::Kvorum], flags)?;
    let folder = cluster.data_directory(0).join(subdirectory);
    let folder = folder.display();
    let script = format!(
        "mkdir -p {folder} && mount -t tmpfs -o {options},mode=700 tmpfs {folder} && exec \"$0\" \"$@\""
    );
    cluster.wrap(0, &["unshare", "--mount", "sh", "-c", &script]);
    cluster.launch(0);
    cluster.wait_ready(0);
    Some(cluster)
}

fn inside(cluster: &Cluster, subdirectory: &str) -> PathBuf {
    let folder = cluster.data_directory(0).join(subdirectory);
    let folder = folder.strip_prefix("/").expect("an absolute path");
    PathBuf::from(format!("/proc/{}/root", cluster.pid(0))).join(folder)
}

#[test]
fn log_may_be_a_mount_point() {
    let test = "wal_directory_may_be_a_mount_point";
    let Some(cluster) = on_tmpfs(test, "member/wal", "size=100M", &[]) else {
        return;
    };
    let files = fs::read_dir(inside(&cluster, "member/wal")).expect("the WAL directory");
    assert!(files.count() > 0);
}

fn taken_bytes(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).expect("a directory");
    let taken = entries.map(|entry| {
        let path = entry.expect("an entry").path();
        let bytes = path.metadata().map_or(0, |it| it.blocks() * 512);
        bytes + if path.is_dir() { taken_bytes(&path) } else { 0 }
    });
    taken.sum()
}

/// An official member uses 62 MiB when stopped, and twice that when running.
const NEW_MEMBER_BYTES_MAX: u64 = 62 << 20;

#[test]
fn new_member_takes_little_space() {
    let mut cluster = Cluster::prepare(&[Subject::Kvorum], &[]).expect("Kvorum is built");
    cluster.launch(0);
    cluster.wait_ready(0);
    block_on(async {
        connect(&cluster, 0)
            .await
            .put_bytes("k", 1)
            .await
            .expect("put");
    });
    // Include the reserve file in the measurement.
    cluster.wait("reserve", || {
        (metric(&cluster, RESERVE) > 0.0).then_some(())
    });
    let taken = taken_bytes(&cluster.data_directory(0));
    assert!(taken <= NEW_MEMBER_BYTES_MAX, "{taken}");
}

const RESERVE: &str = "kvorum_disk_reserve_bytes";

fn metric(cluster: &Cluster, name: &str) -> f64 {
    let page = get(cluster.client_port(0), "/metrics").expect("an HTTP response");
    samples(&page.body)[name]
}

/// Number of puts and value size. All puts overwrite the same key.
const SMALL_DISK_PUTS: (usize, usize) = (3_000, 32 << 10);

/// 64 MiB is barely enough for official etcd to start.
#[test]
fn small_disk_takes_more_writes_than_it_could_hold() {
    let test = "small_disk_reclaims_space_under_sustained_writes";
    let Some(cluster) = on_tmpfs(test, "", "size=64M", &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&cluster, 0).await;
        let (puts, bytes) = SMALL_DISK_PUTS;
        for _ in 0..puts {
            let revision = loop {
                match connection.put_bytes("k", bytes).await {
                    Ok(revision) => break revision,
                    // Writes can outpace the removal of old WAL files.
                    Err(failure) => assert_eq!(failure, refused()),
                }
                wait_alarms(&connection, 0).await;
            };
            compact(&connection, revision).await;
        }
    });
}

async fn compact(connection: &Connection, revision: i64) {
    let compact = CompactionRequest {
        revision,
        physical: true,
    };
    let _: CompactionResponse = connection
        .call("etcdserverpb.KV/Compact", &compact)
        .await
        .expect("compact");
}

async fn delete_all(connection: &Connection) -> i64 {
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

async fn alarms(connection: &Connection) -> usize {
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

async fn wait_alarms(connection: &Connection, count: usize) {
    while alarms(connection).await != count {
        tokio::time::sleep(PAUSE).await;
    }
}

#[test]
fn disk_without_inodes_refuses_writes_and_comes_back() {
    let test = "inode_exhaustion_blocks_writes_until_inodes_are_freed";
    // Frequent checkpoints keep creating files.
    let flags = [
        "--experimental-kvorum-checkpoint-pause=100ms",
        "--snapshot-count=10",
    ];
    let Some(cluster) = on_tmpfs(test, "", "size=1G,nr_inodes=400", &flags) else {
        return;
    };
    let folder = inside(&cluster, "other");
    fs::create_dir(&folder).expect("a directory");
    block_on(async {
        let connection = connect(&cluster, 0).await;
        for _ in 0..100 {
            connection.put_bytes("k", 1000).await.expect("put");
        }
        let files =
            (0..).take_while(|number| fs::write(folder.join(number.to_string()), "").is_ok());
        assert!(files.count() > 100);
        wait_alarms(&connection, 1).await;
        assert_eq!(connection.put_bytes("k", 1).await, Err(refused()));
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
        assert!(cluster.logs(0, message, Duration::from_secs(60)), "{message}");

        fs::remove_dir_all(&folder).expect("the binary is installed");
        wait_alarms(&connection, 0).await;
        connection.put_bytes("k", 1).await.expect("put");
    });
}

/// 13 pages of 4 KiB, as in etcd's own tests.
const QUOTA: &str = "--quota-backend-bytes=53248";

#[test]
fn full_store_takes_writes_again_after_deletes_and_compaction() {
    let Some(cluster) = Cluster::start(&[Subject::Kvorum; 3], &[QUOTA]) else {
        return;
    };
    block_on(async {
        let members = [
            connect(&cluster, 0).await,
            connect(&cluster, 1).await,
            connect(&cluster, 2).await,
        ];
        let full = loop {
            if let Err(failure) = members[0].put_bytes("k", 4096).await {
                break failure;
            }
        };
        assert_eq!(full, refused());
        wait_alarms(&members[1], 1).await;
        let revision = delete_all(&members[1]).await;
        compact(&members[1], revision).await;
        // Neither a defragmentation nor a manual disarm is needed.
        wait_alarms(&members[2], 0).await;
        for member in &members {
            member
                .put_bytes("k", 4096)
                .await
                .expect("puts succeed after space is freed");
        }
        assert_eq!(alarms(&members[0]).await, 0);
    });
}
