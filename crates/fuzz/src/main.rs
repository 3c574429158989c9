//! `fuzz TARGET [SEED [INPUTS]]` runs a target and saves the first input that panics. `fuzz TARGET @FILE`
//! replays it. `fuzz all` runs every target with a new seed.

use std::process::ExitCode;
use std::time::UNIX_EPOCH;

use kvorum_fuzz::{FuzzTarget, Fuzzer};

const DEFAULT_INPUT_COUNT: u64 = 1_000_000;
const INPUTS_PER_PROGRESS_LINE: u64 = 100_000;

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let name = arguments.next().unwrap_or_default();
    if name == "all" {
        return fuzz_all_targets();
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
    fuzz_target(target, seed, inputs.unwrap_or(DEFAULT_INPUT_COUNT))
}

fn fuzz_all_targets() -> ExitCode {
    let seed = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    for target in FuzzTarget::ALL {
        eprintln!("fuzzing {target:?} with seed {seed}");
        if fuzz_target(target, seed, DEFAULT_INPUT_COUNT) != ExitCode::SUCCESS {
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

fn fuzz_target(target: FuzzTarget, seed: u64, inputs: u64) -> ExitCode {
    let mut fuzzer = Fuzzer::new(target, seed);
    for number in 0..inputs {
        let input = fuzzer.next_input();
        let result = std::panic::catch_unwind(|| target.run(&input));
        if result.is_err() {
            let path = format!("fuzz-{target:?}-{seed}-{number}.bin").to_lowercase();
            let saved = std::fs::write(&path, &input);
            eprintln!(
                "{target:?} panicked on seed {seed}, input {number}; saving it to {path}: {saved:?}"
            );
            return ExitCode::FAILURE;
        }
        if number % INPUTS_PER_PROGRESS_LINE == 0 {
            eprintln!("{number} of {inputs} fuzz inputs done");
        }
    }
    ExitCode::SUCCESS
}
