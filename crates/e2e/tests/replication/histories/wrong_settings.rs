//! Settings that describe another member or cluster than the data directory does.

use std::fs;
use std::path::Path;
use std::process::Command;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::folder::{copy_recursively, fingerprint_directory};
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::peers::{kvorum_etcdutl_binary, third_party_file};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::warnings::{self, causes};

use super::{KEY, TIMEOUT, has_data, start_with_data, wait_for_one_history};
use crate::faults::repair::run_to_exit;
use crate::joining::{
    REPLACE_LOST, expect_exit, expect_line, expect_voters, relaunch_empty, supervise_until_joined,
};
use crate::lost_disks::{restore_data_directory, save_snapshot};

fn restore_without_names(cluster: &mut TestCluster, member: usize, snapshot: &Path) {
    warnings::allow(causes::OTHER_SETTINGS);
    cluster.wipe_data(member);
    let mut command = Command::new(kvorum_etcdutl_binary());
    command.args(["snapshot", "restore"]).arg(snapshot);
    command
        .arg("--data-dir")
        .arg(cluster.data_directory(member));
    let outcome = run_to_completion(&mut command, "", TIMEOUT);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
}

#[test]
fn member_that_was_restored_alone_does_not_start_beside_another() {
    let Some(mut cluster) = start_with_data(3, &[]) else {
        return;
    };
    let snapshot = save_snapshot(&cluster);
    for member in 0..3 {
        cluster.kill(member);
        restore_without_names(&mut cluster, member, &snapshot);
    }
    let founders = format!("--initial-cluster={}", cluster.initial_cluster_flag());
    cluster.add_flags(0, &["--kvorum-check"]);
    let (code, report) = run_to_exit(&mut cluster, 0);
    assert!(
        code == Some(0) && report.contains("it is a cluster of one"),
        "{report}"
    );

    cluster.replace_flags(0, &[&founders]);
    cluster.restart(0);
    expect_line(&cluster, 0, "it is a cluster of one");
    assert!(has_data(&cluster, 0));
    for member in 1..3 {
        cluster.launch(member);
    }
    for member in 1..3 {
        expect_exit(&mut cluster, member, 1, "would make a second cluster");
    }
}

/// This is how the documentation of Kubernetes restores a kubeadm cluster.
#[test]
fn single_member_starts_after_a_restore_with_only_a_data_directory() {
    let Some(mut cluster) = start_with_data(1, &[]) else {
        return;
    };
    let (snapshot, before) = (save_snapshot(&cluster), wait_for_one_history(&cluster));
    cluster.kill(0);
    restore_without_names(&mut cluster, 0, &snapshot);
    cluster.restart(0);
    let restored = wait_for_one_history(&cluster);
    assert_ne!(restored, before);
    cluster.restart(0);
    assert!(has_data(&cluster, 0));
    assert_eq!(wait_for_one_history(&cluster), restored);
}

#[test]
fn old_wal_directory_is_not_replayed_on_a_restore() {
    let Some(official) = third_party_file("etcd-3.7.1", "etcdutl") else {
        return;
    };
    let Some(mut cluster) = start_with_data(1, &["--wal-dir=wal"]) else {
        return;
    };
    let (snapshot, wal) = (save_snapshot(&cluster), cluster.folder().join("wal"));
    let founders = format!("--initial-cluster={}", cluster.initial_cluster_flag());
    for tool in [kvorum_etcdutl_binary(), official] {
        cluster.etcdctl_ok(&["del", KEY]);
        cluster.kill(0);
        restore_data_directory(&cluster, 0, &tool, &snapshot, &[]);
        let before = fingerprint_directory(&wal);
        for flags in [&[&founders, "--kvorum-check"][..], &[&founders]] {
            cluster.replace_flags(0, flags);
            let (code, log) = run_to_exit(&mut cluster, 0);
            assert!(
                code == Some(1) && log.contains("has another history than the data"),
                "{log}"
            );
        }
        assert_eq!(fingerprint_directory(&wal), before);

        // The remedy in the message.
        fs::remove_dir_all(&wal).expect("a directory");
        copy_recursively(&cluster.data_directory(0).join("member/wal"), &wal);
        cluster.restart(0);
        assert!(has_data(&cluster, 0));
    }
}

#[test]
fn data_directory_is_refused_with_the_wal_of_another_start() {
    let Some(mut cluster) = TestCluster::new_unstarted(&[Kvorum; 2], &[]) else {
        return;
    };
    let path = |cluster: &TestCluster, name: &str| cluster.folder().join(name);
    cluster.add_flags(0, &["--wal-dir=waiting"]);
    cluster.launch(0);
    expect_line(&cluster, 0, "serving peer traffic");
    cluster.kill(0);
    cluster.wipe_data(0);
    cluster.add_flags(0, &["--wal-dir=own"]);
    cluster.add_flags(1, &["--wal-dir=other"]);
    cluster.launch_all();
    cluster.put(KEY, "v");
    for member in 0..2 {
        cluster.terminate(member);
    }
    copy_recursively(&path(&cluster, "own"), &path(&cluster, "earlier"));
    cluster.add_flags(0, &["--force-new-cluster"]);
    cluster.restart(0);
    cluster.terminate(0);
    for wal in ["waiting", "other", "earlier"] {
        cluster.add_flags(0, &["--force-new-cluster=false", "--wal-dir", wal]);
        let (code, log) = run_to_exit(&mut cluster, 0);
        assert!(
            code == Some(1) && log.contains("volumes that belong together"),
            "{wal}: {log}"
        );
    }
    cluster.add_flags(0, &["--wal-dir=own"]);
    cluster.restart(0);
    assert!(has_data(&cluster, 0));
}

#[test]
fn wiped_member_joins_the_cluster_that_lists_it() {
    let clusters =
        start_with_data(3, &[REPLACE_LOST]).zip(TestCluster::start(&[Kvorum], &[REPLACE_LOST]));
    let Some((mut cluster, other)) = clusters else {
        return;
    };
    let urls = [other.peer_url(0), cluster.peer_url(0), cluster.peer_url(1)];
    cluster.add_flags(2, &[&format!("--kvorum-join={}", urls.join(","))]);
    for member in 0..2 {
        cluster.terminate(member);
    }
    relaunch_empty(&mut cluster, 2);
    expect_line(&cluster, 2, "has none of the members in --initial-cluster");
    (0..2).for_each(|member| cluster.launch(member));
    supervise_until_joined(&mut cluster, 2);
    assert!(has_data(&cluster, 2));
    expect_voters(&other, 1);
}

#[test]
fn clone_is_told_whose_data_it_has() {
    warnings::allow(causes::OTHER_CLUSTER);
    warnings::allow(causes::OTHER_SETTINGS);
    let Some(mut cluster) = start_with_data(3, &[REPLACE_LOST]) else {
        return;
    };
    let clone = cluster
        .add_unstarted_member_locally(Kvorum)
        .expect("Kvorum is built");
    cluster.terminate(2);
    copy_recursively(&cluster.data_directory(2), &cluster.data_directory(clone));
    cluster.restart(2);
    let members = expect_voters(&cluster, 3);
    let join = format!("--kvorum-join={}", cluster.peer_url(0));
    let founders = format!("--initial-cluster={}", cluster.initial_cluster_flag());
    for (flag, text) in [(&founders, "is a copy"), (&join, "if this host is a clone")] {
        cluster.replace_flags(clone, &[flag]);
        let (code, log) = run_to_exit(&mut cluster, clone);
        assert!(code == Some(1) && log.contains(text), "{log}");
    }
    // Guards against a clone that takes the place of its original when that is silent.
    cluster.kill(2);
    cluster.replace_flags(clone, &[&founders]);
    assert!(run_to_exit(&mut cluster, clone).1.contains("is a copy"));
    cluster.restart(2);
    assert_eq!(expect_voters(&cluster, 3), members);
    cluster.replace_flags(clone, &[&join]);
    relaunch_empty(&mut cluster, clone);
    supervise_until_joined(&mut cluster, clone);
    expect_voters(&cluster, 4);
}
