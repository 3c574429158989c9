//! The `sim` command: runs, replays and shrinks seeds. `cargo xtask sim` parses its output.

use std::io::Write as _;
use std::num::NonZeroUsize;
use std::ops::ControlFlow;
use std::process::ExitCode;
use std::time::Duration;

use kvorum_sim::batch::{Totals, run_in_parallel};
use kvorum_sim::checkers::Violation;
use kvorum_sim::shrink::shrink;
use kvorum_sim::world::{FAULTS, FaultDrill, FaultIntensity, RunOptions};
use kvorum_sim::{PANIC, RunReport, coverage, run_with_options};

/// With the system's allocator, allocation takes an eighth of a run.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str =
    "usage: sim [--seeds N,A..B,...] [--seconds N] [--mix quiet|rough|hostile] [--members N]
           [--drill elections|links|membership|comebacks|snapshots|liveness|shortages|pairs|joins|repairs|recoveries|replicas|absences|stalls|mistakes|priorities|backups]
           [--find N] [--jobs N] [--pairs] [--coverage] [--verbose]
       sim --replay SEED [--around LINE] [--steps] [--seconds N] [--mix ...] [--members N] ...
       sim --shrink SEED [--seconds N] [--mix ...] [--members N] ...

  --seeds    seeds and half-open ranges of seeds to run (default: 0..100)
  --seconds  virtual time per run, not counting recovery (default: 60)
  --drill    scripted fault sequence to use
  --find     stop after N seeds fail a checker (panics do not count)
  --jobs     number of seeds to run at once (default: one per core)
  --pairs    print fault counts per workload
  --coverage fail if a fault or workload is rarer than it should be in a thousand seeds";
/// Lines of the event log shown before the end of a failed run.
const LINES_SHOWN: usize = 400;
/// Printed lines are truncated to this length.
const LINE_CHARACTERS_MAX: usize = 400;
/// Runs of the `x` that pads values are shortened to this length.
const PADDING_SHOWN: usize = 3;
/// Lines of the event log shown on each side of the requested line.
const LINES_AROUND: usize = 60;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let options = match CliOptions::parse(&arguments) {
        Ok(Some(options)) => options,
        Ok(None) => {
            print_line(USAGE);
            return ExitCode::SUCCESS;
        }
        Err(argument) => {
            eprintln!("sim: invalid argument: {argument}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    let passed = match options.task {
        CliMode::Run => run_seeds(&options),
        CliMode::Replay { around, steps } => replay_seed(&options, around, steps),
        CliMode::Shrink => shrink_seed(&options),
    };
    if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn run_seeds(options: &CliOptions) -> bool {
    let (mut totals, mut found) = (Totals::default(), 0);
    let seeds = options.seeds.iter().flat_map(|(from, to)| *from..*to);
    let run = |seed| run_with_options(seed, &options.run_options, options.verbose);
    run_in_parallel(seeds, options.jobs, run, |report| {
        totals.add(&report);
        let from = report.lines.len().saturating_sub(LINES_SHOWN);
        let lines = report.lines[from..].iter();
        lines.for_each(|line| print_line(&abbreviate_line(line)));
        show_violations(&report);
        let is_from_checker = |it: &Violation| it.property != PANIC;
        found += u64::from(report.violations.iter().any(is_from_checker));
        if found >= options.failures_max {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    });
    show_totals(&totals, options.pairs);
    let mut gaps = Vec::new();
    if options.coverage {
        gaps = coverage::gaps(&totals);
    }
    for gap in &gaps {
        print_line(&format!("too rare: {gap}"));
    }
    let failed = totals.failed.len();
    print_line(&format!("{} seeds, {failed} failed", totals.seeds));
    failed == 0 && gaps.is_empty()
}

fn show_totals(totals: &Totals, with_pairs: bool) {
    for (name, times) in totals.counts.iter().chain(&totals.requests) {
        print_line(&format!("{times:>12} {name}"));
    }
    if with_pairs {
        for ((fault, kind), times) in &totals.pairs {
            print_line(&format!("{times:>12} {fault} / {kind}"));
        }
    }
    let pairs = totals.pairs.len();
    print_line(&format!("{pairs:>12} pairs of fault and workload"));
    for fault in FAULTS.iter().filter(|_| pairs > 0) {
        let missing = coverage::workloads_never_hit(totals, fault).join(", ");
        if !missing.is_empty() {
            print_line(&format!("       never {fault} during {missing}"));
        }
    }
}

/// Prints the event log around the given line, or else the first violation, or else the end. State machine
/// steps are hidden unless `steps` is set.
fn replay_seed(options: &CliOptions, around: Option<usize>, steps: bool) -> bool {
    let report = run_with_options(options.first_seed(), &options.run_options, true);
    let violated = report
        .lines
        .iter()
        .position(|line| line.contains(" VIOLATED "));
    let middle = around.or(violated).unwrap_or(report.lines.len());
    let visible: Vec<usize> = (0..report.lines.len())
        .filter(|number| steps || !report.lines[*number].contains(": step "))
        .collect();
    let position = visible.partition_point(|number| *number < middle);
    let from = position.saturating_sub(LINES_AROUND);
    let to = (position + LINES_AROUND).min(visible.len());
    for number in &visible[from..to] {
        print_line(&format!(
            "{number:>8} {}",
            abbreviate_line(&report.lines[*number])
        ));
    }
    let seed = report.seed;
    print_line(&format!(
        "the log of seed {seed} has {} lines",
        report.lines.len()
    ));
    if report.violations.is_empty() {
        print_line(&format!("seed {seed} passed"));
    }
    show_violations(&report);
    report.violations.is_empty()
}

fn shrink_seed(options: &CliOptions) -> bool {
    let seed = options.first_seed();
    match shrink(seed, &options.run_options) {
        None => {
            print_line(&format!("seed {seed} passed"));
            true
        }
        Some(small) => {
            let report = run_with_options(seed, &small.options, true);
            let steps = |line: &&String| !line.contains(": step ");
            let visible: Vec<_> = report.lines.iter().filter(steps).collect();
            let from = visible.len().saturating_sub(LINES_SHOWN);
            visible[from..]
                .iter()
                .for_each(|line| print_line(&abbreviate_line(line)));
            print_line(&format!(
                "smallest options found that still fail: {:?}",
                small.options
            ));
            show_violations(&report);
            false
        }
    }
}

struct CliOptions {
    task: CliMode,
    /// The seeds to run, as half-open ranges.
    seeds: Vec<(u64, u64)>,
    run_options: RunOptions,
    verbose: bool,
    /// Stop after this many seeds fail a checker. Panics do not count.
    failures_max: u64,
    /// Whether to print fault counts per workload.
    pairs: bool,
    /// Whether to fail if something occurs too rarely.
    coverage: bool,
    jobs: NonZeroUsize,
}

enum CliMode {
    Run,
    Replay { around: Option<usize>, steps: bool },
    Shrink,
}

impl CliOptions {
    /// Parses the command line. Returns `None` if help was requested.
    ///
    /// # Errors
    ///
    /// The argument that is invalid or lacks a value.
    fn parse(arguments: &[String]) -> Result<Option<Self>, &str> {
        let mut options = Self {
            task: CliMode::Run,
            seeds: vec![(0, 100)],
            run_options: RunOptions {
                length: Duration::from_secs(60),
                ..RunOptions::default()
            },
            verbose: false,
            failures_max: u64::MAX,
            pairs: false,
            coverage: false,
            jobs: std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN),
        };
        let (mut around, mut steps) = (None, false);
        let mut remaining = arguments.iter().map(String::as_str);
        while let Some(flag) = remaining.next() {
            match flag {
                "--help" | "-h" => return Ok(None),
                "--verbose" => options.verbose = true,
                "--pairs" => options.pairs = true,
                "--coverage" => options.coverage = true,
                "--steps" => steps = true,
                _ => {
                    let value = remaining.next().ok_or(flag)?;
                    if flag == "--around" {
                        around = Some(value.parse().map_err(|_| value)?);
                    } else {
                        options.set_option(flag, value).ok_or(flag)?.ok_or(value)?;
                    }
                }
            }
        }
        if let CliMode::Replay { .. } = options.task {
            options.task = CliMode::Replay { around, steps };
        }
        Ok(Some(options))
    }

    /// Returns `None` for an unknown flag and `Some(None)` for an invalid value.
    fn set_option(&mut self, flag: &str, value: &str) -> Option<Option<()>> {
        let number = || value.parse::<u64>().ok();
        let parsed = match flag {
            "--find" => number().map(|finds| self.failures_max = finds),
            "--jobs" => value.parse().ok().map(|jobs| self.jobs = jobs),
            "--seconds" => number().map(|it| self.run_options.length = Duration::from_secs(it)),
            "--mix" => parse_fault_intensity(value).map(|it| self.run_options.intensity = Some(it)),
            "--drill" => {
                let drill = FaultDrill::WITH_RANDOM_FAULTS
                    .into_iter()
                    .chain([
                        FaultDrill::Liveness,
                        FaultDrill::Shortages,
                        FaultDrill::Pairs,
                    ])
                    .chain(FaultDrill::SHORT.iter().copied())
                    .find(|drill| drill.name() == value);
                drill.map(|it| self.run_options.drill = Some(it))
            }
            "--members" => {
                let members = value.parse().ok().filter(|it| (1..=7).contains(it));
                members.map(|it| self.run_options.members = Some(it))
            }
            "--seeds" => parse_seed_ranges(value).map(|seeds| self.seeds = seeds),
            "--seed" | "--replay" | "--shrink" => {
                self.task = match flag {
                    "--replay" => CliMode::Replay {
                        around: None,
                        steps: false,
                    },
                    "--shrink" => CliMode::Shrink,
                    _ => CliMode::Run,
                };
                number().map(|seed| self.seeds = vec![(seed, seed.saturating_add(1))])
            }
            _ => return None,
        };
        Some(parsed)
    }

    fn first_seed(&self) -> u64 {
        self.seeds.first().map_or(0, |(first, _)| *first)
    }
}

/// Seeds and ranges of seeds, separated by commas.
fn parse_seed_ranges(list: &str) -> Option<Vec<(u64, u64)>> {
    let range = |word: &str| match word.split_once("..") {
        Some((from, to)) => {
            // An empty range would pass without running anything.
            Some((from.parse().ok()?, to.parse().ok()?)).filter(|(from, to)| from < to)
        }
        None => word
            .parse::<u64>()
            .ok()
            .map(|seed| (seed, seed.saturating_add(1))),
    };
    list.split(',').map(range).collect()
}

fn parse_fault_intensity(name: &str) -> Option<FaultIntensity> {
    match name {
        "quiet" => Some(FaultIntensity::Quiet),
        "rough" => Some(FaultIntensity::Rough),
        "hostile" => Some(FaultIntensity::Hostile),
        _ => None,
    }
}

fn show_violations(report: &RunReport) {
    for violation in &report.violations {
        print_line(&format!(
            "seed {}: {}: {}",
            report.seed, violation.property, violation.details
        ));
    }
}

/// Shortens the padding of values and truncates long lines.
fn abbreviate_line(line: &str) -> String {
    let mut short = String::new();
    let (mut filling, mut characters) = (0, 0);
    for character in line.chars() {
        filling = if character == 'x' { filling + 1 } else { 0 };
        if filling > PADDING_SHOWN {
            continue;
        }
        characters += 1;
        if characters > LINE_CHARACTERS_MAX {
            return short + " ...";
        }
        short.push(character);
    }
    short
}

/// Prints a line to stdout, ignoring write errors such as a closed pipe.
fn print_line(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}
