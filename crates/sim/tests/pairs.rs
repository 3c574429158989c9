//! Runs the drill with two faults at once. `cargo xtask sim --drill pairs` runs more seeds.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_sim::run_with_options;
use kvorum_sim::world::{FaultDrill, RunOptions};

#[test]
fn requests_succeed_under_two_faults_while_a_majority_could_work() {
    let options = RunOptions {
        length: Duration::from_secs(60),
        drill: Some(FaultDrill::Pairs),
        ..RunOptions::default()
    };
    let mut events = BTreeSet::new();
    for seed in 0..12 {
        let report = run_with_options(seed, &options, false);
        assert_eq!(report.violations, [], "seed {seed}");
        events.extend(report.counts.into_keys());
    }
    for event in [
        "pairs of faults with writes",
        "pairs of faults with deletes",
        "promotions of sick learners refused",
    ] {
        assert!(events.contains(event), "{event}");
    }
}
