//! Shows progress: as a bar if stderr is a terminal, or else as a log line now and then.

use std::io::{IsTerminal as _, Write as _};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use kvorum_proto::progress::Progress;
pub use kvorum_proto::progress::observe;

use crate::go;

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
/// Width of the bar between its brackets, in characters.
const WIDTH: usize = 40;
/// Leaves a step half a second to report before it has been silent for two.
const LINE_INTERVAL: Duration = Duration::from_millis(1500);

/// The bars of the running steps. Only the last one is drawn.
static BARS: Mutex<Vec<ProgressBar>> = Mutex::new(Vec::new());
static PACE: Mutex<LinePace> = Mutex::new(LinePace(None));

/// A progress bar on stderr, erased on drop.
#[derive(Debug)]
pub struct ProgressBar {
    is_shown: bool,
    /// The name of the step and a space, or nothing.
    label: String,
    /// A plural name. "bytes" are shown with decimal units.
    unit: &'static str,
    /// The total amount of work, or 0 if unknown.
    total: u64,
    started: Instant,
    last_drawn: Option<Instant>,
}

impl ProgressBar {
    /// Creates a bar. `total` is 0 if unknown.
    pub fn new(unit: &'static str, total: u64) -> Self {
        Self {
            is_shown: std::io::stderr().is_terminal(),
            label: String::new(),
            unit,
            total,
            started: Instant::now(),
            last_drawn: None,
        }
    }

    /// Updates the progress bar's position and redraws it if due.
    pub fn set_position(&mut self, done: u64) {
        let now = Instant::now();
        let is_due = self
            .last_drawn
            .is_none_or(|drawn| now - drawn >= REDRAW_INTERVAL);
        if self.is_shown && is_due {
            self.last_drawn = Some(now);
            let seconds = (now - self.started).as_secs_f64();
            // The label takes its space from the bar, so that the line does not wrap.
            let width = WIDTH.saturating_sub(self.label.len() * 3 / 2);
            let line = render_bar(self.unit, done, self.total, seconds, width);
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

fn render_amount(unit: &str, amount: u64) -> String {
    match unit {
        "bytes" => go::humanize_bytes(amount),
        _ => amount.to_string(),
    }
}

fn render_position(unit: &str, done: u64, total: u64) -> String {
    let mut text = render_amount(unit, done);
    if total > 0 {
        text += &format!(" of {}", render_amount(unit, total));
    }
    match unit {
        "bytes" => text,
        _ => format!("{text} {unit}"),
    }
}

fn render_bar(unit: &str, done: u64, total: u64, seconds: f64, width: usize) -> String {
    let rate = (done * 1000).checked_div((seconds * 1000.0) as u64);
    let rate = render_amount(unit, rate.unwrap_or(0));
    let text = format!("{}, {rate}/s", render_position(unit, done, total));
    if total == 0 {
        return text;
    }
    let share = done.min(total) as f64 / total as f64;
    let full = (share * width as f64) as usize;
    let bar = "=".repeat(full);
    format!("[{bar:<width$}] {:3.0}% {text}", share * 100.0)
}

/// The observer for a tool: draws a bar on a terminal, and is [`log_if_due`] elsewhere.
pub fn draw_or_log(progress: &Progress, log: fn(&'static str, &str)) {
    if !std::io::stderr().is_terminal() {
        return log_if_due(progress, log);
    }
    let mut bars = BARS.lock().unwrap_or_else(PoisonError::into_inner);
    let label = format!("{} ", progress.step);
    if progress.has_ended {
        bars.retain(|bar| bar.label != label);
    } else if bars.iter().all(|bar| bar.label != label) {
        let mut bar = ProgressBar::new(progress.unit, progress.total);
        bar.label.clone_from(&label);
        bars.push(bar);
    }
    if let Some(bar) = bars.last_mut().filter(|bar| bar.label == label) {
        bar.set_position(progress.done);
    }
}

/// Prints a line to stderr while a step on another thread may have a bar there.
pub fn print_above_bar(text: &str) {
    let bars = BARS.lock().unwrap_or_else(PoisonError::into_inner);
    let erase = if bars.is_empty() { "" } else { "\r\x1b[K" };
    crate::failure::print_stderr(&format!("{erase}{text}"));
}

/// Gives `log` the step and its position now and then. Short work gets no line.
pub fn log_if_due(progress: &Progress, log: fn(&'static str, &str)) {
    let mut pace = PACE.lock().unwrap_or_else(PoisonError::into_inner);
    if !progress.has_ended && pace.is_due(progress.done, Instant::now()) {
        let position = render_position(progress.unit, progress.done, progress.total);
        log(progress.step, &position);
    }
}

/// When the silence began, and when a step last reported. All steps share it, because short ones add up.
struct LinePace(Option<(Instant, Instant)>);

impl LinePace {
    fn is_due(&mut self, done: u64, now: Instant) -> bool {
        let (since, reported) = self.0.unwrap_or((now, now));
        let is_new_work = done == 0 && now - reported >= LINE_INTERVAL;
        let is_due = done > 0 && now - since >= LINE_INTERVAL;
        self.0 = Some((if is_due || is_new_work { now } else { since }, now));
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_work_is_logged_even_if_its_steps_are_short() {
        let (mut pace, start) = (LinePace(None), Instant::now());
        for (milliseconds, done, is_due) in [
            (0, 0, false),
            (1000, 9, false),
            // The next step continues the wait.
            (1100, 0, false),
            (1500, 1, true),
            (2900, 2, false),
            (9000, 3, true),
            // One after a pause does not.
            (60_000, 0, false),
            (61_000, 1, false),
            (61_500, 2, true),
        ] {
            let now = start + Duration::from_millis(milliseconds);
            assert_eq!(pace.is_due(done, now), is_due, "at {milliseconds} ms");
        }
    }

    #[test]
    fn progress_bar_shows_percentage_amount_and_rate() {
        let half = render_bar("bytes", 50_000, 100_000, 1.0, WIDTH);
        let bar = format!("[{}{}]", "=".repeat(20), " ".repeat(20));
        assert_eq!(half, format!("{bar}  50% 50 kB of 100 kB, 50 kB/s"));
        assert_eq!(render_bar("keys", 7, 0, 0.0, WIDTH), "7 keys, 0/s");
        // Progress is capped at 100%.
        assert!(render_bar("keys", 9, 3, 1.0, WIDTH).contains("100%"));
    }
}
