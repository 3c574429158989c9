//! Members that have lost their data, or cannot see it, beside members that have it.

use std::fs::{self, OpenOptions};

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::http;
use kvorum_e2e::warnings::{self, causes};

use super::{KEY, TIMEOUT, has_data, has_set_data_aside, start_with_data, wait_for_one_history};
use crate::faults::lost_quorum::{last_word, plan_on, wait_for_plan};
use crate::faults::repair::run_to_exit;
use crate::joining::{REPLACE_LOST, expect_exit, expect_line, expect_voters};
use crate::joining::{relaunch_empty, supervise_until_joined};

/// With such a short log, two histories have no entries to compare, and a leader sends snapshots.
const SHORT_LOG: [&str; 4] = [
    REPLACE_LOST,
    "--snapshot-count=5",
    "--snapshot-catchup-entries=2",
    "--kvorum-checkpoint-pause=10ms",
];

/// Returns the manifest's path.
fn write_until_checkpoint(cluster: &TestCluster, member: usize) -> std::path::PathBuf {
    let manifest = cluster.data_directory(member).join("member/state/manifest");
    cluster.poll_until("a checkpoint", || {
        cluster.put("filler", "v");
        manifest.exists().then_some(())
    });
    manifest
}

#[test]
fn real_data_outlasts_a_cluster_that_was_founded_without_its_volumes() {
    warnings::allow(causes::DAMAGE);
    warnings::allow(causes::EXIT);
    warnings::allow(causes::OTHER_CLUSTER);
    let Some(mut cluster) = start_with_data(3, &SHORT_LOG) else {
        return;
    };
    let manifest = write_until_checkpoint(&cluster, 0);
    let (real, volume) = (
        wait_for_one_history(&cluster),
        cluster.folder().join("volume"),
    );
    (0..3).for_each(|member| cluster.kill(member));
    fs::rename(cluster.data_directory(0), &volume).expect("a directory");
    (1..3).for_each(|member| cluster.wipe_data(member));
    cluster.launch_all();
    cluster.move_leader_to(1);
    (0..30).for_each(|_| cluster.put("new", "v"));
    assert_ne!(wait_for_one_history(&cluster), real);

    cluster.kill(0);
    cluster.wipe_data(0);
    fs::rename(&volume, cluster.data_directory(0)).expect("a directory");
    for _ in 0..2 {
        let (code, log) = run_to_exit(&mut cluster, 0);
        assert!(
            code == Some(1) && log.contains("different histories"),
            "{log}"
        );
        assert!(log.contains("has another ID for this member"), "{log}");
    }
    let page = http::get(cluster.client_port(1), "/metrics").expect("a page");
    assert!(http::parse_metric_samples(&page.body)["kvorum_other_history_timestamp_seconds"] > 0.0);
    let (code, plan) = plan_on(&mut cluster, 0);
    assert!(
        code == Some(1) && plan.contains("another history runs on n1, n2"),
        "{plan}"
    );

    let intact = fs::read(&manifest).expect("a manifest");
    fs::write(&manifest, "garbage").expect("a writable file");
    cluster.launch(0);
    expect_line(&cluster, 0, "has another history than the caller");
    cluster.kill(0);
    fs::write(&manifest, intact).expect("a writable file");
    assert!(!has_set_data_aside(&cluster, 0));

    (1..3).for_each(|member| cluster.kill(member));
    let (_, plan) = plan_on(&mut cluster, 0);
    cluster.add_flags(0, &[last_word(&plan)]);
    cluster.restart(0);
    assert!(has_data(&cluster, 0));
    assert_ne!(wait_for_one_history(&cluster), real);
}

#[test]
fn snapshot_of_an_empty_cluster_does_not_overwrite_data_without_an_id() {
    check_data_without_id_is_kept(false, 0);
    check_data_without_id_is_kept(true, 0);
}

/// Guards against a member that wins the election of the new cluster, and then leads it without any progress.
#[test]
fn data_without_an_id_and_with_a_higher_term_is_told_apart() {
    check_data_without_id_is_kept(true, 3);
}

/// A log that has lost its beginning leaves only the keys to compare.
fn check_data_without_id_is_kept(has_checkpoint: bool, leader_moves: usize) {
    warnings::allow(causes::EXIT);
    warnings::allow(causes::OTHER_CLUSTER);
    let Some(mut cluster) = start_with_data(3, &[]) else {
        return;
    };
    (0..leader_moves).for_each(|member| cluster.move_leader_to(member));
    if has_checkpoint {
        cluster.add_flags(0, &SHORT_LOG);
        cluster.restart(0);
        write_until_checkpoint(&cluster, 0);
    }
    (1..3).for_each(|member| cluster.add_flags(member, &SHORT_LOG));
    (0..3).for_each(|member| cluster.kill(member));
    // An older release writes none.
    fs::remove_file(cluster.data_directory(0).join("member/history")).expect("a file");
    (1..3).for_each(|member| relaunch_empty(&mut cluster, member));
    (0..50).for_each(|_| cluster.put("new", "v"));
    cluster.wait_until_log_is_shorter(cluster.wait_for_leader(), 25);
    let (code, log) = run_to_exit(&mut cluster, 0);
    assert!(
        code == Some(1) && log.contains("different histories"),
        "{log}"
    );
    (1..3).for_each(|member| cluster.kill(member));
    cluster.add_flags(0, &["--force-new-cluster"]);
    cluster.restart(0);
    assert!(has_data(&cluster, 0));
}

#[test]
fn member_with_a_damaged_log_is_not_replaced_in_another_history() {
    warnings::allow(causes::DAMAGE);
    warnings::allow(causes::OTHER_CLUSTER);
    let Some(mut cluster) = start_with_data(3, &SHORT_LOG) else {
        return;
    };
    write_until_checkpoint(&cluster, 0);
    (0..3).for_each(|member| cluster.kill(member));
    cut_log_short(&cluster, 0);
    (1..3).for_each(|member| relaunch_empty(&mut cluster, member));
    cluster.put("new", "v");
    let (code, log) = run_to_exit(&mut cluster, 0);
    assert!(
        code == Some(1) && log.contains("different histories"),
        "{log}"
    );
    assert!(!has_set_data_aside(&cluster, 0));
}

fn cut_log_short(cluster: &TestCluster, member: usize) {
    let files = fs::read_dir(cluster.data_directory(member).join("member/wal")).expect("a WAL");
    let paths = files.flatten().map(|it| it.path());
    let last = paths
        .filter(|it| it.extension() == Some("wal".as_ref()))
        .max();
    let file = OpenOptions::new().write(true).open(last.expect("a file"));
    file.and_then(|it| it.set_len(512))
        .expect("a writable file");
}

#[test]
fn member_whose_log_ends_before_its_checkpoint_is_replaced() {
    warnings::allow(causes::DAMAGE);
    let Some(mut cluster) = start_with_data(3, &SHORT_LOG) else {
        return;
    };
    write_until_checkpoint(&cluster, 2);
    cluster.kill(2);
    cut_log_short(&cluster, 2);

    let record = cluster.data_directory(2).join("member/admission");
    fs::write(&record, "{\"clus").expect("a writable directory");
    let (code, log) = run_to_exit(&mut cluster, 2);
    assert!(
        code == Some(1) && log.contains("delete it and start the member again"),
        "{log}"
    );
    fs::remove_file(record).expect("a file");

    cluster.launch(2);
    supervise_until_joined(&mut cluster, 2);
    assert!(has_data(&cluster, 2) && has_set_data_aside(&cluster, 2));
    wait_for_one_history(&cluster);
}

#[test]
fn wiped_majority_waits_for_all_founders_and_rejoins_after_a_recovery() {
    let Some(mut cluster) = start_with_data(3, &[REPLACE_LOST, "--kvorum-require-all-founders"])
    else {
        return;
    };
    // A clean stop saves the commit index, so the survivor knows the others as started.
    cluster.terminate(0);
    (1..3).for_each(|member| cluster.kill(member));
    (1..3).for_each(|member| relaunch_empty(&mut cluster, member));
    for member in 1..3 {
        expect_line(
            &cluster,
            member,
            "founds a cluster only together with all members",
        );
    }
    let put = cluster.etcdctl(&["put", KEY, "other", "--command-timeout=3s"]);
    assert_ne!(put.code, Some(0), "{put:?}");
    let (code, plan) = wait_for_plan(&mut cluster, 0, "no data");
    assert_eq!(code, Some(0), "{plan}");

    (1..3).for_each(|member| cluster.kill(member));
    let (code, refusal) = plan_on(&mut cluster, 1);
    assert!(
        code == Some(1) && refusal.contains("has no data; mount its volume"),
        "{refusal}"
    );
    cluster.add_flags(0, &[last_word(&plan)]);
    cluster.restart(0);
    cluster.launch(1);
    expect_exit(&mut cluster, 1, 1, "permanently removed");
    let join = format!("--kvorum-join={}", cluster.peer_url(0));
    for member in 1..3 {
        cluster.add_flags(member, &[&join]);
        cluster.launch(member);
        supervise_until_joined(&mut cluster, member);
        assert!(has_data(&cluster, member));
    }
    expect_voters(&cluster, 3);
    assert!(cluster.wait_for_log_line(2, "established the ID", TIMEOUT));
    wait_for_one_history(&cluster);
}
