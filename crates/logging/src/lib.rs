//! Logging in etcd's format.
//!
//! Most code emits `tracing` events; startup code that logs lists or many fields builds a [`LogLine`]. The
//! global logger encodes each line and queues it for its outputs. Each output has its own thread, so a
//! blocked output delays nothing else. Before [`init`], lines at `info` and above go to standard error as
//! JSON.
//!
//! Unlike etcd's logger, this one does not drop lines that repeat within a second.
//!
//! Source: v3.7.1 `server/embed/config_logging.go` (`setupLogging`),
//! `client/pkg/logutil/zap.go`.

mod encode;
mod events;
mod line;
mod output;
mod rotation;
mod settings;
mod writer;

use std::collections::BTreeSet;
use std::error::Error;
use std::ffi::{OsStr, OsString};
use std::io;
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Instant, SystemTime};

use tracing_subscriber::layer::SubscriberExt as _;

pub use kvorum_go::format_error_chain;
pub use line::{LogLevel, LogLine};
pub use output::LogFile;
pub use settings::LogSettings;
pub use writer::dropped_lines;

use encode::{EncodedLogLine, LogFormat};
use events::LogLayer;
use output::LogOutput;
use rotation::RotationPolicy;
use writer::BackgroundLogWriter;

/// Exit status after a panic, as in Go.
const PANIC_STATUS: i32 = 2;

/// The logger of the process; empty until [`init`].
static LOGGER: OnceLock<Logger> = OnceLock::new();

/// The logger before [`init`].
static EARLY: LazyLock<Logger> = LazyLock::new(|| Logger {
    min_level: LogLevel::Info,
    format: LogFormat::Json,
    outputs: vec![BackgroundLogWriter::stderr()],
});

static OBSERVER: OnceLock<fn(&LogLine)> = OnceLock::new();

static IS_EMBEDDED: AtomicBool = AtomicBool::new(false);

/// Why logging could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// `--log-level` is invalid.
    #[error("unrecognized level: {0:?}")]
    Level(String),
    /// `--log-format` is invalid.
    #[error("unknown log format: {0}, supported values json, console")]
    Format(String),
    /// `--log-rotation-config-json` is invalid.
    #[error("{0}")]
    Rotation(String),
    /// A log file cannot be opened.
    #[error("couldn't open sink {path:?}: {source}")]
    File {
        /// The log file's path.
        path: OsString,
        /// The error from opening the file.
        source: io::Error,
    },
    /// There is no systemd journal on this machine.
    #[error("failed to connect to the systemd journal: {0}")]
    Journal(io::Error),
    /// Logging is already initialized.
    #[error("logging is already initialized")]
    AlreadyInitialized,
}

/// Parses a value of `--log-level`.
///
/// # Errors
/// The level is unknown.
pub fn parse_level_flag(text: &str) -> Result<LogLevel, LogError> {
    LogLevel::parse(text).ok_or_else(|| LogError::Level(text.to_owned()))
}

/// Checks a value of `--log-format`.
///
/// # Errors
/// The format is unknown.
pub fn check_format(text: &str) -> Result<(), LogError> {
    LogFormat::parse(text)
        .map(|_| ())
        .ok_or_else(|| LogError::Format(text.to_owned()))
}

/// Checks a value of `--log-rotation-config-json`.
///
/// # Errors
/// It is not a JSON object of the known settings.
pub fn check_rotation(json: &str) -> Result<(), LogError> {
    RotationPolicy::parse(json)
        .map(drop)
        .map_err(LogError::Rotation)
}

/// Sets up logging and the panic hook.
///
/// # Errors
/// The settings are wrong, an output cannot be opened, or the log was set up before.
pub fn init(settings: &LogSettings) -> Result<(), LogError> {
    let logger = Logger::open(settings)?;
    let min_level = logger.min_level;
    LOGGER
        .set(logger)
        .map_err(|_| LogError::AlreadyInitialized)?;
    let subscriber = tracing_subscriber::registry().with(LogLayer { min_level });
    tracing::subscriber::set_global_default(subscriber)
        .map_err(|_| LogError::AlreadyInitialized)?;
    install_panic_hook();
    Ok(())
}

/// Makes any panic log a line and exit with status 2. [`init`] calls this too; call it first in `main` to
/// cover earlier panics.
pub fn install_panic_hook() {
    std::panic::set_hook(Box::new(log_panic_and_exit));
}

/// Turns each [`LogLine`] into a `tracing` event, for a program that has its own subscriber and never calls [`init`].
pub fn send_lines_to_tracing() {
    IS_EMBEDDED.store(true, Ordering::Relaxed);
}

/// Shows each later line to `observer` too. Only the first call counts.
pub fn observe(observer: fn(&LogLine)) {
    let _ = OBSERVER.set(observer);
}

impl LogLine {
    /// Writes the line to the log of the process, or to standard error before [`init`].
    pub fn write(&self) {
        match LOGGER.get() {
            Some(logger) => logger.write(self),
            None if IS_EMBEDDED.load(Ordering::Relaxed) => events::emit_as_event(self),
            None => {
                EARLY.write(self);
                // Flush, because the process may exit right after a line logged before `init`.
                EARLY.flush();
            }
        }
    }
}

/// Waits a bounded time until all queued log lines are written. Call this before exiting; `panic` and `fatal`
/// lines flush automatically.
pub fn flush() {
    LOGGER.get().unwrap_or(&EARLY).flush();
}

#[derive(Debug)]
struct Logger {
    min_level: LogLevel,
    format: LogFormat,
    outputs: Vec<BackgroundLogWriter>,
}

impl Logger {
    fn open(settings: &LogSettings) -> Result<Self, LogError> {
        let min_level = parse_level_flag(&settings.level)?;
        let format = LogFormat::parse(&settings.format)
            .ok_or_else(|| LogError::Format(settings.format.clone()))?;
        let rotation = settings
            .rotation
            .then(|| RotationPolicy::parse(&settings.rotation_json));
        let rotation = rotation.transpose().map_err(LogError::Rotation)?;
        Ok(Self {
            min_level,
            format,
            outputs: open_outputs(&settings.outputs, rotation)?,
        })
    }

    fn write(&self, line: &LogLine) {
        OBSERVER.get().inspect(|observer| observer(line));
        if line.level < self.min_level || self.outputs.is_empty() {
            return;
        }
        let entry = Arc::new(EncodedLogLine::new(line, self.format));
        for output in &self.outputs {
            output.push(&entry);
        }
        if line.level >= LogLevel::Panic {
            self.flush();
        }
    }

    fn flush(&self) {
        let started = Instant::now();
        for output in &self.outputs {
            output.flush(started);
        }
    }
}

/// Opens `--log-outputs`. `/dev/null` disables all outputs; `default` and `stderr` are the same output.
fn open_outputs(
    names: &BTreeSet<OsString>,
    rotation: Option<RotationPolicy>,
) -> Result<Vec<BackgroundLogWriter>, LogError> {
    let has = |name: &str| names.contains(OsStr::new(name));
    if has("/dev/null") {
        return Ok(Vec::new());
    }
    let mut outputs = Vec::new();
    if names.is_empty() || has("default") || has("stderr") {
        outputs.push(BackgroundLogWriter::stderr());
    }
    for name in names {
        let output = match name.to_str() {
            Some("default" | "stderr") => continue,
            Some("stdout") => LogOutput::Stdout,
            Some("systemd/journal") => LogOutput::connect_journal().map_err(LogError::Journal)?,
            _ => rotation
                .map_or_else(
                    || LogOutput::open_file(name),
                    |policy| LogFile::open_rotating(name.as_ref(), policy).map(LogOutput::File),
                )
                .map_err(|source| LogError::File {
                    path: name.clone(),
                    source,
                })?,
        };
        outputs.push(BackgroundLogWriter::start(output));
    }
    Ok(outputs)
}

/// The current time in the log's format.
pub fn current_timestamp() -> String {
    encode::format_timestamp(SystemTime::now())
}

/// The panic hook: logs the panic and exits immediately, before another thread can act on inconsistent state.
fn log_panic_and_exit(info: &PanicHookInfo<'_>) {
    static PANICKED: AtomicBool = AtomicBool::new(false);
    if PANICKED.swap(true, Ordering::SeqCst) {
        // Report only the first panic; this one may come from the logger itself.
        return;
    }
    let error = info
        .payload()
        .downcast_ref::<Arc<dyn Error + Send + Sync>>();
    let text = info.payload_as_str().unwrap_or("panic without a message");
    let message = error.map_or_else(|| text.to_owned(), ToString::to_string);
    let location = info.location().map_or_else(String::new, |location| {
        line::short_source_location(location.file(), location.line())
    });
    LogLine::with_caller(LogLevel::Panic, location, message)
        .display_field("thread", std::thread::current().name().unwrap_or("unnamed"))
        .display_field("stacktrace", std::backtrace::Backtrace::force_capture())
        .write();
    std::process::exit(PANIC_STATUS);
}

#[cfg(test)]
mod tests;
