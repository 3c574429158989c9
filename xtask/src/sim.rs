//! `cargo xtask sim`: builds and runs the simulator.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};

use crate::{planted, root};

/// Seeds per simulator invocation. The time limit is checked between invocations.
const SEEDS_PER_BATCH: u64 = 100;
/// Separators in the simulator's output: `FAULT / WORKLOAD` and `never FAULT during WORKLOADS`.
const PAIR_SEPARATOR: &str = " / ";
const DURING: &str = " during ";

/// Handles `--planted` and `--minutes`, and forwards all other arguments to the simulator.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    if let ["--planted", name @ ..] = arguments {
        return planted::run(&name.join(" "));
    }
    let mut arguments = arguments.to_vec();
    if let Some(minutes) = take_numeric_option(&mut arguments, "--minutes")? {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.context("the system clock is before 1970")?.as_secs();
        // By default, every run uses new seeds.
        let from = take_numeric_option(&mut arguments, "--from")?.unwrap_or(now * 1_000);
        return run_new_seeds_for(Duration::from_secs(60 * minutes), from, &arguments);
    }
    build_simulator()?;
    let failed =
        print_and_count_failed_seeds(spawn_simulator(&arguments)?, |line| println!("{line}"))?;
    ensure!(failed == 0, "{failed} simulation seeds failed");
    Ok(())
}

/// Removes a numeric option from `arguments` and returns its value.
fn take_numeric_option(arguments: &mut Vec<&str>, option: &str) -> Result<Option<u64>> {
    let Some(index) = arguments.iter().position(|argument| *argument == option) else {
        return Ok(None);
    };
    let number = arguments
        .get(index + 1)
        .and_then(|argument| argument.parse().ok());
    let number = number.with_context(|| format!("{option} requires a number"))?;
    arguments.drain(index..index + 2);
    Ok(Some(number))
}

/// Runs new seeds until the time is up. Prints failures immediately and coverage at the end.
fn run_new_seeds_for(duration: Duration, first: u64, arguments: &[&str]) -> Result<()> {
    build_simulator()?;
    let started = Instant::now();
    let (mut next, mut failed) = (first, 0);
    let mut coverage = Coverage::default();
    while started.elapsed() < duration {
        let seeds = format!("{next}..{}", next + SEEDS_PER_BATCH);
        next += SEEDS_PER_BATCH;
        let child = spawn_simulator(&[&["--seeds", &seeds, "--pairs"], arguments].concat())?;
        failed += print_and_count_failed_seeds(child, |line| coverage.parse_line(line))?;
        let minutes = started.elapsed().as_secs() / 60;
        println!(
            "{} seeds starting at {first}, {failed} failed, {minutes} minutes",
            next - first
        );
    }
    coverage.print();
    println!(
        "{} seeds starting at {first}, {failed} failed",
        next - first
    );
    ensure!(failed == 0, "{failed} simulation seeds failed");
    Ok(())
}

/// Statistics merged from several simulator runs.
#[derive(Default)]
struct Coverage {
    counts: BTreeMap<String, u64>,
    /// For each fault, the workloads it never overlapped with. `None` until the first run finishes.
    uncovered: Option<BTreeMap<String, BTreeSet<String>>>,
    uncovered_in_run: BTreeMap<String, BTreeSet<String>>,
}

impl Coverage {
    /// Parses one line of simulator output.
    fn parse_line(&mut self, line: &str) {
        let line = line.trim_start();
        if let Some((fault, workloads)) = line
            .strip_prefix("never ")
            .and_then(|it| it.rsplit_once(DURING))
        {
            let workloads = workloads.split(", ").map(str::to_owned).collect();
            self.uncovered_in_run.insert(fault.to_owned(), workloads);
        } else if line.contains(" seeds, ") {
            self.intersect_uncovered_pairs();
        } else if let Some((times, event)) = line.split_once(' ')
            && let Ok(times) = times.parse::<u64>()
        {
            *self.counts.entry(event.to_owned()).or_default() += times;
        }
    }

    /// Merges a finished run's coverage: a fault and workload pair stays uncovered only if this run missed it
    /// too.
    fn intersect_uncovered_pairs(&mut self) {
        let mut here = std::mem::take(&mut self.uncovered_in_run);
        self.uncovered = Some(match self.uncovered.take() {
            None => here,
            Some(mut uncovered) => {
                uncovered.retain(|fault, workloads| {
                    let missing = here.remove(fault).unwrap_or_default();
                    workloads.retain(|workload| missing.contains(workload));
                    !workloads.is_empty()
                });
                uncovered
            }
        });
    }

    fn print(&self) {
        let is_pair = |event: &str| event.contains(PAIR_SEPARATOR);
        let (pairs, counts): (Vec<_>, Vec<_>) =
            self.counts.iter().partition(|(event, _)| is_pair(event));
        for (event, times) in counts {
            if !event.starts_with("pairs of ") {
                println!("{times:>12} {event}");
            }
        }
        println!("{:>12} pairs of a fault and a workload", pairs.len());
        for (fault, workloads) in self.uncovered.iter().flatten() {
            let workloads: Vec<&str> = workloads.iter().map(String::as_str).collect();
            println!("       never {fault}{DURING}{}", workloads.join(", "));
        }
    }
}

fn build_simulator() -> Result<()> {
    let status = Command::new(env!("CARGO"))
        .args(["build", "--quiet", "--profile=sim", "--package=kvorum-sim"])
        .current_dir(root())
        .status()
        .context("cannot start cargo to build the simulator")?;
    ensure!(status.success(), "the simulator does not build");
    Ok(())
}

fn spawn_simulator(arguments: &[&str]) -> Result<Child> {
    Command::new(root().join("target/sim/sim"))
        .args(arguments)
        .stdout(Stdio::piped())
        .spawn()
        .context("cannot start the simulator")
}

/// Prints failing seeds with the commit and passes other lines to `on_line`. Returns the number of failed seeds.
fn print_and_count_failed_seeds(mut child: Child, mut on_line: impl FnMut(&str)) -> Result<u64> {
    let commit = current_git_commit();
    let mut failed = BTreeSet::new();
    let output = child
        .stdout
        .take()
        .context("the simulator's stdout is not piped")?;
    for line in BufReader::new(output).lines() {
        let line = line?;
        match line
            .strip_prefix("seed ")
            .and_then(|rest| rest.split_once(':'))
        {
            Some((seed, _)) => {
                failed.insert(seed.to_owned());
                println!("commit {commit}, {line}");
            }
            None => on_line(&line),
        }
    }
    let status = child.wait()?;
    if !status.success() && failed.is_empty() {
        bail!("the simulator failed ({status}) without reporting a failing seed");
    }
    Ok(failed.len() as u64)
}

fn current_git_commit() -> String {
    let output = Command::new("git")
        .args(["describe", "--always", "--dirty"])
        .current_dir(root())
        .output();
    output.map_or_else(
        |_| "unknown".to_owned(),
        |output| String::from_utf8_lossy(&output.stdout).trim().to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_coverage_is_the_union_of_all_runs() {
        let mut coverage = Coverage::default();
        for line in [
            "           3 kills",
            "           2 deaths during a copy",
            "           2 kills / locks",
            "           2 pairs of a fault and a workload",
            "       never deaths during a copy during locks, sets",
            "       never kills during sets",
            "20 seeds, 0 failed",
            "           4 kills",
            "           1 deaths during a copy / sets",
            "       never deaths during a copy during locks",
            "20 seeds, 1 failed",
        ] {
            coverage.parse_line(line);
        }
        assert_eq!(
            (coverage.counts["kills"], coverage.counts["kills / locks"]),
            (7, 2)
        );
        let uncovered = coverage.uncovered.expect("two runs finished");
        let left: Vec<_> = uncovered.iter().collect();
        let locks = BTreeSet::from(["locks".to_owned()]);
        assert_eq!(left, [(&"deaths during a copy".to_owned(), &locks)]);
    }

    #[test]
    fn numeric_option_is_parsed_at_any_position() {
        let mut arguments = vec!["--mix", "quiet", "--minutes", "30", "--members", "3"];
        assert_eq!(
            take_numeric_option(&mut arguments, "--minutes").ok(),
            Some(Some(30))
        );
        assert_eq!(arguments, ["--mix", "quiet", "--members", "3"]);
        assert!(take_numeric_option(&mut vec!["--minutes"], "--minutes").is_err());
    }
}
