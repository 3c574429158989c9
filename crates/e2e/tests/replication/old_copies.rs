//! Members whose disks are put back to a copy from before their latest start, while no leader remembers them.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::folder::copy_recursively;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::warnings::{self, causes};

use crate::joining::expect_line;

const IS_COPY: &str = "is a copy from before the member's latest start";

fn start_three() -> Option<TestCluster> {
    warnings::allow(causes::OPEN_DIRECTORY);
    let cluster = TestCluster::start(&[Kvorum; 3], &[])?;
    cluster.put("first", "v");
    cluster.wait_for_equal_hashes();
    Some(cluster)
}

/// The mark of the member `id`, as `witness` has saved it.
fn saved_mark(cluster: &TestCluster, witness: usize, id: u64) -> Option<u64> {
    let text = fs::read_to_string(cluster.data_directory(witness).join("member/starts")).ok()?;
    let record: serde_json::Value = serde_json::from_str(text.split_once('\n')?.1).ok()?;
    record["marks"][id.to_string()].as_u64()
}

/// Copies the directory of a stopped member, starts it again, and waits until all members have saved that start.
fn copy_and_restart(cluster: &mut TestCluster, member: usize) -> PathBuf {
    let id = u64::from_str_radix(&cluster.member_id_hex(member), 16).expect("an ID");
    let before = cluster.poll_until("the first mark", || saved_mark(cluster, member, id));
    cluster.terminate(member);
    let copy = cluster.folder().join(format!("copy{member}"));
    copy_recursively(&cluster.data_directory(member), &copy);
    cluster.restart(member);
    cluster.poll_until("the new mark at all members", || {
        let is_saved = |witness| saved_mark(cluster, witness, id) > Some(before);
        (0..3).all(is_saved).then_some(())
    });
    copy
}

fn put_back(cluster: &mut TestCluster, member: usize, copy: &Path) {
    warnings::allow(causes::OTHER_CLUSTER);
    cluster.wipe_data(member);
    copy_recursively(copy, &cluster.data_directory(member));
}

fn expect_everywhere(cluster: &mut TestCluster, key: &str) {
    for member in 0..3 {
        cluster.wait_ready(member);
        let read = cluster.etcdctl_ok_on(member, &["get", key, "--print-value-only"]);
        assert_eq!(read, "v\n", "{key} at member {member}");
    }
    cluster.wait_for_equal_hashes();
}

/// Guards against a leader that the copy and a lagging member elect, and that lacks an acknowledged write.
#[test]
fn old_copy_waits_for_the_voter_that_has_the_write() {
    let Some(mut cluster) = start_three() else {
        return;
    };
    let copy = copy_and_restart(&mut cluster, 2);
    cluster.terminate(1);
    cluster.put("order", "v");
    cluster.kill(0);
    cluster.kill(2);
    put_back(&mut cluster, 2, &copy);
    // A copy that is restarted by its supervisor stays one.
    cluster.launch(1);
    for _ in 0..2 {
        cluster.launch(2);
        expect_line(&cluster, 2, IS_COPY);
        let put = cluster.etcdctl_on(1, &["put", "stray", "v", "--command-timeout=3s"]);
        assert_ne!(put.code, Some(0), "{put:?}");
        cluster.kill(2);
    }
    cluster.launch(2);
    cluster.poll_until("the metric that `doctor` reads", || {
        let page = kvorum_e2e::http::get(cluster.client_port(2), "/metrics").ok()?;
        (page
            .body
            .contains(r#"kvorum_data_defect{kind="old-copy"} 1"#))
        .then_some(())
    });
    cluster.launch(0);
    expect_everywhere(&mut cluster, "order");

    // It is a full voter again.
    expect_line(
        &cluster,
        2,
        "the old copy of this member's data has caught up",
    );
    cluster.kill(0);
    cluster.put("later", "v");
}

/// The plan said that a quorum was left, although the copy would never have helped to elect a leader.
#[test]
fn recovery_does_not_count_on_an_old_copy() {
    let Some(mut cluster) = start_three() else {
        return;
    };
    let copy = copy_and_restart(&mut cluster, 2);
    (0..3).for_each(|member| cluster.kill(member));
    put_back(&mut cluster, 2, &copy);
    (1..3).for_each(|member| cluster.launch(member));
    expect_line(&cluster, 2, IS_COPY);
    cluster.kill(1);
    let mut command = cluster.build_launch_command(1);
    let plan = run_to_completion(
        command.arg("--kvorum-recover=plan"),
        "",
        Duration::from_mins(2),
    );
    assert!(plan.stdout.contains("Kept: this member's data"), "{plan:?}");
}

/// A rolling backup leaves copies of which most are from before a start that a peer has seen.
#[test]
fn cluster_serves_the_newest_copy_after_all_disks_are_put_back() {
    let Some(mut cluster) = start_three() else {
        return;
    };
    let copies = [0, 1, 2].map(|member| {
        cluster.put(&format!("before{member}"), "v");
        cluster.wait_for_equal_hashes();
        copy_and_restart(&mut cluster, member)
    });
    (0..3).for_each(|member| cluster.kill(member));
    for (member, copy) in copies.iter().enumerate() {
        put_back(&mut cluster, member, copy);
    }
    // These two are a quorum, and neither has the last write.
    (0..2).for_each(|member| cluster.launch(member));
    expect_line(&cluster, 0, IS_COPY);
    cluster.launch(2);
    expect_everywhere(&mut cluster, "before2");
}

/// The harness fails the test if a member logs that it is a copy.
#[test]
fn member_without_its_record_is_no_copy() {
    let Some(mut cluster) = start_three() else {
        return;
    };
    copy_and_restart(&mut cluster, 2);
    (0..3).for_each(|member| cluster.kill(member));
    fs::remove_file(cluster.data_directory(2).join("member/starts")).unwrap();
    (1..3).for_each(|member| cluster.launch(member));
    cluster.put("later", "v");
}
