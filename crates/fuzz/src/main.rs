//! `fuzz TARGET [SEED [INPUTS]]` runs a target and saves the first input that panics. `fuzz TARGET @FILE`
//! replays it. `fuzz all` runs every target for a minute, with a new seed.

use std::process::ExitCode;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use kvorum_fuzz::{FuzzTarget, Fuzzer};

const DEFAULT_INPUT_COUNT: u64 = 1_000_000;
const INPUTS_PER_PROGRESS_LINE: u64 = 100_000;
/// `fuzz all` limits time instead of inputs, because some targets are hundreds of times slower than others.
const TIME_PER_TARGET: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let name = arguments.next().unwrap_or_default();
    if name == "all" {
        return exit_code(fuzz_all_targets());
    }
    let Some(target) = FuzzTarget::from_name(&name) else {
        let names = FuzzTarget::ALL.map(|target| format!("{target:?}").to_lowercase());
        eprintln!(
            "usage: fuzz {} [SEED [INPUTS] | @FILE], or fuzz all",
            names.join("|")
        );
        return ExitCode::from(2);
    };
    let argument = arguments.next().unwrap_or_default();
    if let Some(path) = argument.strip_prefix('@') {
        return match std::fs::read(path) {
            Ok(bytes) => {
                eprintln!(
                    "the fuzz target accepted the input as valid: {}",
                    target.run_with_repair(&bytes)
                );
                ExitCode::SUCCESS
            }
            Err(error) => {
                eprintln!("cannot read input file {path}: {error}");
                ExitCode::FAILURE
            }
        };
    }
    let seed = argument.parse().unwrap_or(1);
    let inputs = arguments.next().and_then(|argument| argument.parse().ok());
    let inputs = inputs.unwrap_or(DEFAULT_INPUT_COUNT);
    let numbers = (0..inputs).inspect(|number| {
        if number % INPUTS_PER_PROGRESS_LINE == 0 {
            eprintln!("{number} of {inputs} fuzz inputs done");
        }
    });
    exit_code(fuzz_target(target, seed, numbers))
}

fn exit_code(has_passed: bool) -> ExitCode {
    if has_passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Fuzzes one target per core at a time. Returns whether all of them passed.
fn fuzz_all_targets() -> bool {
    let seed = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let targets = Mutex::new(FuzzTarget::ALL.into_iter());
    let next_target = || targets.lock().expect("no holder panics").next();
    let work = || {
        let mut has_passed = true;
        while let Some(target) = next_target() {
            eprintln!("fuzzing {target:?} with seed {seed}");
            let started = Instant::now();
            let numbers = (0..).take_while(|_| started.elapsed() < TIME_PER_TARGET);
            has_passed &= fuzz_target(target, seed, numbers);
        }
        has_passed
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        (threads.into_iter()).all(|thread| thread.join().unwrap_or(false))
    })
}

/// Runs one input for each of the consecutive `numbers`. Returns whether none panicked.
fn fuzz_target(target: FuzzTarget, seed: u64, numbers: impl Iterator<Item = u64>) -> bool {
    let mut fuzzer = Fuzzer::new(target, seed);
    for number in numbers {
        let input = fuzzer.next_input();
        let result = std::panic::catch_unwind(|| target.run(&input));
        if result.is_err() {
            let path = format!("fuzz-{target:?}-{seed}-{number}.bin").to_lowercase();
            let saved = std::fs::write(&path, &input);
            eprintln!(
                "{target:?} panicked on seed {seed}, input {number}; saving it to {path}: {saved:?}"
            );
            return false;
        }
    }
    true
}
