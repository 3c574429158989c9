//! If the WAL disk works but the state disk is frozen, apply falls behind. Writes must be rejected before the
//! backlog grows too large.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::small_disk::SmallDisk;
use kvorum_proto::etcdserverpb::{RangeRequest, RangeResponse};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The disk image is sparse, so its size costs nothing.
const DISK_BYTES: u64 = 1 << 30;
/// Enough large puts to exceed what Kvorum applies without writing segments: five runs of 8 MiB.
const LARGE_PUTS: usize = 800;
const LARGE_BYTES: usize = 64 << 10;
/// Small puts are sent at 1,000 per second until one is rejected, which takes 5,000 committed but unapplied entries.
const SMALL_PUTS_PER_INTERVAL: usize = 20;
const SMALL_PUTS_MAX: usize = 100_000;
const PUT_INTERVAL: Duration = Duration::from_millis(20);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);

on_each_server!(writes_are_rejected_while_apply_lags);

/// Blocks writes to a file system until dropped.
struct FrozenFileSystem(PathBuf);

impl FrozenFileSystem {
    fn new(directory: &Path) -> Self {
        assert!(fsfreeze("--freeze", directory), "fsfreeze failed");
        Self(directory.to_owned())
    }
}

impl Drop for FrozenFileSystem {
    fn drop(&mut self) {
        // Writers are in uninterruptible sleep until the file system is unfrozen.
        fsfreeze("--unfreeze", &self.0);
    }
}

fn fsfreeze(option: &str, directory: &Path) -> bool {
    let status = Command::new("fsfreeze").arg(option).arg(directory).status();
    status.is_ok_and(|status| status.success())
}

/// The WAL stays on the normal disk. Records a skip and returns `None` if no file system can be mounted.
fn start_with_separate_state_disk(subject: ServerUnderTest) -> Option<(TestCluster, SmallDisk)> {
    let mut cluster = TestCluster::new_unstarted(&[subject], &[])?;
    let test = "writes_are_rejected_while_apply_lags";
    let disk = SmallDisk::mount_for_member(&mut cluster, 0, DISK_BYTES, test)?;
    let log = cluster.folder().join("log").display().to_string();
    cluster.add_flags(0, &["--wal-dir", &log]);
    cluster.launch(0);
    cluster.wait_ready(0);
    Some((cluster, disk))
}

async fn put(connection: RawGrpcConnection, key: usize, bytes: usize) -> Result<(), RawGrpcError> {
    let key = format!("key-{key:05}");
    connection.put_value_of_size(&key, bytes).await.map(drop)
}

async fn count_keys(
    connection: &RawGrpcConnection,
    serializable: bool,
) -> Result<usize, RawGrpcError> {
    let request = RangeRequest {
        key: "key-".into(),
        range_end: "key.".into(),
        count_only: true,
        serializable,
        ..RangeRequest::default()
    };
    let range = connection.call::<RangeResponse>("etcdserverpb.KV/Range", &request);
    Ok(range.await?.count as usize)
}

fn writes_are_rejected_while_apply_lags(subject: ServerUnderTest) {
    let Some((cluster, disk)) = start_with_separate_state_disk(subject) else {
        return;
    };
    // gRPC code 2 is Unknown, and 14 is Unavailable.
    let failure = |code, message: &str| RawGrpcError::Status {
        code,
        message: message.into(),
    };
    let refused = failure(2, "etcdserver: too many requests");
    let timed_out = failure(14, "etcdserver: request timed out");
    block_on(async {
        let open = RawGrpcConnection::open(cluster.client_port(0)).await;
        let connection = open.expect("the server accepts connections");
        let frozen = FrozenFileSystem::new(disk.data_directory());

        let (mut puts, rejection) = (JoinSet::new(), Arc::new(Notify::new()));
        let mut key = 0;
        let mut start = |bytes| {
            let (connection, rejection) = (connection.clone(), Arc::clone(&rejection));
            let refused = refused.clone();
            key += 1;
            puts.spawn(async move {
                let result = put(connection, key, bytes).await;
                if result == Err(refused) {
                    rejection.notify_one();
                }
                result
            });
        };
        (0..LARGE_PUTS).for_each(|_| start(LARGE_BYTES));
        // Small puts can overtake the large ones and be applied, so no fixed number of them is sure to form a backlog.
        let mut small_puts = 0;
        while timeout(PUT_INTERVAL, rejection.notified()).await.is_err() {
            (0..SMALL_PUTS_PER_INTERVAL).for_each(|_| start(1));
            small_puts += SMALL_PUTS_PER_INTERVAL;
            assert!(small_puts < SMALL_PUTS_MAX, "no put was rejected");
        }
        // Test reads only on Kvorum: official etcd's reads block on its frozen database.
        if subject == ServerUnderTest::Kvorum {
            let read = count_keys(&connection, true).await;
            assert!(read.is_ok(), "serializable read failed: {read:?}");
        }
        drop(frozen);

        let mut acknowledged = 0;
        while let Some(result) = puts.join_next().await {
            match result.expect("the task does not panic") {
                Ok(()) => acknowledged += 1,
                Err(failure) => assert!([&refused, &timed_out].contains(&&failure), "{failure}"),
            }
        }
        // Timed-out puts may still be waiting to be applied.
        let started = Instant::now();
        while let Err(failure) = put(connection.clone(), 0, 1).await {
            let behind = [&refused, &timed_out].contains(&&failure);
            assert!(behind && started.elapsed() < CATCH_UP_TIMEOUT, "{failure}");
            sleep(PUT_INTERVAL).await;
        }
        let kept = count_keys(&connection, false)
            .await
            .expect("the read succeeds");
        assert!(kept >= acknowledged, "{kept} of {acknowledged}");
    });
}
