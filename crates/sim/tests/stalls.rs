//! Runs the drill in which the power fails during a stall. `cargo xtask sim --drill stalls` runs more seeds.

use std::time::Duration;

use kvorum_sim::run_with_options;
use kvorum_sim::world::{FaultDrill, RunOptions};

/// Returns how often `event` has happened in this seed, which must not fail.
fn count_in_drill(drill: FaultDrill, seed: u64, seconds: u64, event: &str) -> u64 {
    let options = RunOptions {
        length: Duration::from_secs(seconds),
        drill: Some(drill),
        ..RunOptions::default()
    };
    let report = run_with_options(seed, &options, false);
    assert_eq!(report.violations, [], "seed {seed}");
    report.counts.get(event).copied().unwrap_or(0)
}

#[test]
fn what_a_member_shows_ahead_of_its_disk_survives_power_failures() {
    let event = "steps with entries applied ahead of the WAL";
    let counts = (0..10).map(|seed| count_in_drill(FaultDrill::Stalls, seed, 10, event));
    assert!(counts.sum::<u64>() > 1_000);
}

#[test]
fn short_stall_of_one_disk_holds_up_no_request() {
    let event = "requests served during a stall";
    // Only some seeds have limits that are large enough, and draw this fault.
    assert!((13..60).any(|seed| count_in_drill(FaultDrill::Liveness, seed, 60, event) > 0));
}
