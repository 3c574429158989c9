//! The log: lines in the shape of etcd's logger.
//!
//! Two ways lead in. The core and everything that runs emit `tracing` events; start-up code that
//! reports lists or many fields writes a [`Line`]. Both end in the process's one logger, which
//! encodes a line and queues it for its outputs. Each output is written by a thread of its own, so that
//! one that hangs delays nobody. Before [`init`] lines go to standard error as JSON from the level
//! `info` on, so nothing is lost and nothing that is not JSON appears there.
//!
//! Unlike etcd's logger, this one does not drop lines that repeat within a second.
//!
//! Source: v3.7.1 `server/embed/config_logging.go` (`setupLogging`),
//! `client/pkg/logutil/zap.go`.

mod causes;
mod encode;
mod events;
mod line;
mod output;
mod rotation;
mod settings;
mod writer;

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io;
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Instant, SystemTime};

use tracing_subscriber::layer::SubscriberExt as _;

pub use causes::with_causes;
pub use line::{Level, Line};
pub use settings::LogSettings;
pub use writer::dropped_lines;

use encode::{Entry, Format};
use events::Events;
use output::Output;
use rotation::Policy;
use writer::Writer;

/// The status of a process that ended in a panic, as in Go.
const PANIC_STATUS: i32 = 2;

/// The logger of the process; empty until [`init`].
static LOGGER: OnceLock<Logger> = OnceLock::new();

/// The logger before [`init`].
static EARLY: LazyLock<Logger> = LazyLock::new(|| Logger {
    lowest: Level::Info,
    format: Format::Json,
    outputs: vec![Writer::stderr()],
});

/// Why the log could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// `--log-level` is none of the levels.
    #[error("unrecognized level: {0:?}")]
    Level(String),
    /// `--log-format` is none of the formats.
    #[error("unknown log format: {0}, supported values json, console")]
    Format(String),
    /// `--log-rotation-config-json` is invalid.
    #[error("{0}")]
    Rotation(String),
    /// A log file cannot be opened.
    #[error("couldn't open sink {path:?}: {source}")]
    File {
        /// The file.
        path: OsString,
        /// Why.
        source: io::Error,
    },
    /// There is no journal on this machine.
    #[error("failed to connect to the journal: {0}")]
    Journal(io::Error),
    /// The log was set up before.
    #[error("the log is set up already")]
    Twice,
}

/// Checks a value of `--log-level`.
///
/// # Errors
/// It is none of the levels.
pub fn check_level(text: &str) -> Result<Level, LogError> {
    Level::parse(text).ok_or_else(|| LogError::Level(text.to_owned()))
}

/// Checks a value of `--log-format`.
///
/// # Errors
/// It is none of the formats.
pub fn check_format(text: &str) -> Result<(), LogError> {
    Format::parse(text)
        .map(|_| ())
        .ok_or_else(|| LogError::Format(text.to_owned()))
}

/// Checks a value of `--log-rotation-config-json`.
///
/// # Errors
/// It is not a JSON object of the known settings.
pub fn check_rotation(json: &str) -> Result<(), LogError> {
    Policy::parse(json).map(drop).map_err(LogError::Rotation)
}

/// Sets up the log of the process and the panic hook.
///
/// # Errors
/// The settings are wrong, an output cannot be opened, or the log was set up before.
pub fn init(settings: &LogSettings) -> Result<(), LogError> {
    let logger = Logger::open(settings)?;
    let lowest = logger.lowest;
    LOGGER.set(logger).map_err(|_| LogError::Twice)?;
    let subscriber = tracing_subscriber::registry().with(Events { lowest });
    tracing::subscriber::set_global_default(subscriber).map_err(|_| LogError::Twice)?;
    take_over_panics();
    Ok(())
}

/// Makes a panic a line of the log and the end of the process, with status 2. [`init`] does it
/// too; a program calls it first of all, so that a panic before [`init`] is a line as well.
pub fn take_over_panics() {
    std::panic::set_hook(Box::new(end_with_panic));
}

impl Line {
    /// Writes the line to the log of the process, or to standard error before [`init`].
    pub fn write(&self) {
        match LOGGER.get() {
            Some(logger) => logger.write(self),
            None => {
                EARLY.write(self);
                // A command line that cannot be used ends the process right behind its line.
                EARLY.flush();
            }
        }
    }
}

/// Waits until the outputs have accepted all lines, for a bounded time. To be called before the process ends; lines of the
/// levels `panic` and `fatal` do it themselves.
pub fn flush() {
    LOGGER.get().unwrap_or(&EARLY).flush();
}

/// A logger: what is written, how, and where to.
#[derive(Debug)]
struct Logger {
    lowest: Level,
    format: Format,
    outputs: Vec<Writer>,
}

impl Logger {
    fn open(settings: &LogSettings) -> Result<Self, LogError> {
        let lowest = check_level(&settings.level)?;
        let format = Format::parse(&settings.format)
            .ok_or_else(|| LogError::Format(settings.format.clone()))?;
        let rotation = settings
            .rotation
            .then(|| Policy::parse(&settings.rotation_json));
        let rotation = rotation.transpose().map_err(LogError::Rotation)?;
        Ok(Self {
            lowest,
            format,
            outputs: open_outputs(&settings.outputs, rotation)?,
        })
    }

    fn write(&self, line: &Line) {
        if line.level < self.lowest || self.outputs.is_empty() {
            return;
        }
        let entry = Arc::new(Entry::new(line, self.format));
        for output in &self.outputs {
            output.push(&entry);
        }
        if line.level >= Level::Panic {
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

/// Opens the outputs of `--log-outputs`. `/dev/null` among them discards everything, and two
/// names of standard error are one output.
fn open_outputs(
    names: &BTreeSet<OsString>,
    rotation: Option<Policy>,
) -> Result<Vec<Writer>, LogError> {
    let has = |name: &str| names.contains(OsStr::new(name));
    if has("/dev/null") {
        return Ok(Vec::new());
    }
    let mut outputs = Vec::new();
    if names.is_empty() || has("default") || has("stderr") {
        outputs.push(Writer::stderr());
    }
    for name in names {
        let output = match name.to_str() {
            Some("default" | "stderr") => continue,
            Some("stdout") => Output::Stdout,
            Some("systemd/journal") => Output::journal().map_err(LogError::Journal)?,
            _ => rotation
                .map_or_else(
                    || Output::file(name),
                    |policy| Output::rotated_file(name.as_ref(), policy),
                )
                .map_err(|source| LogError::File {
                    path: name.clone(),
                    source,
                })?,
        };
        outputs.push(Writer::start(output));
    }
    Ok(outputs)
}

/// The present as log lines write it.
pub fn timestamp() -> String {
    encode::timestamp(SystemTime::now())
}

/// A panic is a broken invariant: it is logged with its place and stack, and the process ends at
/// once, before another thread can act on what the panicking one left behind.
fn end_with_panic(info: &PanicHookInfo<'_>) {
    static PANICKED: AtomicBool = AtomicBool::new(false);
    if PANICKED.swap(true, Ordering::SeqCst) {
        // A second panic, perhaps of the logger itself: the first one is the story.
        return;
    }
    let message = info
        .payload_as_str()
        .unwrap_or("panic without a message")
        .to_owned();
    let place = info.location().map_or_else(String::new, |place| {
        line::short_place(place.file(), place.line())
    });
    Line::at(Level::Panic, place, message)
        .text("thread", std::thread::current().name().unwrap_or("unnamed"))
        .text("stacktrace", std::backtrace::Backtrace::force_capture())
        .write();
    std::process::exit(PANIC_STATUS);
}

#[cfg(test)]
mod tests;
