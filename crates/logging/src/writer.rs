//! Writes lines to one output in the background.
//!
//! A log collector that stops reading its pipe, or a disk that hangs, blocks whoever writes to it. So each output has a
//! queue and a thread of its own, and logging never waits. When the queue is full, new lines are dropped and counted until
//! the output has taken all queued ones; a line then says how many are missing at that place.
//!
//! Lines that announce the end of the process are never dropped, and [`Writer::flush`] waits for them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use super::encode::{Entry, Format, timestamp};
use super::line::{Level, Line};
use super::output::Output;

/// Lines that may wait for one output.
const QUEUED_LINES_MAX: usize = 16_384;

/// Bytes of lines that may wait for one output.
const QUEUED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// At the end of the process: how long to wait for an output that accepts nothing.
const STALLED_MAX: Duration = Duration::from_secs(1);

/// At the end of the process: how long to wait for an output that accepts lines slowly.
const FLUSH_MAX: Duration = Duration::from_secs(5);

/// Lines that did not reach an output.
static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

/// Lines that did not reach an output since the start of the process.
pub fn dropped_lines() -> u64 {
    DROPPED_LINES.load(Ordering::Relaxed)
}

/// Writes to one output. Clones share the queue.
#[derive(Clone, Debug)]
pub(super) struct Writer {
    shared: Arc<WriterState>,
    /// Without a thread, lines are written by whoever logs.
    has_thread: bool,
}

#[derive(Debug)]
struct WriterState {
    queue: Mutex<Queue>,
    /// Signaled when the thread waits and a line was queued.
    arrived: Condvar,
    /// Signaled when everything is written and somebody flushes.
    written: Condvar,
    /// Locked while a line is written.
    output: Mutex<Output>,
}

#[derive(Debug)]
struct Queue {
    entries: VecDeque<Arc<Entry>>,
    bytes: usize,
    /// Lines dropped behind the last entry.
    gap: Option<Gap>,
    /// Whether the thread has written everything and waits.
    idle: bool,
    flushing: usize,
    /// When the output last accepted a line.
    last_written: Instant,
    /// Whether a flush has run out of time and the output has accepted nothing since.
    given_up: bool,
}

/// Lines that are missing in an output.
#[derive(Debug)]
struct Gap {
    lines: u64,
    since: SystemTime,
    format: Format,
}

impl Gap {
    fn count(gap: &mut Option<Self>, dropped: &Entry) {
        DROPPED_LINES.fetch_add(1, Ordering::Relaxed);
        let begin = || Self {
            lines: 0,
            since: SystemTime::now(),
            format: dropped.format,
        };
        gap.get_or_insert_with(begin).lines += 1;
    }

    /// The line that takes the place of the missing ones.
    fn entry(&self) -> Arc<Entry> {
        let line = Line::warn("dropped log lines that this output did not accept")
            .field("dropped-lines", self.lines)
            .field("since", timestamp(self.since));
        Arc::new(Entry::new(&line, self.format))
    }
}

impl Writer {
    /// Starts the thread that writes to `output`.
    pub(super) fn start(output: Output) -> Self {
        let shared = Arc::new(WriterState {
            queue: Mutex::new(Queue {
                entries: VecDeque::new(),
                bytes: 0,
                gap: None,
                idle: false,
                flushing: 0,
                last_written: Instant::now(),
                given_up: false,
            }),
            arrived: Condvar::new(),
            written: Condvar::new(),
            output: Mutex::new(output),
        });
        let thread = std::thread::Builder::new().name("log".to_owned());
        let started = thread.spawn({
            let shared = Arc::clone(&shared);
            move || shared.write_queued()
        });
        Self {
            shared,
            has_thread: started.is_ok(),
        }
    }

    /// The writer to standard error. Lines before and after the log is set up, and those that the journal refuses, go
    /// through the same queue.
    pub(super) fn stderr() -> Self {
        static STDERR: LazyLock<Writer> = LazyLock::new(|| Writer::start(Output::Stderr));
        STDERR.clone()
    }

    /// Queues a line, or drops it if too many wait.
    pub(super) fn push(&self, entry: &Arc<Entry>) {
        if !self.has_thread {
            return self.shared.write(entry, &mut None);
        }
        let mut queue = self.shared.lock();
        if queue.is_full_for(entry) && entry.level < Level::Panic {
            return Gap::count(&mut queue.gap, entry);
        }
        if let Some(gap) = queue.gap.take() {
            queue.push(gap.entry());
        }
        queue.push(Arc::clone(entry));
        if std::mem::take(&mut queue.idle) {
            drop(queue);
            self.shared.arrived.notify_one();
        }
    }

    /// Waits until everything is written, at most [`STALLED_MAX`] for an output that hangs and [`FLUSH_MAX`] for a slow one.
    /// Several writers that are flushed in turn share the time since `started`.
    pub(super) fn flush(&self, started: Instant) {
        let mut queue = self.shared.lock();
        queue.flushing += 1;
        while self.has_thread && !queue.idle && !queue.given_up {
            let stalled = queue.last_written.max(started) + STALLED_MAX;
            let deadline = stalled.min(started + FLUSH_MAX);
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                queue.given_up = true;
            } else {
                let waited = self.shared.written.wait_timeout(queue, left);
                queue = waited.unwrap_or_else(PoisonError::into_inner).0;
            }
        }
        queue.flushing -= 1;
    }
}

impl Queue {
    fn is_full_for(&self, entry: &Entry) -> bool {
        self.gap.is_some()
            || self.entries.len() >= QUEUED_LINES_MAX
            || (self.bytes > 0 && self.bytes + entry.text.len() > QUEUED_BYTES_MAX)
    }

    fn push(&mut self, entry: Arc<Entry>) {
        self.bytes += entry.text.len();
        self.entries.push_back(entry);
    }

    fn pop(&mut self) -> Option<Arc<Entry>> {
        let Some(entry) = self.entries.pop_front() else {
            return self.gap.take().map(|gap| gap.entry());
        };
        self.bytes -= entry.text.len();
        Some(entry)
    }
}

impl WriterState {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        // Nothing that can panic runs under this lock.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The work of the thread, until the process ends.
    fn write_queued(&self) {
        let mut refused = None;
        loop {
            let entry = self.next();
            self.write(&entry, &mut refused);
        }
    }

    /// Waits for the next line. The one before is written.
    fn next(&self) -> Arc<Entry> {
        let mut queue = self.lock();
        queue.last_written = Instant::now();
        queue.given_up = false;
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

    /// Writes a line. `refused`: lines before it that failed, as they do on a full disk, and were not reported yet.
    fn write(&self, entry: &Arc<Entry>, refused: &mut Option<Gap>) {
        let output = self.output.lock();
        let mut output = output.unwrap_or_else(PoisonError::into_inner);
        if let Some(gap) = refused
            && output.write(&gap.entry()).is_ok()
        {
            *refused = None;
        }
        if output.write(entry).is_err() {
            match *output {
                // The line is too long for a datagram, or the journal has stopped.
                Output::Journal(_) => Writer::stderr().push(entry),
                _ => Gap::count(refused, entry),
            }
        }
    }
}

#[cfg(test)]
mod tests;
