//! Lets each thread hand back the free memory that the allocator keeps for it.
//!
//! An allocator with a heap per thread can return a thread's empty pages only on that thread. One that has gone idle
//! after a burst would keep megabytes for good.

use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

/// The time between two releases on a busy thread.
const INTERVAL: Duration = Duration::from_secs(1);

/// Releasing takes at most one part in this many of the time, also with a large heap.
const IDLE_FACTOR: u32 = 200;

/// An idle thread should wake up this often, because other threads free what it has allocated.
pub const IDLE_INTERVAL: Duration = Duration::from_secs(2);

static HOOK: OnceLock<fn()> = OnceLock::new();

thread_local! {
    static DUE_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Names the function that releases the calling thread's free memory. Only the first call has an effect.
pub fn set_hook(release: fn()) {
    let _ = HOOK.set(release);
}

/// Runs the hook, unless this thread has done so recently. Call it before waiting.
pub fn release_if_due() {
    let Some(release) = HOOK.get() else { return };
    let now = Instant::now();
    if DUE_AT.get().is_none_or(|due| due <= now) {
        release();
        DUE_AT.set(Some(now + INTERVAL.max(IDLE_FACTOR * now.elapsed())));
    }
}

/// Like [`Receiver::recv`], but releases memory while it waits. Returns `None` once the channel is closed.
pub fn recv<T>(channel: &Receiver<T>) -> Option<T> {
    loop {
        release_if_due();
        match channel.recv_timeout(IDLE_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => {}
            received => return received.ok(),
        }
    }
}

/// For a thread that waits in `block_on`, which a runtime does not count among its parked workers. It never returns.
pub async fn release_periodically() -> ! {
    loop {
        release_if_due();
        // Nothing signals that another thread has freed this one's memory.
        tokio::time::sleep(IDLE_INTERVAL).await;
    }
}

/// Wakes the workers of the current runtime now and then, so that they release their memory when they park again.
pub async fn wake_workers_periodically() {
    let workers = tokio::runtime::Handle::current().metrics().num_workers();
    loop {
        tokio::time::sleep(IDLE_INTERVAL).await;
        // This worker would run a single task itself.
        (0..2 * workers).for_each(|_| drop(tokio::spawn(async {})));
    }
}
