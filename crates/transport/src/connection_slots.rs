//! Bounds the connections of one server by the files and the memory that the process can spare.
//!
//! Connections without a slot wait in the listen backlog. While memory is the bound, idle connections are closed, or they
//! would keep it from the data and lock out new clients. The first connections are exempt, so that a client that leaks
//! connections does not drive out those that were there before it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{sleep, timeout};

use crate::ClientBudget;

/// A sweep closes the connections that have been idle for this long.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// How often a listener checks whether there are memory and files for connections again.
const CROWDED_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The file descriptors for connections. Clones share them.
#[derive(Clone, Debug)]
pub struct ConnectionFiles {
    used: watch::Sender<usize>,
    max: fn() -> usize,
}

/// Returns its descriptor when it is dropped.
struct SharedFile(watch::Sender<usize>);

impl ConnectionFiles {
    /// Allows `max()` connections at once. It is called for each one, because a process's limit can change while it runs.
    #[must_use]
    pub fn new(max: fn() -> usize) -> Self {
        let used = watch::Sender::new(0);
        Self { used, max }
    }

    async fn acquire(&self) -> SharedFile {
        let mut changes = self.used.subscribe();
        let take = |used: &mut usize| {
            let fits = *used < (self.max)();
            *used += usize::from(fits);
            fits
        };
        while !self.used.send_if_modified(take) {
            // A new limit sends no signal.
            let _ = timeout(CROWDED_POLL_INTERVAL, changes.changed()).await;
        }
        SharedFile(self.used.clone())
    }
}

impl Drop for SharedFile {
    fn drop(&mut self) {
        self.0.send_modify(|used| *used -= 1);
    }
}

/// The slots that all listeners of a server share.
pub(crate) struct ConnectionSlots {
    own_files: Arc<Semaphore>,
    shared_files: ConnectionFiles,
    budget: Arc<ClientBudget>,
    /// Each slot has a reference, which counts the slots in use.
    sweep: Arc<Notify>,
}

impl ConnectionSlots {
    pub(crate) fn new(
        reserved: usize,
        shared_files: ConnectionFiles,
        budget: Arc<ClientBudget>,
    ) -> Self {
        Self {
            own_files: Arc::new(Semaphore::new(reserved)),
            shared_files,
            budget,
            sweep: Arc::default(),
        }
    }

    /// Waits until there is memory and a file descriptor for another connection.
    pub(crate) async fn acquire(&self) -> ConnectionSlot {
        while self.is_crowded() {
            // Neither a closed connection nor a new limit sends a signal.
            sleep(CROWDED_POLL_INTERVAL).await;
        }
        let file: Box<dyn Send + Sync> = tokio::select! {
            biased;
            Ok(file) = Arc::clone(&self.own_files).acquire_owned() => Box::new(file),
            file = self.shared_files.acquire() => Box::new(file),
        };
        ConnectionSlot {
            _file: file,
            is_exempt: self.used() < self.budget.limits().exempt_connections,
            sweep: Arc::clone(&self.sweep),
        }
    }

    /// Sweeps whenever connections take more memory than they may. Never returns.
    pub(crate) async fn sweep_while_crowded(&self) {
        loop {
            // Idle time produces no event.
            sleep(SWEEP_INTERVAL).await;
            if self.is_crowded() {
                self.sweep.notify_waiters();
            }
        }
    }

    fn is_crowded(&self) -> bool {
        self.used() >= self.budget.limits().connections_max
    }

    fn used(&self) -> usize {
        Arc::strong_count(&self.sweep) - 1
    }
}

/// The right to keep one connection open.
pub(crate) struct ConnectionSlot {
    _file: Box<dyn Send + Sync>,
    is_exempt: bool,
    sweep: Arc<Notify>,
}

impl ConnectionSlot {
    /// Waits for the next sweep, at which the connection must close if it is idle.
    pub(crate) async fn next_sweep(&self) {
        match self.is_exempt {
            true => std::future::pending().await,
            false => self.sweep.notified().await,
        }
    }
}
