//! Runs the manual's commands in a bash with its own namespaces, from which `hosts/setup.sh` reaches further hosts.
//!
//! The network namespace lets every page use etcd's real ports. The PID namespace ends all servers with the shell. The mount
//! namespace keeps all files on a tmpfs, so that a stalled disk cannot cause elections and timeouts.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::peers::{self, ServerUnderTest};
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::create_temp_dir;
use kvorum_e2e::warnings::{self, LogCheck};

use super::repository_root;
use super::transcript::{Placeholders, Step};

const UNSHARE_FLAGS: [&str; 4] = ["--net", "--pid", "--mount-proc", "--kill-child"];
/// Mounts the programs under `/opt`, where every user can run them. Then runs the file `step` for each line of input.
const SCRIPT: &str = r#"set -e
support=crates/e2e/tests/tools/manual/hosts
mkdir work opt; mount -t tmpfs tmpfs work; mount -t tmpfs -o mode=755 tmpfs opt
install -D -t opt/test "$REPOSITORY"/$support/bin/*
for link in programs/*/*; do
  install -D /dev/null "opt/${link#*/}"; mount --bind "$link" "opt/${link#*/}"
done
mkdir opt/repository; mount --bind "$REPOSITORY" opt/repository; mount --rbind opt /opt
REPOSITORY=/opt/repository step=$PWD/step
cd work; source $REPOSITORY/$support/setup.sh
set +e
while read -r; do source "$step" </dev/null; printf '\n@@ exit status %d\n' $?; done
"#;
const STATUS_MARKER: &str = "@@ exit status ";
/// Timeout for one command of a manual page. `etcdctl check perf` alone takes a minute.
const STEP_TIMEOUT: Duration = Duration::from_secs(180);
/// Lines of each server log that a failure shows.
const LOG_LINES: &str = "15";
const LOGS: &str = "*.log hosts/*/log/*.log";

/// A shell that has not started yet, with Kvorum's programs on its `PATH`.
pub(crate) struct Shell {
    directory: PathBuf,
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
        let shell = Self { directory }
            .with_program("kvorum/etcd", &ServerUnderTest::Kvorum.etcd_binary()?)
            .with_program("kvorum/etcdctl", &peers::kvorum_etcdctl_binary())
            .with_program("kvorum/etcdutl", &peers::kvorum_etcdutl_binary());
        Some(shell)
    }

    /// Makes a program appear at `path` below `/opt`. Those in `test` are on the `PATH`.
    pub(crate) fn with_program(self, path: &str, program: &Path) -> Self {
        let link = self.directory.join("programs").join(path);
        let folder = link.parent().expect("the path has a folder");
        fs::create_dir_all(folder).expect("the directory is writable");
        symlink(program, link).expect("the directory is writable");
        self
    }

    /// Runs the steps, and panics at the first one that does not behave as the page says.
    pub(crate) fn run(self, steps: &[Step]) {
        assert!(!steps.is_empty(), "the page has no commands");
        let mut command = Command::new("unshare");
        command
            .args(UNSHARE_FLAGS)
            .args(["bash", "-c", SCRIPT])
            .current_dir(&self.directory)
            .env_clear()
            .env("PATH", std::env::var("PATH").expect("PATH is set"))
            .env("REPOSITORY", repository_root());
        let mut bash = BackgroundProcess::spawn_with_input(&mut command);
        let (mut start, mut placeholders) = (0, Placeholders::default());
        for step in steps {
            let script = script_for(step, &placeholders);
            fs::write(self.directory.join("step"), &script).expect("the directory is writable");
            warnings::allow_for_command(&script);
            bash.write_stdin("\n");
            let end = bash.wait_for_output_line(STATUS_MARKER, start, STEP_TIMEOUT);
            let lines = bash.output_lines();
            let as_expected = |end: &usize| {
                let succeeded = lines[*end].ends_with(" 0");
                step.accepts(&lines[start..*end], succeeded, &mut placeholders)
            };
            let Some(end) = end.filter(as_expected) else {
                panic!(
                    "$ {script}\n--- expected\n{}\n--- actual\n{}\n--- logs\n{}",
                    step.expected.join("\n"),
                    lines[start..].join("\n"),
                    self.run_in_work_folder(&bash, &format!("tail -n {LOG_LINES} {LOGS}")),
                );
            };
            start = end + 1;
        }
        // With the previous release, a host's log has its lines too.
        if !self.directory.join("programs/previous").exists() {
            self.check_logs(&bash);
        }
    }

    fn check_logs(&self, bash: &BackgroundProcess) {
        let settings = self.run_in_work_folder(bash, "grep -h ^ETCD_ hosts/*/etc/default/*");
        warnings::allow_for_command(&settings);
        let logs = self.run_in_work_folder(bash, &format!("cat {LOGS}"));
        assert!(logs.contains(r#""msg":"#), "cannot read the members' logs");
        let mut check = LogCheck::new("the hosts of this route");
        logs.lines().for_each(|line| check.add_line(line));
        check.finish();
    }

    /// Returns the output of a command that runs beside the shell, which may hang.
    fn run_in_work_folder(&self, bash: &BackgroundProcess, command: &str) -> String {
        let work = format!("/proc/{}/root{}/work", bash.pid(), self.directory.display());
        let output = Command::new("sh")
            .args(["-c", &format!(r#"cd "$0" && {command}"#), &work])
            .output();
        String::from_utf8_lossy(&output.expect("sh starts").stdout).into_owned()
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
        Some(host) => format!("ssh {host} '{}'", command.replace('\'', r"'\''")),
        None if step.is_interrupted => {
            let lines = step.expected.len();
            format!("{{ head -n {lines}; kill $!; }} < <(exec {command} 2>&1)")
        }
        None => command,
    }
}
