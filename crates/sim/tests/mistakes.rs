//! Runs the drills `mistakes` and `priorities`. `cargo xtask sim --drill mistakes` runs more seeds.

use kvorum_sim::run_with_options;
use kvorum_sim::world::{EventCounts, FaultDrill, RunOptions};

fn run_seeds(drill: FaultDrill, seeds: u64) -> EventCounts {
    let options = RunOptions {
        drill: Some(drill),
        ..RunOptions::default()
    };
    let mut counts = EventCounts::new();
    for seed in 0..seeds {
        let report = run_with_options(seed, &options, false);
        assert_eq!(report.violations, [], "seed {seed}");
        for (event, times) in report.counts {
            *counts.entry(event).or_default() += times;
        }
    }
    counts
}

#[test]
fn leader_priorities_do_no_harm() {
    let counts = run_seeds(FaultDrill::Priorities, 50);
    for event in [
        "leases abandoned",
        "moves",
        "moves with cut links",
        "replicas added",
    ] {
        assert!(counts.get(event) >= Some(&5), "{event}: {counts:?}");
    }
}

#[test]
fn no_mistake_gives_up_the_real_data() {
    let counts = run_seeds(FaultDrill::Mistakes, 300);
    for (event, minimum) in [
        ("clones", 25),
        ("majorities wiped", 25),
        ("members admitted", 200),
        ("members repaired", 1),
        ("members restored by the setting", 50),
        ("preferred leaders in a crash loop", 2),
        ("recoveries", 50),
        ("recoveries from a replica", 10),
        ("recoveries refused", 1),
        ("restores", 20),
        ("restores interrupted", 10),
        ("snapshots installed", 200),
        ("upgrades", 40),
        ("volumes not mounted", 50),
    ] {
        assert!(counts.get(event) >= Some(&minimum), "{event}: {counts:?}");
    }
}
