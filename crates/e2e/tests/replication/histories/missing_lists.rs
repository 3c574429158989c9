//! `--kvorum-restore` on members whose `--initial-cluster` leaves out the others. etcd needs that flag only once.

use rustix::process::Signal;

use super::steps::{
    expect_line_before_serving, expect_refusal, full_list, lose_disk, relaunch_with, save_snapshot,
    value_on,
};
use super::{KEY, has_set_data_aside, start_with_data, wait_for_one_history};
use crate::joining::{expect_voters, supervise_until_joined};

const RESTORE: &str = "--kvorum-restore=s.db";

/// Guards against three clusters of one that all take writes.
#[test]
fn members_without_a_list_wait_instead_of_restoring_alone() {
    let Some(mut cluster) = start_with_data(3, &[]) else {
        return;
    };
    save_snapshot(&cluster, "s.db");
    cluster.put(KEY, "spoiled");
    // One at a time, because a member restores alone if all others are silent for some seconds.
    for member in 0..2 {
        relaunch_with(&mut cluster, member, &[RESTORE]);
        expect_line_before_serving(&cluster, member, "runs without this restore");
    }
    relaunch_with(&mut cluster, 2, &[RESTORE]);
    for member in 0..3 {
        expect_line_before_serving(
            &cluster,
            member,
            "of the old cluster, but is not in --initial-cluster",
        );
    }

    // A partial list is no better.
    let (n0, n1) = (cluster.peer_url(0), cluster.peer_url(1));
    let partial = format!("--initial-cluster=n0={n0},n1={n1}");
    for member in 0..2 {
        relaunch_with(&mut cluster, member, &[RESTORE, &partial]);
        expect_line_before_serving(&cluster, member, "n2 at http");
    }
    assert!(!(0..3).any(|member| has_set_data_aside(&cluster, member)));

    let list = full_list(&cluster);
    (0..3).for_each(|member| relaunch_with(&mut cluster, member, &[RESTORE, &list]));
    (0..3).for_each(|member| cluster.wait_ready(member));
    wait_for_one_history(&cluster);
    assert_eq!(value_on(&cluster, 2), "v");
}

/// Guards against a second cluster beside members that are only slow.
#[test]
fn paused_members_hold_a_restore_without_them_back() {
    let Some(mut cluster) = start_with_data(2, &[]) else {
        return;
    };
    save_snapshot(&cluster, "s.db");
    cluster.signal(1, Signal::STOP);
    relaunch_with(&mut cluster, 0, &[RESTORE]);
    expect_line_before_serving(&cluster, 0, "has not stopped, although it gives no answer");
    cluster.kill(1);
    cluster.wait_ready(0);
    assert!(has_set_data_aside(&cluster, 0));
}

/// Guards against an empty cluster without users in place of the restored one.
#[test]
fn member_founds_nothing_after_an_interrupted_restore_by_hand() {
    let Some(mut cluster) = start_with_data(1, &[]) else {
        return;
    };
    cluster.kill(0);
    let (data, list) = (cluster.data_directory(0), full_list(&cluster));
    std::fs::rename(data.join("member"), data.join("member.new")).unwrap();
    kvorum_e2e::warnings::allow(&["found invalid file under data directory*member.new"]);
    // A supervisor starts it again, on whatever the refusal has left.
    for _ in 0..2 {
        relaunch_with(&mut cluster, 0, &[&list]);
        expect_refusal(&mut cluster, 0, "and restore again");
    }
}

#[test]
fn member_refuses_to_start_after_failed_restore() {
    let Some(mut cluster) = start_with_data(1, &[]) else {
        return;
    };
    save_snapshot(&cluster, "s.db");
    cluster.kill(0);
    let (data, list) = (cluster.data_directory(0), full_list(&cluster));
    std::fs::remove_dir_all(&data).unwrap();
    let [whole, cut] = ["s.db", "cut.db"].map(|it| cluster.folder().join(it));
    std::fs::write(&cut, &std::fs::read(&whole).unwrap()[..10_000]).unwrap();
    let restores = |file| {
        let mut tool = std::process::Command::new(kvorum_e2e::peers::kvorum_etcdutl_binary());
        tool.args(["snapshot", "restore", "--data-dir"]);
        tool.args([&data, file]).output().unwrap().status.success()
    };
    assert!(!restores(&cut));
    assert!(restores(&whole), "a second attempt needs no cleanup");
    std::fs::remove_dir_all(&data).unwrap();
    assert!(!restores(&cut));
    kvorum_e2e::warnings::allow(&["found invalid file under data directory*member.new"]);
    relaunch_with(&mut cluster, 0, &[&list]);
    expect_refusal(&mut cluster, 0, "and restore again");
}

/// Guards against an empty cluster without users beside the restored one.
#[test]
fn members_that_missed_a_restore_join_instead_of_founding_an_empty_cluster() {
    let Some(mut cluster) = start_with_data(3, &["--kvorum-accept-joins"]) else {
        return;
    };
    save_snapshot(&cluster, "s.db");
    cluster.put(KEY, "spoiled");
    (1..3).for_each(|member| cluster.kill(member));
    relaunch_with(&mut cluster, 0, &[RESTORE]);
    cluster.wait_ready(0);

    let list = full_list(&cluster);
    relaunch_with(&mut cluster, 1, &[RESTORE, &list]);
    relaunch_with(&mut cluster, 2, &[RESTORE]);
    for member in 1..3 {
        expect_refusal(&mut cluster, member, "does not found an empty cluster");
        assert!(has_set_data_aside(&cluster, member));
    }

    // The directories alone must be enough, without the setting and without the restored member.
    cluster.kill(0);
    (1..3).for_each(|member| relaunch_with(&mut cluster, member, &[&list]));
    (1..3)
        .for_each(|member| expect_refusal(&mut cluster, member, "does not found an empty cluster"));

    cluster.restart(0);
    let join = format!("--kvorum-join={}", cluster.peer_url(0));
    relaunch_with(&mut cluster, 1, &[&join, RESTORE]);
    relaunch_with(&mut cluster, 2, &[&join]);
    for member in 1..3 {
        supervise_until_joined(&mut cluster, member);
        assert_eq!(value_on(&cluster, member), "v");
    }
    expect_voters(&cluster, 3);
}

/// Guards against an empty cluster under the ID of the real one.
#[test]
fn wiped_members_found_no_cluster_while_one_waits_to_restore() {
    let Some(mut cluster) = start_with_data(3, &[]) else {
        return;
    };
    save_snapshot(&cluster, "s.db");
    (1..3).for_each(|member| lose_disk(&mut cluster, member));
    let list = full_list(&cluster);
    relaunch_with(&mut cluster, 0, &[RESTORE, &list]);
    expect_line_before_serving(&cluster, 0, "n1 does not answer");
    relaunch_with(&mut cluster, 1, &[&list]);
    expect_refusal(&mut cluster, 1, "waits to restore the cluster; give all");
    (1..3).for_each(|member| relaunch_with(&mut cluster, member, &[RESTORE, &list]));
    (0..3).for_each(|member| cluster.wait_ready(member));
    assert_eq!(value_on(&cluster, 1), "v");
}
