//! A single server process with its own port and data directory.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::sleep;
use std::time::Duration;

use crate::machine_time::MachineTime;
use crate::peers::Subject;
use crate::process::Process;

/// Generous, to allow for a busy machine.
pub(crate) const START_LIMIT: Duration = Duration::from_secs(120);
/// How long a process may take to exit after a signal.
const STOP_LIMIT: Duration = Duration::from_secs(120);
const LOOK_AGAIN: Duration = Duration::from_millis(20);
/// Below the kernel's ephemeral port range.
const PORTS: std::ops::Range<u32> = 18_000..32_000;

/// A single-member cluster. Dropping it kills the process and, unless the test failed, removes its data.
pub struct Server {
    subject: Subject,
    binary: PathBuf,
    folder: PathBuf,
    flags: Vec<String>,
    scheme: &'static str,
    port: u16,
    process: Option<Process>,
    earlier: Vec<String>,
}

impl Server {
    /// Starts a server with an empty data directory and waits until it is ready. Records a skip and returns
    /// `None` if the binary is unavailable.
    ///
    /// # Panics
    /// If it does not become ready.
    pub fn start(subject: Subject, flags: &[&str]) -> Option<Self> {
        let mut server = Self::prepare(subject, flags)?;
        server.launch();
        server.wait_ready();
        Some(server)
    }

    /// Like [`Self::start`], with an https client URL. `flags` must specify the certificates.
    ///
    /// # Panics
    /// If it does not become ready.
    pub fn start_secure(subject: Subject, flags: &[&str]) -> Option<Self> {
        let mut server = Self::prepare(subject, flags)?;
        server.scheme = "https";
        server.launch();
        server.wait_ready();
        Some(server)
    }

    /// Allocates a directory and a port without starting the server.
    pub fn prepare(subject: Subject, flags: &[&str]) -> Option<Self> {
        let binary = subject.etcd()?;
        let folder = new_folder();
        let flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        let port = free_port();
        Some(Self {
            subject,
            binary,
            folder,
            flags,
            scheme: "http",
            port,
            process: None,
            earlier: Vec::new(),
        })
    }

    /// Starts the process without waiting for it to become ready.
    ///
    /// # Panics
    /// If it is already running.
    pub fn launch(&mut self) {
        assert!(self.process.is_none(), "server is already running");
        self.process = Some(Process::spawn(&mut self.command(self.port)));
    }

    /// Returns the command that starts this server with client port `port`.
    pub fn command(&self, port: u16) -> Command {
        self.command_line(port, &self.data_directory())
    }

    /// Returns the command that starts this server with another data directory.
    pub fn command_on(&self, data: &Path) -> Command {
        self.command_line(self.port, data)
    }

    fn command_line(&self, port: u16, data: &Path) -> Command {
        let endpoint = format!("{}://127.0.0.1:{port}", self.scheme);
        let mut command = Command::new(&self.binary);
        // The developer's environment must not affect the test.
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command
            .current_dir(&self.folder)
            .arg("--data-dir")
            .arg(data);
        command.args([
            "--listen-client-urls",
            &endpoint,
            "--advertise-client-urls",
            &endpoint,
        ]);
        command.args(["--listen-peer-urls", "http://127.0.0.1:0"]);
        if self.subject == Subject::Official3423 {
            command.args(["--logger", "zap"]);
        }
        command.args(&self.flags);
        command
    }

    /// Waits until the server logs that it is ready.
    ///
    /// # Panics
    /// If it exits or times out first.
    pub fn wait_ready(&self) {
        let ready = self
            .process()
            .wait_for(self.subject.ready_line(), 0, START_LIMIT);
        assert!(ready.is_some(), "not ready:\n{}", self.log().join("\n"));
    }

    /// Waits until the storage version is set. Official 3.7 sets it a few seconds after becoming ready, which
    /// changes its status and its database.
    ///
    /// # Panics
    /// On timeout.
    pub fn wait_storage_version(&self) {
        let written = self.subject != Subject::Official371
            || self.logs("updated storage version", START_LIMIT);
        assert!(written, "no storage version:\n{}", tail(&self.log()));
    }

    /// Polls `probe` until it returns `Some`.
    ///
    /// # Panics
    /// On timeout.
    pub fn wait<T>(&self, what: &str, probe: impl Fn() -> Option<T>) -> T {
        wait_for(what, probe, || tail(&self.log()))
    }

    /// Waits until the current process logs a line containing `text`. Returns `false` on timeout or exit.
    pub fn logs(&self, text: &str, limit: Duration) -> bool {
        self.process().wait_for(text, 0, limit).is_some()
    }

    /// Waits for a log line containing `text`, ignoring lines logged before the call.
    pub fn logs_next(&self, text: &str, limit: Duration) -> bool {
        let from = self.process().lines().len();
        self.process().wait_for(text, from, limit).is_some()
    }

    /// The number of lines logged by previous runs.
    pub fn earlier_lines(&self) -> usize {
        self.earlier.len()
    }

    /// Which server this is.
    pub fn subject(&self) -> Subject {
        self.subject
    }

    /// Port of the client API.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// URL of the client API.
    pub fn endpoint(&self) -> String {
        format!("{}://127.0.0.1:{}", self.scheme, self.port)
    }

    /// The server's data directory.
    pub fn data_directory(&self) -> PathBuf {
        self.folder.join("data")
    }

    /// The newest WAL file.
    ///
    /// # Panics
    /// If there is none.
    pub fn last_wal(&self) -> PathBuf {
        let mut files: Vec<PathBuf> = fs::read_dir(self.data_directory().join("member/wal"))
            .expect("failed to read WAL directory")
            .filter_map(|entry| Some(entry.ok()?.path()))
            .filter(|path| path.extension().is_some_and(|extension| extension == "wal"))
            .collect();
        files.sort();
        files.pop().expect("no WAL file found")
    }

    /// The server's log, including previous runs.
    pub fn log(&self) -> Vec<String> {
        let mut lines = self.earlier.clone();
        lines.extend(self.process.iter().flat_map(Process::lines));
        lines
    }

    /// Process id.
    pub fn pid(&self) -> u32 {
        self.process().pid()
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill();
            self.earlier.extend(process.lines());
        }
    }

    /// Stops the process with SIGTERM. Returns its exit status and how long it took to exit.
    ///
    /// # Panics
    /// If it does not exit in time.
    pub fn terminate(&mut self) -> (ExitStatus, Duration) {
        self.process().terminate();
        self.wait_exit()
    }

    /// Waits for the process to exit. Returns its exit status and the time waited.
    ///
    /// # Panics
    /// If it does not exit in time.
    pub fn wait_exit(&mut self) -> (ExitStatus, Duration) {
        let mut process = self.process.take().expect("server is not running");
        let ended = process.wait_exit(STOP_LIMIT);
        self.earlier.extend(process.lines());
        ended.unwrap_or_else(|| panic!("still running:\n{}", self.earlier.join("\n")))
    }

    /// Whether the process has been started and has not exited.
    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(Process::is_running)
    }

    /// Kills the server, restarts it with the same data and port, and waits until it is ready.
    pub fn restart(&mut self) {
        self.kill();
        self.launch();
        self.wait_ready();
    }

    fn process(&self) -> &Process {
        self.process.as_ref().expect("server is not running")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            // Print the log and keep the data for debugging.
            eprintln!("data: {}\n{}", self.folder.display(), tail(&self.earlier));
        } else {
            let _ = fs::remove_dir_all(&self.folder);
        }
    }
}

/// Polls `probe` until it returns `Some`. On timeout, panics with `diagnostics`.
pub(crate) fn wait_for<T>(
    what: &str,
    probe: impl Fn() -> Option<T>,
    diagnostics: impl Fn() -> String,
) -> T {
    if let Some(value) = probe() {
        return value;
    }
    let waited = MachineTime::start();
    while waited.elapsed() < START_LIMIT {
        sleep(LOOK_AGAIN);
        if let Some(value) = probe() {
            return value;
        }
    }
    panic!("timed out waiting for {what}:\n{}", diagnostics());
}

fn tail(lines: &[String]) -> String {
    const SHOWN: usize = 40;
    lines[lines.len().saturating_sub(SHOWN)..].join("\n")
}

/// Creates an empty temporary directory, which the caller must remove.
///
/// # Panics
/// If it cannot be created.
pub fn new_folder() -> PathBuf {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let number = COUNT.fetch_add(1, Ordering::Relaxed);
    let name = format!("kvorum-e2e-{}-{number}", std::process::id());
    let folder = Path::new(&std::env::temp_dir()).join(name);
    fs::create_dir_all(&folder).expect("failed to create temporary directory");
    folder
}

/// Returns an unused port. Each process starts searching at a different offset, so concurrent test runs
/// rarely collide. A collision shows up as a failed start.
///
/// # Panics
/// If no port is free.
pub fn free_port() -> u16 {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let length = PORTS.end - PORTS.start;
    let start = std::process::id().wrapping_mul(97);
    for _ in 0..length {
        let step = COUNT.fetch_add(1, Ordering::Relaxed);
        let port = (PORTS.start + start.wrapping_add(step) % length) as u16;
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
    panic!("no free port");
}
