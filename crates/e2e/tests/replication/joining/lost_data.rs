//! Which data directories `--kvorum-replace-lost` gives up, and which it leaves to an operator.

use std::fs;
use std::process::Command;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::peers::third_party_file;
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::warnings::{self, causes};

use super::{
    REPLACE_LOST, TIMEOUT, expect_exit, expect_line, expect_voters, relaunch_empty,
    supervise_until_joined,
};
use crate::lost_disks::{copy_directory, restore_data_directory, save_snapshot};

#[test]
fn member_wiped_during_total_outage_replaces_itself() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum; 3], &[REPLACE_LOST]) else {
        return;
    };
    // The second time, the ID that follows from the flags has been removed.
    for round in ["first", "second"] {
        cluster.put(round, "value");
        let (before, old_id) = (cluster.wait_for_equal_hashes(), cluster.member_id_hex(2));
        // A clean stop saves the commit index, so the survivors know the member as started.
        cluster.terminate(0);
        cluster.terminate(1);
        relaunch_empty(&mut cluster, 2);
        expect_line(&cluster, 2, "serving peer traffic");
        cluster.launch(0);
        cluster.launch(1);
        supervise_until_joined(&mut cluster, 2);
        assert!(!expect_voters(&cluster, 3).contains(&old_id));
        assert_eq!(cluster.wait_for_equal_hashes(), before);
    }
}

/// `clientv3` ends a watch if the stream, or the login before it, gets a learner's usual refusal.
#[test]
fn member_that_replaces_itself_ends_no_watch() {
    let Some(mut cluster) = TestCluster::start(&[Kvorum; 3], &[REPLACE_LOST]) else {
        return;
    };
    let etcdctl = third_party_file("etcd-3.7.1", "etcdctl").expect("the cluster uses it too");
    // With a password, it tries to log in even while authentication is off.
    let watches = ["--user=", "--user=root:secret"].map(|user| {
        let mut command = Command::new(&etcdctl);
        command.env_clear().args([
            user,
            "--dial-timeout=60s",
            "--endpoints",
            &cluster.endpoint(2),
        ]);
        BackgroundProcess::spawn(command.args(["watch", "key", "--rev=1"]))
    });
    let put_and_see = |cluster: &TestCluster, value| {
        cluster.put("key", value);
        for watch in &watches {
            assert!(watch.wait_for_output_line(value, 0, TIMEOUT).is_some());
        }
    };
    put_and_see(&cluster, "old-disk");
    // Both peers must know that the member has started before it is wiped.
    cluster.wait_for_equal_hashes();
    relaunch_empty(&mut cluster, 2);
    put_and_see(&cluster, "new-disk");
}

#[test]
fn outdated_disk_is_replaced_and_cannot_return() {
    warnings::allow(causes::OPEN_DIRECTORY);
    warnings::allow(causes::OTHER_CLUSTER);
    let Some(mut cluster) = TestCluster::start(&[Kvorum; 3], &[REPLACE_LOST]) else {
        return;
    };
    let copy = cluster.folder().join("copy");
    let launch_from_copy = |cluster: &mut TestCluster| {
        cluster.kill(2);
        cluster.wipe_data(2);
        copy_directory(&copy, &cluster.data_directory(2));
        cluster.launch(2);
    };
    cluster.kill(2);
    copy_directory(&cluster.data_directory(2), &copy);
    cluster.restart(2);
    // Only the same leader remembers the member's progress, so retry if an election intervenes.
    let is_detected = (0..10).any(|_| {
        cluster.move_leader_to(0);
        cluster.put("key", "value");
        cluster.wait_for_equal_hashes();
        launch_from_copy(&mut cluster);
        !cluster.wait_for_log_line(2, "ready to serve client requests", TIMEOUT)
    });
    assert!(is_detected);
    supervise_until_joined(&mut cluster, 2);
    cluster.wait_for_equal_hashes();
    let members = expect_voters(&cluster, 3);

    launch_from_copy(&mut cluster);
    expect_exit(&mut cluster, 2, 0, "permanently removed");
    assert_eq!(expect_voters(&cluster, 3), members);
}

#[test]
fn restored_rebuilt_and_removed_members_are_not_replaced() {
    let tool = third_party_file("etcd-3.7.1", "etcdutl");
    let Some((tool, mut cluster)) = tool.zip(TestCluster::start(&[Kvorum; 3], &[REPLACE_LOST]))
    else {
        return;
    };
    cluster.put("key", "value");
    cluster.wait_for_equal_hashes();
    let (members, id) = (expect_voters(&cluster, 3), cluster.member_id_hex(2));
    cluster.kill(2);
    restore_data_directory(&cluster, 2, &tool, &save_snapshot(&cluster), &[]);
    cluster.launch(2);
    expect_exit(&mut cluster, 2, 1, "already been bootstrapped");
    assert!(!cluster.data_directory(2).join("member/admission").exists());

    cluster.add_flags(2, &["--initial-cluster-token=rebuilt"]);
    relaunch_empty(&mut cluster, 2);
    expect_line(&cluster, 2, "serving peer traffic");
    cluster.kill(2);
    fs::remove_dir_all(cluster.data_directory(2).join("member/wal")).expect("a WAL");
    cluster.launch(2);
    expect_exit(&mut cluster, 2, 1, "another --initial-cluster-token");
    assert_eq!(expect_voters(&cluster, 3), members);

    cluster.change_membership(&["member", "remove", &id]);
    cluster.add_flags(2, &["--initial-cluster-token=etcd-cluster"]);
    // Both survivors have applied the removal once they have applied a later write.
    cluster.put("later", "value");
    cluster.wait_for_equal_hashes();
    relaunch_empty(&mut cluster, 2);
    expect_exit(&mut cluster, 2, 1, "permanently removed");
    cluster.launch(2);
    expect_exit(&mut cluster, 2, 0, "permanently removed");
    expect_voters(&cluster, 2);
}
