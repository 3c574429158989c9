//! Tells a slow link from a silent server.
//!
//! A download shows its progress by the data that arrives. An upload shows none: the kernel, a tunnel or a proxy can
//! take a whole request at once, and pass it on for minutes, with any ping queued behind it. So a request is given
//! the time that its size needs on the slowest link that we support.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

/// The slowest supported upload, 64 kbit/s.
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 8 << 10;

/// The progress of a client's calls. They share it, because they also share the link.
#[derive(Default)]
pub(crate) struct TransferProgress {
    last_data_at: Mutex<Option<Instant>>,
    pub(crate) uploads: Uploads,
}

impl TransferProgress {
    pub(crate) fn note_data(&self) {
        *self
            .last_data_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Returns the result of `work`, or `None` once there has been no progress for `limit`.
    pub(crate) async fn unless_stalled<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let (started, mut work) = (Instant::now(), std::pin::pin!(work));
        loop {
            let last = *self
                .last_data_at
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            let since = last.map_or(started, |it| it.max(started));
            let Some(deadline) =
                since.checked_add(limit.saturating_add(self.uploads.time_needed()))
            else {
                return Some(work.await);
            };
            // The deadline may have moved during the wait, so only a second look at it ends the work.
            let was_due = Instant::now() >= deadline;
            match timeout_at(deadline, &mut work).await {
                Ok(result) => return Some(result),
                Err(_) if was_due => return None,
                Err(_) => {}
            }
        }
    }
}

/// Adds up the requests that may still be on their way to the server.
#[derive(Default)]
pub(crate) struct Uploads(Arc<AtomicU64>);

/// A request that counts among its [`Uploads`] until it is dropped.
pub(crate) struct Upload {
    total: Arc<AtomicU64>,
    bytes: u64,
}

impl Uploads {
    pub(crate) fn begin(&self, bytes: usize) -> Upload {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
        Upload {
            total: Arc::clone(&self.0),
            bytes: bytes as u64,
        }
    }

    pub(crate) fn time_needed(&self) -> Duration {
        Duration::from_secs(self.0.load(Ordering::Relaxed) / UPLOAD_BYTES_PER_SECOND_MIN)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
