//! Runs and times the tools that lie next to the server's binary.

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use kvorum_proto::etcdserverpb::RangeRequest;

use super::caller::{Caller, Timed};
use super::row::time;
use crate::floor::copy;
use crate::servers::LocalCluster;

/// The snapshot that a filled store has in its cluster's directory.
const SNAPSHOT: &str = "saved.db";

/// A command of `etcdctl` or `etcdutl`.
pub(super) struct Tool {
    pub(super) command: Command,
    exit_code_max: i32,
}

impl Tool {
    /// `words` begins with the tool's name. In each, `{dir}` stands for the cluster's directory, `{data}` for the
    /// first member's, and `{snapshot}` for the [`snapshot_path`].
    pub(super) fn new(servers: &LocalCluster, words: &str) -> Result<Self> {
        let directory = std::path::absolute(servers.directory())?;
        let paths = [
            ("{dir}", directory.clone()),
            ("{data}", servers.data_directory(0)),
            ("{snapshot}", snapshot_path(servers)),
        ];
        let expand = |word: &str| {
            let replace = |word: String, (name, path): &(&str, PathBuf)| {
                word.replace(name, &path.to_string_lossy())
            };
            paths.iter().fold(word.to_owned(), replace)
        };
        let (name, arguments) = words.split_once(' ').context("a tool needs a command")?;
        let mut command = Command::new(servers.setup.binary.with_file_name(name));
        // The user's own settings must not lead the tool to another cluster.
        command
            .env_clear()
            .env("TMPDIR", &directory)
            .env("XDG_STATE_HOME", &directory);
        if name == "etcdctl" {
            command
                .env(
                    "ETCDCTL_ENDPOINTS",
                    format!("http://{}", servers.endpoint(0).address),
                )
                .env("ETCDCTL_COMMAND_TIMEOUT", "10m");
        }
        command
            .args(arguments.split(' ').map(expand))
            .stdin(Stdio::null());
        Ok(Self {
            command,
            exit_code_max: 0,
        })
    }

    /// For a command that exits with 1 if it has found something.
    pub(super) fn with_findings(self) -> Self {
        Self {
            exit_code_max: 1,
            ..self
        }
    }

    /// Returns standard output, followed by standard error.
    pub(super) fn run(mut self) -> Result<Timed<String>> {
        let (command, began) = (&mut self.command, Instant::now());
        let output = command
            .output()
            .with_context(|| format!("cannot run {command:?}"))?;
        let took = began.elapsed();
        let value = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(
            output
                .status
                .code()
                .is_some_and(|code| code <= self.exit_code_max),
            "{command:?} ended with {}: {value:.600}",
            output.status
        );
        Ok(Timed { value, took })
    }

    /// Starts a command that does not end by itself.
    pub(super) fn spawn(mut self) -> Result<RunningTool> {
        let child = self.command.stdout(Stdio::piped()).spawn();
        Ok(RunningTool(child.with_context(|| {
            format!("cannot run {:?}", self.command)
        })?))
    }
}

/// Dropping it kills the tool.
pub(super) struct RunningTool(Child);

impl RunningTool {
    pub(super) fn read_lines(&mut self, count: u64) -> Result<Vec<String>> {
        let output = self.0.stdout.take().context("the tool has no output")?;
        Ok(BufReader::new(output)
            .lines()
            .take(count as usize)
            .collect::<Result<_, _>>()?)
    }
}

impl Drop for RunningTool {
    fn drop(&mut self) {
        // The tool may have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(super) fn run_tool(servers: &LocalCluster, words: &str) -> Result<Timed<String>> {
    Tool::new(servers, words)?.run()
}

/// Times a tool whose output must contain `text` exactly `count` times.
#[track_caller]
pub(super) fn expect_output(
    servers: &LocalCluster,
    words: &str,
    text: &str,
    count: u64,
) -> Result<Duration> {
    run_tool(servers, words)?.verify(|output| output.matches(text).count() as u64 == count)
}

pub(super) fn snapshot_path(servers: &LocalCluster) -> PathBuf {
    servers.directory().join(SNAPSHOT)
}

pub(super) fn save_snapshot(servers: &LocalCluster) -> Result<()> {
    run_tool(servers, "etcdctl snapshot save {snapshot}").map(drop)
}

/// Every command takes at least this long.
pub(super) fn start_floor(servers: &LocalCluster) -> Result<Duration> {
    expect_output(servers, "etcdctl version", "etcdctl version", 1)
}

/// The floor of a command that needs these ranges: starting, and receiving each in one response.
pub(super) fn download_floor(servers: &LocalCluster, ranges: &[RangeRequest]) -> Result<Duration> {
    let mut caller = Caller::new(servers.endpoint(0));
    let downloads = ranges
        .iter()
        .map(|range| caller.range(range)?.verify(|it| !it.kvs.is_empty()));
    Ok(downloads.sum::<Result<Duration>>()? + start_floor(servers)?)
}

/// The floor of a command that reads the snapshot, and so has to verify its checksum.
pub(super) fn read_floor(servers: &LocalCluster) -> Result<Duration> {
    let read = time(|| copy::hash(&[snapshot_path(servers)]))?;
    Ok(read.took + start_floor(servers)?)
}

/// The floor of a command that writes the snapshot.
pub(super) fn copy_floor(servers: &LocalCluster) -> Result<Duration> {
    let destination = servers.directory().join("copy");
    let copied = time(|| copy::hash_and_copy_durably(&[snapshot_path(servers)], &destination))?;
    std::fs::remove_file(destination)?;
    Ok(copied.took + start_floor(servers)?)
}
