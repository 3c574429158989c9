//! Data directories that release 0.3.0 has left in the middle of a restore, a join or a repair.
//!
//! `testdata/release-0.3.0/README.md` says how they were made.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::warnings::{self, causes};

const TIMEOUT: Duration = Duration::from_secs(120);
const RESTORE: &str = "--kvorum-restore=s.db";

/// Returns an unstarted cluster of `size` with the directories of this `state`.
fn unpack(state: &str, size: usize, flags: &[&str]) -> Option<TestCluster> {
    let mut cluster = TestCluster::new_unstarted(&vec![Kvorum; size], &[])?;
    let archive = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/testdata/release-0.3.0/interrupted.tar.xz");
    let mut tar = Command::new("tar");
    tar.current_dir(cluster.folder())
        .args(["--strip-components=1", "-xf"]);
    let output = run_to_completion(tar.arg(archive).arg(state), "", TIMEOUT);
    assert_eq!(output.code, Some(0), "{output:?}");
    // The data has these peer URLs. They name sockets in the working directory.
    let url = |member: usize| format!("unix://127.0.0.1:{}", member + 1);
    let list = Vec::from_iter((0..size).map(|it| format!("n{it}={}", url(it)))).join(",");
    for member in 0..size {
        let url = url(member);
        cluster.replace_flags(
            member,
            &[
                "--listen-peer-urls",
                &url,
                "--initial-advertise-peer-urls",
                &url,
            ],
        );
        cluster.add_flags(member, &["--initial-cluster", &list]);
        cluster.add_flags(member, flags);
    }
    Some(cluster)
}

#[track_caller]
fn assert_value(cluster: &TestCluster, member: usize, expected: &str, state: &str) {
    let value = cluster.etcdctl_ok_on(member, &["get", "k", "--print-value-only"]);
    assert_eq!(value.trim(), expected, "{state}");
}

#[test]
fn restore_of_release_0_3_continues_from_each_stage_and_only_once() {
    warnings::allow(causes::RESTORE);
    // Before the agreement, the settings decide. Once the new data is staged, they do not matter.
    let cases: [(&str, &[&str], &str); 10] = [
        ("restore-proposed", &[], "spoiled"),
        ("restore-proposed", &[RESTORE], "saved"),
        ("restore-agreed", &[RESTORE], "saved"),
        ("restore-agreed-with-receipt", &[RESTORE], "saved"),
        ("restore-staged", &[RESTORE], "saved"),
        ("restore-staged-half-moved", &[], "saved"),
        ("restore-set-aside", &[], "saved"),
        ("restore-set-aside-half-installed", &[RESTORE], "saved"),
        ("restore-set-aside-installed", &[RESTORE], "saved"),
        // The deadline is removed together with the upgrade.
        ("restore-finished-with-deadline", &[RESTORE], "later"),
    ];
    for (state, flags, expected) in cases {
        let Some(mut cluster) = unpack(state, 1, flags) else {
            return;
        };
        cluster.launch_all();
        assert_value(&cluster, 0, expected, state);
        cluster.put("k", "newest");
        cluster.restart(0);
        assert_value(&cluster, 0, "newest", state);
    }
}

#[test]
fn snapshot_that_release_0_3_has_restored_is_recognized_after_a_rename() {
    warnings::allow(causes::RESTORE);
    let state = "restore-finished-with-deadline";
    let Some(mut cluster) = unpack(state, 1, &["--kvorum-restore=renamed.db"]) else {
        return;
    };
    let path = |name: &str| cluster.folder().join(name);
    std::fs::rename(
        path(RESTORE.split_once('=').expect("a flag").1),
        path("renamed.db"),
    )
    .expect("a snapshot");
    cluster.launch_all();
    assert_value(&cluster, 0, "later", state);
}

#[test]
fn join_of_release_0_3_continues_from_each_stage() {
    let states = [
        "join-stopped",
        "join-accepted",
        "join-accepted-half-moved",
        "join-entered",
        "join-entered-with-wal",
    ];
    // The leader changes the membership only after some seconds of good health, so all clusters wait at once.
    let clusters = states.map(|state| {
        let mut cluster = unpack(state, 3, &["--kvorum-replace-lost"])?;
        (0..3).for_each(|member| cluster.launch(member));
        Some((state, cluster))
    });
    for (state, cluster) in clusters.into_iter().flatten() {
        assert!(
            cluster.wait_for_log_line(2, "finished joining the cluster", TIMEOUT),
            "{state}"
        );
        assert_value(&cluster, 2, "saved", state);
        let list = cluster.etcdctl_ok_on(2, &["member", "list"]);
        let learners = Vec::from_iter(list.lines().map(|line| line.ends_with("true")));
        assert_eq!(learners, [false; 3], "{state}: {list}");
    }
}

#[test]
fn repair_of_release_0_3_continues_from_each_stage() {
    warnings::allow(causes::DAMAGE);
    let cases = [
        ("repair-marker", true),
        ("repair-incomplete", true),
        ("repair-complete", false),
        ("repair-half-installed", false),
    ];
    for (state, needs_peer) in cases {
        let Some(mut cluster) = unpack(state, 3, &[]) else {
            return;
        };
        if needs_peer {
            (0..2).for_each(|member| cluster.launch(member));
            (0..2).for_each(|member| cluster.wait_ready(member));
        }
        cluster.launch(2);
        assert!(
            cluster.wait_for_log_line(2, "repaired this member's data", TIMEOUT),
            "{state}"
        );
        if !needs_peer {
            cluster.launch(0);
        }
        cluster.wait_ready(2);
        assert_value(&cluster, 2, "saved", state);
        cluster.wait_for_equal_hashes();
    }
}
