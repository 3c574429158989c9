//! Converts `tracing` events into log lines, and back.
//!
//! Field names get etcd's hyphens: `local_member_id` becomes `local-member-id`. Third-party crates are logged
//! only at `warn` and above, to keep `debug` output readable.

use std::fmt;

use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

use super::line::{LogLevel, LogLine, short_source_location};

/// `tracing` target prefixes of our own crates.
const OWN_TARGETS: [&str; 2] = ["kvorum", "etcd"];

#[derive(Debug)]
pub(super) struct LogLayer {
    pub(super) min_level: LogLevel,
}

impl<S: Subscriber> Layer<S> for LogLayer {
    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        let Some(level) = event_level(metadata) else {
            return false;
        };
        let own = OWN_TARGETS
            .iter()
            .any(|target| metadata.target().starts_with(target));
        !metadata.is_span() && level >= self.min_level && (own || level >= LogLevel::Warn)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(match self.min_level {
            LogLevel::Debug => LevelFilter::DEBUG,
            LogLevel::Info => LevelFilter::INFO,
            LogLevel::Warn => LevelFilter::WARN,
            LogLevel::Error => LevelFilter::ERROR,
            LogLevel::Panic | LogLevel::Fatal => LevelFilter::OFF,
        })
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let metadata = event.metadata();
        let Some(level) = event_level(metadata) else {
            return;
        };
        let caller =
            short_source_location(metadata.file().unwrap_or(""), metadata.line().unwrap_or(0));
        let mut line = LogLine::with_caller(level, caller, "");
        event.record(&mut line);
        line.write();
    }
}

/// The field names of an event are fixed at compile time, so the line's fields become one JSON object.
pub(super) fn emit_as_event(line: &LogLine) {
    let fields = Value::from_iter(line.fields.iter().cloned());
    let message = line.message();
    match line.level {
        LogLevel::Debug => tracing::debug!(%fields, "{message}"),
        LogLevel::Info => tracing::info!(%fields, "{message}"),
        LogLevel::Warn => tracing::warn!(%fields, "{message}"),
        LogLevel::Error | LogLevel::Panic | LogLevel::Fatal => {
            tracing::error!(%fields, "{message}");
        }
    }
}

/// The log level of a `tracing` event; `None` for the level `trace`, which etcd does not have.
fn event_level(metadata: &Metadata<'_>) -> Option<LogLevel> {
    match *metadata.level() {
        tracing::Level::ERROR => Some(LogLevel::Error),
        tracing::Level::WARN => Some(LogLevel::Warn),
        tracing::Level::INFO => Some(LogLevel::Info),
        tracing::Level::DEBUG => Some(LogLevel::Debug),
        tracing::Level::TRACE => None,
    }
}

impl LogLine {
    fn add_event_field(&mut self, field: &Field, value: Value) {
        if field.name() == "message" {
            let text = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            self.message = text.into();
            return;
        }
        let name = field.name().replace('_', "-");
        self.fields.push((name.into(), value));
    }
}

impl Visit for LogLine {
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add_event_field(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add_event_field(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add_event_field(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add_event_field(field, value.into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add_event_field(field, value.into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add_event_field(field, format!("{value:?}").into());
    }
}
