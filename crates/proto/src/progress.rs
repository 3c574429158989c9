//! Counts the work of long steps. The program's observer has the clock, and decides what to show.
//!
//! As with a log, nothing flows back, so pure crates may count too.

use std::sync::OnceLock;

static OBSERVER: OnceLock<fn(&Progress)> = OnceLock::new();

/// Shows `observer` the start of each step, its advances and its end. Only the first call counts.
pub fn observe(observer: fn(&Progress)) {
    let _ = OBSERVER.set(observer);
}

/// Counts the work of one long step, which ends when this is dropped.
#[derive(Debug)]
pub struct Progress {
    /// The name of the step, such as "Loading the index".
    pub step: &'static str,
    /// The unit in the plural, such as "keys".
    pub unit: &'static str,
    /// The amount so far.
    pub done: u64,
    /// The whole amount, or 0 if unknown.
    pub total: u64,
    /// Whether the step has finished or failed.
    pub has_ended: bool,
    /// The observer hears of each multiple of two to this power, which keeps the clock out of inner loops.
    stride_bits: u32,
}

impl Progress {
    /// Starts a step that counts bytes.
    pub fn bytes(step: &'static str, total: u64) -> Self {
        Self::start(step, "bytes", total, 18)
    }

    /// Starts a step that counts small items, such as keys.
    pub fn items(step: &'static str, unit: &'static str, total: usize) -> Self {
        Self::start(step, unit, total as u64, 9)
    }

    /// Starts a step that counts files, each of which may take long.
    pub fn files(step: &'static str, total: usize) -> Self {
        Self::start(step, "files", total as u64, 0)
    }

    /// Starts a step whose observer hears of each multiple of two to the power of `stride_bits`.
    pub fn start(step: &'static str, unit: &'static str, total: u64, stride_bits: u32) -> Self {
        let progress = Self {
            step,
            unit,
            done: 0,
            total,
            has_ended: false,
            stride_bits,
        };
        progress.report();
        progress
    }

    /// Counts more work as done.
    #[inline]
    pub fn add(&mut self, amount: usize) {
        let strides = self.done >> self.stride_bits;
        self.done += amount as u64;
        if self.done >> self.stride_bits != strides {
            self.report();
        }
    }

    fn report(&self) {
        OBSERVER.get().inspect(|observer| observer(self));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.has_ended = true;
        self.report();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::{Progress, observe};

    #[test]
    fn observer_sees_the_start_each_stride_and_the_end() {
        static SEEN: Mutex<Vec<(u64, bool)>> = Mutex::new(Vec::new());
        observe(|it| SEEN.lock().unwrap().push((it.done, it.has_ended)));
        let mut progress = Progress::items("", "keys", 0);
        for amount in [0, 511, 1, 1, 2000, 1] {
            progress.add(amount);
        }
        drop(progress);
        let expected = [(0, false), (512, false), (2513, false), (2514, true)];
        assert_eq!(*SEEN.lock().unwrap(), expected);
    }
}
