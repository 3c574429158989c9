//! A log with one line per scheduler step.
//!
//! The same seed gives an identical log, so lines must not depend on memory addresses, the wall clock or hash
//! order.

use kvorum_proto::ids::Moment;

/// The event log of one simulation run.
#[derive(Debug, Default)]
pub struct EventLog {
    lines: Option<Vec<String>>,
}

impl EventLog {
    /// Creates a log that discards its lines unless `keeps_lines` is set.
    #[must_use]
    pub fn new(keeps_lines: bool) -> Self {
        Self {
            lines: keeps_lines.then(Vec::new),
        }
    }

    /// Appends a line. `text` is only called if lines are kept.
    pub fn write_line(&mut self, at: Moment, text: impl FnOnce() -> String) {
        if let Some(lines) = &mut self.lines {
            let micros = at.0.as_micros();
            lines.push(format!(
                "{:4}.{:06} {}",
                micros / 1_000_000,
                micros % 1_000_000,
                text()
            ));
        }
    }

    /// Whether the event log stores its lines.
    #[must_use]
    pub fn keeps_lines(&self) -> bool {
        self.lines.is_some()
    }

    /// All lines logged so far.
    #[must_use]
    pub fn lines(&self) -> &[String] {
        self.lines.as_deref().unwrap_or_default()
    }
}
