//! A progress bar, shown only if stderr is a terminal.

use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use crate::go;

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
/// Width of the bar between its brackets, in characters.
const WIDTH: usize = 40;

/// The unit that a progress bar counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressUnit {
    /// Bytes, shown with decimal units.
    Bytes,
    /// The progress bar counts items with this plural name, such as "keys".
    Items(&'static str),
}

/// A progress bar on stderr, erased on drop.
#[derive(Debug)]
pub struct ProgressBar {
    is_shown: bool,
    /// The name of the step and a space, or nothing.
    label: String,
    unit: ProgressUnit,
    done: u64,
    /// The total amount of work, or 0 if unknown.
    total: u64,
    started: Instant,
    last_drawn: Option<Instant>,
}

impl ProgressBar {
    /// Creates a bar. `total` is 0 if unknown.
    pub fn new(unit: ProgressUnit, total: u64) -> Self {
        Self {
            is_shown: std::io::stderr().is_terminal(),
            label: String::new(),
            unit,
            done: 0,
            total,
            started: Instant::now(),
            last_drawn: None,
        }
    }

    /// Shows a bar for one of several steps.
    pub fn start(label: &str, unit: ProgressUnit, total: u64) -> Self {
        let mut bar = Self::new(unit, total);
        bar.label = format!("{label} ");
        bar.set_position(0);
        bar
    }

    /// Updates the progress bar's position and redraws it if due.
    pub fn set_position(&mut self, done: u64) {
        self.done = done;
        let now = Instant::now();
        let is_due = self
            .last_drawn
            .is_none_or(|drawn| now - drawn >= REDRAW_INTERVAL);
        if self.is_shown && is_due {
            self.last_drawn = Some(now);
            let seconds = (now - self.started).as_secs_f64();
            // The label takes its space from the bar, so that the line does not wrap.
            let width = WIDTH.saturating_sub(self.label.len() * 3 / 2);
            let line = render_bar(self.unit, self.done, self.total, seconds, width);
            // A closed terminal must not fail the operation.
            let _ = write!(std::io::stderr(), "\r\x1b[K{}{line}", self.label);
        }
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        if self.last_drawn.is_some() {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

fn render_bar(unit: ProgressUnit, done: u64, total: u64, seconds: f64, width: usize) -> String {
    let amount = |amount: u64| match unit {
        ProgressUnit::Bytes => go::humanize_bytes(amount),
        ProgressUnit::Items(_) => amount.to_string(),
    };
    let rate = if seconds > 0.0 {
        done as f64 / seconds
    } else {
        0.0
    };
    let name = match unit {
        ProgressUnit::Bytes => String::new(),
        ProgressUnit::Items(name) => format!(" {name}"),
    };
    let rate = amount(rate as u64);
    if total == 0 {
        return format!("{}{name}, {rate}/s", amount(done));
    }
    let share = done.min(total) as f64 / total as f64;
    let full = (share * width as f64) as usize;
    let bar = "=".repeat(full);
    format!(
        "[{bar:<0$}] {1:3.0}% {2} of {3}{name}, {rate}/s",
        width,
        share * 100.0,
        amount(done),
        amount(total)
    )
}

/// Returns a function that shows the progress of one step, given how much is done and of what total.
pub fn reporter(label: &str, unit: ProgressUnit) -> impl FnMut(u64, u64) {
    let mut bar = None;
    move |done, total| {
        let bar = bar.get_or_insert_with(|| ProgressBar::start(label, unit, total));
        bar.set_position(done);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_bar_shows_percentage_amount_and_rate() {
        let half = render_bar(ProgressUnit::Bytes, 50_000, 100_000, 1.0, WIDTH);
        let bar = format!("[{}{}]", "=".repeat(20), " ".repeat(20));
        assert_eq!(half, format!("{bar}  50% 50 kB of 100 kB, 50 kB/s"));
        assert_eq!(
            render_bar(ProgressUnit::Items("keys"), 7, 0, 0.0, WIDTH),
            "7 keys, 0/s"
        );
        // Progress is capped at 100%.
        assert!(render_bar(ProgressUnit::Items("keys"), 9, 3, 1.0, WIDTH).contains("100%"));
    }
}
