//! Injects a fault at every disk call of a short history: create the WAL, write several tiny files, kill,
//! replay, write more, reopen.

use kvorum_sim::disk::Fault;
use kvorum_sim::judge;
use kvorum_sim::world::{Trial, World};

/// A sweep over all disk calls must interrupt a compaction at least this often.
const COMPACTING: u64 = 20;

/// Seeds of additional histories.
const MORE_HISTORIES: std::ops::RangeInclusive<u64> = 2..=4;

/// Runs the history without disk faults.
fn undisturbed(seed: u64) -> (u64, u64) {
    let trial = Trial {
        seed,
        ..Trial::default()
    };
    let mut world = World::of_trial(trial, false);
    let report = judge(&mut world, 0);
    assert_eq!(report.violations, []);
    assert!(report.counts["WAL files created"] >= 3, "{:?}", report.counts);
    assert!(report.counts["writes"] >= 50, "{:?}", report.counts);
    let (calls, jobs) = world.disk_work_before_rest();
    assert!(calls > 150 && jobs > 50, "{calls} calls, {jobs} jobs");
    (calls, jobs)
}

/// Asserts that the trial passes and that `counter` is nonzero. Returns the number of crashes during a
/// compaction.
fn check(trial: Trial, counter: &str) -> u64 {
    let report = judge(&mut World::of_trial(trial, false), 0);
    assert_eq!(report.violations, [], "{trial:?}");
    assert!(report.counts[counter] > 0, "{trial:?}: {counter}");
    let compacting = report.counts.get("crashes during a compaction");
    compacting.copied().unwrap_or_default()
}

/// Covers every call before recovery. Returns the number of crashes during a compaction.
fn at_each_call_of(seed: u64, fault: Fault, crash_seeds: u64, counter: &str) -> u64 {
    let (calls, _) = undisturbed(seed);
    let mut compacting = 0;
    for call in 0..calls {
        for crash_seed in 0..crash_seeds {
            let trial = Trial {
                seed,
                luck: crash_seed,
                call: Some((call, fault)),
                ..Trial::default()
            };
            compacting += check(trial, counter);
        }
    }
    compacting
}

fn at_each_call(fault: Fault, crash_seeds: u64, counter: &str) {
    let compacting = at_each_call_of(0, fault, crash_seeds, counter);
    if fault != Fault::Full {
        assert!(
            compacting >= COMPACTING,
            "only {compacting} crashes during a compaction"
        );
    }
}

#[test]
fn power_loss_before_each_call() {
    at_each_call(Fault::CrashBefore, 3, "power losses");
}

#[test]
fn power_loss_after_each_call() {
    at_each_call(Fault::CrashAfter, 3, "power losses");
}

/// After a failed sync Linux marks the pages clean. Unless `wal::open` rewrites the last group, a later
/// power loss drops acknowledged entries.
#[test]
fn input_output_error_at_each_call() {
    at_each_call(Fault::Fail, 3, "disk calls failed");
}

/// If syncing a new WAL's parent directory fails, `wal::open` must sync it, or a power loss drops the whole WAL.
#[test]
fn full_disk_at_each_call() {
    at_each_call(Fault::Full, 3, "disk calls refused by a full disk");
}

#[test]
fn power_loss_before_each_call_of_more_histories() {
    for seed in MORE_HISTORIES {
        at_each_call_of(seed, Fault::CrashBefore, 1, "power losses");
    }
}

#[test]
fn power_loss_after_each_call_of_more_histories() {
    for seed in MORE_HISTORIES {
        at_each_call_of(seed, Fault::CrashAfter, 1, "power losses");
    }
}

#[test]
fn each_job_hangs() {
    let (_, jobs) = undisturbed(0);
    for job in 0..jobs {
        check(
            Trial {
                hanging_job: Some(job),
                ..Trial::default()
            },
            "disk jobs hung",
        );
    }
}

#[test]
fn damage_in_each_byte_at_rest_is_refused_or_harmless() {
    // With other seeds, the last WAL record may extend into an all-zero sector. Neither we nor etcd can tell
    // damage to such a record from a torn tail.
    let trial = Trial {
        seed: 1,
        ..Trial::default()
    };
    let mut world = World::of_trial(trial, false);
    assert_eq!(judge(&mut world, 0).violations, []);
    world.damage_every_byte();
    assert_eq!(world.violations(), []);
    assert!(
        world.counts()["corruptions detected"] > 5_000,
        "{:?}",
        world.counts()
    );
}
