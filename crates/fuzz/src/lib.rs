//! Fuzzes every parser of files or network input.
//!
//! A [`FuzzTarget`] parses bytes and panics if an invariant is broken. No input may cause a panic, an endless
//! loop or allocations out of proportion to its size, and accepted input must be self-consistent.
//!
//! [`Fuzzer`] mutates valid inputs at random, which needs no special build. It repairs checksums half of the time,
//! to reach the code behind them. The script `guided` runs the same targets with coverage feedback.

mod backup;
mod checkpoint;
mod json;
mod kubernetes;
mod network;
mod random;
mod seeds;
mod targets;
mod text;
mod tls;
mod wal;

pub use random::FuzzRng;
pub use targets::FuzzTarget;

/// Generates a deterministic sequence of inputs for a target.
#[derive(Debug)]
pub struct Fuzzer {
    target: FuzzTarget,
    random: FuzzRng,
    seeds: Vec<Vec<u8>>,
}

/// Maximum number of mutations per input.
const EDITS_MAX: u64 = 6;
/// One input in this many is entirely random instead of mutated.
const RANDOM_INPUT_ONE_IN: u64 = 16;
const RANDOM_INPUT_BYTES_MAX: u64 = 4096;

impl Fuzzer {
    /// Creates a fuzzer. The same seed generates the same inputs.
    #[must_use]
    pub fn new(target: FuzzTarget, seed: u64) -> Self {
        Self {
            target,
            random: FuzzRng::new(seed),
            seeds: target.seed_inputs(),
        }
    }

    /// Generates the next fuzz input.
    pub fn next_input(&mut self) -> Vec<u8> {
        if self.random.next_below(RANDOM_INPUT_ONE_IN) == 0 {
            let length = self.random.next_below(RANDOM_INPUT_BYTES_MAX);
            return (0..length).map(|_| self.random.next_byte()).collect();
        }
        let seed = self.random.next_below(self.seeds.len() as u64) as usize;
        let mut file = self.seeds[seed].clone();
        for _ in 0..=self.random.next_below(EDITS_MAX) {
            self.mutate_input(&mut file);
        }
        if self.random.next_below(2) == 0 {
            self.target.repair_checksums(&mut file);
        }
        file
    }

    fn mutate_input(&mut self, file: &mut Vec<u8>) {
        if file.is_empty() {
            return;
        }
        let length = file.len() as u64;
        let at = self.random.next_below(length) as usize;
        match self.random.next_below(6) {
            0 => file[at] ^= 1 << self.random.next_below(8),
            1 => file[at] = self.random.next_byte(),
            2 => file.truncate(at),
            // Boundary values in length and offset fields provoke overflows.
            3 => {
                let number = *self
                    .random
                    .pick(&[0, 1, u64::MAX, u64::MAX / 2, length, length - 1]);
                let bytes = number.to_le_bytes();
                let count = (file.len() - at).min(*self.random.pick(&[2, 4, 8]));
                file[at..at + count].copy_from_slice(&bytes[..count]);
            }
            4 => {
                let count = (self.random.next_below(64) as usize).min(file.len() - at);
                let chunk = file[at..at + count].to_vec();
                let to = self.random.next_below(length - count as u64 + 1) as usize;
                file[to..to + count].copy_from_slice(&chunk);
            }
            _ => {
                let count = self.random.next_below(64);
                let more: Vec<u8> = (0..count).map(|_| self.random.next_byte()).collect();
                file.splice(at..at, more);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fuzz inputs per target. See `docs/testing.md` for longer runs.
    const INPUTS: usize = 4_000;
    const ACCEPTED_MIN: usize = INPUTS / 100 + 1;

    #[test]
    fn parsers_do_not_panic_on_mutated_inputs() {
        for target in FuzzTarget::ALL {
            let mut fuzzer = Fuzzer::new(target, 1);
            for _ in 0..INPUTS {
                target.run(&fuzzer.next_input());
            }
        }
    }

    #[test]
    fn fuzz_targets_accept_seeds_and_some_mutated_inputs() {
        let mut problems = Vec::new();
        for target in FuzzTarget::ALL {
            for seed in target.seed_inputs() {
                if !target.run(&seed) {
                    problems.push(format!("{target:?} rejects {}", seed.escape_ascii()));
                }
                let mut sealed = seed.clone();
                target.repair_checksums(&mut sealed);
                assert_eq!(
                    sealed, seed,
                    "{target:?}: repairing a valid checksum must not change it"
                );
            }
            let mut fuzzer = Fuzzer::new(target, 2);
            let inputs = (0..INPUTS).map(|_| fuzzer.next_input());
            let opened = inputs.filter(|input| target.run(input));
            let opened = opened.take(ACCEPTED_MIN).count();
            if opened < ACCEPTED_MIN {
                problems.push(format!("{target:?} accepts only {opened} inputs"));
            }
        }
        assert!(problems.is_empty(), "{problems:#?}");
    }

    #[test]
    fn same_seed_generates_same_fuzz_inputs() {
        let first = |seed| Fuzzer::new(FuzzTarget::Segment, seed).next_input();
        assert_eq!(first(5), first(5));
        assert_ne!(first(5), first(6));
    }
}
