//! Tests `./run server`, `./run cluster` and the summary of `.ci/run`.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdctl_binary};
use kvorum_e2e::process::{BackgroundProcess, ProcessOutput, run_to_completion};
use kvorum_e2e::server::free_port;
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(180);
const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// A checkout with the real scripts, in which the programs under test stand in for the quick build.
struct Checkout(TempDir);

impl Checkout {
    fn new() -> Self {
        let checkout = Self(TempDir::new().expect("a temporary folder"));
        for directory in [".ci", "bin", "caller", "tmp", "target/quick"] {
            fs::create_dir_all(checkout.path(directory)).expect("a folder");
        }
        let link = |target: &Path, name| symlink(target, checkout.path(name)).expect("a link");
        for name in ["run", "xtask", ".ci/run"] {
            link(&Path::new(REPOSITORY).join(name), name);
        }
        let etcd = ServerUnderTest::Kvorum
            .etcd_binary()
            .expect("Kvorum is built");
        link(&etcd, "target/quick/etcd");
        link(&kvorum_etcdctl_binary(), "target/quick/etcdctl");
        checkout.write_script("bin/cargo", "");
        checkout
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write_script(&self, name: &str, body: &str) {
        fs::write(self.path(name), format!("#!/bin/sh\n{body}\n")).expect("the script is written");
        fs::set_permissions(self.path(name), Permissions::from_mode(0o755))
            .expect("the mode is set");
    }

    fn command(&self, script: &str, arguments: &[&str]) -> Command {
        let path = std::env::var("PATH").expect("PATH is set");
        let mut command = Command::new(self.path(script));
        command
            .args(arguments)
            .current_dir(self.path("caller"))
            .env("PATH", format!("{}:{path}", self.path("bin").display()))
            .env("TMPDIR", self.path("tmp"));
        command
    }

    fn run(&self, script: &str, arguments: &[&str]) -> ProcessOutput {
        run_to_completion(&mut self.command(script, arguments), "", TIMEOUT)
    }

    fn start_server(&self, flags: &[&str]) -> BackgroundProcess {
        let [client, peer] = [(); 2].map(|()| format!("http://127.0.0.1:{}", free_port()));
        let mut command = self.command("run", &["server"]);
        command
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer]);
        BackgroundProcess::spawn(command.args(flags))
    }

    /// Checks that the members in the table that `./run cluster` has printed are gone, with their folder.
    #[track_caller]
    fn assert_cluster_is_removed(&self, output: &str) {
        let rows = output.lines().filter(|line| line.ends_with(".log"));
        let pids = Vec::from_iter(rows.filter_map(|row| row.split_whitespace().nth(2)));
        assert_eq!(pids.len(), 3, "{output}");
        for pid in pids {
            assert!(!Path::new("/proc").join(pid).exists(), "{pid}: {output}");
        }
        assert_eq!(
            fs::read_dir(self.path("tmp"))
                .expect("the folder is readable")
                .count(),
            0
        );
    }
}

#[track_caller]
fn wait_for_line(process: &BackgroundProcess, text: &str) {
    let found = process.wait_for_output_line(text, 0, TIMEOUT);
    assert!(found.is_some(), "{}", process.output_lines().join("\n"));
}

#[test]
fn first_steps_that_the_server_prints_work() {
    let checkout = Checkout::new();
    let server = checkout.start_server(&[]);
    wait_for_line(&server, "etcdctl get");
    let mut steps = server.output_lines();
    steps.retain(|line| line.starts_with("  "));
    checkout.write_script("steps", &steps.join("\n"));
    assert_eq!(checkout.run("steps", &[]).stdout, "OK\ngreeting\nhello\n");
}

/// Guards against a second start that waits for the data directory for ever.
#[test]
fn second_server_says_that_the_first_is_running() {
    let checkout = Checkout::new();
    let mut first = checkout.start_server(&[]);
    wait_for_line(&first, "Kvorum is ready");

    for flags in [&[][..], &["--data-dir=./default.etcd/", "--name", "other"]] {
        let mut second = checkout.start_server(flags);
        wait_for_line(&second, "is already running");
        wait_for_line(&second, &format!("as process {}.", first.pid()));
        assert_eq!(second.wait_exit(TIMEOUT).unwrap().0.code(), Some(1));
    }
    assert_eq!(checkout.run("run", &["server", "--version"]).code, Some(0));
    wait_for_line(&checkout.start_server(&["--name=other"]), "Kvorum is ready");

    first.kill();
    wait_for_line(&checkout.start_server(&[]), "Kvorum is ready");
}

#[test]
fn cluster_runs_a_command_and_returns_its_exit_code() {
    let checkout = Checkout::new();
    let test = r#"
        basename "$PWD"
        etcdctl member list | grep -c started
        etcdctl put key value
        ETCDCTL_ENDPOINTS=${ETCD_ENDPOINTS##*,} etcdctl get key --print-value-only
        kill -0 $KVORUM_CLUSTER_PIDS && read -r code && exit "$code""#;
    let mut command = checkout.command("run", &["cluster", "--", "sh", "-c", test]);
    // The settings of another cluster must have no effect.
    command.env("ETCD_WAL_DIR", checkout.path("wal"));
    command.env("ETCDCTL_CACERT", checkout.path("ca.pem"));
    let output = run_to_completion(&mut command, "7\n", TIMEOUT);
    assert_eq!(output.stdout, "caller\n3\nOK\nvalue\n", "{output:?}");
    assert_eq!(output.code, Some(7));
    assert!(!checkout.path("wal").exists());
    checkout.assert_cluster_is_removed(&output.stderr);
}

#[test]
fn signal_removes_the_cluster() {
    let checkout = Checkout::new();
    let with_command = ["cluster", "sh", "-c", "echo is ready; exec sleep 1000"];
    for arguments in [&["cluster"][..], &with_command] {
        for signal in [Signal::INT, Signal::TERM] {
            let mut command = checkout.command("run", arguments);
            let mut cluster = BackgroundProcess::spawn(command.process_group(0));
            wait_for_line(&cluster, "is ready");
            if signal == Signal::INT {
                // A terminal sends Ctrl-C to the whole group.
                let group = Pid::from_raw(cluster.pid().cast_signed()).unwrap();
                kill_process_group(group, signal).unwrap();
            } else {
                cluster.signal(signal);
            }
            // This waits for the end of the output, and so for the command too.
            assert!(cluster.wait_exit(TIMEOUT).is_some(), "{arguments:?}");
            let output = cluster.output_lines().join("\n");
            assert!(output.contains("/dashboard/"), "{output}");
            checkout.assert_cluster_is_removed(&output);
        }
    }
}

#[test]
fn cluster_that_cannot_start_shows_the_reason() {
    let checkout = Checkout::new();
    let output = checkout.run("run", &["cluster", "--no-such-flag", "--", "echo", "ran"]);
    assert_eq!((output.code, &*output.stdout), (Some(1), ""));
    assert!(output.stderr.contains("no-such-flag"), "{output:?}");
    assert_eq!(fs::read_dir(checkout.path("tmp")).unwrap().count(), 0);
}

#[test]
fn ci_runs_both_tiers_and_ends_with_one_summary() {
    let passes = "echo '5 passed, 0 failed'";
    let fails = "echo 'failed: a'; echo '2 passed, 1 failed'; exit 1";
    let skips = "echo 'skipped: b'; echo '1 passed, 0 failed, 1 skipped'";
    let crash = "failed: ./run test ended without a result\n5 passed, 1 failed\n";
    for (test, ci, code, summary) in [
        (passes, passes, 0, "10 passed, 0 failed\n"),
        (fails, passes, 1, "failed: a\n7 passed, 1 failed\n"),
        (passes, fails, 1, "failed: a\n7 passed, 1 failed\n"),
        (
            skips,
            passes,
            0,
            "skipped: b\n6 passed, 0 failed, 1 skipped\n",
        ),
        ("exit 101", passes, 1, crash),
    ] {
        let checkout = Checkout::new();
        fs::remove_file(checkout.path("run")).unwrap();
        let tiers = format!("case $* in test) {test};; ci) {ci};; esac >$KVORUM_SUMMARY_FILE");
        checkout.write_script("run", &tiers);
        let output = checkout.run(".ci/run", &[]);
        assert_eq!((output.code, &*output.stdout), (Some(code), summary));
    }
}
