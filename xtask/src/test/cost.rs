//! Measures and prints the CPU time and wall time of stages and tests.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::root;

/// `.config/record-cost` appends a line for each test to the file in this variable.
pub(super) const TEST_LOG_VARIABLE: &str = "KVORUM_COST_LOG";
const TEST_LOG: &str = "target/test-costs.log";
/// The unit of times in `/proc` and in the log of the tests.
const TICK: Duration = Duration::from_millis(10);
const TESTS_SHOWN: usize = 25;
const PROGRAMS_SHOWN: usize = 15;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Cost {
    name: String,
    cpu: Duration,
    pub(super) wall: Duration,
}

/// Measures this process, and the children that it waits for in the meantime.
pub(super) struct CostMeter {
    started: Instant,
    cpu_before: Duration,
}

impl CostMeter {
    pub(super) fn start() -> Result<Self> {
        Ok(Self {
            started: Instant::now(),
            cpu_before: read_cpu_time()?,
        })
    }

    pub(super) fn stop(self, name: &str) -> Result<Cost> {
        Ok(Cost {
            name: name.to_owned(),
            cpu: read_cpu_time()? - self.cpu_before,
            wall: self.started.elapsed(),
        })
    }
}

pub(super) fn test_log_path() -> PathBuf {
    root().join(TEST_LOG)
}

pub(super) fn clear_test_log() -> Result<()> {
    fs::write(test_log_path(), "").with_context(|| format!("cannot write {TEST_LOG}"))
}

/// Prints the tests that took the most CPU time, and the sums of the dearest test programs.
pub(super) fn print_dearest_tests() -> Result<()> {
    let log = fs::read_to_string(test_log_path());
    let log = log.with_context(|| format!("cannot read {TEST_LOG}"))?;
    let tests: Vec<Cost> = log.lines().filter_map(parse_test_cost).collect();
    if !tests.is_empty() {
        let programs = sum_by_program(&tests);
        print_table("dearest tests", &dearest(tests, TESTS_SHOWN));
        print_table("dearest test programs", &dearest(programs, PROGRAMS_SHOWN));
    }
    Ok(())
}

pub(super) fn print_table(heading: &str, costs: &[Cost]) {
    println!("\n{:>8} {:>8}  {heading}", "CPU s", "wall s");
    for Cost { name, cpu, wall } in costs {
        println!(
            "{:8.1} {:8.1}  {name}",
            cpu.as_secs_f64(),
            wall.as_secs_f64()
        );
    }
}

fn dearest(mut costs: Vec<Cost>, count: usize) -> Vec<Cost> {
    costs.sort_by_key(|cost| Reverse(cost.cpu));
    costs.truncate(count);
    costs
}

fn sum_by_program(tests: &[Cost]) -> Vec<Cost> {
    let mut sums = BTreeMap::new();
    for test in tests {
        let program = test.name.split(' ').next().unwrap_or_default();
        let sum = sums.entry(program).or_insert_with(|| Cost {
            name: program.to_owned(),
            ..Cost::default()
        });
        sum.cpu += test.cpu;
        sum.wall += test.wall;
    }
    sums.into_values().collect()
}

/// Parses `CPU WALL PROGRAM PATH`.
fn parse_test_cost(line: &str) -> Option<Cost> {
    let mut fields = line.splitn(3, ' ');
    Some(Cost {
        cpu: parse_ticks(fields.next()?)?,
        wall: parse_ticks(fields.next()?)?,
        name: fields.next()?.to_owned(),
    })
}

fn read_cpu_time() -> Result<Duration> {
    let stat = fs::read_to_string("/proc/self/stat").context("cannot read /proc/self/stat")?;
    parse_cpu_time(&stat).with_context(|| format!("cannot parse /proc/self/stat: {stat}"))
}

/// Adds the fields 14 to 17: the user and system time of the process, and of its children.
fn parse_cpu_time(stat: &str) -> Option<Duration> {
    // The second field is the program's name, which may contain anything.
    let (_, from_third) = stat.rsplit_once(") ")?;
    from_third
        .split(' ')
        .skip(11)
        .take(4)
        .map(parse_ticks)
        .sum()
}

fn parse_ticks(text: &str) -> Option<Duration> {
    Some(TICK * text.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::{TICK, dearest, parse_cpu_time, parse_test_cost, sum_by_program};

    #[test]
    fn cpu_time_includes_children() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 90 91 92 93 1 20 300 4000 20 0 1";
        assert_eq!(parse_cpu_time(stat), Some(TICK * 4321));
    }

    #[test]
    fn programs_are_ranked_by_the_cpu_time_of_all_their_tests() {
        let parse = |line| parse_test_cost(line).expect("the line is valid");
        let tests = ["5 900 a waits", "4 1 b one", "3 2 b two", "1 1 c small"].map(parse);
        assert_eq!(
            dearest(sum_by_program(&tests), 2),
            ["7 3 b", "5 900 a"].map(parse)
        );
    }
}
