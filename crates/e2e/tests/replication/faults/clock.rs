//! Tests that the cluster tolerates wall clock jumps of more than a year in both directions, on the leader
//! and then on all members.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::peers::{ServerUnderTest, third_party_file};

use crate::faults::fault_repetitions;
use crate::faults::trial::ClusterUnderLoad;

/// Successive offsets of the faked clock from real time.
const JUMPS: [&str; 3] = ["+400d", "-400d", "+0"];

/// Kvorum only: official etcd does not use libc, so libfaketime cannot affect it.
#[test]
fn cluster_tolerates_wall_clock_jumps() {
    let Some(library) = third_party_file("faketime", "libfaketimeMT.so.1") else {
        return;
    };
    let Some(mut cluster) = TestCluster::new_unstarted(&[ServerUnderTest::Kvorum; 3], &[]) else {
        return;
    };
    for member in 0..3 {
        set_clock_offset(&cluster, member, "+0");
        let preload = format!("LD_PRELOAD={}", library.display());
        let file = format!(
            "FAKETIME_TIMESTAMP_FILE={}",
            clock_offset_file(&cluster, member).display()
        );
        let rest = [
            "FAKETIME_CACHE_DURATION=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
        ];
        cluster.set_wrapper_command(member, &["env", &preload, &file, rest[0], rest[1]]);
    }
    cluster.launch_all();
    let trial = ClusterUnderLoad::from_running_cluster("clock", ServerUnderTest::Kvorum, cluster);
    for _ in 0..fault_repetitions() {
        for jump in JUMPS {
            let leader = trial.cluster.wait_for_leader();
            set_clock_offset(&trial.cluster, leader, jump);
            trial.assert_available(&format!("the leader's clock shows {jump}"), &[]);
            let warning = "prober found high clock drift";
            assert!(
                trial
                    .cluster
                    .wait_for_log_line(leader, warning, Duration::from_secs(120))
            );
            for member in 0..3 {
                set_clock_offset(&trial.cluster, member, jump);
            }
            trial.assert_available(&format!("all clocks show {jump}"), &[]);
        }
    }
    for member in 0..3 {
        let years = years_in_log_timestamps(&trial.cluster, member);
        assert!(years.len() > 1, "member {member} logged in {years:?} only");
    }
    trial.stop_and_check_history();
}

fn clock_offset_file(cluster: &TestCluster, member: usize) -> PathBuf {
    cluster.folder().join(format!("clock{member}"))
}

fn set_clock_offset(cluster: &TestCluster, member: usize, jump: &str) {
    // Replace the file atomically, because libfaketime may read it at any time.
    let (file, new) = (
        clock_offset_file(cluster, member),
        clock_offset_file(cluster, member).with_extension("new"),
    );
    fs::write(&new, jump).expect("the directory exists");
    fs::rename(&new, &file).expect("the directory exists");
}

fn years_in_log_timestamps(cluster: &TestCluster, member: usize) -> BTreeSet<String> {
    let lines = cluster.log_lines(member);
    let year = |line: &String| Some(line.split_once("\"ts\":\"")?.1.get(..4)?.to_owned());
    lines.iter().filter_map(year).collect()
}
