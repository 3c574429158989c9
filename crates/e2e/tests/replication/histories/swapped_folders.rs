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
use super::{KEY, TIMEOUT, has_set_data_aside, start_with_data, wait_for_one_history};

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
    for member in 0..cluster.size() {
        let manifest = cluster.data_directory(member).join("member/state/manifest");
        cluster.poll_until("a checkpoint", || manifest.exists().then_some(()));
    }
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
fn cluster_is_restored_and_a_member_replaced_through_the_two_folders() {
    let Some(official) = third_party_file("etcd-3.7.1", "etcdutl") else {
        return;
    };
    let Some(mut cluster) = start_with_data(3, &[CHECKPOINTS]) else {
        return;
    };
    save_snapshot(&cluster, "s.db");
    write_until_checkpoint(&cluster);
    (0..3).for_each(|member| swap_folders(&mut cluster, member, &official));
    cluster.launch_all();
    wait_for_one_history(&cluster);
    assert_eq!(value_on(&cluster, 2), "v");

    // Without `member add`, the WAL may only be on a volume that is not mounted.
    let (id, list) = (cluster.member_id_hex(2), full_list(&cluster));
    cluster.put(KEY, "later");
    remove_folders(&mut cluster, 2);
    relaunch_with(
        &mut cluster,
        2,
        &[&list, "--initial-cluster-state=existing"],
    );
    expect_refusal(&mut cluster, 2, "has no write-ahead log");
    assert!(
        cluster
            .data_directory(2)
            .join("member/state/manifest")
            .exists()
    );

    cluster.change_membership(&["member", "remove", &id]);
    cluster.change_membership(&["member", "add", "n2", "--peer-urls", &cluster.peer_url(2)]);
    cluster.restart(2);
    assert_eq!(value_on(&cluster, 2), "later");
    assert!(has_set_data_aside(&cluster, 2));
}
