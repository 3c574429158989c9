//! A new member whose disk has too little free space for the leader's snapshot.

use std::time::Duration;

use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::grpc::{Connection, block_on};
use kvorum_e2e::peers::Subject;
use kvorum_e2e::small_disk::SmallDisk;
use tokio::task::JoinSet;

/// Size of the new member's disk. A quarter is kept free, and an eighth is the reserve.
const DISK_BYTES: u64 = 256 << 20;
/// The snapshot fits only after this filler file is removed.
const BALLAST_BYTES: u64 = 100 << 20;
/// Number of values in the snapshot.
const PUTS: usize = 1_300;
const VALUE_BYTES: usize = 64 << 10;
/// Timeout for a log line to appear.
const LIMIT: Duration = Duration::from_secs(120);

fn fill(cluster: &Cluster) {
    block_on(async {
        let open = Connection::open(cluster.client_port(0)).await;
        let connection = open.expect("the server accepts connections");
        let mut puts = JoinSet::new();
        for number in 0..PUTS {
            let connection = connection.clone();
            puts.spawn(async move {
                let key = format!("key{number}");
                connection.put_bytes(&key, VALUE_BYTES).await
            });
            if puts.len() > 50 {
                let put = puts.join_next().await.expect("a pending put");
                put.expect("the task does not panic").expect("acknowledged");
            }
        }
        while let Some(put) = puts.join_next().await {
            put.expect("the task does not panic").expect("acknowledged");
        }
    });
}

/// The transfer must not fill the disk or raise NOSPACE, which would block writes in the whole cluster.
#[test]
fn a_state_that_does_not_fit_is_refused_until_there_is_room() {
    let flags = ["--snapshot-count=20", "--snapshot-catchup-entries=5"];
    let Some(mut cluster) = Cluster::start(&[Subject::Kvorum], &flags) else {
        return;
    };
    fill(&cluster);
    let member = cluster
        .add(Subject::Kvorum, true)
        .expect("the binary is installed");
    let test = "snapshot_is_rejected_until_disk_space_is_freed";
    let Some(disk) = SmallDisk::give(&mut cluster, member, DISK_BYTES, test) else {
        return;
    };
    disk.add_ballast(BALLAST_BYTES);
    let log = cluster.folder().join("log").display().to_string();
    cluster.add_flags(member, &["--wal-dir", &log]);
    cluster.launch(member);
    assert!(cluster.logs(member, "not enough disk space for the snapshot", LIMIT));
    assert!(cluster.logs(0, "not enough disk space for the snapshot", LIMIT));
    cluster.put("meanwhile", "v");
    assert_eq!(cluster.must_on(0, &["alarm", "list"]), "");
    assert!(cluster.is_running(member));
    disk.remove_ballast();
    // The sender retries automatically.
    cluster.wait_ready(member);
    let count = ["get", "key", "--prefix", "--count-only", "--consistency=s"];
    let count = cluster.must_on(member, &[&count[..], &["--write-out=fields"]].concat());
    assert!(count.contains(&format!("\"Count\" : {PUTS}")), "{count}");
    assert_eq!(cluster.must_on(0, &["alarm", "list"]), "");
}
