//! Runs the commands of one page in a bash with its own namespaces.
//!
//! The network namespace lets every page use etcd's real ports. The PID namespace ends all servers with the shell. The mount
//! namespace holds a tmpfs as the working directory, so that a stalled disk cannot cause elections and timeouts.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::peers::{self, ServerUnderTest};
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::create_temp_dir;

use crate::manual::transcript::CommandWithExpectedOutput;

const UNSHARE_FLAGS: [&str; 4] = ["--net", "--pid", "--mount-proc", "--kill-child"];
/// The script's arguments are the files to copy into the working directory.
const SETUP: &str = r#"set -e
ip link set lo up
mkdir work; mount -t tmpfs tmpfs work; cd work
for file; do cp "$file" .; done
set +e --
"#;
/// Printed after each command, followed by its exit status.
const STATUS_MARKER: &str = "@@ exit status ";
/// Timeout for one command of a manual page. `etcdctl check perf` alone takes a minute.
const STEP_TIMEOUT: Duration = Duration::from_secs(180);
/// Lines of each server log that a failure shows.
const LOG_LINES: &str = "15";

/// A shell that has not started yet, with Kvorum's programs on its `PATH`.
pub(crate) struct Shell {
    directory: PathBuf,
    command: Command,
}

impl Shell {
    /// Returns `None`, and records a skip, if this machine does not allow namespaces.
    pub(crate) fn new() -> Option<Self> {
        let probe = Command::new("unshare")
            .args(UNSHARE_FLAGS)
            .arg("true")
            .status();
        if !probe.is_ok_and(|status| status.success()) {
            peers::record_skip("manual", "needs network, PID and mount namespaces");
            return None;
        }
        let directory = create_temp_dir();
        let path = std::env::var("PATH").expect("PATH is set");
        let mut command = Command::new("unshare");
        command
            .args(UNSHARE_FLAGS)
            .args(["bash", "page.sh"])
            .current_dir(&directory)
            .env_clear()
            .env("PATH", format!("{}:{path}", directory.display()));
        let shell = Self { directory, command }
            .with_program("etcd", &ServerUnderTest::Kvorum.etcd_binary()?)
            .with_program("etcdctl", &peers::kvorum_etcdctl_binary())
            .with_program("etcdutl", &peers::kvorum_etcdutl_binary());
        Some(shell)
    }

    pub(crate) fn with_program(self, name: &str, program: &Path) -> Self {
        symlink(program, self.directory.join(name)).expect("the directory is writable");
        self
    }

    /// Copies a file into the working directory.
    pub(crate) fn with_file(mut self, file: PathBuf) -> Self {
        self.command.arg(file);
        self
    }

    pub(crate) fn with_variable(mut self, name: &str, value: PathBuf) -> Self {
        self.command.env(name, value);
        self
    }

    /// Runs the steps, and panics at the first one that does not behave as the page says.
    pub(crate) fn run_steps_and_check_output(mut self, steps: &[CommandWithExpectedOutput]) {
        assert!(!steps.is_empty(), "the page has no commands");
        let script = SETUP.to_owned() + &steps.iter().map(script_for).collect::<String>();
        fs::write(self.directory.join("page.sh"), script).expect("the directory is writable");
        let mut bash = BackgroundProcess::spawn_with_input(&mut self.command);
        let mut start = 0;
        for step in steps {
            let end = bash.wait_for_output_line(STATUS_MARKER, start, STEP_TIMEOUT);
            let lines = bash.output_lines();
            match end {
                Some(end)
                    if step.matches_output_and_status(
                        &lines[start..end],
                        lines[end].ends_with(" 0"),
                    ) =>
                {
                    start = end + 1;
                }
                _ => panic!(
                    "$ {}\n--- expected\n{}\n--- actual\n{}\n--- logs\n{}",
                    step.command,
                    step.expected.join("\n"),
                    lines[start..].join("\n"),
                    self.server_log_tails(&bash),
                ),
            }
            bash.write_stdin("\n");
        }
    }

    fn server_log_tails(&self, bash: &BackgroundProcess) -> String {
        let work = format!("/proc/{}/root{}/work", bash.pid(), self.directory.display());
        let tails = Command::new("sh")
            .args(["-c", r#"tail -n "$0" "$1"/*.log"#, LOG_LINES, &work])
            .output();
        String::from_utf8_lossy(&tails.expect("sh starts").stdout).into_owned()
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Runs the command, prints its status, and waits for a line of input before the next step.
fn script_for(step: &CommandWithExpectedOutput) -> String {
    let mut command = step.command.clone();
    if step.is_interrupted {
        command = format!(
            "{{ head -n {}; kill $!; }} < <(exec {command} 2>&1)",
            step.expected.len()
        );
    }
    format!("{{\n{command}\n}} < /dev/null\nprintf '\\n{STATUS_MARKER}%d\\n' $?\nread -r || exit\n")
}
