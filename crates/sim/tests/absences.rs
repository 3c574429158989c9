//! Runs the drill in which a member misses membership changes. `cargo xtask sim --drill absences` runs more seeds.

use std::time::Duration;

use kvorum_sim::run_with_options;
use kvorum_sim::world::{FaultDrill, RunOptions};

#[test]
fn returning_member_works_with_members_that_joined_meanwhile() {
    let options = RunOptions {
        length: Duration::from_secs(1),
        drill: Some(FaultDrill::Absences),
        ..RunOptions::default()
    };
    let reports: Vec<_> = (0..12)
        .map(|seed| run_with_options(seed, &options, false))
        .collect();
    for (seed, report) in reports.iter().enumerate() {
        assert_eq!(report.violations, [], "seed {seed}");
    }
    for event in [
        "returns to an unknown leader",
        "majorities with an unknown member",
        "snapshots from an unlisted leader",
    ] {
        assert!(
            reports.iter().any(|it| it.counts.contains_key(event)),
            "{event}"
        );
    }
}
