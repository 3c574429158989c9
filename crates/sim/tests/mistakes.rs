//! Runs the drill in which an operator makes mistakes. `cargo xtask sim --drill mistakes` runs more seeds.

use kvorum_sim::run_with_options;
use kvorum_sim::world::{EventCounts, FaultDrill, RunOptions};

#[test]
fn no_mistake_gives_up_the_real_data() {
    let options = RunOptions {
        drill: Some(FaultDrill::Mistakes),
        ..RunOptions::default()
    };
    let mut counts = EventCounts::new();
    for seed in 0..300 {
        let report = run_with_options(seed, &options, false);
        assert_eq!(report.violations, [], "seed {seed}");
        for (event, times) in report.counts {
            *counts.entry(event).or_default() += times;
        }
    }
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
