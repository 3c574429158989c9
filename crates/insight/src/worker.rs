//! Runs scans in steps, away from the threads that serve clients.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;

/// A step of a scan ends after this time and says where to continue.
pub const SCAN_STEP: Duration = Duration::from_millis(100);

/// Reading the clock costs about as much as visiting a key.
const KEYS_PER_CLOCK_READ: u32 = 64;

/// Runs one job at a time on a blocking thread, in order of arrival. Clones share the queue.
#[derive(Clone, Default)]
pub struct SerialWorker(Arc<Mutex<()>>);

impl SerialWorker {
    /// Returns the job's result, or `None` if the member is stopping.
    pub async fn run<R: Send + 'static>(
        &self,
        job: impl FnOnce() -> R + Send + 'static,
    ) -> Option<R> {
        let guard = Arc::clone(&self.0).lock_owned().await;
        let task = tokio::task::spawn_blocking(move || {
            // The lock is held here, because the job goes on if its caller disconnects.
            let _guard = guard;
            job()
        });
        task.await.ok()
    }
}

/// Starts a step. Called before each key or few keys, the result tells whether the step is over; never at first.
pub fn step_timer() -> impl FnMut() -> bool {
    let (started, mut keys) = (Instant::now(), 0_u32);
    move || {
        keys += 1;
        keys.is_multiple_of(KEYS_PER_CLOCK_READ) && started.elapsed() > SCAN_STEP
    }
}
