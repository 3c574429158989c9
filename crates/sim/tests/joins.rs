//! Runs the drill in which members add and replace themselves. `cargo xtask sim --drill joins` runs more seeds.

use std::time::Duration;

use kvorum_sim::run_with_options;
use kvorum_sim::world::{EventCounts, FaultDrill, RunOptions};

#[test]
fn members_add_and_replace_themselves_safely() {
    let options = RunOptions {
        length: Duration::from_secs(60),
        drill: Some(FaultDrill::Joins),
        ..RunOptions::default()
    };
    let mut counts = EventCounts::new();
    for seed in 0..150 {
        let report = run_with_options(seed, &options, false);
        assert_eq!(report.violations, [], "seed {seed}");
        for (event, times) in report.counts {
            *counts.entry(event).or_default() += times;
        }
    }
    for (event, minimum) in [
        ("admissions finished", 200),
        ("applicants crashed", 100),
        ("hosts added", 50),
        ("hosts retired", 5),
        ("hosts wiped", 100),
        ("hosts with unusable data", 30),
        ("impostors", 5),
        ("total outages after a loss", 10),
    ] {
        assert!(counts.get(event) >= Some(&minimum), "{event}: {counts:?}");
    }
}
