//! Runs the drill in which the power fails during a stall. `cargo xtask sim --drill stalls` runs more seeds.

use std::path::Path;
use std::time::Duration;

use kvorum_member::checkpoint::{JobObserver, StateJob, StateJobExecutor};
use kvorum_mvcc::Store;
use kvorum_proto::ids::LeaseId;
use kvorum_sim::disk::Disk;
use kvorum_sim::random::SimRng;
use kvorum_sim::run_with_options;
use kvorum_sim::world::{FaultDrill, RunOptions};
use kvorum_storage::checkpoint::{CheckpointDir, CheckpointFileError};
use kvorum_storage::vfs::{DIRECTORY_MODE, Vfs as _};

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

/// Reports slow syncs once the first MiB is written, or never.
struct SyncWatcher {
    is_disk_slow: bool,
    bytes: usize,
}

impl JobObserver for SyncWatcher {
    fn on_bytes_written(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    fn should_retry_write(&mut self, _: &CheckpointFileError) -> bool {
        false
    }

    fn has_slow_syncs(&self) -> bool {
        self.is_disk_slow && self.bytes >= 1 << 20
    }
}

/// Guards against a member that applies only 3 MB per second because each of its syncs takes 300 ms.
#[test]
fn segment_takes_few_syncs_on_a_slow_disk() {
    let count_syncs = |megabytes, is_disk_slow| {
        let (disk, mut store) = (Disk::new(SimRng::new(1)), Store::new());
        let mut txn = store.begin();
        for key in 0..megabytes {
            _ = txn.put(&[1, key], &vec![7; 1 << 20], LeaseId(0));
        }
        drop(txn.finish());
        store.seal_active_run();
        disk.create_directory(Path::new("/state"), DIRECTORY_MODE)
            .unwrap();
        let executor = StateJobExecutor::new(CheckpointDir::new(disk.clone(), "/state".into()));
        let job = StateJob::Store(store.take_job().unwrap());
        let mut watcher = SyncWatcher {
            is_disk_slow,
            bytes: 0,
        };
        drop(disk.take_trace());
        executor.run_with_observer(job, &mut watcher).unwrap();
        let calls = disk.take_trace();
        calls.iter().filter(|it| it.contains(" sync /")).count()
    };
    assert_eq!(count_syncs(8, false), 9);
    assert_eq!(count_syncs(8, true), 2);
    assert_eq!(count_syncs(40, true), 4);
}
