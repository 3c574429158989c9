//! Runs the manual's commands in a bash on the operator's machine of a testbed; see `crates/e2e/testbed/testbed`.
//!
//! With `KVORUM_E2E_HOLD=1`, a failed step leaves the testbed running until you take it down.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs};

use kvorum_e2e::peers::{self, ServerUnderTest};
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::create_temp_dir;
use kvorum_e2e::warnings::{self, LogCheck, causes};

use super::repository_root;
use super::transcript::{Placeholders, Step};

const LOAD_FUNCTIONS: &str = "source $REPOSITORY/crates/e2e/tests/tools/manual/functions.sh";
/// Runs each command on standard input, which ends with a NUL. Reports a first status once it is ready.
const RUN_STEPS: &str = r#"while printf '\n@@ exit status %d\n' $? && read -rd ''; do echo "$REPLY" >/run/step; source /run/step </dev/null; done"#;
const STATUS_MARKER: &str = "@@ exit status ";
/// The first testbed on a machine downloads Debian.
const START_TIMEOUT: Duration = Duration::from_secs(900);
/// Timeout for one command of a manual page. `etcdctl check perf` alone takes a minute.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
const HOLD_TIMEOUT: Duration = Duration::from_secs(1800);

/// A shell that has not started yet, with Kvorum's package installed.
pub(crate) struct Shell {
    /// Has links to the programs to package. The testbed is named after it.
    directory: PathBuf,
    /// Values of the testbed's `--opt`.
    programs: Vec<String>,
}

impl Shell {
    /// Returns `None`, and records a skip, if this machine cannot run a testbed.
    pub(crate) fn new() -> Option<Self> {
        let shell = Self {
            directory: create_temp_dir(),
            programs: Vec::new(),
        };
        let probe = shell.testbed("probe").status();
        if !probe.expect("the script starts").success() {
            peers::record_skip("manual", "needs root, namespaces, cgroups and apt-get");
            return None;
        }
        for (name, program) in [
            ("etcd", ServerUnderTest::Kvorum.etcd_binary()?),
            ("etcdctl", peers::kvorum_etcdctl_binary()),
            ("etcdutl", peers::kvorum_etcdutl_binary()),
        ] {
            symlink(program, shell.directory.join(name)).expect("the directory is writable");
        }
        Some(shell)
    }

    /// Makes a program appear at `path` below `/opt`. Those in `test` are on the operator's `PATH`.
    pub(crate) fn with_program(mut self, path: &str, program: &Path) -> Self {
        self.programs.push(format!("{path}={}", program.display()));
        self
    }

    /// Runs the steps, and panics at the first one that does not behave as the page says.
    pub(crate) fn run(self, steps: &[Step]) {
        assert!(!steps.is_empty(), "the page has no commands");
        // Routes cut the power.
        warnings::allow(causes::KILL);
        let started = Instant::now();
        let (mut bash, mut placeholders) = (self.start(), Placeholders::default());
        let mut start = bash.output_lines().len();
        for step in steps {
            let script = script_for(step, &placeholders);
            eprintln!("{:4} s $ {script}", started.elapsed().as_secs());
            warnings::allow_for_command(&script);
            bash.write_stdin(&format!("{script}\0"));
            let end = bash.wait_for_output_line(STATUS_MARKER, start, STEP_TIMEOUT);
            let lines = bash.output_lines();
            let as_expected = |end: &usize| {
                let succeeded = lines[*end].ends_with(" 0");
                step.accepts(&lines[start..*end], succeeded, &mut placeholders)
            };
            let Some(end) = end.filter(as_expected) else {
                eprintln!("--- logs\n{}", self.call_function("print_recent_logs"));
                let (expected, actual) = (step.expected.join("\n"), lines[start..].join("\n"));
                let failure = format!("$ {script}\n--- expected\n{expected}\n--- actual\n{actual}");
                if env::var_os("KVORUM_E2E_HOLD").is_some() {
                    eprintln!("{failure}\n--- to look around\n{:?}", self.testbed("enter"));
                    bash.wait_exit(HOLD_TIMEOUT);
                }
                panic!("{failure}");
            };
            start = end + 1;
        }
        // With the previous release, a host's log has its lines too.
        if !self.programs.iter().any(|it| it.starts_with("previous/")) {
            self.check_logs();
        }
        bash.close_input();
        assert!(
            bash.wait_exit(STEP_TIMEOUT).is_some(),
            "the testbed does not end"
        );
    }

    fn start(&self) -> BackgroundProcess {
        let mut command = self.testbed("run");
        command
            .arg("--binaries")
            .arg(&self.directory)
            .args(self.programs.iter().flat_map(|it| ["--opt", it.as_str()]))
            .args(["bash", "-c", &format!("{LOAD_FUNCTIONS}; {RUN_STEPS}")]);
        let bash = BackgroundProcess::spawn_with_input(&mut command);
        let ready = bash.wait_for_output_line(STATUS_MARKER, 0, START_TIMEOUT);
        let output = bash.output_lines().join("\n");
        assert!(ready.is_some(), "the testbed does not start:\n{output}");
        bash
    }

    fn check_logs(&self) {
        warnings::allow_for_command(&self.call_function("print_settings"));
        let logs = self.call_function("print_logs");
        assert!(logs.contains(r#""msg":"#), "cannot read the members' logs");
        let mut check = LogCheck::new("the hosts of this route");
        logs.lines().for_each(|line| check.add_line(line));
        check.finish();
    }

    /// Returns the output of a function of `functions.sh`. It runs beside the shell, which may hang.
    fn call_function(&self, name: &str) -> String {
        let script = format!("{LOAD_FUNCTIONS}; {name}");
        let output = self.testbed("enter").args(["bash", "-c", &script]).output();
        String::from_utf8_lossy(&output.expect("the script starts").stdout).into_owned()
    }

    fn testbed(&self, verb: &str) -> Command {
        let mut command = Command::new(repository_root().join("crates/e2e/testbed/testbed"));
        command.arg(verb).args(self.directory.file_name());
        command
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.directory);
    }
}

fn script_for(step: &Step, placeholders: &Placeholders) -> String {
    let command = placeholders.fill_in(&step.command);
    match &step.host {
        // ssh does not keep the order between the two outputs.
        Some(host) => format!("ssh {host} 'exec 2>&1; {}'", command.replace('\'', r"'\''")),
        None if step.is_interrupted => {
            let lines = step.expected.len();
            format!("{{ head -n {lines}; kill $!; }} < <(exec {command} 2>&1)")
        }
        None => command,
    }
}
