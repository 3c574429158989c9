//! Runs the short drills and the regression seeds. Use `cargo xtask sim --replay N` to see the event log of a failure.

use std::time::Duration;

use kvorum_sim::batch::Totals;
use kvorum_sim::world::{FaultDrill, RunOptions};
use kvorum_sim::{run, run_with_options};

const LENGTH: Duration = Duration::from_secs(60);

#[test]
fn repair_and_recovery_drills_pass() {
    for (drill, event, floor) in [
        (FaultDrill::Repairs, "checkpoints repaired", 80),
        (FaultDrill::Recoveries, "quorums recovered", 20),
    ] {
        let options = RunOptions {
            length: LENGTH,
            drill: Some(drill),
            ..RunOptions::default()
        };
        let mut sum = Totals::default();
        (0..50).for_each(|seed| sum.add(&run_with_options(seed, &options, false)));
        assert!(sum.failed.is_empty(), "{drill:?}: {:#?}", sum.failed);
        assert!(sum.counts[event] >= floor, "{:#?}", sum.counts);
    }
}

#[test]
fn simulation_passes_on_regression_seeds() {
    let list = include_str!("../seeds/clusters.txt");
    let lines = list.lines().filter(|line| !line.starts_with('#'));
    for line in lines {
        let word = line
            .split_whitespace()
            .next()
            .expect("each line starts with a seed");
        let seed = word.parse().expect("a seed is a number");
        assert_eq!(run(seed, LENGTH, false).violations, [], "{line}");
    }
}
