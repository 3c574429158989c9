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

/// An empty majority commits an entry before the old members are back; a restore setting is removed after a crash; an old
/// copy has a later term than the only member that may lead.
#[test]
fn rare_mistakes_are_survived() {
    let options = RunOptions {
        drill: Some(FaultDrill::Mistakes),
        ..RunOptions::default()
    };
    for seed in [1_928, 1_958, 515_992, 518_365, 518_999] {
        let report = run_with_options(seed, &options, false);
        assert_eq!(report.violations, [], "seed {seed}");
    }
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
    let counts = run_seeds(FaultDrill::Mistakes, 320);
    for (event, minimum) in [
        ("all disks put back", 15),
        ("applications after a missing WAL", 10),
        ("clones", 15),
        ("founder lists missing", 5),
        ("founder lists partial", 5),
        ("founder lists stale", 5),
        ("hosts that have run alone", 30),
        ("majorities wiped", 15),
        ("members admitted", 200),
        ("members left out of a restore", 25),
        ("members repaired", 1),
        ("members restored by the setting", 300),
        ("older snapshots restored on new disks", 5),
        ("preferred leaders in a crash loop", 2),
        ("receipts found", 50),
        ("recoveries", 50),
        ("recoveries from a replica", 5),
        ("recoveries refused", 1),
        ("restarts with a used --force-new-cluster", 3),
        ("restore deadlines removed", 5),
        ("restore sources overwritten", 2),
        ("restore sources renamed", 5),
        ("restores", 20),
        ("restores asked for by a new deadline", 2),
        ("restores asked for by another source", 2),
        ("restores interrupted", 200),
        ("single disks put back", 15),
        ("snapshots installed", 200),
        ("sources found changed after the agreement", 5),
        ("starts refused after a removal", 10),
        ("starts refused beside etcd 3.4", 20),
        ("starts refused for a founder that runs alone", 10),
        ("starts refused for a missing volume", 10),
        ("starts refused for a small quota", 20),
        ("starts refused for a trial with a vote", 20),
        ("starts refused for earlier data", 100),
        ("starts refused on a copy", 3),
        ("upgrades", 40),
        ("volumes not mounted", 50),
        ("WALs deleted", 8),
    ] {
        assert!(counts.get(event) >= Some(&minimum), "{event}: {counts:?}");
    }
}
