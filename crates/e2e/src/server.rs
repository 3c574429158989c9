//! A single server process with its own port and data directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::machine_time::StallTolerantStopwatch;
use crate::peers::ServerUnderTest;
pub use crate::ports::free_port;
use crate::process::BackgroundProcess;

/// Timeout for server startup; generous, to allow for a busy machine.
pub(crate) const START_LIMIT: Duration = Duration::from_secs(120);
/// How long a process may take to exit after a signal.
const STOP_LIMIT: Duration = Duration::from_secs(120);
/// A wait pauses this many times as long as its probe took, so that probes that start a program leave the CPU to others.
const POLL_PAUSE_FACTOR: u32 = 8;
const POLL_PAUSE_MIN: Duration = Duration::from_millis(20);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(200);

/// A single-member cluster. Dropping it kills the process and, unless the test failed, removes its data.
pub struct SingleMemberServer {
    subject: ServerUnderTest,
    binary: PathBuf,
    folder: PathBuf,
    flags: Vec<String>,
    variables: Vec<(String, String)>,
    scheme: &'static str,
    port: u16,
    process: Option<BackgroundProcess>,
    previous_log: Vec<String>,
}

/// Lets a test override a `--kvorum-*` flag with a later one, as it can with etcd's flags. The server refuses two.
pub(crate) fn without_overridden_flags<'a>(
    flags: impl IntoIterator<Item = &'a String>,
) -> Vec<&'a String> {
    let mut settings: Vec<Vec<&String>> = Vec::new();
    for word in flags {
        match settings.last_mut() {
            Some(last) if !word.starts_with('-') => last.push(word),
            _ => {
                let name = word.split('=').next();
                let is_own = word.starts_with("--kvorum-");
                settings.retain(|it| !is_own || it[0].split('=').next() != name);
                settings.push(vec![word]);
            }
        }
    }
    settings.concat()
}

impl SingleMemberServer {
    /// Starts a server with an empty data directory and waits until it is ready. Records a skip and returns
    /// `None` if the binary is unavailable.
    ///
    /// # Panics
    /// If it does not become ready.
    pub fn start(subject: ServerUnderTest, flags: &[&str]) -> Option<Self> {
        let mut server = Self::new_unstarted(subject, flags)?;
        server.launch();
        server.wait_ready();
        Some(server)
    }

    /// Like [`Self::start`], with an https client URL. `flags` must specify the certificates.
    ///
    /// # Panics
    /// If it does not become ready.
    pub fn start_with_tls(subject: ServerUnderTest, flags: &[&str]) -> Option<Self> {
        let mut server = Self::new_unstarted(subject, flags)?;
        server.scheme = "https";
        server.launch();
        server.wait_ready();
        Some(server)
    }

    /// Allocates a directory and a port without starting the server.
    pub fn new_unstarted(subject: ServerUnderTest, flags: &[&str]) -> Option<Self> {
        let binary = subject.etcd_binary()?;
        let folder = create_temp_dir();
        let flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        let port = free_port();
        Some(Self {
            subject,
            binary,
            folder,
            flags,
            variables: Vec::new(),
            scheme: "http",
            port,
            process: None,
            previous_log: Vec::new(),
        })
    }

    /// Starts the process without waiting for it to become ready.
    ///
    /// # Panics
    /// If the server is already running.
    pub fn launch(&mut self) {
        assert!(
            self.process.is_none(),
            "cannot launch a server that is already running"
        );
        self.process = Some(BackgroundProcess::spawn(
            &mut self.launch_command(self.port),
        ));
    }

    /// Returns the command that starts this server with client port `port`.
    pub fn launch_command(&self, port: u16) -> Command {
        self.build_launch_command(port, &self.data_directory())
    }

    /// Sets an environment variable for later launches.
    pub fn set_variable(&mut self, name: &str, value: &str) {
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    /// Returns the command that starts this server with another data directory.
    pub fn launch_command_with_data_dir(&self, data: &Path) -> Command {
        self.build_launch_command(self.port, data)
    }

    fn build_launch_command(&self, port: u16, data: &Path) -> Command {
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
        if self.subject == ServerUnderTest::Official3423 {
            command.args(["--logger", "zap"]);
        }
        command
            .args(without_overridden_flags(&self.flags))
            .envs(self.variables.clone());
        command
    }

    /// Waits until the server logs that it is ready.
    ///
    /// # Panics
    /// If it exits or times out first.
    pub fn wait_ready(&self) {
        let ready = self.running_process().wait_for_output_line(
            self.subject.ready_log_message(),
            0,
            START_LIMIT,
        );
        assert!(
            ready.is_some(),
            "server did not become ready; its log:\n{}",
            self.log_lines().join("\n")
        );
    }

    /// Waits until the storage version is set. Official 3.7 sets it a few seconds after becoming ready, which
    /// changes its status and its database.
    ///
    /// # Panics
    /// On timeout.
    pub fn wait_storage_version(&self) {
        let written = self.subject != ServerUnderTest::Official371
            || self.wait_for_log_line("updated storage version", START_LIMIT);
        assert!(
            written,
            "server did not set its storage version in time; its log:\n{}",
            log_tail(&self.log_lines())
        );
    }

    /// Polls `probe` until it returns `Some`.
    ///
    /// # Panics
    /// On timeout.
    pub fn poll_until<T>(&self, what: &str, probe: impl Fn() -> Option<T>) -> T {
        poll_or_panic(what, probe, || log_tail(&self.log_lines()))
    }

    /// Waits until the current process logs a line containing `text`. Returns `false` on timeout or exit.
    pub fn wait_for_log_line(&self, text: &str, limit: Duration) -> bool {
        self.running_process()
            .wait_for_output_line(text, 0, limit)
            .is_some()
    }

    /// Waits for a log line containing `text`, ignoring lines logged before the call.
    pub fn wait_for_new_log_line(&self, text: &str, limit: Duration) -> bool {
        let from = self.running_process().output_lines().len();
        self.running_process()
            .wait_for_output_line(text, from, limit)
            .is_some()
    }

    /// The number of lines logged by previous runs.
    pub fn previous_runs_log_line_count(&self) -> usize {
        self.previous_log.len()
    }

    /// Whether this server is Kvorum or an official etcd release.
    pub fn server_under_test(&self) -> ServerUnderTest {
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
    pub fn log_lines(&self) -> Vec<String> {
        let mut lines = self.previous_log.clone();
        lines.extend(
            self.process
                .iter()
                .flat_map(BackgroundProcess::output_lines),
        );
        lines
    }

    /// Process id.
    pub fn pid(&self) -> u32 {
        self.running_process().pid()
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill();
            self.previous_log.extend(process.output_lines());
        }
    }

    /// Stops the process with SIGTERM. Returns its exit status and how long it took to exit.
    ///
    /// # Panics
    /// If it does not exit in time.
    pub fn terminate(&mut self) -> (ExitStatus, Duration) {
        self.running_process().terminate();
        self.wait_exit()
    }

    /// Waits for the process to exit. Returns its exit status and the time waited.
    ///
    /// # Panics
    /// If the server does not exit in time.
    pub fn wait_exit(&mut self) -> (ExitStatus, Duration) {
        let mut process = self.process.take().expect("server is not running");
        let ended = process.wait_exit(STOP_LIMIT);
        self.previous_log.extend(process.output_lines());
        ended.unwrap_or_else(|| {
            panic!(
                "server did not exit in time; its log:\n{}",
                self.previous_log.join("\n")
            )
        })
    }

    /// Whether the process has been started and has not exited.
    pub fn is_running(&mut self) -> bool {
        self.process
            .as_mut()
            .is_some_and(BackgroundProcess::is_running)
    }

    /// Kills the server, restarts it with the same data and port, and waits until it is ready.
    pub fn restart(&mut self) {
        self.kill();
        self.launch();
        self.wait_ready();
    }

    fn running_process(&self) -> &BackgroundProcess {
        self.process.as_ref().expect("server is not running")
    }
}

impl Drop for SingleMemberServer {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            // Print the log and keep the data for debugging.
            eprintln!(
                "test failed; server data kept in {}\n{}",
                self.folder.display(),
                log_tail(&self.previous_log)
            );
        } else {
            let _ = fs::remove_dir_all(&self.folder);
        }
    }
}

/// Polls `probe` until it returns `Some`. On timeout, panics with `diagnostics`.
pub(crate) fn poll_or_panic<T>(
    what: &str,
    probe: impl Fn() -> Option<T>,
    diagnostics: impl Fn() -> String,
) -> T {
    if let Some(value) = probe() {
        return value;
    }
    let waited = StallTolerantStopwatch::start();
    let mut pause = POLL_PAUSE_MIN;
    while waited.elapsed() < START_LIMIT {
        sleep(pause);
        let started = Instant::now();
        if let Some(value) = probe() {
            return value;
        }
        pause = (started.elapsed() * POLL_PAUSE_FACTOR).clamp(POLL_PAUSE_MIN, POLL_PAUSE_MAX);
    }
    panic!("timed out waiting for {what}:\n{}", diagnostics());
}

fn log_tail(lines: &[String]) -> String {
    const SHOWN: usize = 40;
    lines[lines.len().saturating_sub(SHOWN)..].join("\n")
}

/// Creates an empty temporary directory, which the caller must remove.
///
/// # Panics
/// If it cannot be created.
pub fn create_temp_dir() -> PathBuf {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    loop {
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("kvorum-e2e-{}-{number}", std::process::id());
        let folder = Path::new(&std::env::temp_dir()).join(name);
        match fs::create_dir(&folder) {
            // A failed test with the same process ID has left it behind.
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
            created => {
                created.expect("failed to create temporary directory");
                return folder;
            }
        }
    }
}
