//! Runs `etcd --kvorum-check` and parses its report.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::create_temp_dir;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// A temporary directory that is removed when dropped.
pub(crate) struct Scratch(pub(crate) PathBuf);

impl Scratch {
    pub(crate) fn new() -> Self {
        Self(create_temp_dir())
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.0.join(name), text).expect("a writable directory");
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Returns the command for a check in `folder`, with flags that are separated by blanks.
pub(crate) fn check_command(folder: &Path, flags: &str) -> Command {
    let etcd = ServerUnderTest::Kvorum.etcd_binary();
    let mut command = Command::new(etcd.expect("Kvorum is built"));
    command.env_clear().current_dir(folder);
    command.args(flags.split_whitespace()).arg("--kvorum-check");
    command
}

/// Returns the command for a check with the arguments and working directory of a running member.
pub(crate) fn check_command_for_process(pid: u32) -> Command {
    let folder = fs::read_link(format!("/proc/{pid}/cwd")).expect("a running member");
    let line = fs::read(format!("/proc/{pid}/cmdline")).expect("a running member");
    let words = line
        .strip_suffix(b"\0")
        .unwrap_or(&line)
        .split(|byte| *byte == 0);
    let mut command = check_command(&folder, "");
    command.args(words.skip(1).map(OsStr::from_bytes));
    command
}

pub(crate) struct Report {
    pub(crate) text: String,
    /// The area of each problem, and its description and remedy.
    problems: Vec<(String, String)>,
}

impl Report {
    /// Runs a check. Asserts that each problem has a remedy, and that summary and exit code match the problems.
    pub(crate) fn run(command: &mut Command) -> Self {
        let output = run_to_completion(command, "", TIMEOUT);
        assert_eq!(output.stderr, "", "{}", output.stdout);
        let (mut area, mut problems) = ("", Vec::new());
        let mut lines = output.stdout.lines();
        while let Some(line) = lines.next() {
            let Some(problem) = line.strip_prefix("  problem: ") else {
                area = line.trim_end_matches(':');
                continue;
            };
            let remedy = lines
                .next()
                .and_then(|line| line.strip_prefix("   remedy: "));
            let remedy = remedy.filter(|remedy| !remedy.is_empty());
            let remedy = remedy.unwrap_or_else(|| panic!("no remedy for {problem}"));
            problems.push((area.to_owned(), format!("{problem}; {remedy}")));
        }
        let (summary, code) = match problems.len() {
            0 => ("no problems found".to_owned(), 0),
            1 => ("1 problem found".to_owned(), 1),
            count => (format!("{count} problems found"), 1),
        };
        assert_eq!(
            (area, output.code),
            (&*summary, Some(code)),
            "{}",
            output.stdout
        );
        Self {
            text: output.stdout,
            problems,
        }
    }

    pub(crate) fn assert_has(&self, area: &str, text: &str) {
        let is_match = |problem: &(String, String)| problem.0 == area && problem.1.contains(text);
        assert!(
            self.problems.iter().any(is_match),
            "no {text:?} in {area}:\n{}",
            self.text
        );
    }

    /// Asserts that there is one problem for each pair of area and text, and no other.
    pub(crate) fn assert_exactly(&self, expected: &[(&str, &str)]) {
        for (area, text) in expected {
            self.assert_has(area, text);
        }
        assert_eq!(self.problems.len(), expected.len(), "{}", self.text);
    }
}
