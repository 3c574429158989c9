//! The `sim` command: runs, replays and shrinks seeds. `cargo xtask sim` parses its output.

use std::io::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use kvorum_sim::checkers::Violation;
use kvorum_sim::shrink::shrink;
use kvorum_sim::workload::Kind;
use kvorum_sim::world::{Counts, Cut, Drill, FAULTS, Pairs, STORMS, Weather};
use kvorum_sim::{PANIC, Report, run_with};

const USAGE: &str =
    "usage: sim [--seeds N,A..B,...] [--seconds N] [--mix quiet|rough|hostile] [--members N]
           [--drill elections|links|membership|comebacks|snapshots] [--find N] [--pairs] [--verbose]
       sim --replay SEED [--around LINE] [--steps] [--seconds N] [--mix ...] [--members N] ...
       sim --shrink SEED [--seconds N] [--mix ...] [--members N] ...

  --seeds    seeds and half-open ranges of seeds to run (default: 0..100)
  --seconds  virtual time per run, not counting recovery (default: 60)
  --drill    scripted fault sequence to use
  --find     stop after N seeds fail a checker (panics do not count)
  --pairs    print fault counts per workload";
/// Lines of the event log shown before the end of a failed run.
const LINES_SHOWN: usize = 400;
/// Longer lines are truncated.
const LINE_CHARACTERS_MAX: usize = 400;
/// Runs of the `x` that pads values are shortened to this length.
const FILLING_SHOWN: usize = 3;
/// Lines of context on each side of the requested line.
const LINES_AROUND: usize = 60;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let options = match Asked::parse(&arguments) {
        Ok(Some(options)) => options,
        Ok(None) => {
            say(USAGE);
            return ExitCode::SUCCESS;
        }
        Err(argument) => {
            eprintln!("sim: invalid argument: {argument}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    let passed = match options.task {
        Task::Run => run_seeds(&options),
        Task::Replay { around, steps } => replay(&options, around, steps),
        Task::Shrink => shrink_seed(&options),
    };
    if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn run_seeds(options: &Asked) -> bool {
    let (mut ran, mut failed, mut found) = (0, 0, 0);
    let (mut counts, mut pairs) = (Counts::new(), Pairs::new());
    for seed in options.seeds.iter().flat_map(|(from, to)| *from..*to) {
        ran += 1;
        let report = run_with(seed, &options.cut, options.verbose);
        for (name, times) in &report.counts {
            *counts.entry(name).or_default() += times;
        }
        for (pair, times) in &report.pairs {
            *pairs.entry(*pair).or_default() += times;
        }
        for (kind, requests) in &report.by_workload {
            *counts.entry(kind).or_default() += requests;
        }
        let from = report.lines.len().saturating_sub(LINES_SHOWN);
        let lines = report.lines[from..].iter();
        lines.for_each(|line| say(&told_shortly(line)));
        show_violations(&report);
        failed += u64::from(!report.violations.is_empty());
        let is_from_checker = |it: &Violation| it.property != PANIC;
        found += u64::from(report.violations.iter().any(is_from_checker));
        if found >= options.finds {
            break;
        }
    }
    for (name, times) in &counts {
        say(&format!("{times:>12} {name}"));
    }
    if options.pairs {
        for ((fault, kind), times) in &pairs {
            say(&format!("{times:>12} {fault} / {kind}"));
        }
    }
    say(&format!(
        "{:>12} pairs of fault and workload",
        pairs.len()
    ));
    for fault in FAULTS {
        let never = |kind: &&str| !pairs.contains_key(&(*fault, *kind));
        let kinds = Kind::ALL.map(Kind::name).into_iter().chain([STORMS]);
        let missing: Vec<&str> = kinds.filter(never).collect();
        if !missing.is_empty() {
            say(&format!(
                "       never {fault} during {}",
                missing.join(", ")
            ));
        }
    }
    say(&format!("{ran} seeds, {failed} failed"));
    failed == 0
}

/// Prints the event log around the given line, or else the first violation, or else the end. State machine
/// steps are hidden unless `steps` is set.
fn replay(options: &Asked, around: Option<usize>, steps: bool) -> bool {
    let report = run_with(options.first(), &options.cut, true);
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
        say(&format!(
            "{number:>8} {}",
            told_shortly(&report.lines[*number])
        ));
    }
    let seed = report.seed;
    say(&format!(
        "the log of seed {seed} has {} lines",
        report.lines.len()
    ));
    if report.violations.is_empty() {
        say(&format!("seed {seed} passed"));
    }
    show_violations(&report);
    report.violations.is_empty()
}

fn shrink_seed(options: &Asked) -> bool {
    let seed = options.first();
    match shrink(seed, &options.cut) {
        None => {
            say(&format!("seed {seed} passed"));
            true
        }
        Some(small) => {
            let report = run_with(seed, &small.cut, true);
            let steps = |line: &&String| !line.contains(": step ");
            let visible: Vec<_> = report.lines.iter().filter(steps).collect();
            let from = visible.len().saturating_sub(LINES_SHOWN);
            visible[from..]
                .iter()
                .for_each(|line| say(&told_shortly(line)));
            say(&format!("reduced options: {:?}", small.cut));
            show_violations(&report);
            false
        }
    }
}

struct Asked {
    task: Task,
    /// Half-open ranges.
    seeds: Vec<(u64, u64)>,
    cut: Cut,
    verbose: bool,
    /// Stop after this many seeds fail a checker. Panics do not count.
    finds: u64,
    /// Whether to print fault counts per workload.
    pairs: bool,
}

enum Task {
    Run,
    Replay { around: Option<usize>, steps: bool },
    Shrink,
}

impl Asked {
    /// Returns `None` if help was requested.
    ///
    /// # Errors
    ///
    /// The argument that is invalid or lacks a value.
    fn parse(arguments: &[String]) -> Result<Option<Self>, &str> {
        let mut options = Self {
            task: Task::Run,
            seeds: vec![(0, 100)],
            cut: Cut {
                length: Duration::from_secs(60),
                ..Cut::default()
            },
            verbose: false,
            finds: u64::MAX,
            pairs: false,
        };
        let (mut around, mut steps) = (None, false);
        let mut remaining = arguments.iter().map(String::as_str);
        while let Some(flag) = remaining.next() {
            match flag {
                "--help" | "-h" => return Ok(None),
                "--verbose" => options.verbose = true,
                "--pairs" => options.pairs = true,
                "--steps" => steps = true,
                _ => {
                    let value = remaining.next().ok_or(flag)?;
                    if flag == "--around" {
                        around = Some(value.parse().map_err(|_| value)?);
                    } else {
                        options.take(flag, value).ok_or(flag)?.ok_or(value)?;
                    }
                }
            }
        }
        if let Task::Replay { .. } = options.task {
            options.task = Task::Replay { around, steps };
        }
        Ok(Some(options))
    }

    /// Returns `None` for an unknown flag and `Some(None)` for an invalid value.
    fn take(&mut self, flag: &str, value: &str) -> Option<Option<()>> {
        let number = || value.parse::<u64>().ok();
        let parsed = match flag {
            "--find" => number().map(|finds| self.finds = finds),
            "--seconds" => number().map(|it| self.cut.length = Duration::from_secs(it)),
            "--mix" => weather(value).map(|it| self.cut.weather = Some(it)),
            "--drill" => {
                let drill = Drill::ALL.into_iter().find(|drill| drill.name() == value);
                drill.map(|it| self.cut.drill = Some(it))
            }
            "--members" => {
                let members = value.parse().ok().filter(|it| (1..=7).contains(it));
                members.map(|it| self.cut.members = Some(it))
            }
            "--seeds" => seeds(value).map(|seeds| self.seeds = seeds),
            "--seed" | "--replay" | "--shrink" => {
                self.task = match flag {
                    "--replay" => Task::Replay {
                        around: None,
                        steps: false,
                    },
                    "--shrink" => Task::Shrink,
                    _ => Task::Run,
                };
                number().map(|seed| self.seeds = vec![(seed, seed.saturating_add(1))])
            }
            _ => return None,
        };
        Some(parsed)
    }

    fn first(&self) -> u64 {
        self.seeds.first().map_or(0, |(first, _)| *first)
    }
}

/// Seeds and ranges of seeds, separated by commas.
fn seeds(list: &str) -> Option<Vec<(u64, u64)>> {
    let range = |word: &str| match word.split_once("..") {
        Some((from, to)) => Some((from.parse().ok()?, to.parse().ok()?)),
        None => word
            .parse::<u64>()
            .ok()
            .map(|seed| (seed, seed.saturating_add(1))),
    };
    list.split(',').map(range).collect()
}

fn weather(name: &str) -> Option<Weather> {
    match name {
        "quiet" => Some(Weather::Quiet),
        "rough" => Some(Weather::Rough),
        "hostile" => Some(Weather::Hostile),
        _ => None,
    }
}

fn show_violations(report: &Report) {
    for violation in &report.violations {
        say(&format!(
            "seed {}: {}: {}",
            report.seed, violation.property, violation.story
        ));
    }
}

/// Shortens the padding of values and truncates long lines.
fn told_shortly(line: &str) -> String {
    let mut short = String::new();
    let (mut filling, mut characters) = (0, 0);
    for character in line.chars() {
        filling = if character == 'x' { filling + 1 } else { 0 };
        if filling > FILLING_SHOWN {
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

/// Ignores write errors, such as a closed pipe.
fn say(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}
