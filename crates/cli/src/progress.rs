//! Shows progress: as a bar if stderr is a terminal, or else as a log line now and then.
//!
//! `kubectl exec -t`, `docker run -t` and `ssh -t` merge both outputs into one terminal, which a script may read.
//! So short work draws nothing at all, and a result never shares its line with a bar, not even with an erased one.

use std::io::{IsTerminal as _, Write as _};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use indicatif::{ProgressDrawTarget, ProgressStyle};
use kvorum_proto::progress::Progress;
pub use kvorum_proto::progress::observe;

use crate::go;

/// A bar appears once the work has gone on for this long without a result on the terminal.
const BAR_DELAY: Duration = Duration::from_secs(2);
/// Leaves a step half a second to report before it has been silent for two.
const LINE_INTERVAL: Duration = Duration::from_millis(1500);

static SCREEN: Mutex<Screen> = Mutex::new(Screen::EMPTY);
static PACE: Mutex<LinePace> = Mutex::new(LinePace(None));

/// What the terminal shows. All steps share it, because short ones add up.
struct Screen {
    /// The running steps. Only the last one is drawn.
    steps: Vec<&'static str>,
    bar: Option<indicatif::ProgressBar>,
    /// When the work began, or when a result was last printed.
    silent_since: Option<Instant>,
    /// Whether the current line has had a bar.
    has_traces: bool,
    /// Whether the last result lacks its line break.
    is_within_result: bool,
    is_muted: bool,
}

impl Screen {
    const EMPTY: Self = Self {
        steps: Vec::new(),
        bar: None,
        silent_since: None,
        has_traces: false,
        is_within_result: false,
        is_muted: false,
    };

    fn lock() -> MutexGuard<'static, Self> {
        SCREEN.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn may_draw(&mut self, now: Instant) -> bool {
        let since = *self.silent_since.get_or_insert(now);
        now - since >= BAR_DELAY && !self.is_within_result
    }

    fn draw(&mut self, step: &'static str, unit: &str, done: u64, total: u64) {
        if !self.steps.contains(&step) {
            self.erase_bar();
            self.steps.push(step);
        }
        if !self.may_draw(Instant::now()) || self.steps.last() != Some(&step) {
            return;
        }
        self.has_traces = true;
        let bar = self
            .bar
            .get_or_insert_with(|| new_bar(step, unit, done, total));
        bar.set_message(render_position(unit, done, total));
        bar.set_position(done);
    }

    fn end_step(&mut self, step: &'static str) {
        self.steps.retain(|it| *it != step);
        self.erase_bar();
    }

    fn erase_bar(&mut self) {
        self.bar.take().inspect(|bar| bar.finish_and_clear());
    }

    /// Returns whether the result `bytes` needs a line break before it.
    fn begin_result(&mut self, bytes: &[u8], now: Instant) -> bool {
        self.erase_bar();
        self.silent_since = self.silent_since.and(Some(now));
        self.is_within_result = !bytes.ends_with(b"\n");
        std::mem::take(&mut self.has_traces)
    }
}

fn new_bar(step: &'static str, unit: &str, done: u64, total: u64) -> indicatif::ProgressBar {
    let template = match (total, unit) {
        (0, _) => "{prefix} {msg}",
        (_, "bytes") => "{prefix} [{wide_bar}] {percent:>3}% {msg}, {decimal_bytes_per_sec}",
        _ => "{prefix} [{wide_bar}] {percent:>3}% {msg}",
    };
    let style = ProgressStyle::with_template(template).expect("the templates are valid");
    let bar = indicatif::ProgressBar::new(total)
        .with_style(style.progress_chars("=> "))
        .with_prefix(step)
        .with_position(done);
    // The work that was done before the bar appeared would look infinitely fast.
    bar.reset_eta();
    bar
}

/// A bar for a command whose stderr gets no lines about progress. It is erased on drop.
#[derive(Debug)]
pub struct ProgressBar {
    step: &'static str,
    unit: &'static str,
    total: u64,
    is_shown: bool,
}

impl ProgressBar {
    /// Creates a bar. `unit` is a plural name, and `total` is 0 if unknown.
    pub fn new(step: &'static str, unit: &'static str, total: u64) -> Self {
        let is_shown = can_draw();
        let bar = Self {
            step,
            unit,
            total,
            is_shown,
        };
        bar.set_position(0);
        bar
    }

    /// Updates the position, and redraws the bar if that is due.
    pub fn set_position(&self, done: u64) {
        if self.is_shown {
            Screen::lock().draw(self.step, self.unit, done, self.total);
        }
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        Screen::lock().end_step(self.step);
    }
}

/// Whether stderr is a terminal that can redraw a line.
fn can_draw() -> bool {
    !ProgressDrawTarget::stderr().is_hidden()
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

/// The observer for a tool: draws a bar on a terminal, and is [`log_if_due`] elsewhere.
pub fn draw_or_log(progress: &Progress, log: fn(&'static str, &str)) {
    let mut screen = Screen::lock();
    if screen.is_muted {
        return;
    }
    if !can_draw() {
        let is_due = !std::io::stderr().is_terminal() || screen.may_draw(Instant::now());
        // The log line needs the screen too.
        drop(screen);
        if is_due {
            log_if_due(progress, log);
        }
    } else if progress.has_ended {
        screen.end_step(progress.step);
    } else {
        screen.draw(progress.step, progress.unit, progress.done, progress.total);
    }
}

/// Turns progress off if stdout is a terminal, for a command whose whole output may be saved and read again.
pub fn mute_if_output_is_terminal() {
    Screen::lock().is_muted = std::io::stdout().is_terminal();
}

/// Calls `print`, which writes the result `bytes` to stdout, while no bar is in their way.
pub(crate) fn around_result<T>(bytes: &[u8], print: impl FnOnce() -> T) -> T {
    if bytes.is_empty() || !std::io::stdout().is_terminal() {
        return print();
    }
    let mut screen = Screen::lock();
    if screen.begin_result(bytes, Instant::now()) {
        // A closed terminal must not fail the operation.
        let _ = writeln!(std::io::stderr());
    }
    print()
}

/// Calls `print`, which writes whole lines to stderr, in the place of the bar. The bar returns below them.
pub(crate) fn around_message(print: impl FnOnce()) {
    let mut screen = Screen::lock();
    screen.erase_bar();
    screen.has_traces = false;
    print();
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
    fn bar_waits_for_two_silent_seconds_and_a_line_of_its_own() {
        let (mut screen, start) = (Screen::EMPTY, Instant::now());
        let at = |milliseconds| start + Duration::from_millis(milliseconds);
        assert!(!screen.begin_result(b"before any work\n", at(0)));
        assert!(!screen.may_draw(at(5000)) && !screen.may_draw(at(6999)));
        assert!(screen.may_draw(at(7000)));

        screen.has_traces = true;
        assert!(screen.begin_result(b"half a ", at(7100)));
        assert!(!screen.may_draw(at(20_000)));
        assert!(!screen.begin_result(b"line\n", at(20_000)));
        assert!(!screen.may_draw(at(21_999)) && screen.may_draw(at(22_000)));
    }
}
