//! Injects a fault at every disk call of a short history: create the WAL, write several tiny files, kill,
//! replay, write more, reopen.

use kvorum_sim::disk::DiskFault;
use kvorum_sim::run_and_check;
use kvorum_sim::world::{Simulation, SingleFaultTrial};

/// A sweep over all disk calls must interrupt a compaction at least this often.
const COMPACTION_CRASHES_MIN: u64 = 20;

/// Seeds of additional histories.
const MORE_HISTORIES: std::ops::RangeInclusive<u64> = 2..=4;

/// Runs the trial without disk faults, to count its disk calls and jobs.
fn count_disk_calls_and_jobs(seed: u64) -> (u64, u64) {
    let trial = SingleFaultTrial {
        seed,
        ..SingleFaultTrial::default()
    };
    let mut world = Simulation::for_trial(trial, false);
    let report = run_and_check(&mut world, 0);
    assert_eq!(report.violations, []);
    assert!(
        report.counts["WAL files created"] >= 3,
        "{:?}",
        report.counts
    );
    assert!(report.counts["writes"] >= 50, "{:?}", report.counts);
    let (calls, jobs) = world.disk_call_and_job_counts();
    assert!(calls > 150 && jobs > 50, "{calls} calls, {jobs} jobs");
    (calls, jobs)
}

/// Asserts that the trial passes and that `counter` is nonzero. Returns the number of crashes during a
/// compaction.
fn run_trial(trial: SingleFaultTrial, counter: &str) -> u64 {
    let report = run_and_check(&mut Simulation::for_trial(trial, false), 0);
    assert_eq!(report.violations, [], "{trial:?}");
    assert!(report.counts[counter] > 0, "{trial:?}: {counter}");
    let compacting = report.counts.get("crashes during a compaction");
    compacting.copied().unwrap_or_default()
}

/// Injects a fault at each disk call before recovery. Returns the number of crashes during a compaction.
fn inject_at_each_call_of_seed(
    seed: u64,
    fault: DiskFault,
    crash_seeds: u64,
    counter: &str,
) -> u64 {
    let (calls, _) = count_disk_calls_and_jobs(seed);
    let mut compacting = 0;
    for call in 0..calls {
        for crash_seed in 0..crash_seeds {
            let trial = SingleFaultTrial {
                seed,
                crash_seed,
                call: Some((call, fault)),
                ..SingleFaultTrial::default()
            };
            compacting += run_trial(trial, counter);
        }
    }
    compacting
}

fn inject_at_each_call(fault: DiskFault, crash_seeds: u64, counter: &str) {
    let compacting = inject_at_each_call_of_seed(0, fault, crash_seeds, counter);
    if fault != DiskFault::Full {
        assert!(
            compacting >= COMPACTION_CRASHES_MIN,
            "only {compacting} crashes during a compaction"
        );
    }
}

#[test]
fn member_survives_power_loss_before_each_disk_call() {
    inject_at_each_call(DiskFault::CrashBefore, 3, "power losses");
}

#[test]
fn member_survives_power_loss_after_each_disk_call() {
    inject_at_each_call(DiskFault::CrashAfter, 3, "power losses");
}

/// After a failed sync Linux marks the pages clean. Unless `wal::open` rewrites the last group, a later
/// power loss drops acknowledged entries.
#[test]
fn member_survives_io_error_at_each_disk_call() {
    inject_at_each_call(DiskFault::IoError, 3, "disk calls failed");
}

/// If syncing a new WAL's parent directory fails, `wal::open` must sync it, or a power loss drops the whole WAL.
#[test]
fn member_survives_full_disk_at_each_disk_call() {
    inject_at_each_call(DiskFault::Full, 3, "disk calls refused by a full disk");
}

#[test]
fn member_survives_power_loss_before_each_disk_call_with_more_seeds() {
    for seed in MORE_HISTORIES {
        inject_at_each_call_of_seed(seed, DiskFault::CrashBefore, 1, "power losses");
    }
}

#[test]
fn member_survives_power_loss_after_each_disk_call_with_more_seeds() {
    for seed in MORE_HISTORIES {
        inject_at_each_call_of_seed(seed, DiskFault::CrashAfter, 1, "power losses");
    }
}

#[test]
fn member_survives_hang_of_each_disk_job() {
    let (_, jobs) = count_disk_calls_and_jobs(0);
    for job in 0..jobs {
        run_trial(
            SingleFaultTrial {
                hanging_job: Some(job),
                ..SingleFaultTrial::default()
            },
            "disk jobs hung",
        );
    }
}

#[test]
fn bit_flips_in_data_files_are_detected_or_harmless() {
    // With other seeds, the last WAL record may extend into an all-zero sector. Neither we nor etcd can tell
    // damage to such a record from a torn tail.
    let trial = SingleFaultTrial {
        seed: 1,
        ..SingleFaultTrial::default()
    };
    let mut world = Simulation::for_trial(trial, false);
    assert_eq!(run_and_check(&mut world, 0).violations, []);
    world.check_bit_flip_in_every_byte();
    assert_eq!(world.violations(), []);
    assert!(
        world.event_counts()["corruptions detected"] > 5_000,
        "{:?}",
        world.event_counts()
    );
}
