//! Logs to stderr in the console format of etcd's tools: time, level, caller, message and fields, separated
//! by tabs.

use std::fmt::Display;
use std::time::SystemTime;

use kvorum_cli::{go, print_stderr};

#[must_use = "nothing is logged without `write`"]
pub(crate) struct LogLine {
    text: String,
    fields: Vec<String>,
}

pub(crate) fn info(caller: &str, message: &str) -> LogLine {
    LogLine::new("info", caller, message)
}

pub(crate) fn error(caller: &str, message: &str) -> LogLine {
    LogLine::new("error", caller, message)
}

pub(crate) fn warn(caller: &str, message: &str) -> LogLine {
    LogLine::new("warn", caller, message)
}

pub(crate) fn progress(step: &str, done: &str) {
    info("log.rs", step).text("done", done).write();
}

impl LogLine {
    fn new(level: &str, caller: &str, message: &str) -> Self {
        Self {
            text: format!("{level}\tetcdutl/{caller}\t{message}"),
            fields: Vec::new(),
        }
    }

    /// Adds a field whose value is valid JSON, such as a number.
    pub(crate) fn raw(mut self, name: &str, json: impl Display) -> Self {
        self.fields.push(format!("\"{name}\": {json}"));
        self
    }

    pub(crate) fn text(self, name: &str, value: impl Display) -> Self {
        self.raw(name, go::json_string(&value.to_string()))
    }

    pub(crate) fn write(self) {
        let time = go::format_timestamp(SystemTime::now());
        // Drop the fractional seconds.
        let seconds = time.split('.').next().unwrap_or_default();
        let mut text = format!("{seconds}Z\t{}", self.text);
        if !self.fields.is_empty() {
            text += &format!("\t{{{}}}", self.fields.join(", "));
        }
        print_stderr(&text);
    }
}
