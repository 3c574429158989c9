//! Holds back writes while memory is near the limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kvorum_member::apply::RequestError;
use kvorum_member::condition::{Condition, Resource};
use kvorum_member::consensus::StoreFootprint;
use kvorum_metrics::Metrics;
use kvorum_threads::Mutex;
use kvorum_transport::ClientBudget;
use tokio::sync::watch;

use super::MemoryPlan;

/// How long a write waits for memory. It outlasts a compaction of a few million keys.
const WRITE_WAIT_MAX: Duration = Duration::from_secs(7);

/// Waiting writes need memory too, so further ones are refused at once.
const WAITING_WRITES_MAX: usize = 4096;

/// What the gate shares with the core thread and the peer links.
#[derive(Debug, Default)]
pub(crate) struct MemoryPressure {
    is_tight: AtomicBool,
    is_critical: AtomicBool,
    /// The limit less the use; 0 until it is measured.
    free_bytes: AtomicU64,
    is_on_tmpfs: bool,
    /// Signals that more writes may be admitted. Each waiting write has a receiver.
    relief: watch::Sender<()>,
}

impl MemoryPressure {
    /// Makes the waiting writes ask again.
    pub(crate) fn wake_writes(&self) {
        self.relief.send_replace(());
    }

    pub(crate) fn set_free_bytes(&self, bytes: u64) {
        self.free_bytes.store(bytes.max(1), Ordering::Relaxed);
    }

    /// By how much a second store would exceed the limit, as far as is known.
    pub(crate) fn missing_bytes_for(&self, store: StoreFootprint) -> u64 {
        let files = if self.is_on_tmpfs {
            store.disk_bytes
        } else {
            0
        };
        let free_bytes = self.free_bytes.load(Ordering::Relaxed);
        // Before the first measurement the value is 0, which `set_free_bytes` never stores.
        match free_bytes {
            0 => 0,
            _ => (store.memory_bytes.saturating_add(files)).saturating_sub(free_bytes),
        }
    }

    /// Whether writes will soon be held back, so that freeing memory is urgent.
    pub(crate) fn is_tight(&self) -> bool {
        self.is_tight.load(Ordering::Relaxed)
    }

    /// Whether the need has grown on although writes are held back.
    pub(crate) fn is_critical(&self) -> bool {
        self.is_critical.load(Ordering::Relaxed)
    }
}

/// Decides whether a member has memory for more data, and owns the budget of its clients.
pub struct MemoryGate {
    plan: Mutex<MemoryPlan>,
    budget: Arc<ClientBudget>,
    metrics: Arc<Metrics>,
    write_bytes_max: AtomicU64,
    pressure: Arc<MemoryPressure>,
}

impl MemoryGate {
    pub(crate) fn new(plan: MemoryPlan, metrics: Arc<Metrics>) -> Self {
        let budget = Arc::new(ClientBudget::new(plan.client_limits(0)));
        metrics
            .memory_limit
            .set(plan.limit_bytes.unwrap_or(0) as f64);
        budget.update_metrics(&metrics);
        Self {
            plan: Mutex::new(plan),
            budget,
            metrics,
            write_bytes_max: AtomicU64::new(u64::MAX),
            pressure: Arc::new(MemoryPressure {
                is_on_tmpfs: plan.is_on_tmpfs,
                ..MemoryPressure::default()
            }),
        }
    }

    /// The limit and its shares.
    #[must_use]
    pub fn plan(&self) -> MemoryPlan {
        *self.plan.lock()
    }

    /// Changes the limit, with effect from the next [`MemoryGate::record_need`].
    pub(crate) fn set_limit(&self, bytes: u64) {
        self.plan.lock().limit_bytes = Some(bytes);
        self.metrics.memory_limit.set(bytes as f64);
    }

    /// Whether there is memory for this many snapshot downloads at once.
    #[must_use]
    pub fn admits_snapshots(&self, downloads: usize) -> bool {
        downloads <= self.plan().snapshots_max(self.budget.limits().free_bytes)
    }

    /// The threads and memory that the member's clients share.
    #[must_use]
    pub fn budget(&self) -> &Arc<ClientBudget> {
        &self.budget
    }

    pub(crate) fn pressure(&self) -> &Arc<MemoryPressure> {
        &self.pressure
    }

    /// Whether a write that adds `bytes()` of data may be proposed now. One that adds none always may.
    #[inline]
    pub(crate) fn admits_write(&self, condition: Condition, bytes: impl FnOnce() -> u64) -> bool {
        let measured_max = self.write_bytes_max.load(Ordering::Relaxed);
        let bytes_max = condition.write_bytes_max(Resource::Memory, measured_max);
        bytes_max == u64::MAX || bytes() <= bytes_max
    }

    /// Waits until a write that adds `bytes` of data may be proposed.
    ///
    /// # Errors
    /// `TooManyRequests` if memory stays short, or too many writes are waiting.
    pub(crate) async fn wait_to_write(
        &self,
        condition: impl Fn() -> Condition,
        bytes: u64,
    ) -> Result<(), RequestError> {
        if self.admits_write(condition(), || bytes) {
            return Ok(());
        }
        let mut relief = self.pressure.relief.subscribe();
        let admitted = relief.wait_for(|()| self.admits_write(condition(), || bytes));
        // This write already has a receiver, so it is included in the count.
        if self.pressure.relief.receiver_count()
            <= self.plan().waiting_writes_max().min(WAITING_WRITES_MAX)
            && tokio::time::timeout(WRITE_WAIT_MAX, admitted).await.is_ok()
        {
            return Ok(());
        }
        Err(self.refuse())
    }

    /// Counts a request that is refused for lack of memory, and returns its error.
    pub fn refuse(&self) -> RequestError {
        self.metrics.overload_refused.increment();
        RequestError::TooManyRequests
    }

    /// `needed_bytes` is what the process uses, plus what it keeps free for its data.
    pub(crate) fn record_need(&self, needed_bytes: u64) {
        let own_bytes_max = self.plan().write_bytes_max(needed_bytes);
        // Waiting writes are woken only when the limit has risen, since no other change can admit one.
        if self.write_bytes_max.swap(own_bytes_max, Ordering::Relaxed) < own_bytes_max {
            self.pressure.wake_writes();
        }
        let (pressure, plan) = (&self.pressure, self.plan());
        (pressure.is_tight).store(needed_bytes >= plan.tight_bytes(), Ordering::Relaxed);
        (pressure.is_critical).store(needed_bytes >= plan.critical_bytes(), Ordering::Relaxed);
        self.budget
            .set_limits(self.plan().client_limits(needed_bytes));
        self.budget.set_writes_held_back(own_bytes_max < u64::MAX);
        let waiting = self.metrics.overload_waiting.with_labels(&["writes"]);
        waiting.set(self.pressure.relief.receiver_count() as f64);
        self.budget.update_metrics(&self.metrics);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[tokio::test]
    async fn small_writes_resume_before_large_ones() {
        const PERCENT: u64 = 1 << 20;
        let plan = MemoryPlan {
            limit_bytes: Some(100 * PERCENT),
            workers: 1,
            has_backup: false,
            is_on_tmpfs: false,
        };
        let gate = MemoryGate::new(plan, Arc::new(Metrics::new(false)));
        let cx = &mut Context::from_waker(Waker::noop());
        gate.record_need(90 * PERCENT);
        assert!(gate.admits_write(Condition::default(), || 0));
        for (bytes, percent) in [(1000, 89), (100_000, 79)] {
            let mut write = pin!(gate.wait_to_write(Condition::default, bytes));
            assert!(write.as_mut().poll(cx).is_pending());
            gate.record_need(percent * PERCENT);
            assert_eq!(write.poll(cx), Poll::Ready(Ok(())));
        }
    }
}
