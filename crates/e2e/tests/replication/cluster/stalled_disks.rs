//! Tests for a member that serves while its own disk is behind. The simulator's `stalls` drill cuts the power meanwhile.

use std::fs;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::hung_disk::HungDisk;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371};
use rustix::process::Signal;

/// Without a disk timeout the first member never steps aside, so its disk may hang for as long as a test takes.
fn start_led_by(subjects: [ServerUnderTest; 3], leader: usize) -> Option<TestCluster> {
    let mut cluster = TestCluster::new_unstarted(&subjects, &[])?;
    cluster.add_flags(0, &["--kvorum-disk-timeout=0"]);
    cluster.launch_all();
    cluster.move_leader_to(leader);
    cluster.etcdctl_ok_on(0, &["put", "k", "before"]);
    Some(cluster)
}

fn first_wal_has(cluster: &TestCluster, text: &str) -> bool {
    let files = fs::read_dir(cluster.data_directory(0).join("member/wal")).expect("a WAL");
    let mut contents = files.map(|it| fs::read(it.expect("an entry").path()).expect("a file"));
    contents.any(|bytes| String::from_utf8_lossy(&bytes).contains(text))
}

fn check_serves_ahead_of_its_disk(subjects: [ServerUnderTest; 3], leader: usize) {
    let Some(mut cluster) = start_led_by(subjects, leader) else {
        return;
    };
    let Some(disk) = HungDisk::of_process(cluster.pid(0)) else {
        return;
    };
    cluster.etcdctl_ok_on(0, &["put", "k", "during the stall"]);
    let get = ["get", "k", "--print-value-only"];
    assert_eq!(cluster.etcdctl_ok_on(0, &get), "during the stall\n");
    // The process is gone only once its tracer lets go of it.
    cluster.signal(0, Signal::KILL);
    drop(disk);
    cluster.kill(0);
    assert!(!first_wal_has(&cluster, "during the stall"));
    // The member has lost a write that it had acknowledged. Even its own copy must have that again before it answers.
    cluster.restart(0);
    let own = cluster.etcdctl_ok_on(0, &[&get[..], &["--consistency=s"]].concat());
    assert_eq!(own, "during the stall\n");
}

#[test]
fn leader_serves_ahead_of_its_disk() {
    check_serves_ahead_of_its_disk([Kvorum; 3], 0);
}

#[test]
fn follower_serves_ahead_of_its_disk() {
    check_serves_ahead_of_its_disk([Kvorum; 3], 1);
}

#[test]
fn follower_of_etcd_serves_ahead_of_its_disk() {
    check_serves_ahead_of_its_disk([Kvorum, Official371, Official371], 1);
}

/// Guards against a stop that finishes only the write that is under way, and drops the group behind it.
#[test]
fn clean_stop_saves_all_that_the_member_has_acknowledged() {
    let Some(mut cluster) = start_led_by([Kvorum; 3], 1) else {
        return;
    };
    let Some(_disk) = HungDisk::slowed(cluster.pid(0), 1_000) else {
        return;
    };
    for value in ["first of the stall", "last of the stall"] {
        cluster.etcdctl_ok_on(0, &["put", "k", value]);
    }
    cluster.terminate(0);
    assert!(first_wal_has(&cluster, "last of the stall"));
}
