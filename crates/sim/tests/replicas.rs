//! Runs the drill in which learners serve clients. `cargo xtask sim --drill replicas` runs more seeds.

use std::time::Duration;

use kvorum_sim::run_with_options;
use kvorum_sim::world::{EventCounts, FaultDrill, RunOptions};

#[test]
fn clients_of_read_replicas_keep_all_guarantees() {
    let options = RunOptions {
        length: Duration::from_secs(60),
        drill: Some(FaultDrill::Replicas),
        ..RunOptions::default()
    };
    let mut counts = EventCounts::new();
    for seed in 0..40 {
        let report = run_with_options(seed, &options, false);
        assert_eq!(report.violations, [], "seed {seed}");
        for (event, times) in report.counts {
            *counts.entry(event).or_default() += times;
        }
    }
    for (event, minimum) in [
        ("requests to replicas", 1_000),
        ("comparisons of trials", 100),
        ("watch clients at replicas", 100),
        ("calls refused by unconfirmed replicas", 10),
        ("calls refused by suspended replicas", 1),
    ] {
        assert!(counts.get(event) >= Some(&minimum), "{event}: {counts:?}");
    }
}
