//! Runs child processes to completion or in the background, capturing their output. Kvorum's log in
//! it must have no unexplained [`warnings`].

use std::io::{BufRead as _, BufReader, PipeReader, Read, Write as _, pipe};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::machine_time::{StallTolerantStopwatch, split_timeout};
use crate::peers::runs_previous_release;
use crate::warnings::{self, LogCheck, causes};

/// How long to wait for the last lines of a killed process. Its children may keep the pipe open.
const LAST_LINES_LIMIT: Duration = Duration::from_millis(200);

#[derive(Default)]
struct CapturedOutput {
    lines: Vec<String>,
    ended: bool,
    check: Option<LogCheck>,
    /// The test has sent SIGTERM, so it does not expect the process to exit by itself.
    was_terminated: bool,
}

type SharedOutput = Arc<(Mutex<CapturedOutput>, Condvar)>;

/// A background process. Dropping it kills it, and panics if it has logged an unexplained warning.
pub struct BackgroundProcess {
    child: Child,
    output: SharedOutput,
}

impl BackgroundProcess {
    /// Starts `command` with empty stdin, capturing stdout and stderr together.
    ///
    /// # Panics
    /// If it does not start.
    pub fn spawn(command: &mut Command) -> Self {
        Self::spawn_with_stdin(command, Stdio::null())
    }

    /// Starts `command` with a stdin pipe that stays open until [`BackgroundProcess::close_input`].
    ///
    /// # Panics
    /// If it does not start.
    pub fn spawn_with_input(command: &mut Command) -> Self {
        Self::spawn_with_stdin(command, Stdio::piped())
    }

    fn spawn_with_stdin(command: &mut Command, input: Stdio) -> Self {
        let (reader, writer) = pipe().expect("failed to create pipe");
        let second = writer.try_clone().expect("failed to clone pipe");
        let check = start_log_check(command);
        let child = command.stdin(input).stdout(writer).stderr(second).spawn();
        let child = child.unwrap_or_else(|error| panic!("failed to start {command:?}: {error}"));
        // Drop the command's copies of the write end, or the reader would never see EOF.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let output = CapturedOutput {
            check,
            ..CapturedOutput::default()
        };
        let written = Arc::new((Mutex::new(output), Condvar::new()));
        let shared = Arc::clone(&written);
        thread::spawn(move || collect_output_lines(reader, &shared));
        Self {
            child,
            output: written,
        }
    }

    /// Process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Writes to stdin.
    ///
    /// # Panics
    /// If stdin is not open or the write fails.
    pub fn write_stdin(&mut self, text: &str) {
        let input = self
            .child
            .stdin
            .as_mut()
            .expect("the child process's stdin is not open");
        input
            .write_all(text.as_bytes())
            .expect("failed to write to the child process's stdin");
    }

    /// Closes stdin.
    pub fn close_input(&mut self) {
        drop(self.child.stdin.take());
    }

    /// The lines that the process has printed so far.
    pub fn output_lines(&self) -> Vec<String> {
        self.lock_output().lines.clone()
    }

    /// Waits for an output line at index `from` or later that contains `text`, and returns its index. Returns
    /// `None` if the process exits or `limit` passes first, not counting machine stalls (see
    /// [`StallTolerantStopwatch`]).
    pub fn wait_for_output_line(&self, text: &str, from: usize, limit: Duration) -> Option<usize> {
        let find = |output: &CapturedOutput| {
            let later = output.lines.iter().enumerate().skip(from);
            later
                .filter(|(_, line)| line.contains(text))
                .map(|(number, _)| number)
                .next()
        };
        let output = self.wait_while(limit, |output| !output.ended && find(output).is_none());
        find(&output)
    }

    /// Blocks while `waiting` holds for the captured output, for at most `limit`, not counting machine stalls
    /// (see [`StallTolerantStopwatch`]).
    fn wait_while(
        &self,
        limit: Duration,
        waiting: impl Fn(&CapturedOutput) -> bool,
    ) -> MutexGuard<'_, CapturedOutput> {
        let mut written = self.lock_output();
        for step in split_timeout(limit) {
            (written, _) = self
                .output
                .1
                .wait_timeout_while(written, step, |written| waiting(written))
                .expect("process output mutex is poisoned");
        }
        written
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        self.lock_output().was_terminated = true;
        self.signal(Signal::TERM);
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        if self.is_running() {
            warnings::allow(causes::KILL);
        }
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        // If the process has already exited, the next wait reports it.
        let _ = kill_process(Pid::from_child(&self.child), signal);
    }

    /// Waits for the process to exit. Returns its status and the time waited, measured by a
    /// [`StallTolerantStopwatch`], or `None` on timeout.
    pub fn wait_exit(&mut self, limit: Duration) -> Option<(ExitStatus, Duration)> {
        let took = StallTolerantStopwatch::start();
        if !self.wait_while(limit, |written| !written.ended).ended {
            return None;
        }
        let status = self.child.wait().expect("failed to wait for child");
        let output = &mut *self.lock_output();
        if let Some(check) = output.check.as_mut().filter(|_| !output.was_terminated) {
            check.excuse(causes::EXIT);
        }
        Some((status, took.elapsed()))
    }

    /// Whether the process has not exited yet.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    fn lock_output(&self) -> MutexGuard<'_, CapturedOutput> {
        self.output
            .0
            .lock()
            .expect("process output mutex is poisoned")
    }
}

impl Drop for BackgroundProcess {
    fn drop(&mut self) {
        self.kill();
        let mut output = self.wait_while(LAST_LINES_LIMIT, |output| !output.ended);
        let check = output.check.take();
        drop(output);
        if let Some(check) = check {
            check.finish();
        }
    }
}

/// The log of the previous release is not checked: it has other texts, and its faults cannot be fixed.
fn start_log_check(command: &Command) -> Option<LogCheck> {
    let check = LogCheck::for_command(command);
    if runs_previous_release(command) {
        return None;
    }
    Some(check)
}

fn collect_output_lines(reader: PipeReader, shared: &SharedOutput) {
    let mut reader = BufReader::new(reader);
    let mut line = Vec::new();
    while matches!(reader.read_until(b'\n', &mut line), Ok(length) if length > 0) {
        let text = String::from_utf8_lossy(&line).trim_end().to_owned();
        let mut output = shared.0.lock().expect("process output mutex is poisoned");
        if let Some(check) = &mut output.check {
            check.add_line(&text);
        }
        output.lines.push(text);
        drop(output);
        shared.1.notify_all();
        line.clear();
    }
    shared
        .0
        .lock()
        .expect("process output mutex is poisoned")
        .ended = true;
    shared.1.notify_all();
}

/// The exit code and output of a finished process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessOutput {
    /// The exit code; `None` if the process was killed by a signal, which includes timeouts.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

/// Runs `command` to completion, or kills it after `limit`.
///
/// # Panics
/// If it does not start, or logs an unexplained warning.
pub fn run_to_completion(command: &mut Command, input: &str, limit: Duration) -> ProcessOutput {
    let check = start_log_check(command);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command
        .spawn()
        .unwrap_or_else(|error| panic!("failed to start {command:?}: {error}"));
    if let Some(mut stdin) = child.stdin.take() {
        // The program may close stdin without reading it.
        let _ = stdin.write_all(input.as_bytes());
    }
    let stdout = read_to_end_in_background(
        child
            .stdout
            .take()
            .expect("the child process's stdout must be piped"),
    );
    let stderr = read_to_end_in_background(
        child
            .stderr
            .take()
            .expect("the child process's stderr must be piped"),
    );
    let texts = [stdout, stderr].map(|text| {
        let in_time = split_timeout(limit).find_map(|step| text.recv_timeout(step).ok());
        in_time.unwrap_or_else(|| {
            let _ = child.kill();
            text.recv().unwrap_or_default()
        })
    });
    let status = child.wait().expect("failed to wait for child");
    let [stdout, stderr] = texts;
    if let Some(mut check) = check {
        stderr.lines().for_each(|line| check.add_line(line));
        check.excuse(causes::EXIT);
        check.finish();
    }
    ProcessOutput {
        code: status.code(),
        stdout,
        stderr,
    }
}

fn read_to_end_in_background(
    mut reader: impl Read + Send + 'static,
) -> std::sync::mpsc::Receiver<String> {
    let (sender, receiver) = std::sync::mpsc::channel();
    thread::spawn(move || {
        let mut bytes = Vec::new();
        let _ = reader.read_to_end(&mut bytes);
        // The receiver is gone if the test has already failed.
        let _ = sender.send(String::from_utf8_lossy(&bytes).into_owned());
    });
    receiver
}
