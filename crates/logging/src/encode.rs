//! Encodes log lines in etcd's JSON or console format.
//!
//! A JSON line starts with `level`, `ts`, `caller` and `msg`, followed by the fields in insertion order:
//!
//! ```text
//! {"level":"info","ts":"2026-01-02T03:04:05.678901Z","caller":"server/main.rs:7","msg":"ready","port":2379}
//! ```
//!
//! Timestamps are UTC, whereas etcd uses local time with an offset.
//!
//! Source: v3.7.1 `client/pkg/logutil/zap.go` (`DefaultZapLoggerConfig`).

use std::fmt::Write as _;
use std::time::SystemTime;

use chrono::{DateTime, SecondsFormat, Utc};
use serde_json::Value;

use super::line::{LogLevel, LogLine};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogFormat {
    /// One JSON object per line.
    Json,
    /// The console log format: tab-separated columns, with the fields as one JSON object at the end.
    Console,
}

impl LogFormat {
    /// Reads a value of `--log-format`; empty means JSON.
    pub(super) fn parse(text: &str) -> Option<Self> {
        match text {
            "" | "json" => Some(Self::Json),
            "console" => Some(Self::Console),
            _ => None,
        }
    }

    /// Encodes a log line, including the trailing newline.
    pub(super) fn encode(self, line: &LogLine, now: SystemTime) -> String {
        let time = format_timestamp(now);
        match self {
            Self::Json => encode_json(line, &time),
            Self::Console => encode_console(line, &time),
        }
    }
}

/// An encoded log line, with the fields that the systemd journal stores separately.
#[derive(Debug)]
pub(super) struct EncodedLogLine {
    pub(super) level: LogLevel,
    pub(super) caller: String,
    /// The whole encoded log line, including the line feed.
    pub(super) text: String,
    pub(super) format: LogFormat,
}

impl EncodedLogLine {
    pub(super) fn new(line: &LogLine, format: LogFormat) -> Self {
        Self {
            level: line.level,
            caller: line.caller.clone(),
            text: format.encode(line, SystemTime::now()),
            format,
        }
    }
}

fn encode_json(line: &LogLine, time: &str) -> String {
    let mut out = String::with_capacity(128 + 32 * line.fields.len());
    let level = line.level.name();
    let [caller, message] = [&*line.caller, &*line.message].map(Value::from);
    // Writing to a string does not fail.
    let _ = write!(out, r#"{{"level":"{level}","ts":"{time}","#);
    let _ = write!(out, r#""caller":{caller},"msg":{message}"#);
    push_fields(&mut out, line, ",");
    out.push_str("}\n");
    out
}

fn encode_console(line: &LogLine, time: &str) -> String {
    let mut out = format!("{time}\t{}\t{}\t", line.level.name(), line.caller);
    // Keep each log message on one line.
    out.push_str(&line.message.replace(['\n', '\r'], " "));
    if !line.fields.is_empty() {
        out.push_str("\t{");
        push_fields(&mut out, line, "");
        out.push('}');
    }
    out.push('\n');
    out
}

fn push_fields(out: &mut String, line: &LogLine, first_separator: &str) {
    let mut separator = first_separator;
    for (name, value) in &line.fields {
        // Writing to a string does not fail.
        let _ = write!(out, "{separator}{}:{value}", Value::from(&**name));
        separator = ",";
    }
}

/// Formats a log timestamp in UTC, such as `2006-01-02T15:04:05.000000Z`.
pub(super) fn format_timestamp(time: SystemTime) -> String {
    DateTime::<Utc>::from(time).to_rfc3339_opts(SecondsFormat::Micros, true)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::{LogFormat, format_timestamp};
    use crate::{LogLevel, LogLine};

    #[test]
    fn log_timestamps_are_utc_with_microseconds() {
        let check = |seconds: u64, micros: u32, text: &str| {
            let time = UNIX_EPOCH + Duration::new(seconds, micros * 1000);
            assert_eq!(format_timestamp(time), text);
        };
        check(0, 0, "1970-01-01T00:00:00.000000Z");
        check(951_782_399, 5, "2000-02-28T23:59:59.000005Z");
        check(951_782_400, 0, "2000-02-29T00:00:00.000000Z");
        check(1_709_251_200, 120_000, "2024-03-01T00:00:00.120000Z");
        check(4_107_542_399, 999_999, "2100-02-28T23:59:59.999999Z");
        check(4_107_542_400, 0, "2100-03-01T00:00:00.000000Z");
    }

    fn sample_line() -> LogLine {
        LogLine::with_caller(
            LogLevel::Warn,
            "server/main.rs:7".to_owned(),
            "say \"hi\"\nthere",
        )
        .field("count", 5)
        .list_field("urls", ["http://a:1"])
    }

    #[test]
    fn json_line_has_standard_keys_before_custom_fields() {
        assert_eq!(
            LogFormat::Json.encode(&sample_line(), UNIX_EPOCH),
            "{\"level\":\"warn\",\"ts\":\"1970-01-01T00:00:00.000000Z\",\
             \"caller\":\"server/main.rs:7\",\"msg\":\"say \\\"hi\\\"\\nthere\",\
             \"count\":5,\"urls\":[\"http://a:1\"]}\n"
        );
    }

    #[test]
    fn console_format_replaces_newlines_in_messages() {
        assert_eq!(
            LogFormat::Console.encode(&sample_line(), UNIX_EPOCH),
            "1970-01-01T00:00:00.000000Z\twarn\tserver/main.rs:7\tsay \"hi\" there\t\
             {\"count\":5,\"urls\":[\"http://a:1\"]}\n"
        );
    }
}
