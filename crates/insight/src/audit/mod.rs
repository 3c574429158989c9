//! The audit log: a JSON line for each applied request, login, denial and administrative call.
//!
//! It never blocks a write, so it can lose lines. `buffer` turns each loss into a `gap` line; this file has the thread
//! that writes.

mod buffer;
mod line;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::sync::{Arc, Condvar, MutexGuard, PoisonError};
use std::time::Duration;

use chrono::Utc;
use kvorum_logging::LogFile;
use kvorum_metrics::Metrics;
use kvorum_threads::Mutex;
use serde_json::Value;
use tracing::{info, warn};

pub use buffer::AuditedCall;
pub(crate) use buffer::Origin;
use buffer::{AuditBuffer, Batch};

/// Maximum number of keys that a line lists.
pub(crate) const LINE_KEYS_MAX: usize = 1000;

/// The pause after a write, in which the next lines gather.
const WRITE_PAUSE: Duration = Duration::from_millis(10);

/// How long a stopping member waits for the last lines.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How much of an existing file is searched for its last index: more than two of the longest lines.
const TAIL_BYTES: u64 = 8 * line::LIST_BYTES_MAX as u64;

/// An open audit log.
pub struct AuditLog(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    metrics: Arc<Metrics>,
}

#[derive(Default)]
struct State {
    buffer: AuditBuffer,
    is_writer_idle: bool,
    is_closing: bool,
    is_closed: bool,
}

/// The locked buffer. Releasing it wakes the writer if there is work.
pub(crate) struct BufferGuard<'a>(&'a Shared, MutexGuard<'a, State>);

impl AuditLog {
    /// Opens the file and starts its writer. Writes that change only keys with `excluded` prefixes get no line.
    /// Old files give way on the disks of the member's `data` directories.
    ///
    /// # Errors
    /// `rotation_json` is invalid, or the file cannot be read or opened.
    pub fn open(
        path: &Path,
        rotation_json: &str,
        data: &[&Path],
        excluded: Vec<Vec<u8>>,
        metrics: Arc<Metrics>,
    ) -> io::Result<Self> {
        let mut file = LogFile::open(path, rotation_json, data)?;
        let tail = read_tail(path)?;
        // A crash may have cut the last line.
        let is_cut = tail.last().is_some_and(|byte| *byte != b'\n');
        let state = State {
            buffer: AuditBuffer::new(last_index(&tail), excluded),
            ..State::default()
        };
        let shared = Arc::new(Shared {
            state: Mutex::new(state),
            changed: Condvar::new(),
            metrics,
        });
        let writer = Arc::clone(&shared);
        // Like those of the log, this thread is not joined: a file that blocks must not keep the member from stopping.
        kvorum_threads::spawn_detached("audit", move || {
            writer.write_until_closed(&mut file, is_cut);
        })?;
        Ok(Self(shared))
    }

    /// Adds a line for a call. Never waits for the file.
    pub fn record_call(&self, call: &AuditedCall<'_>) {
        self.lock().add_call(call, Utc::now());
    }

    pub(crate) fn lock(&self) -> BufferGuard<'_> {
        BufferGuard(&self.0, self.0.state.lock())
    }

    /// Writes the last lines and ends the writer.
    pub(crate) fn close(&self) {
        let mut state = self.0.state.lock();
        if !std::mem::replace(&mut state.is_closing, true) {
            state.buffer.stop(Utc::now());
            self.0.changed.notify_all();
            drop(
                self.0
                    .changed
                    .wait_timeout_while(state, CLOSE_TIMEOUT, |it| !it.is_closed),
            );
        }
    }
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        self.close();
    }
}

impl Shared {
    fn write_until_closed(&self, file: &mut LogFile, mut is_cut: bool) {
        let (mut batch, mut is_failing) = (Batch::default(), false);
        loop {
            let is_last = self.wait_for_batch(&mut batch);
            if is_cut {
                batch.text.insert(0, '\n');
            }
            let result = file.append(&batch.text);
            match (&result, is_failing) {
                (Err(error), false) => {
                    warn!(%error, "cannot write the audit log; its lines are lost");
                }
                (Ok(()), true) => info!("the audit log is written again"),
                _ => {}
            }
            is_failing = result.is_err();
            is_cut &= is_failing;
            BufferGuard(self, self.state.lock()).finish_batch(&batch, !is_failing);
            if is_last {
                self.state.lock().is_closed = true;
                return self.changed.notify_all();
            }
            std::thread::sleep(WRITE_PAUSE);
        }
    }

    /// Returns whether this batch is the last.
    fn wait_for_batch(&self, batch: &mut Batch) -> bool {
        let waited = self.changed.wait_while(self.state.lock(), |state| {
            state.is_writer_idle = !state.buffer.has_work();
            state.is_writer_idle
        });
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        state.buffer.take_batch(batch, Utc::now());
        state.is_closing
    }
}

impl Deref for BufferGuard<'_> {
    type Target = AuditBuffer;

    fn deref(&self) -> &AuditBuffer {
        &self.1.buffer
    }
}

impl DerefMut for BufferGuard<'_> {
    fn deref_mut(&mut self) -> &mut AuditBuffer {
        &mut self.1.buffer
    }
}

impl Drop for BufferGuard<'_> {
    fn drop(&mut self) {
        let Self(shared, state) = self;
        shared.metrics.audit_lost.add(state.buffer.take_lost());
        if state.buffer.has_work() && std::mem::take(&mut state.is_writer_idle) {
            shared.changed.notify_all();
        }
    }
}

/// The end of the file; empty for a device or pipe.
fn read_tail(path: &Path) -> io::Result<Vec<u8>> {
    let (metadata, mut tail) = (path.metadata()?, Vec::new());
    if metadata.is_file() {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(metadata.len().saturating_sub(TAIL_BYTES)))?;
        file.read_to_end(&mut tail)?;
    }
    Ok(tail)
}

/// The index in the last complete line that has one, or 0.
fn last_index(tail: &[u8]) -> u64 {
    let mut lines = tail.rsplit(|byte| *byte == b'\n');
    let index = |line| serde_json::from_slice::<Value>(line).ok()?["index"].as_u64();
    lines.find_map(index).unwrap_or(0)
}
