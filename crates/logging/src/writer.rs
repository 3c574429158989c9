//! Writes log lines to one output in the background.
//!
//! A stalled log collector or disk blocks its writer, so each output has its own queue and thread, and
//! logging never waits. When the queue is full, new lines are dropped until it has drained; a warning then
//! reports how many.
//!
//! `panic` and `fatal` lines are never dropped, and [`BackgroundLogWriter::flush`] waits for them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use super::encode::{EncodedLogLine, LogFormat, format_timestamp};
use super::line::{LogLevel, LogLine};
use super::output::LogOutput;

/// Limits on the log lines queued per output.
const QUEUED_LINES_MAX: usize = 16_384;

const QUEUED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// How long a flush waits for a log output that makes no progress.
const STALLED_MAX: Duration = Duration::from_secs(1);

/// How long a log flush waits in total.
const FLUSH_MAX: Duration = Duration::from_secs(5);

static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

/// The number of log lines dropped since the process started.
pub fn dropped_lines() -> u64 {
    DROPPED_LINES.load(Ordering::Relaxed)
}

/// Writes log lines to one output. Clones share the queue.
#[derive(Clone, Debug)]
pub(super) struct BackgroundLogWriter {
    shared: Arc<WriterState>,
    /// If the writer thread could not be spawned, log lines are written synchronously.
    has_thread: bool,
}

#[derive(Debug)]
struct WriterState {
    queue: Mutex<LogQueue>,
    /// Wakes the idle writer thread when a log line is queued.
    arrived: Condvar,
    /// Signaled when the log queue drains during a flush.
    written: Condvar,
    /// The log destination, locked while a line is written.
    output: Mutex<LogOutput>,
}

#[derive(Debug)]
struct LogQueue {
    entries: VecDeque<Arc<EncodedLogLine>>,
    bytes: usize,
    /// Log lines dropped after the last queued entry.
    gap: Option<DroppedLines>,
    /// Whether the writer thread has drained the queue and is waiting.
    idle: bool,
    flushing: usize,
    /// When the output last accepted a log line.
    last_written: Instant,
    /// A flush has timed out, and the log output has made no progress since.
    flush_timed_out: bool,
}

/// A run of consecutive dropped log lines.
#[derive(Debug)]
struct DroppedLines {
    lines: u64,
    since: SystemTime,
    format: LogFormat,
}

impl DroppedLines {
    fn record_drop(gap: &mut Option<Self>, dropped: &EncodedLogLine) {
        DROPPED_LINES.fetch_add(1, Ordering::Relaxed);
        let begin = || Self {
            lines: 0,
            since: SystemTime::now(),
            format: dropped.format,
        };
        gap.get_or_insert_with(begin).lines += 1;
    }

    fn to_warning(&self) -> Arc<EncodedLogLine> {
        let line =
            LogLine::warn("dropped log lines because this log output was too slow or failing")
                .field("dropped-lines", self.lines)
                .field("since", format_timestamp(self.since));
        Arc::new(EncodedLogLine::new(&line, self.format))
    }
}

impl BackgroundLogWriter {
    /// Starts the thread that writes log lines to `output`.
    pub(super) fn start(output: LogOutput) -> Self {
        let shared = Arc::new(WriterState {
            queue: Mutex::new(LogQueue {
                entries: VecDeque::new(),
                bytes: 0,
                gap: None,
                idle: false,
                flushing: 0,
                last_written: Instant::now(),
                flush_timed_out: false,
            }),
            arrived: Condvar::new(),
            written: Condvar::new(),
            output: Mutex::new(output),
        });
        let thread = std::thread::Builder::new().name("log".to_owned());
        let started = thread.spawn({
            let shared = Arc::clone(&shared);
            move || shared.write_loop()
        });
        Self {
            shared,
            has_thread: started.is_ok(),
        }
    }

    /// The shared writer to standard error, also used before `init` and for lines that the journal rejects.
    pub(super) fn stderr() -> Self {
        static STDERR: LazyLock<BackgroundLogWriter> =
            LazyLock::new(|| BackgroundLogWriter::start(LogOutput::Stderr));
        STDERR.clone()
    }

    /// Queues a log line, or drops it if the queue is full.
    pub(super) fn push(&self, entry: &Arc<EncodedLogLine>) {
        if !self.has_thread {
            return self.shared.write_line(entry, &mut None);
        }
        let mut queue = self.shared.lock();
        if queue.is_full_for(entry) && entry.level < LogLevel::Panic {
            return DroppedLines::record_drop(&mut queue.gap, entry);
        }
        if let Some(gap) = queue.gap.take() {
            queue.push(gap.to_warning());
        }
        queue.push(Arc::clone(entry));
        if std::mem::take(&mut queue.idle) {
            drop(queue);
            self.shared.arrived.notify_one();
        }
    }

    /// Waits until all queued log lines are written, at most [`STALLED_MAX`] for an output that hangs and
    /// [`FLUSH_MAX`] for a slow one. Several writers that are flushed in turn share the time since `started`.
    pub(super) fn flush(&self, started: Instant) {
        let mut queue = self.shared.lock();
        queue.flushing += 1;
        while self.has_thread && !queue.idle && !queue.flush_timed_out {
            let stalled = queue.last_written.max(started) + STALLED_MAX;
            let deadline = stalled.min(started + FLUSH_MAX);
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                queue.flush_timed_out = true;
            } else {
                let waited = self.shared.written.wait_timeout(queue, left);
                queue = waited.unwrap_or_else(PoisonError::into_inner).0;
            }
        }
        queue.flushing -= 1;
    }
}

impl LogQueue {
    fn is_full_for(&self, entry: &EncodedLogLine) -> bool {
        self.gap.is_some()
            || self.entries.len() >= QUEUED_LINES_MAX
            || (self.bytes > 0 && self.bytes + entry.text.len() > QUEUED_BYTES_MAX)
    }

    fn push(&mut self, entry: Arc<EncodedLogLine>) {
        self.bytes += entry.text.len();
        self.entries.push_back(entry);
    }

    fn pop(&mut self) -> Option<Arc<EncodedLogLine>> {
        let Some(entry) = self.entries.pop_front() else {
            return self.gap.take().map(|gap| gap.to_warning());
        };
        self.bytes -= entry.text.len();
        Some(entry)
    }
}

impl WriterState {
    fn lock(&self) -> MutexGuard<'_, LogQueue> {
        // Nothing that can panic runs under this lock.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes queued log lines until the process exits.
    fn write_loop(&self) {
        let mut unreported = None;
        loop {
            let entry = self.wait_for_next_line();
            self.write_line(&entry, &mut unreported);
        }
    }

    /// Marks the previous log line as written and waits for the next one.
    fn wait_for_next_line(&self) -> Arc<EncodedLogLine> {
        let mut queue = self.lock();
        queue.last_written = Instant::now();
        queue.flush_timed_out = false;
        loop {
            if let Some(entry) = queue.pop() {
                return entry;
            }
            queue.idle = true;
            if queue.flushing > 0 {
                self.written.notify_all();
            }
            let waited = self.arrived.wait(queue);
            queue = waited.unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Writes a log line, after a warning about `unreported`: earlier lines whose write failed, for example
    /// on a full disk.
    fn write_line(&self, entry: &Arc<EncodedLogLine>, unreported: &mut Option<DroppedLines>) {
        let output = self.output.lock();
        let mut output = output.unwrap_or_else(PoisonError::into_inner);
        if let Some(gap) = unreported
            && output.write(&gap.to_warning()).is_ok()
        {
            *unreported = None;
        }
        if output.write(entry).is_err() {
            match *output {
                // The log line is too long for a datagram, or the journal has stopped.
                LogOutput::Journal(_) => BackgroundLogWriter::stderr().push(entry),
                _ => DroppedLines::record_drop(unreported, entry),
            }
        }
    }
}

#[cfg(test)]
mod tests;
