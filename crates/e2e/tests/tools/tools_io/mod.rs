//! Tests the byte-exact input and output of our command line tools: arguments, files, pipes, limits and child
//! processes.

mod bytes;
mod commands;
mod files;
mod limits;
mod snapshots;

use std::ffi::OsStr;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::thread;
use std::time::Duration;

use kvorum_e2e::peers;
use kvorum_e2e::server::create_temp_dir;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Builds a tool's command with an empty environment except for `PATH`.
fn tool_command(tool: &Path, endpoint: &str, words: &[&[u8]]) -> Command {
    let mut command = Command::new(tool);
    command
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_default())
        .env("ETCDCTL_ENDPOINTS", endpoint)
        .args(words.iter().map(|word| OsStr::from_bytes(word)));
    command
}

fn etcdctl_command(endpoint: &str, words: &[&[u8]]) -> Command {
    tool_command(&peers::kvorum_etcdctl_binary(), endpoint, words)
}

fn run_with_input(command: &mut Command, input: &[u8]) -> Output {
    let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = pipes
        .stderr(Stdio::piped())
        .spawn()
        .expect("the process starts");
    let (mut stdin, input) = (child.stdin.take().expect("a pipe"), input.to_vec());
    // The program may exit without reading its input.
    let writer = thread::spawn(move || drop(stdin.write_all(&input)));
    let output = child.wait_with_output().expect("the process exits");
    writer.join().expect("the writer does not panic");
    output
}

/// Runs etcdctl and returns its stdout. Panics if it fails.
#[track_caller]
fn run_etcdctl(endpoint: &str, words: &[&[u8]]) -> Vec<u8> {
    let output = run_with_input(&mut etcdctl_command(endpoint, words), b"");
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

fn lossy_string(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A temporary directory, removed on drop.
struct ScratchDir(PathBuf);

impl ScratchDir {
    fn new() -> Self {
        Self(create_temp_dir())
    }

    fn join(&self, name: impl AsRef<[u8]>) -> PathBuf {
        self.0.join(OsStr::from_bytes(name.as_ref()))
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
