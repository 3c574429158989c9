//! Runs the drill on retention and the backup's age. `cargo xtask sim --drill backups` runs more seeds.

use kvorum_sim::run_with_options;
use kvorum_sim::world::{EventCounts, FaultDrill, RunOptions};

#[test]
fn backup_keeps_what_it_must_and_tells_its_true_age() {
    let options = RunOptions {
        drill: Some(FaultDrill::Backups),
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
        ("buckets emptied", 20),
        ("cleanups that deleted states", 500),
        ("clones", 20),
        ("exports that asked", 20),
        ("exports that followed a record", 20),
        ("folders filled", 20),
        ("histories abandoned", 20),
        ("folders unmounted", 20),
        ("objects damaged", 20),
        ("starts from old disks", 20),
        ("wrong clocks", 20),
    ] {
        assert!(counts.get(event) >= Some(&minimum), "{event}: {counts:?}");
    }
}
