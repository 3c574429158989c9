//! Simulates a power loss at every disk call.

use proptest::prelude::*;

use super::harness::{WalHarness, WalModel};
use crate::vfs::crash_disk::{CrashDisk, UnsyncedWrites};
use crate::wal::WalError;

const STEPS: usize = 120;

/// Runs a random workload on a new WAL. Stops early at a simulated power loss.
fn run_workload_on_new_wal(disk: &CrashDisk, seed: u64) -> WalModel {
    match WalHarness::create(disk, seed) {
        Ok(wal) => run_random_steps(wal, STEPS),
        Err(_) => WalModel::default(),
    }
}

fn run_random_steps(mut wal: WalHarness, steps: usize) -> WalModel {
    for _ in 0..steps {
        if wal.random_step().is_err() {
            break;
        }
    }
    wal.into_model()
}

fn reopen_and_verify(disk: &CrashDisk, model: WalModel, context: &str) -> WalHarness {
    match WalHarness::open(disk, model) {
        Ok(wal) => wal,
        Err(error) => panic!("{context}: {error}"),
    }
}

/// Crashes a WAL workload at each disk call and verifies recovery. Each crash is followed by a second one,
/// during or soon after recovery.
fn assert_recovers_from_crash_at_every_call(seed: u64) {
    let disk = CrashDisk::new();
    run_workload_on_new_wal(&disk, seed);
    let calls = disk.mutating_call_count();
    assert!(calls > 60, "too few disk calls for a meaningful test");
    for at in 1..=calls {
        let disk = CrashDisk::new();
        disk.crash_on_nth_call(at);
        let model = run_workload_on_new_wal(&disk, seed);
        let torn = [1, 2, 3].map(|number| UnsyncedWrites::Torn {
            seed: seed ^ at << 8 ^ number,
        });
        for mode in [UnsyncedWrites::Lost, UnsyncedWrites::Kept]
            .into_iter()
            .chain(torn)
        {
            let context = format!("seed {seed}, crash at call {at}, {mode:?}");
            let recovered_disk = disk.after_crash(mode);
            let second_crash = 1 + at % 9;
            recovered_disk.crash_on_nth_call(second_crash);
            let model = match WalHarness::open(&recovered_disk, model.clone()) {
                Ok(wal) => run_random_steps(wal, 10),
                Err(WalError::Damaged {
                    file,
                    offset,
                    damage,
                }) => {
                    panic!(
                        "{context}: {} is corrupt at {offset}: {damage}",
                        file.display()
                    )
                }
                Err(_) => model.clone(),
            };
            let context = format!("{context}, then at call {second_crash}");
            let last = recovered_disk.after_crash(mode);
            let mut wal = reopen_and_verify(&last, model, &context);
            wal.append_entries(1, 40);
            wal.run_all_jobs().unwrap();
            let model = wal.into_model();
            drop(reopen_and_verify(
                &last.after_crash(UnsyncedWrites::Lost),
                model,
                &context,
            ));
        }
        // After a process crash, the recovered state must also survive a later power loss.
        let context = format!("seed {seed}, process killed at call {at}");
        disk.restart_process();
        let model = reopen_and_verify(&disk, model, &context).into_model();
        drop(reopen_and_verify(
            &disk.after_crash(UnsyncedWrites::Lost),
            model,
            &context,
        ));
    }
}

#[test]
fn wal_recovery_neither_loses_acknowledged_records_nor_invents_any() {
    for seed in 0..4 {
        assert_recovers_from_crash_at_every_call(seed);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn wal_recovers_random_appends_after_reopen(seed: u64, rounds in 1_usize..6, steps in 1_usize..80) {
        let disk = CrashDisk::new();
        let mut history = WalHarness::create(&disk, seed).unwrap();
        for _ in 0..rounds {
            let mut memory = run_random_steps(history, steps);
            history = {
                let kept = disk.after_crash(UnsyncedWrites::Kept);
                memory = reopen_and_verify(&kept, memory, "power failed").into_model();
                reopen_and_verify(&disk, memory, "the process ended")
            };
        }
    }
}
