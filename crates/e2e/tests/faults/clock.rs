//! Wall clock jumps of more than a year in both directions, on the leader and then on all members.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use kvorum_e2e::cluster::Cluster;
use kvorum_e2e::peers::{Subject, peer};

use crate::rounds;
use crate::trial::Trial;

/// Successive offsets from real time.
const JUMPS: [&str; 3] = ["+400d", "-400d", "+0"];

/// Kvorum only: official etcd does not use libc, so libfaketime cannot affect it.
#[test]
fn wall_clocks_may_jump() {
    let Some(library) = peer("faketime", "libfaketimeMT.so.1") else {
        return;
    };
    let Some(mut cluster) = Cluster::prepare(&[Subject::Kvorum; 3], &[]) else {
        return;
    };
    for member in 0..3 {
        set(&cluster, member, "+0");
        let preload = format!("LD_PRELOAD={}", library.display());
        let file = format!(
            "FAKETIME_TIMESTAMP_FILE={}",
            clock(&cluster, member).display()
        );
        let rest = [
            "FAKETIME_CACHE_DURATION=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
        ];
        cluster.wrap(member, &["env", &preload, &file, rest[0], rest[1]]);
    }
    cluster.launch_all();
    let trial = Trial::on("clock", Subject::Kvorum, cluster);
    for _ in 0..rounds() {
        for jump in JUMPS {
            let leader = trial.cluster.leader();
            set(&trial.cluster, leader, jump);
            trial.endure(&format!("the leader's clock shows {jump}"), &[]);
            for member in 0..3 {
                set(&trial.cluster, member, jump);
            }
            trial.endure(&format!("all clocks show {jump}"), &[]);
        }
    }
    for member in 0..3 {
        let years = years(&trial.cluster, member);
        assert!(years.len() > 1, "member {member} logged in {years:?} only");
    }
    trial.finish();
}

fn clock(cluster: &Cluster, member: usize) -> PathBuf {
    cluster.folder().join(format!("clock{member}"))
}

fn set(cluster: &Cluster, member: usize, jump: &str) {
    // Replace the file atomically, because libfaketime may read it at any time.
    let (file, new) = (
        clock(cluster, member),
        clock(cluster, member).with_extension("new"),
    );
    fs::write(&new, jump).expect("the directory exists");
    fs::rename(&new, &file).expect("the directory exists");
}

fn years(cluster: &Cluster, member: usize) -> BTreeSet<String> {
    let lines = cluster.log(member);
    let year = |line: &String| Some(line.split_once("\"ts\":\"")?.1.get(..4)?.to_owned());
    lines.iter().filter_map(year).collect()
}
