//! Members whose disk fills up. The simulator's `shortages` drill checks the deadlines.

use std::process::Command;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_e2e::http;
use kvorum_e2e::hung_disk::HungDisk;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371};
use kvorum_e2e::peers::record_skip;
use kvorum_e2e::small_disk::SmallDisk;

/// A quarter is kept free, and an eighth is the reserve.
const DISK_BYTES: u64 = 320 << 20;
/// Less than a member wants for heavy writes.
const LEFT_BYTES: u64 = 60 << 20;
/// With the reserve, too little even for light writes, and more than a delete needs.
const LOW_BYTES: u64 = 12 << 20;
const TIMEOUT: Duration = Duration::from_secs(60);
const ASIDE: &str = "refusing client requests until the disk has space again";
const BACK: &str = "serving client requests again";
const NO_SPACE: &str = "database space exceeded";

/// Gives the first `small` members a small disk.
fn start(subjects: &[ServerUnderTest], small: usize) -> Option<(TestCluster, Vec<SmallDisk>)> {
    let mut cluster = TestCluster::new_unstarted(subjects, &[])?;
    let mount = |index| SmallDisk::mount_for_member(&mut cluster, index, DISK_BYTES, "full_disks");
    let disks = (0..small).map(mount).collect::<Option<_>>()?;
    cluster.launch_all();
    cluster.put("first", "v");
    Some((cluster, disks))
}

fn fill(disk: &SmallDisk) {
    disk.add_ballast(disk.free_bytes() - LOW_BYTES);
}

fn wait_for_log(cluster: &TestCluster, member: usize, text: &str) {
    assert!(cluster.wait_for_log_line(member, text, TIMEOUT), "{text}");
}

fn wait_for_put(cluster: &TestCluster, member: usize, error: Option<&str>) {
    cluster.poll_until(error.unwrap_or("a put"), || {
        let put = cluster.etcdctl_on(member, &["put", "k", "v", "--command-timeout=2s"]);
        let is_expected = error.map_or(put.code == Some(0), |it| put.stderr.contains(it));
        is_expected.then_some(())
    });
}

fn alarms(cluster: &TestCluster, member: usize) -> String {
    cluster.etcdctl_ok_on(member, &["alarm", "list"])
}

#[test]
fn full_leader_steps_aside_and_returns_when_it_is_needed() {
    check_full_leader([Kvorum; 3]);
}

#[test]
fn full_leader_steps_aside_among_etcd_members() {
    check_full_leader([Kvorum, Official371, Official371]);
}

fn check_full_leader(subjects: [ServerUnderTest; 3]) {
    let Some((mut cluster, disks)) = start(&subjects, 1) else {
        return;
    };
    cluster.move_leader_to(0);
    fill(&disks[0]);
    wait_for_log(&cluster, 0, ASIDE);
    cluster.etcdctl_ok_on(1, &["put", "meanwhile", "v"]);

    // Without the third member, a delete needs the full one.
    cluster.kill(2);
    cluster.poll_until("a delete", || {
        let deleted = cluster.etcdctl_on(1, &["del", "first", "--command-timeout=3s"]);
        (deleted.code == Some(0)).then_some(())
    });
    wait_for_put(&cluster, 0, Some(NO_SPACE));
    assert_eq!(alarms(&cluster, 1), "");
    if subjects[1] == Kvorum {
        wait_for_put(&cluster, 1, Some(NO_SPACE));
        let health = http::get(cluster.client_port(1), "/health").expect("a response");
        assert_eq!(health.status, 503, "{}", health.body);
    }

    cluster.launch(2);
    cluster.poll_until("the member to step aside again", || {
        let lines = cluster.log_lines(0);
        (lines.iter().filter(|it| it.contains(ASIDE)).count() >= 2).then_some(())
    });
    wait_for_put(&cluster, 1, None);
    disks[0].remove_ballast();
    wait_for_put(&cluster, 0, None);
    cluster.wait_for_equal_hashes();
}

#[test]
fn members_that_are_full_together_stop_writes_until_a_quorum_has_room() {
    let Some((mut cluster, disks)) = start(&[Kvorum; 3], 2) else {
        return;
    };
    disks.iter().for_each(fill);
    cluster.poll_until("an alarm", || {
        alarms(&cluster, 2).contains("NOSPACE").then_some(())
    });
    wait_for_put(&cluster, 2, Some(NO_SPACE));
    assert_eq!(cluster.etcdctl_ok_on(2, &["del", "first"]), "1\n");

    // Whichever has raised the alarm, it ends without a command.
    disks[1].remove_ballast();
    cluster.kill(0);
    wait_for_put(&cluster, 2, None);
    assert_eq!(alarms(&cluster, 2), "");
}

#[test]
fn full_members_raise_no_alarm_under_an_etcd_leader() {
    let Some((cluster, disks)) = start(&[Kvorum, Kvorum, Official371], 2) else {
        return;
    };
    cluster.move_leader_to(2);
    disks.iter().for_each(fill);
    for member in [0, 1] {
        wait_for_put(&cluster, member, Some(NO_SPACE));
    }
    assert_eq!(cluster.etcdctl_ok_on(2, &["del", "first"]), "1\n");
    disks[1].remove_ballast();
    wait_for_put(&cluster, 1, None);
    assert_eq!(alarms(&cluster, 2), "");
    assert!(!cluster.log_lines(2).concat().contains("alarm raised"));
}

/// Guards against a cluster that stops while it has tens of megabytes, which would last a quiet one for a long time.
#[test]
fn short_disks_take_light_writes_and_stop_heavy_ones() {
    let Some((cluster, disks)) = start(&[Kvorum; 3], 3) else {
        return;
    };
    for (member, disk) in disks.iter().enumerate() {
        disk.add_ballast(disk.free_bytes() - LEFT_BYTES);
        wait_for_log(&cluster, member, "the disk is almost full");
    }
    for member in (0..3).cycle().take(30) {
        cluster.etcdctl_ok_on(member, &["put", "k", "v"]);
    }
    assert!(put_megabytes(&cluster, 0, "k", 100).is_err());
    assert!(disks.iter().all(|it| it.free_bytes() > 8 << 20));
    assert_eq!(cluster.etcdctl_ok_on(0, &["del", "first"]), "1\n");
}

#[test]
fn member_that_the_store_has_outgrown_returns_once_it_has_shrunk() {
    let Some((cluster, disks)) = start(&[Kvorum; 3], 1) else {
        return;
    };
    cluster.move_leader_to(1);
    let revision = block_on(async {
        let open = RawGrpcConnection::open(cluster.client_port(1)).await;
        let connection = open.expect("the server accepts connections");
        disks[0].add_ballast(disks[0].free_bytes() - 2 * LEFT_BYTES);
        // More than the disk has left. Not one put may fail.
        for number in 0..130 {
            let key = format!("/{number}");
            let put = connection.put_value_of_size(&key, 1 << 20).await;
            put.expect("two members have room");
        }
        cluster.etcdctl_ok_on(1, &["del", "--prefix", "/"]);
        let put = connection.put_value_of_size("last", 1).await;
        put.expect("two members have room");
        cluster.endpoint_status(1).expect("a status").revision
    });
    wait_for_log(&cluster, 0, ASIDE);
    cluster.etcdctl_ok_on(1, &["compaction", &revision.to_string()]);
    wait_for_log(&cluster, 0, "received and saved database snapshot");
    wait_for_log(&cluster, 0, BACK);
    wait_for_put(&cluster, 0, None);
    cluster.wait_for_equal_hashes();
}

/// Each merge needs a checkpoint, and each checkpoint a new entry, which no client provides here.
#[test]
fn full_member_frees_merged_segments_without_client_writes() {
    let Some((cluster, disks)) = start(&[Kvorum; 3], 1) else {
        return;
    };
    cluster.move_leader_to(1);
    block_on(async {
        let open = RawGrpcConnection::open(cluster.client_port(0)).await;
        let connection = open.expect("the server accepts connections");
        for number in 0..64 {
            let key = format!("/{}/{number}", number % 2);
            let put = connection.put_value_of_size(&key, 1 << 20).await;
            put.expect("the disk has room");
        }
    });
    let stored_bytes = || -> u64 {
        let files = std::fs::read_dir(disks[0].data_directory().join("member/state"));
        let files = files.expect("the member has a state").flatten();
        files.flat_map(|it| it.metadata()).map(|it| it.len()).sum()
    };
    // The member's own cleanup makes some room, which must not bring it back.
    let keep_low = || disks[0].add_ballast(disks[0].free_bytes().saturating_sub(4 * LOW_BYTES) + 1);
    cluster.poll_until("the member to step aside", || {
        keep_low();
        cluster.log_lines(0).concat().contains(ASIDE).then_some(())
    });
    assert!(stored_bytes() > 48 << 20);
    cluster.etcdctl_ok_on(1, &["del", "--prefix", "/0/"]);
    let revision = cluster.endpoint_status(1).expect("a status").revision;
    cluster.etcdctl_ok_on(1, &["compaction", &revision.to_string()]);
    cluster.poll_until("the merges", || (stored_bytes() < 36 << 20).then_some(()));
}

#[test]
fn full_learner_stops_nobody() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum], &[]) else {
        return;
    };
    let learner = cluster.add_member(Kvorum, true).expect("it is installed");
    let Some(disk) = SmallDisk::mount_for_member(&mut cluster, learner, DISK_BYTES, "full_disks")
    else {
        return;
    };
    cluster.launch(learner);
    cluster.wait_ready(learner);
    let promotion = ["member", "promote", &cluster.member_id_hex(learner)];
    fill(&disk);
    wait_for_log(&cluster, learner, ASIDE);
    cluster.etcdctl_ok_on(0, &["put", "k", "v"]);
    assert_eq!(alarms(&cluster, 0), "");
    // As a voter, it would be needed for every write.
    cluster.poll_until("the leader to know", || {
        let report = cluster.kvorum_etcdctl_on(0, &["doctor"]).stdout;
        report
            .contains("[full-disk]")
            .then(|| assert!(!report.contains("promote"), "{report}"))
    });
    let refusal = cluster.etcdctl_on(0, &promotion);
    assert!(
        refusal.stderr.contains("in sync with leader"),
        "{refusal:?}"
    );
    disk.remove_ballast();
    wait_for_log(&cluster, learner, BACK);
}

/// Guards against a member that has left the log, and then takes not even a small snapshot.
#[test]
fn member_with_a_low_disk_stands_in_for_one_that_stops() {
    let Some((mut cluster, disks)) = start(&[Kvorum; 3], 1) else {
        return;
    };
    cluster.move_leader_to(1);
    disks[0].add_ballast(disks[0].free_bytes() - (4 << 20));
    wait_for_log(&cluster, 0, ASIDE);
    // The store stays small, but the log that the member misses is larger than all its free space.
    for _ in 0..15 {
        put_megabytes(&cluster, 1, "k", 4).expect("two members have room");
        compact(&cluster, 1);
    }
    cluster.terminate(2);
    cluster.poll_until("a linearizable read", || {
        let read = cluster.etcdctl_on(1, &["get", "first", "--command-timeout=2s"]);
        (read.code == Some(0)).then_some(())
    });
    assert!(disks[0].free_bytes() > 8 << 20);
}

/// Guards against a member that leaves the log at the first entry, although its WAL has zeros to write over.
#[test]
fn member_without_any_space_stands_in_after_light_writes() {
    let Some((mut cluster, disks)) = start(&[Kvorum; 3], 1) else {
        return;
    };
    cluster.move_leader_to(1);
    cluster.poll_until("the member to step aside", || {
        disks[0].fill();
        cluster.log_lines(0).concat().contains(ASIDE).then_some(())
    });
    disks[0].fill();
    for _ in 0..5 {
        cluster.etcdctl_ok_on(1, &["put", "k", "v"]);
    }
    wait_for_delete_without(&mut cluster, 2);
}

#[test]
fn member_that_has_left_the_log_stands_in_for_a_hung_leader() {
    check_stand_in_for_hung_disk([Kvorum; 3], 2);
}

#[test]
fn member_that_has_left_the_log_stands_in_for_a_hung_follower_of_etcd() {
    check_stand_in_for_hung_disk([Kvorum, Official371, Kvorum], 1);
}

/// Guards against a hung member that keeps the leader in office, so that the full one never learns that it is needed.
fn check_stand_in_for_hung_disk(subjects: [ServerUnderTest; 3], leader: usize) {
    let Some((cluster, disks)) = start(&subjects, 1) else {
        return;
    };
    cluster.move_leader_to(leader);
    fill(&disks[0]);
    wait_for_log(&cluster, 0, ASIDE);
    cluster.poll_until("the member to leave the log", || {
        put_megabytes(&cluster, 1, "k", 1).expect("two members have room");
        let metrics = http::get(cluster.client_port(0), "/metrics").ok()?;
        metrics.body.contains("left-log").then_some(())
    });
    let Some(_hung) = HungDisk::of_process(cluster.pid(2)) else {
        return;
    };
    wait_for_delete(&cluster, 1);
}

/// Guards against an exit on a full disk. etcd members hold no writes for a full peer.
#[test]
fn needed_member_does_not_fill_its_disk_beside_etcd() {
    for leader in [0, 1] {
        let Some((mut cluster, disks)) = start(&[Kvorum, Official371, Official371], 1) else {
            return;
        };
        cluster.move_leader_to(leader);
        cluster.kill(2);
        fill(&disks[0]);
        wait_for_put(&cluster, 0, Some(NO_SPACE));
        put_megabytes(&cluster, 1, "k", 100).expect_err("they do not fit");
        assert!(disks[0].free_bytes() > 2 << 20, "leader {leader}");
        disks[0].remove_ballast();
        wait_for_put(&cluster, 0, None);
    }
}

/// The writes exceed its WAL file. The next leader has kept no log for it, and a snapshot would need files.
#[test]
fn member_without_inodes_stands_in_after_heavy_writes() {
    let Some((mut cluster, disks)) = start(&[Kvorum; 3], 1) else {
        return;
    };
    cluster.move_leader_to(1);
    disks[0].use_up_inodes(0);
    put_megabytes(&cluster, 1, "k", 12).expect("two members have room");
    wait_for_log(&cluster, 0, ASIDE);
    put_megabytes(&cluster, 1, "k", 36).expect("two members have room");
    compact(&cluster, 1);
    wait_for_delete_without(&mut cluster, 1);
}

/// Stops the second or the third member, and deletes through the other one.
fn wait_for_delete_without(cluster: &mut TestCluster, stopped: usize) {
    cluster.terminate(stopped);
    wait_for_delete(cluster, 3 - stopped);
}

fn wait_for_delete(cluster: &TestCluster, member: usize) {
    cluster.poll_until("a delete", || {
        let delete = cluster.etcdctl_on(member, &["del", "first", "--command-timeout=2s"]);
        (delete.code == Some(0)).then_some(())
    });
}

/// Guards against a reserve that takes the quota, and against a refused reserve that counts as a full disk.
#[test]
fn quota_that_the_free_space_does_not_show_counts_as_a_small_disk() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum], &[]) else {
        return;
    };
    let Some(disk) = SmallDisk::mount_for_member(&mut cluster, 0, DISK_BYTES, "full_disks") else {
        return;
    };
    let knows_btrfs =
        std::fs::read_to_string("/proc/filesystems").is_ok_and(|it| it.contains("btrfs"));
    if !knows_btrfs || Command::new("btrfs").arg("version").output().is_err() {
        return record_skip(
            "btrfs",
            "a hidden quota needs btrfs in the kernel, and btrfs-progs",
        );
    }
    let (image, data) = (cluster.folder().join("btrfs"), cluster.data_directory(0));
    let (image, data) = (image.display(), data.display());
    disk.change_mounts(&format!(
        "truncate -s 8G {image}; mkfs.btrfs -qK {image}; mount -o loop {image} {data}; chmod 700 {data}; \
         btrfs quota enable {data}; btrfs qgroup limit 200M {data}"
    ));
    cluster.launch_all();
    let refusal = put_megabytes(&cluster, 0, "/", 200).expect_err("the quota is smaller");
    assert!(format!("{refusal:?}").contains(NO_SPACE), "{refusal:?}");
    cluster.etcdctl_ok(&["del", "--prefix", "/"]);
    compact(&cluster, 0);
    wait_for_put(&cluster, 0, None);
}

fn put_megabytes(
    cluster: &TestCluster,
    member: usize,
    key: &str,
    count: usize,
) -> Result<(), RawGrpcError> {
    block_on(async {
        let open = RawGrpcConnection::open(cluster.client_port(member)).await;
        let connection = open.expect("the server accepts connections");
        for _ in 0..count {
            connection.put_value_of_size(key, 1 << 20).await?;
        }
        Ok(())
    })
}

fn compact(cluster: &TestCluster, member: usize) {
    let revision = cluster.endpoint_status(member).expect("a status").revision;
    cluster.etcdctl_ok_on(member, &["compaction", "--physical", &revision.to_string()]);
}
