//! Scripts for etcd that replace or remove only `member/snap` and `member/wal`, and leave our other files in place.

use std::fs;
use std::path::Path;
use std::process::Command;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::folder::fingerprint_directory;
use kvorum_e2e::peers::{kvorum_etcdutl_binary, third_party_file};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::warnings::{self, causes};

use super::steps::{
    expect_refusal, full_list, relaunch_with, save_snapshot, value_after_restart, value_on,
};
use super::{KEY, TIMEOUT, start_with_data, wait_for_one_history};

const FOLDERS: [&str; 2] = ["member/snap", "member/wal"];
const CHECKPOINTS: &str = "--snapshot-count=5";

fn remove_folders(cluster: &mut TestCluster, member: usize) {
    warnings::allow(causes::SWAP);
    cluster.kill(member);
    for folder in FOLDERS {
        fs::remove_dir_all(cluster.data_directory(member).join(folder))
            .expect("the member has run");
    }
}

/// Restores `s.db` with `tool` into another directory, and moves the two folders from there.
fn swap_folders(cluster: &mut TestCluster, member: usize, tool: &Path) {
    remove_folders(cluster, member);
    let mut command = Command::new(tool);
    command.current_dir(cluster.folder());
    command.args([
        "snapshot",
        "restore",
        "s.db",
        "--data-dir=restored",
        &full_list(cluster),
    ]);
    command.args(["--name", cluster.member_name(member)]);
    command.args(["--initial-advertise-peer-urls", &cluster.peer_url(member)]);
    let output = run_to_completion(&mut command, "", TIMEOUT);
    assert_eq!(output.code, Some(0), "{output:?}");
    let restored = cluster.folder().join("restored");
    for folder in FOLDERS {
        fs::rename(
            restored.join(folder),
            cluster.data_directory(member).join(folder),
        )
        .expect("it was restored");
    }
    fs::remove_dir_all(restored).expect("it was restored");
}

fn write_until_checkpoint(cluster: &TestCluster) {
    (0..8).for_each(|_| cluster.put(KEY, "spoiled"));
    assert!(cluster.wait_for_log_line(0, "saved snapshot to disk", TIMEOUT));
}

#[test]
fn folders_from_the_official_restore_replace_any_state() {
    let Some(official) = third_party_file("etcd-3.7.1", "etcdutl") else {
        return;
    };
    let Some(mut cluster) = start_with_data(1, &[]) else {
        return;
    };
    save_snapshot(&cluster, "s.db");
    let swap_and_restart = |cluster: &mut TestCluster, before: &str| {
        cluster.put(KEY, "spoiled");
        swap_folders(cluster, 0, &official);
        assert_eq!(value_after_restart(cluster, &[]), "v", "{before}");
        cluster.put(KEY, "later");
        assert_eq!(
            value_after_restart(cluster, &[CHECKPOINTS]),
            "later",
            "{before}"
        );
    };
    swap_and_restart(&mut cluster, "no checkpoint");
    write_until_checkpoint(&cluster);
    swap_and_restart(&mut cluster, "a checkpoint");
    swap_and_restart(&mut cluster, "the same swap");
    assert_eq!(
        value_after_restart(&mut cluster, &["--kvorum-restore=s.db"]),
        "v"
    );
    swap_and_restart(&mut cluster, "--kvorum-restore");
}

/// Our restore puts the data into `member/state`, which such a script leaves behind.
#[test]
fn folders_from_our_restore_are_refused_without_a_change() {
    let Some(mut cluster) = start_with_data(1, &[]) else {
        return;
    };
    save_snapshot(&cluster, "s.db");
    let swap_and_expect_refusal = |cluster: &mut TestCluster| {
        swap_folders(cluster, 0, &kvorum_etcdutl_binary());
        let before = fingerprint_directory(&cluster.data_directory(0));
        relaunch_with(cluster, 0, &[]);
        expect_refusal(
            cluster,
            0,
            "put the whole restored `member` directory in place",
        );
        assert_eq!(fingerprint_directory(&cluster.data_directory(0)), before);
    };
    swap_and_expect_refusal(&mut cluster);
    // The checkpoint of an earlier restore fits the new WAL, but has other data.
    cluster.wipe_data(0);
    value_after_restart(&mut cluster, &[]);
    save_snapshot(&cluster, "empty.db");
    value_after_restart(&mut cluster, &["--kvorum-restore=empty.db"]);
    swap_and_expect_refusal(&mut cluster);
    cluster.wipe_data(0);
    value_after_restart(&mut cluster, &[CHECKPOINTS]);
    write_until_checkpoint(&cluster);
    swap_and_expect_refusal(&mut cluster);
}

#[test]
fn cluster_is_restored_and_its_members_replaced_through_the_two_folders() {
    let Some(official) = third_party_file("etcd-3.7.1", "etcdutl") else {
        return;
    };
    let Some(mut cluster) = start_with_data(3, &[]) else {
        return;
    };
    save_snapshot(&cluster, "s.db");
    cluster.put(KEY, "spoiled");
    (0..3).for_each(|member| swap_folders(&mut cluster, member, &official));
    cluster.add_flags(1, &[CHECKPOINTS]);
    cluster.launch_all();
    wait_for_one_history(&cluster);
    assert_eq!(value_on(&cluster, 2), "v");
    (0..8).for_each(|_| cluster.put(KEY, "later"));
    assert!(cluster.wait_for_log_line(1, "saved snapshot to disk", TIMEOUT));

    // Member 2 still has the checkpoint of the restore, which must not be taken for data that has yet to be used.
    for member in [2, 1] {
        let (id, list) = (cluster.member_id_hex(member), full_list(&cluster));
        remove_folders(&mut cluster, member);
        // Without `member add`, the WAL may only be on a volume that is not mounted.
        relaunch_with(
            &mut cluster,
            member,
            &[&list, "--initial-cluster-state=existing"],
        );
        expect_refusal(&mut cluster, member, "has no write-ahead log");
        assert!(
            cluster
                .data_directory(member)
                .join("member/state/manifest")
                .exists()
        );

        let (name, url) = (cluster.member_name(member), cluster.peer_url(member));
        cluster.change_membership(&["member", "remove", &id]);
        cluster.change_membership(&["member", "add", name, "--peer-urls", &url]);
        cluster.restart(member);
        assert_eq!(value_on(&cluster, member), "later");
    }
}
