//! Runs many seeds. Use `cargo xtask sim --replay N` to see the event log of a failure.

#![allow(clippy::print_stdout, reason = "the counts are part of the result")]

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use kvorum_sim::workload::WorkloadKind;
use kvorum_sim::world::{EventCounts, FAULTS, FaultCoverage, FaultDrill, RunOptions, WATCH_STORMS};
use kvorum_sim::{RunReport, run, run_with_options};

const LENGTH: Duration = Duration::from_secs(60);
const SEEDS: u64 = 1_000;
const REQUESTS_PER_WORKLOAD_MIN: u64 = 30_000;

/// Faults too rare to hit every workload.
const RARE: &[&str] = &[
    "crashes during a compaction",
    "crashes while receiving a snapshot",
    "crashes while sending a snapshot",
    "snapshots timed out",
    "snapshots corrupted",
    "snapshots preempted",
];

/// Guards against a simulation that passes only because faults or traffic no longer occur.
const MINIMUM_COUNTS: &[(&str, u64)] = &[
    ("addresses changed", 400),
    ("responses lost to a snapshot", 100),
    ("apply stalls", 1_000),
    ("backup chains deleted", 200),
    ("backup points restored", 500),
    ("bucket calls that succeed unnoticed", 200),
    ("bucket outages", 80),
    ("bits flipped in the state", 600),
    ("bits flipped", 900),
    ("checkpoints", 80_000),
    ("checkpoints repaired", 50),
    ("quorums recovered", 10),
    ("forward clock jumps", 60),
    ("drifting clocks", 4_000),
    ("stopped clocks", 60),
    ("compactions finished", 20_000),
    ("compactions", 4_000),
    ("connections reset", 30),
    ("segment merges", 70_000),
    ("corruptions detected", 900),
    ("crashes during a checkpoint", 100),
    ("crashes during a compaction", 60),
    ("crashes during a segment merge", 10),
    ("crashes while installing a snapshot", 100),
    ("crashes while receiving a snapshot", 80),
    ("crashes while sending a snapshot", 40),
    ("digest audits passed", 10_000),
    ("disk calls failed", 100),
    ("disk calls refused by a full disk", 100),
    ("disk jobs hung", 100),
    ("disks ignoring syncs", 90),
    ("elections disturbed", 200),
    ("faults skipped to keep a quorum", 1_000),
    ("files torn", 10_000),
    ("keep-alives forwarded to a leader", 10_000),
    ("kills", 1_000),
    ("liveness faults survived", 200),
    ("forwarded proposals refused", 100),
    ("proposals lost with a leader", 500),
    ("leaders elected", 2_000),
    ("leaders isolated", 100),
    ("leader comebacks", 100),
    ("leadership transfers", 900),
    ("learners added", 500),
    ("learners promoted", 400),
    ("leases kept alive", 50_000),
    ("leases revoked", 3_000),
    ("flapping links", 50),
    ("lagging links", 500),
    ("WAL files created", 80_000),
    ("members removed", 800),
    ("slow members", 60),
    ("inbound partitions", 60),
    ("outbound partitions", 50),
    ("members wiped and replaced", 200),
    ("members wiped", 100),
    ("membership changes made", 3_000),
    ("messages between members", 8_000_000),
    ("messages delayed", 100_000),
    ("messages lost to a partition", 40_000),
    ("messages lost", 20_000),
    ("messages duplicated", 50_000),
    ("messages reordered", 700_000),
    ("directory changes lost", 1_000),
    ("order: learner, learner", 20),
    ("order: learner, promotion", 20),
    ("order: learner, removal", 20),
    ("order: learner, voter", 20),
    ("order: promotion, learner", 20),
    ("order: promotion, removal", 20),
    ("order: promotion, voter", 20),
    ("order: removal, learner", 20),
    ("order: removal, promotion", 20),
    ("order: removal, removal", 20),
    ("order: removal, voter", 20),
    ("order: voter, learner", 20),
    ("order: voter, promotion", 20),
    ("order: voter, removal", 20),
    ("order: voter, voter", 20),
    ("partitions", 100),
    ("process pauses", 600),
    ("power losses", 1_000),
    ("processes stopped by a failed job", 300),
    ("quotas cleared", 500),
    ("quotas reached", 500),
    ("reads allowed by a role", 2_000),
    ("reads denied", 2_000),
    ("reads of compacted revisions", 2_000),
    ("disk reads failed", 60),
    ("reads", 200_000),
    ("refusals", 50_000),
    ("segment removals", 10_000),
    ("removed members stopped", 400),
    ("removed members rejected by a peer", 500),
    ("requests without a response", 2_000),
    ("restores from a backup", 50),
    ("revisions", 200_000),
    ("runs sealed", 300_000),
    ("sectors kept", 400_000),
    ("sectors lost", 400_000),
    ("snapshots installed", 800),
    ("snapshots timed out", 3),
    ("snapshots lost", 200),
    ("snapshots discarded", 5),
    ("snapshots rejected by a busy receiver", 200),
    ("stale snapshots", 5),
    ("snapshots preempted", 20),
    ("starts from a checkpoint", 2_000),
    ("starts that failed", 100),
    ("starts", 4_000),
    ("states compared", 30_000),
    ("steps amid a sliced entry", 50_000),
    ("syncs failed", 50),
    ("syncs ignored", 5_000),
    ("torn tails cut", 1),
    ("voters added", 100),
    ("watch progress notifications", 40_000),
    ("fragmented watch messages", 5_000),
    ("watch messages", 800_000),
    ("watch streams ended without a leader", 900),
    ("watch streams closed by the client", 4_000),
    ("watch streams lost", 2_000),
    ("watches ended by a compaction", 4_000),
    ("single-member clusters", 50),
    ("seven-member clusters", 30),
    ("writes denied", 2_000),
    ("writes denied by an old auth revision", 200),
    ("writes failed", 70),
    ("writes", 300_000),
];

#[derive(Default)]
struct SeedTotals {
    counts: EventCounts,
    pairs: FaultCoverage,
    by_workload: EventCounts,
    failed: BTreeMap<u64, String>,
}

impl SeedTotals {
    fn add(&mut self, report: RunReport) {
        for (what, times) in report.counts {
            *self.counts.entry(what).or_default() += times;
        }
        for (pair, times) in report.fault_coverage {
            *self.pairs.entry(pair).or_default() += times;
        }
        for (kind, requests) in report.requests_by_workload {
            *self.by_workload.entry(kind).or_default() += requests;
        }
        if let Some(first) = report.violations.first() {
            self.failed.insert(report.seed, format!("{first:?}"));
        }
    }
}

#[test]
fn thousand_seeds_pass_with_full_fault_coverage() {
    let next = AtomicU64::new(0);
    let sum = Mutex::new(SeedTotals::default());
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= SEEDS {
                return;
            }
            let report = run(seed, LENGTH, false);
            sum.lock().expect("mutex is not poisoned").add(report);
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    let sum = sum.into_inner().expect("mutex is not poisoned");
    for (what, times) in sum.counts.iter().chain(&sum.by_workload) {
        println!("{times:>10} {what}");
    }
    println!("{:>10} pairs of fault and workload", sum.pairs.len());
    assert!(sum.failed.is_empty(), "{:#?}", sum.failed);
    let missing = coverage_gaps(&sum);
    assert!(missing.is_empty(), "insufficient coverage: {missing:#?}");
}

fn coverage_gaps(sum: &SeedTotals) -> Vec<String> {
    let mut rare = Vec::new();
    let count_in = |counts: &EventCounts, name| counts.get(name).copied().unwrap_or_default();
    for (name, floor) in MINIMUM_COUNTS {
        let times = count_in(&sum.counts, *name);
        if times < *floor {
            rare.push(format!("{name}: {times} times, expected at least {floor}"));
        }
    }
    let kinds = WorkloadKind::ALL.map(WorkloadKind::name);
    for kind in kinds {
        let requests = count_in(&sum.by_workload, kind);
        if requests < REQUESTS_PER_WORKLOAD_MIN {
            rare.push(format!("{kind}: {requests} requests"));
        }
    }
    for fault in FAULTS.iter().filter(|fault| !RARE.contains(fault)) {
        for kind in kinds.into_iter().chain([WATCH_STORMS]) {
            if !sum.pairs.contains_key(&(*fault, kind)) {
                rare.push(format!("{fault} during {kind}: never"));
            }
        }
    }
    rare
}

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
        let mut sum = SeedTotals::default();
        (0..50).for_each(|seed| sum.add(run_with_options(seed, &options, false)));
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
