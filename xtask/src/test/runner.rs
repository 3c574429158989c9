//! Runs one test program and counts its results.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};

/// A test program that runs longer than this is killed and counted as failed.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// The same for a program that runs only while a core is idle.
const IDLE_PROGRAM_TIMEOUT: Duration = Duration::from_secs(90 * 60);

/// How often to check whether a program has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct TestResultTotals {
    pub(super) passed: usize,
    pub(super) failed: usize,
    pub(super) ran: BTreeSet<String>,
    /// One summary per failure.
    pub(super) failures: Vec<String>,
}

impl TestResultTotals {
    pub(super) fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.ran.extend(other.ran);
        self.failures.extend(other.failures);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Priority {
    Normal,
    /// Runs only while a core has nothing else to do, so that it does not disturb tests that depend on timing.
    Idle,
}

impl Priority {
    /// Returns a command that runs `program` with this priority.
    pub(super) fn command(self, program: &Path) -> Command {
        match self {
            Self::Normal => Command::new(program),
            Self::Idle => {
                let mut command = Command::new("chrt");
                command.args(["--idle", "0"]).arg(program);
                command
            }
        }
    }

    pub(super) fn timeout(self) -> Duration {
        match self {
            Self::Normal => PROGRAM_TIMEOUT,
            Self::Idle => IDLE_PROGRAM_TIMEOUT,
        }
    }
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

/// Runs a program, forwards its output and counts its test results. Returns `true` if it succeeded and contained no tests.
pub(super) fn run_and_tally_tests(
    name: &str,
    mut command: Command,
    timeout: Duration,
    output: &mut dyn Write,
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
    let watchdog = thread::spawn(move || wait_with_timeout(&mut child, timeout));
    let (mut failures, mut functions) = (0, 0);
    let mut failed_tests = FailedTests::default();
    for line in lines {
        let line = line?;
        writeln!(output, "{line}")?;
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
        writeln!(output, "failed: {name}")?;
    }
    let summaries = tally.failures.len();
    tally.failures.extend(failed_tests.into_summaries(name));
    if timed_out {
        let limit = timeout.as_secs();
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
fn wait_with_timeout(child: &mut Child, timeout: Duration) -> io::Result<ProgramExit> {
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
        if !timed_out && started.elapsed() > timeout {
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

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::{PROGRAM_TIMEOUT, Priority, TestResultTotals, run_and_tally_tests};

    fn run(program: Command) -> (TestResultTotals, String) {
        let (mut tally, mut output) = (TestResultTotals::default(), Vec::new());
        run_and_tally_tests("a shell", program, PROGRAM_TIMEOUT, &mut output, &mut tally)
            .expect("sh starts");
        (tally, String::from_utf8_lossy(&output).into_owned())
    }

    #[test]
    fn idle_program_gets_the_idle_scheduling_policy() {
        let mut program = Priority::Idle.command("sh".as_ref());
        program.args(["-c", "chrt --pid $$"]);
        let (_, output) = run(program);
        assert!(output.contains("SCHED_IDLE"), "{output}");
    }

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
        let (tally, _) = run(program);
        let summaries = "a shell: two\n    thread two panicked at x.rs:1:1:\n    2, not 1";
        assert_eq!((tally.passed, tally.failed), (1, 1));
        assert_eq!(tally.failures, [summaries]);
        let mut program = Command::new("sh");
        program.args(["-c", "echo 'test two ... FAILED'; kill -ABRT $$"]);
        let (tally, _) = run(program);
        assert_eq!(
            (tally.failed, tally.failures),
            (1, vec!["a shell".to_owned()])
        );
    }

    #[test]
    fn leftover_child_process_does_not_block_the_run() {
        let mut program = Command::new("sh");
        program.args(["-c", "sleep 1000 & echo 'test a::b ... ok'"]);
        let (tally, _) = run(program);
        assert_eq!((tally.passed, tally.failed), (1, 0));
    }
}
