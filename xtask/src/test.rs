//! `cargo xtask test`: runs all checks and tests, cheapest first.
//!
//! The output ends with the skipped tests, a summary of each failure, and `N passed, N failed`. Each
//! test function counts as one, and so does a stage without test functions. With `CI=true`, a skip
//! that `skips.toml` does not list is a failure.

mod runner;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::process::Command;
use std::sync::OnceLock;
use std::thread;
use std::time::Instant;

use anyhow::{Result, anyhow, bail, ensure};

use crate::programs::{Programs, TestProgram};
use crate::{compat, root};
use runner::{Priority, TestResultTotals, run_and_tally_tests};

/// Skipped tests append a line `NAME: REASON` to this file.
const SKIP_LOG: &str = "target/skips.log";

struct Stage {
    name: &'static str,
    action: StageAction,
}

enum StageAction {
    /// Runs cargo with these arguments and environment variables.
    Cargo(
        &'static [&'static str],
        &'static [(&'static str, &'static str)],
    ),
    /// Builds all targets of the workspace.
    Build,
    /// Runs the matching test programs with these arguments.
    Tests(fn(&TestProgram) -> bool, &'static [&'static str]),
    /// Runs the matching test programs beside the later stages, whenever a core is idle. Their output comes last.
    BackgroundTests(fn(&TestProgram) -> bool),
}

const STAGES: &[Stage] = &[
    Stage {
        name: "format",
        action: StageAction::Cargo(&["fmt", "--all", "--check"], &[]),
    },
    Stage {
        name: "tidy",
        action: StageAction::Cargo(&["xtask", "tidy"], &[]),
    },
    Stage {
        name: "clippy",
        action: StageAction::Cargo(
            &[
                "clippy",
                "--workspace",
                "--all-targets",
                "--quiet",
                "--",
                "-Dwarnings",
            ],
            &[],
        ),
    },
    Stage {
        name: "docs",
        action: StageAction::Cargo(
            &[
                "doc",
                "--workspace",
                "--no-deps",
                "--document-private-items",
                "--quiet",
            ],
            &[("RUSTDOCFLAGS", "-Dwarnings")],
        ),
    },
    Stage {
        name: "dashboard",
        action: StageAction::Cargo(&["xtask", "dashboard"], &[]),
    },
    Stage {
        name: "build",
        action: StageAction::Build,
    },
    Stage {
        name: "unit",
        action: StageAction::Tests(is_unit_test, &[]),
    },
    Stage {
        name: "examples",
        action: StageAction::Cargo(&["test", "--workspace", "--doc", "--no-fail-fast"], &[]),
    },
    Stage {
        name: "peers",
        action: StageAction::Cargo(&["xtask", "peers"], &[]),
    },
    Stage {
        name: "lint",
        action: StageAction::Cargo(&["xtask", "lint"], &[]),
    },
    // The simulator only computes, in virtual time, while end-to-end tests mostly wait.
    Stage {
        name: "simulation",
        action: StageAction::BackgroundTests(|test| test.package == SIMULATOR),
    },
    Stage {
        name: "end-to-end",
        action: StageAction::Tests(|test| test.package == END_TO_END, &["--test-threads=2"]),
    },
    Stage {
        name: "packages",
        action: StageAction::Tests(is_package_test, &["--test-threads=2"]),
    },
];

const SIMULATOR: &str = "kvorum-sim";
const END_TO_END: &str = "kvorum-e2e";

fn is_unit_test(test: &TestProgram) -> bool {
    !matches!(test.package.as_str(), SIMULATOR | END_TO_END) && !is_package_test(test)
}

fn is_package_test(test: &TestProgram) -> bool {
    test.package == "xtask" && test.target == "packages"
}

/// Runs the given test stages, or all if `only` is empty.
pub(crate) fn run(only: &[&str]) -> Result<()> {
    if let Some(unknown) = only
        .iter()
        .find(|name| STAGES.iter().all(|s| s.name != **name))
    {
        let known: Vec<&str> = STAGES.iter().map(|stage| stage.name).collect();
        bail!(
            "unknown test stage {unknown}; expected one of {}",
            known.join(", ")
        );
    }
    let _ = std::fs::remove_file(root().join(SKIP_LOG));
    let stages = STAGES
        .iter()
        .filter(|stage| only.is_empty() || only.contains(&stage.name));
    let mut tally = run_stages(stages, &OnceLock::new(), &mut io::stdout())?;
    let skips = report_skips(&mut tally)?;
    if only.is_empty() && skips == 0 {
        for finding in compat::find_listed_tests_not_run(&tally.ran)? {
            tally.failures.push(finding);
            tally.failed += 1;
        }
    }
    for failure in &tally.failures {
        println!("failed: {failure}");
    }
    println!("{} passed, {} failed", tally.passed, tally.failed);
    ensure!(tally.failed == 0, "{} tests or checks failed", tally.failed);
    ensure!(tally.passed > 0, "no tests ran");
    Ok(())
}

fn run_stages<'a>(
    stages: impl Iterator<Item = &'a Stage>,
    built: &OnceLock<Programs>,
    output: &mut dyn Write,
) -> Result<TestResultTotals> {
    thread::scope(|scope| {
        let mut tally = TestResultTotals::default();
        let mut background = Vec::new();
        for stage in stages {
            if let StageAction::BackgroundTests(_) = stage.action {
                // Build here, or the next stage would build as well.
                build_once(built)?;
                writeln!(output, "== {}: started in the background ==", stage.name)?;
                background.push(scope.spawn(|| {
                    let mut log = Vec::new();
                    (run_stage(stage, built, &mut log), log)
                }));
            } else {
                tally.add(run_stage(stage, built, output)?);
            }
        }
        for stage in background {
            let (totals, log) = stage
                .join()
                .map_err(|_| anyhow!("a background stage panicked"))?;
            output.write_all(&log)?;
            tally.add(totals?);
        }
        Ok(tally)
    })
}

fn build_once(built: &OnceLock<Programs>) -> Result<&Programs> {
    match built.get() {
        Some(programs) => Ok(programs),
        None => Programs::build().map(|programs| built.get_or_init(|| programs)),
    }
}

fn run_stage(
    stage: &Stage,
    built: &OnceLock<Programs>,
    output: &mut dyn Write,
) -> Result<TestResultTotals> {
    let started = Instant::now();
    writeln!(output, "== {} ==", stage.name)?;
    let mut tally = TestResultTotals::default();
    match stage.action {
        StageAction::Cargo(arguments, environment) => {
            let mut command = Command::new(env!("CARGO"));
            command
                .args(arguments)
                .envs(environment.iter().copied())
                .current_dir(root());
            let timeout = Priority::Normal.timeout();
            if run_and_tally_tests(stage.name, command, timeout, output, &mut tally)? {
                tally.passed += 1;
            }
        }
        StageAction::Build => {
            build_once(built)?;
            tally.passed += 1;
        }
        StageAction::Tests(wanted, arguments) => {
            tally = run_test_programs(
                build_once(built)?,
                wanted,
                arguments,
                Priority::Normal,
                output,
            )?;
        }
        StageAction::BackgroundTests(wanted) => {
            tally = run_test_programs(build_once(built)?, wanted, &[], Priority::Idle, output)?;
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    writeln!(output, "== {}: {seconds:.0} s ==", stage.name)?;
    Ok(tally)
}

fn run_test_programs(
    programs: &Programs,
    wanted: fn(&TestProgram) -> bool,
    arguments: &[&str],
    priority: Priority,
    output: &mut dyn Write,
) -> Result<TestResultTotals> {
    let mut tally = TestResultTotals::default();
    for program in programs.tests.iter().filter(|test| wanted(test)) {
        let name = format!("{}: {}", program.package, program.target);
        let started = Instant::now();
        writeln!(output, "-- {name} --")?;
        let mut command = priority.command(&program.path);
        program.set_environment(&mut command);
        command
            .args(arguments)
            .envs(programs.binary_path_variables());
        run_and_tally_tests(&name, command, priority.timeout(), output, &mut tally)?;
        let seconds = started.elapsed().as_secs_f64();
        writeln!(output, "-- {name}: {seconds:.0} s --")?;
    }
    Ok(tally)
}

/// Prints the skipped tests and returns their number. In CI, unlisted skips count as failures.
fn report_skips(tally: &mut TestResultTotals) -> Result<usize> {
    let log = std::fs::read_to_string(root().join(SKIP_LOG)).unwrap_or_default();
    let allowed = std::fs::read_to_string(root().join("skips.toml")).unwrap_or_default();
    let skips: BTreeSet<&str> = log.lines().filter(|line| !line.is_empty()).collect();
    let strict = std::env::var("CI").is_ok_and(|value| value == "true");
    for skip in &skips {
        let name = skip.split(':').next().unwrap_or_default();
        let listed = allowed.lines().any(|line| {
            line.split_once('=')
                .is_some_and(|(key, _)| key.trim().trim_matches('"') == name)
        });
        println!(
            "skipped: {skip}{}",
            if listed {
                " (listed in skips.toml)"
            } else {
                ""
            }
        );
        if strict && !listed {
            tally.failures.push(format!("{skip} (skipped)"));
            tally.failed += 1;
        }
    }
    Ok(skips.len())
}

#[cfg(test)]
mod tests {
    use super::{Stage, StageAction, run_stages};
    use crate::programs::{Programs, TestProgram};

    #[test]
    fn failure_in_a_background_stage_is_counted() {
        let mut programs = Programs::default();
        programs.tests.push(TestProgram {
            package: "coreutils".to_owned(),
            target: "false".to_owned(),
            path: "false".into(),
            directory: ".".into(),
        });
        let stage = Stage {
            name: "expected failure",
            action: StageAction::BackgroundTests(|_| true),
        };
        let tally =
            run_stages([stage].iter(), &programs.into(), &mut Vec::new()).expect("chrt starts");
        assert_eq!(tally.failed, 1);
        assert_eq!(tally.failures, ["coreutils: false"]);
    }
}
