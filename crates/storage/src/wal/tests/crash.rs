//! Simulates a power loss at every disk call.

use proptest::prelude::*;

use super::history::{History, Memory};
use crate::vfs::crash_disk::{CrashDisk, Fate};
use crate::wal::WalError;

const STEPS: usize = 120;

/// Stops early if the power fails.
fn run(disk: &CrashDisk, seed: u64) -> Memory {
    match History::create(disk, seed) {
        Ok(wal) => go_on(wal, STEPS),
        Err(_) => Memory::default(),
    }
}

fn go_on(mut wal: History, steps: usize) -> Memory {
    for _ in 0..steps {
        if wal.step().is_err() {
            break;
        }
    }
    wal.into_memory()
}

fn reopen(disk: &CrashDisk, model: Memory, context: &str) -> History {
    match History::open(disk, model) {
        Ok(wal) => wal,
        Err(error) => panic!("{context}: {error}"),
    }
}

/// Each crash is followed by a second one, during or soon after recovery.
fn check(seed: u64) {
    let disk = CrashDisk::new();
    run(&disk, seed);
    let calls = disk.calls();
    assert!(calls > 60, "too few disk calls for a meaningful test");
    for at in 1..=calls {
        let disk = CrashDisk::new();
        disk.crash_in(at);
        let model = run(&disk, seed);
        let torn = [1, 2, 3].map(|number| Fate::Torn {
            seed: seed ^ at << 8 ^ number,
        });
        for mode in [Fate::Lost, Fate::Kept].into_iter().chain(torn) {
            let context = format!("seed {seed}, crash at call {at}, {mode:?}");
            let recovered_disk = disk.after_crash(mode);
            let second_crash = 1 + at % 9;
            recovered_disk.crash_in(second_crash);
            let model = match History::open(&recovered_disk, model.clone()) {
                Ok(wal) => go_on(wal, 10),
                Err(WalError::Damaged {
                    file,
                    offset,
                    damage,
                }) => {
                    panic!("{context}: {} is corrupt at {offset}: {damage}", file.display())
                }
                Err(_) => model.clone(),
            };
            let context = format!("{context}, then at call {second_crash}");
            let last = recovered_disk.after_crash(mode);
            let mut wal = reopen(&last, model, &context);
            wal.append_entries(1, 40);
            wal.run_all().unwrap();
            let model = wal.into_memory();
            drop(reopen(&last.after_crash(Fate::Lost), model, &context));
        }
        // After a process crash, the recovered state must also survive a later power loss.
        let context = format!("seed {seed}, process killed at call {at}");
        disk.restart();
        let model = reopen(&disk, model, &context).into_memory();
        drop(reopen(&disk.after_crash(Fate::Lost), model, &context));
    }
}

#[test]
fn crash_at_any_call_loses_nothing_reported_and_invents_nothing() {
    for seed in 0..4 {
        check(seed);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn random_history_is_read_back(seed: u64, rounds in 1_usize..6, steps in 1_usize..80) {
        let disk = CrashDisk::new();
        let mut history = History::create(&disk, seed).unwrap();
        for _ in 0..rounds {
            let mut memory = go_on(history, steps);
            history = {
                let kept = disk.after_crash(Fate::Kept);
                memory = reopen(&kept, memory, "power failed").into_memory();
                reopen(&disk, memory, "the process ended")
            };
        }
    }
}
