//! Tests a member whose disk has too little free space for the leader's snapshot.

use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::http;
use kvorum_e2e::machine_time::StallTolerantStopwatch;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::small_disk::SmallDisk;
use kvorum_e2e::warnings;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use tokio::task::JoinSet;

/// Size of the new member's disk. A snapshot must leave an eighth free, and the reserve takes as much.
const DISK_BYTES: u64 = 256 << 20;
/// The snapshot fits only after this filler file is removed.
const BALLAST_BYTES: u64 = 125 << 20;
/// Number of values in the snapshot.
const PUTS: usize = 1_300;
const VALUE_BYTES: usize = 64 << 10;
/// Timeout for a log line to appear.
const TIMEOUT: Duration = Duration::from_secs(120);

fn write_large_values(cluster: &TestCluster) {
    block_on(async {
        let open = RawGrpcConnection::open(cluster.client_port(0)).await;
        let connection = open.expect("the server accepts connections");
        let mut puts = JoinSet::new();
        for number in 0..PUTS {
            let connection = connection.clone();
            puts.spawn(async move {
                let key = format!("key{number}");
                connection.put_value_of_size(&key, VALUE_BYTES).await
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

/// Adds a learner to a single member, and waits until it has refused the snapshot.
fn add_full_learner(test: &str) -> Option<(TestCluster, usize, SmallDisk)> {
    let flags = ["--snapshot-count=20", "--snapshot-catchup-entries=5"];
    let mut cluster = TestCluster::start(&[ServerUnderTest::Kvorum], &flags)?;
    write_large_values(&cluster);
    let member = cluster
        .add_member(ServerUnderTest::Kvorum, true)
        .expect("the binary is installed");
    let disk = SmallDisk::mount_for_member(&mut cluster, member, DISK_BYTES, test)?;
    disk.add_ballast(BALLAST_BYTES);
    let log = cluster.folder().join("log").display().to_string();
    cluster.add_flags(member, &["--wal-dir", &log]);
    cluster.launch(member);
    assert!(cluster.wait_for_log_line(member, "not enough disk space for the snapshot", TIMEOUT));
    assert!(cluster.wait_for_log_line(0, "not enough disk space for the snapshot", TIMEOUT));
    Some((cluster, member, disk))
}

/// Guards against a `cut-link` finding that stays until the streams reconnect.
#[test]
fn failed_snapshot_leaves_a_connected_peer_active() {
    // Any task of the leader may complain of the limit below.
    warnings::allow(&["*"]);
    let test = "failed_snapshot_leaves_a_connected_peer_active";
    let Some((cluster, _, _disk)) = add_full_learner(test) else {
        return;
    };
    // This fails new transfers, and spares the open streams.
    let limit = Rlimit {
        current: Some(8),
        ..getrlimit(Resource::Nofile)
    };
    let leader = Pid::from_raw(cluster.pid(0) as i32);
    prlimit(leader, Resource::Nofile, limit).expect("a limit can be lowered");
    let count = |text| {
        let lines = cluster.log_lines(0).into_iter();
        lines
            .filter(|it| it.contains(text) && it.contains("snapshot") && it.contains("open files"))
            .count()
    };
    cluster.poll_until("two failed transfers", || {
        (count("failed to send database") >= 2).then_some(())
    });
    assert_eq!(count("peer became inactive"), 0);
}

/// The snapshot transfer must not fill the disk or raise NOSPACE, which would block writes in the whole
/// cluster.
#[test]
fn snapshot_is_rejected_until_disk_space_is_freed() {
    let test = "snapshot_is_rejected_until_disk_space_is_freed";
    let Some((cluster, member, disk)) = add_full_learner(test) else {
        return;
    };
    cluster.put("meanwhile", "v");
    assert_eq!(cluster.etcdctl_ok_on(0, &["alarm", "list"]), "");
    assert!(cluster.is_running(member));
    assert!(cluster.wait_for_log_line(member, "MB more are needed)", TIMEOUT));
    // That is the state in which it answers no heartbeats, so that the leader pauses.
    cluster.poll_until("the member to leave the log", || {
        let page = http::get(cluster.client_port(member), "/metrics").ok()?;
        page.body.contains(r#"space="left-log""#).then_some(())
    });
    disk.remove_ballast();
    // The leader retries sending the snapshot automatically.
    cluster.wait_ready(member);
    let count = ["get", "key", "--prefix", "--count-only", "--consistency=s"];
    let count = cluster.etcdctl_ok_on(member, &[&count[..], &["--write-out=fields"]].concat());
    assert!(count.contains(&format!("\"Count\" : {PUTS}")), "{count}");
    assert_eq!(cluster.etcdctl_ok_on(0, &["alarm", "list"]), "");
}

#[test]
fn quorum_that_waits_for_a_snapshot_names_the_full_disk_and_returns_with_its_inodes() {
    let flags = [
        "--snapshot-count=5",
        "--snapshot-catchup-entries=1",
        "--bcrypt-cost=4",
    ];
    let Some(mut cluster) = TestCluster::new_unstarted(&[ServerUnderTest::Kvorum; 3], &flags)
    else {
        return;
    };
    let test = "quorum_that_waits_for_a_snapshot_names_the_full_disk_and_returns_with_its_inodes";
    let Some(disk) = SmallDisk::mount_with_options(&mut cluster, 2, DISK_BYTES, &["-N400"], test)
    else {
        return;
    };
    cluster.launch_all();
    cluster.move_leader_to(0);
    cluster.etcdctl_ok(&["user", "add", "root:pass"]);
    cluster.etcdctl_ok(&["auth", "enable"]);
    let root = "--user=root:pass";
    cluster.kill(2);
    for _ in 0..20 {
        cluster.etcdctl_ok_on(0, &[root, "put", "k", "v"]);
    }
    cluster.kill(1);
    cluster.terminate(0);
    cluster.launch(2);
    assert!(cluster.wait_for_log_line(2, "now serving", TIMEOUT));
    cluster.poll_until("the reserve", || {
        let page = http::get(cluster.client_port(2), "/metrics").ok()?;
        (http::parse_metric_samples(&page.body)["kvorum_disk_reserve_bytes"] > 0.0).then_some(())
    });
    disk.use_up_inodes(0);
    cluster.launch(0);

    let full_member = format!("--endpoints={}", cluster.endpoint(2));
    let report = cluster.poll_until("doctor to name both faults", || {
        let report = cluster
            .kvorum_etcdctl_on(0, &["doctor", root, &full_member, "--command-timeout=3s"])
            .stdout;
        eprintln!("{report}");
        (report.contains("[no-quorum]") && report.contains("[full-disk]")).then_some(report)
    });
    for wrong in ["firewall", "One more loss"] {
        assert!(!report.contains(wrong), "{report}");
    }

    // The longest wait follows right after a refusal.
    let count = |text| {
        cluster
            .log_lines(0)
            .iter()
            .filter(|it| it.contains(text))
            .count()
    };
    let refusals = count("No space left");
    cluster.poll_until("a refusal", || {
        (count("No space left") > refusals).then_some(())
    });
    disk.free_inodes();
    let waited = StallTolerantStopwatch::start();
    assert!(cluster.wait_for_log_line(0, "sent database snapshot", TIMEOUT));
    assert!(waited.elapsed() < Duration::from_secs(8));
    cluster.wait_ready(2);
}
