//! Holds back writes while memory is near the limit.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kvorum_member::apply::RequestError;
use kvorum_metrics::Metrics;
use kvorum_proto::ids::MemberId;
use kvorum_transport::ClientBudget;
use tokio::sync::watch;

use super::MemoryPlan;

/// How long a write waits for memory. It outlasts a compaction of a few million keys.
const WRITE_WAIT_MAX: Duration = Duration::from_secs(7);

/// Waiting writes need memory too, so further ones are refused at once.
const WAITING_WRITES_MAX: usize = 4096;

/// How short memory is, for the core thread.
#[derive(Debug, Default)]
pub(crate) struct MemoryPressure {
    is_tight: AtomicBool,
    is_critical: AtomicBool,
}

impl MemoryPressure {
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
    plan: MemoryPlan,
    budget: Arc<ClientBudget>,
    metrics: Arc<Metrics>,
    write_bytes_max: AtomicU64,
    pressure: Arc<MemoryPressure>,
    /// Signals a rise of `write_bytes_max`. Each waiting write has a receiver.
    relief: watch::Sender<()>,
    /// Whether the peers must admit no more data either.
    is_full: watch::Sender<bool>,
    /// A peer that is full, and until when to believe so. The lock also orders the changes of `write_bytes_max`.
    full_peer: Mutex<Option<(MemberId, Instant)>>,
}

impl MemoryGate {
    pub(crate) fn new(plan: MemoryPlan, metrics: Arc<Metrics>) -> Self {
        let budget = Arc::new(ClientBudget::new(plan.client_limits()));
        metrics
            .memory_limit
            .set(plan.limit_bytes.unwrap_or(0) as f64);
        budget.update_metrics(&metrics);
        Self {
            plan,
            budget,
            metrics,
            write_bytes_max: AtomicU64::new(u64::MAX),
            pressure: Arc::default(),
            relief: watch::Sender::new(()),
            is_full: watch::Sender::new(false),
            full_peer: Mutex::default(),
        }
    }

    /// The limit and its shares.
    #[must_use]
    pub fn plan(&self) -> MemoryPlan {
        self.plan
    }

    /// The threads and memory that the member's clients share.
    #[must_use]
    pub fn budget(&self) -> &Arc<ClientBudget> {
        &self.budget
    }

    pub(crate) fn pressure(&self) -> &Arc<MemoryPressure> {
        &self.pressure
    }

    pub(crate) fn subscribe_to_fullness(&self) -> watch::Receiver<bool> {
        self.is_full.subscribe()
    }

    /// Admits no more data for `duration`, because `peer` has no memory for it.
    pub(crate) fn hold_back_for_peer(&self, peer: MemberId, duration: Duration) {
        let mut full_peer = self.lock_full_peer();
        *full_peer = Some((peer, Instant::now() + duration));
        self.write_bytes_max.store(0, Ordering::Relaxed);
    }

    /// The peer for which writes are held back, if any.
    pub(crate) fn full_peer(&self) -> Option<MemberId> {
        self.lock_full_peer().map(|(peer, _)| peer)
    }

    fn lock_full_peer(&self) -> MutexGuard<'_, Option<(MemberId, Instant)>> {
        self.full_peer
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a write that adds `bytes()` of data may be proposed now. One that adds none always may.
    #[inline]
    pub fn admits_write(&self, bytes: impl FnOnce() -> u64) -> bool {
        let bytes_max = self.write_bytes_max.load(Ordering::Relaxed);
        bytes_max == u64::MAX || bytes() <= bytes_max
    }

    /// Like [`MemoryGate::wait_to_write`], for a write that cannot wait.
    ///
    /// # Errors
    /// `TooManyRequests` if memory is short.
    pub fn check_write(&self, bytes: u64) -> Result<(), RequestError> {
        match self.admits_write(|| bytes) {
            true => Ok(()),
            false => Err(self.refuse()),
        }
    }

    /// Waits until a write that adds `bytes` of data may be proposed.
    ///
    /// # Errors
    /// `TooManyRequests` if memory stays short, or too many writes are waiting.
    pub async fn wait_to_write(&self, bytes: u64) -> Result<(), RequestError> {
        if self.admits_write(|| bytes) {
            return Ok(());
        }
        let mut relief = self.relief.subscribe();
        let admitted = relief.wait_for(|()| self.admits_write(|| bytes));
        if self.relief.receiver_count() <= self.plan.waiting_writes_max().min(WAITING_WRITES_MAX)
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
        let own_bytes_max = self.plan.write_bytes_max(needed_bytes);
        // Clients' traffic stops short of this level, so it cannot make one member hold back the others.
        let is_full = needed_bytes >= self.plan.critical_bytes();
        self.is_full
            .send_if_modified(|it| std::mem::replace(it, is_full) != is_full);
        let mut full_peer = self.lock_full_peer();
        full_peer.take_if(|(_, until)| *until <= Instant::now());
        let bytes_max = full_peer.map_or(own_bytes_max, |_| 0);
        if self.write_bytes_max.swap(bytes_max, Ordering::Relaxed) < bytes_max {
            self.relief.send_replace(());
        }
        drop(full_peer);
        let MemoryPressure {
            is_tight,
            is_critical,
        } = &*self.pressure;
        is_tight.store(needed_bytes >= self.plan.tight_bytes(), Ordering::Relaxed);
        is_critical.store(is_full, Ordering::Relaxed);
        self.budget
            .set_spare_bytes(self.plan.spare_bytes(needed_bytes));
        self.budget.set_writes_held_back(own_bytes_max < u64::MAX);
        let waiting = self.metrics.overload_waiting.with_labels(&["writes"]);
        waiting.set(self.relief.receiver_count() as f64);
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
        assert!(gate.admits_write(|| 0));
        for (bytes, percent) in [(1000, 89), (100_000, 79)] {
            let mut write = pin!(gate.wait_to_write(bytes));
            assert!(write.as_mut().poll(cx).is_pending());
            gate.record_need(percent * PERCENT);
            assert_eq!(write.poll(cx), Poll::Ready(Ok(())));
        }
    }
}
