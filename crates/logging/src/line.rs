//! A log line before it is encoded.

use std::borrow::Cow;
use std::panic::Location;

use serde_json::Value;

/// Log levels in increasing severity. The two highest are used only when the process exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// Details for troubleshooting.
    Debug,
    /// Normal events of interest to operators.
    Info,
    /// Something unexpected; the member keeps running.
    Warn,
    /// An operation failed; the member keeps running.
    Error,
    /// A broken invariant; the process ends.
    Panic,
    /// The member cannot run; the process ends.
    Fatal,
}

impl LogLevel {
    /// The level's name in log lines.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
            Self::Panic => "panic",
            Self::Fatal => "fatal",
        }
    }

    /// Parses `--log-level`, ignoring case. Empty means `info`.
    ///
    /// Source: go.uber.org/zap `zapcore/level.go` (`Level.unmarshalText`), which also knows
    /// `dpanic`; a level between `error` and `panic` that this server never writes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.to_ascii_lowercase().as_str() {
            "debug" => Some(Self::Debug),
            "" | "info" => Some(Self::Info),
            "warn" | "warning" => Some(Self::Warn),
            "error" => Some(Self::Error),
            "dpanic" | "panic" => Some(Self::Panic),
            "fatal" => Some(Self::Fatal),
            _ => None,
        }
    }
}

/// One log message with its level and fields.
#[derive(Clone, Debug)]
pub struct LogLine {
    pub(super) level: LogLevel,
    pub(super) caller: String,
    pub(super) message: Cow<'static, str>,
    pub(super) fields: Vec<(Cow<'static, str>, Value)>,
}

impl LogLine {
    /// Creates a log line with the caller's source location.
    #[track_caller]
    pub fn new(level: LogLevel, message: impl Into<Cow<'static, str>>) -> Self {
        let location = Location::caller();
        Self::with_caller(
            level,
            short_source_location(location.file(), location.line()),
            message,
        )
    }

    /// Creates an `info` log line.
    #[track_caller]
    pub fn info(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(LogLevel::Info, message)
    }

    /// Creates a `warn` log line.
    #[track_caller]
    pub fn warn(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(LogLevel::Warn, message)
    }

    /// Creates a `fatal` log line. The caller must exit the process.
    #[track_caller]
    pub fn fatal(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(LogLevel::Fatal, message)
    }

    pub(super) fn with_caller(
        level: LogLevel,
        caller: String,
        message: impl Into<Cow<'static, str>>,
    ) -> Self {
        Self {
            level,
            caller,
            message: message.into(),
            fields: Vec::new(),
        }
    }

    /// Adds a field to the log line. Fields keep their order.
    #[must_use]
    pub fn field(mut self, name: impl Into<Cow<'static, str>>, value: impl Into<Value>) -> Self {
        self.fields.push((name.into(), value.into()));
        self
    }

    /// Adds a string field, formatted with `Display`.
    #[must_use]
    pub fn display_field(
        self,
        name: impl Into<Cow<'static, str>>,
        value: impl std::fmt::Display,
    ) -> Self {
        self.field(name, value.to_string())
    }

    /// Adds a field that holds a list of strings.
    #[must_use]
    pub fn list_field<T: ToString>(
        self,
        name: impl Into<Cow<'static, str>>,
        values: impl IntoIterator<Item = T>,
    ) -> Self {
        let texts = values.into_iter().map(|value| value.to_string());
        self.field(name, Value::from_iter(texts))
    }

    /// The log line's severity.
    #[must_use]
    pub fn level(&self) -> LogLevel {
        self.level
    }

    /// The log line's message, without its fields.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }

    /// The value of one of the log line's fields.
    #[must_use]
    pub fn field_value(&self, name: &str) -> Option<&Value> {
        self.fields
            .iter()
            .find(|(field, _)| field == name)
            .map(|(_, value)| value)
    }
}

/// Formats a location like `server/runtime.rs:123`: the crate and the path below `src` for our code,
/// otherwise the last two path components.
pub(super) fn short_source_location(file: &str, line: u32) -> String {
    if let Some((directory, rest)) = file.rsplit_once("/src/") {
        let name = directory
            .rsplit_once('/')
            .map_or(directory, |(_, name)| name);
        if file.starts_with("crates/") || file.contains("/crates/") {
            return format!("{name}/{rest}:{line}");
        }
    }
    let mut parts = file.rsplitn(3, '/');
    match (parts.next(), parts.next()) {
        (Some(name), Some(directory)) => format!("{directory}/{name}:{line}"),
        _ => format!("{file}:{line}"),
    }
}

#[cfg(test)]
mod tests {
    use super::short_source_location;

    #[test]
    fn source_location_is_shortened_to_crate_and_file() {
        let check =
            |file: &str, expected: &str| assert_eq!(short_source_location(file, 7), expected);
        check("crates/runtime/src/peer/mod.rs", "runtime/peer/mod.rs:7");
        check("/build/crates/server/src/main.rs", "server/main.rs:7");
        check(
            "/registry/src/index/h2-0.4.20/src/codec/framed_read.rs",
            "codec/framed_read.rs:7",
        );
        check("main.rs", "main.rs:7");
    }
}
