//! `cargo xtask test`: runs all checks and tests, cheapest first.
//!
//! The output ends with the skipped tests, a summary of each failure, and `N passed, N failed`. Each
//! test function counts as one, and so does a stage without test functions. With `CI=true`, a skip
//! that `skips.toml` does not list is a failure.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};

use crate::programs::{Programs, TestProgram};
use crate::{compat, root};

/// Skipped tests append a line `NAME: REASON` to this file.
const SKIP_LOG: &str = "target/skips.log";

/// A test program that runs longer than this is killed and counted as failed.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// How often to check whether a program has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
        name: "simulation",
        action: StageAction::Tests(|test| test.package == SIMULATOR, &[]),
    },
    Stage {
        name: "peers",
        action: StageAction::Cargo(&["xtask", "peers"], &[]),
    },
    Stage {
        name: "lint",
        action: StageAction::Cargo(&["xtask", "lint"], &[]),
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

#[derive(Default)]
struct TestResultTotals {
    passed: usize,
    failed: usize,
    ran: BTreeSet<String>,
    /// One summary per failure.
    failures: Vec<String>,
}

/// How many lines of a failed test's output the final summary repeats.
const SUMMARY_LINES: usize = 4;

/// Collects the output of failed tests from libtest's report.
#[derive(Default)]
struct FailedTests {
    /// Test names with their first lines of output.
    found: Vec<(String, Vec<String>)>,
    in_test_output: bool,
}

impl FailedTests {
    fn parse_line(&mut self, line: &str) {
        let header = line
            .strip_prefix("---- ")
            .and_then(|rest| rest.strip_suffix(" stdout ----"));
        if let Some(test) = header {
            self.found.push((test.to_owned(), Vec::new()));
            self.in_test_output = true;
        } else if line == "failures:" {
            self.in_test_output = false;
        } else if self.in_test_output
            && !line.is_empty()
            && let Some((_, lines)) = self.found.last_mut()
            && lines.len() < SUMMARY_LINES
        {
            lines.push(line.to_owned());
        }
    }

    fn into_summaries(self, program: &str) -> impl Iterator<Item = String> {
        self.found.into_iter().map(move |(test, lines)| {
            let lines = lines.iter().map(|line| format!("\n    {line}"));
            format!("{program}: {test}{}", lines.collect::<String>())
        })
    }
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
    let mut tally = TestResultTotals::default();
    let built = OnceCell::new();
    for stage in STAGES
        .iter()
        .filter(|stage| only.is_empty() || only.contains(&stage.name))
    {
        let started = Instant::now();
        println!("== {} ==", stage.name);
        run_stage(stage, &built, &mut tally)?;
        println!(
            "== {}: {:.0} s ==",
            stage.name,
            started.elapsed().as_secs_f64()
        );
    }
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

fn run_stage(
    stage: &Stage,
    built: &OnceCell<Programs>,
    tally: &mut TestResultTotals,
) -> Result<()> {
    let programs = || match built.get() {
        Some(programs) => Ok(programs),
        None => Programs::build().map(|programs| built.get_or_init(|| programs)),
    };
    match &stage.action {
        StageAction::Cargo(arguments, environment) => {
            let mut command = Command::new(env!("CARGO"));
            command
                .args(*arguments)
                .envs(environment.iter().copied())
                .current_dir(root());
            if run_and_tally_tests(stage.name, command, tally)? {
                tally.passed += 1;
            }
            Ok(())
        }
        StageAction::Build => {
            programs()?;
            tally.passed += 1;
            Ok(())
        }
        StageAction::Tests(wanted, arguments) => {
            let programs = programs()?;
            for program in programs.tests.iter().filter(|test| wanted(test)) {
                let TestProgram {
                    package, target, ..
                } = program;
                let name = format!("{package}: {target}");
                let started = Instant::now();
                println!("-- {name} --");
                let mut command = program.command();
                command
                    .args(*arguments)
                    .envs(programs.binary_path_variables());
                run_and_tally_tests(&name, command, tally)?;
                println!("-- {name}: {:.0} s --", started.elapsed().as_secs_f64());
            }
            Ok(())
        }
    }
}

/// Runs a program, forwards its output and counts its test results. Returns `true` if it succeeded and contained no tests.
fn run_and_tally_tests(
    name: &str,
    mut command: Command,
    tally: &mut TestResultTotals,
) -> Result<bool> {
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .process_group(0)
        .spawn()
        .with_context(|| format!("cannot start {name}"))?;
    let lines = BufReader::new(
        child
            .stdout
            .take()
            .context("the test program's stdout is not piped")?,
    )
    .lines();
    let watchdog = thread::spawn(move || wait_with_timeout(&mut child));
    let (mut failures, mut functions) = (0, 0);
    let mut failed_tests = FailedTests::default();
    for line in lines {
        let line = line?;
        println!("{line}");
        failed_tests.parse_line(&line);
        let Some((path, verdict)) = line
            .strip_prefix("test ")
            .and_then(|rest| rest.rsplit_once(" ... "))
        else {
            continue;
        };
        match verdict {
            "ok" => {
                functions += 1;
                tally.ran.insert(path.to_owned());
            }
            "FAILED" => failures += 1,
            _ => {}
        }
    }
    let ProgramExit {
        succeeded,
        timed_out,
    } = watchdog
        .join()
        .map_err(|_| anyhow!("the watchdog thread for {name} panicked"))?
        .with_context(|| format!("cannot wait for {name}"))?;
    tally.passed += functions;
    tally.failed += failures;
    if !succeeded && failures == 0 {
        tally.failed += 1;
    }
    if !succeeded {
        println!("failed: {name}");
    }
    let summaries = tally.failures.len();
    tally.failures.extend(failed_tests.into_summaries(name));
    if timed_out {
        let limit = PROGRAM_TIMEOUT.as_secs();
        tally
            .failures
            .push(format!("{name} timed out after {limit} s"));
    } else if !succeeded && tally.failures.len() == summaries {
        // The program died before it printed a failure report.
        tally.failures.push(name.to_owned());
    }
    Ok(succeeded && functions == 0)
}

struct ProgramExit {
    succeeded: bool,
    timed_out: bool,
}

/// Waits for a program and kills it on timeout. Always kills its process group afterwards, because leftover children
/// would keep the output pipe open.
fn wait_with_timeout(child: &mut Child) -> io::Result<ProgramExit> {
    let started = Instant::now();
    let kill_group = |group: u32| {
        Command::new("kill")
            .args(["-KILL", "--", &format!("-{group}")])
            .stderr(Stdio::null())
            .status()
    };
    let group = child.id();
    let mut timed_out = false;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if !timed_out && started.elapsed() > PROGRAM_TIMEOUT {
            timed_out = true;
            kill_group(group)?;
        }
        thread::sleep(POLL_INTERVAL);
    };
    kill_group(group)?;
    Ok(ProgramExit {
        succeeded: status.success(),
        timed_out,
    })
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
    use std::process::Command;

    use super::{TestResultTotals, run_and_tally_tests};

    #[test]
    fn failure_summary_includes_first_lines_of_output() {
        let output = [
            "test one ... ok",
            "test two ... FAILED",
            "failures:",
            "",
            "---- two stdout ----",
            "",
            "thread two panicked at x.rs:1:1:",
            "2, not 1",
            "failures:",
            "    two",
        ];
        let mut program = Command::new("sh");
        let script = format!("printf '%s\\n' '{}'; exit 101", output.join("' '"));
        program.args(["-c", &script]);
        let mut tally = TestResultTotals::default();
        run_and_tally_tests("a shell", program, &mut tally).expect("sh starts");
        let summaries = "a shell: two\n    thread two panicked at x.rs:1:1:\n    2, not 1";
        assert_eq!((tally.passed, tally.failed), (1, 1));
        assert_eq!(tally.failures, [summaries]);
        let mut program = Command::new("sh");
        program.args(["-c", "echo 'test two ... FAILED'; kill -ABRT $$"]);
        let mut tally = TestResultTotals::default();
        run_and_tally_tests("a shell", program, &mut tally).expect("sh starts");
        assert_eq!(
            (tally.failed, tally.failures),
            (1, vec!["a shell".to_owned()])
        );
    }

    #[test]
    fn leftover_child_process_does_not_block_the_run() {
        let mut program = Command::new("sh");
        program.args(["-c", "sleep 1000 & echo 'test a::b ... ok'"]);
        let mut tally = TestResultTotals::default();
        run_and_tally_tests("a shell", program, &mut tally).expect("sh starts");
        assert_eq!((tally.passed, tally.failed), (1, 0));
    }
}
