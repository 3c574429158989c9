//! Measures the memory of the process, and holds back writes while it is near the limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kvorum_member::apply::RequestError;
use kvorum_metrics::Metrics;
use kvorum_transport::ClientBudget;
use tokio::sync::watch;
use tracing::{info, warn};

use super::{MemoryPlan, system};

/// How long a write waits for memory. It outlasts the allocator's interval between purges.
const WRITE_WAIT_MAX: Duration = Duration::from_secs(7);

/// Waiting writes need memory too, so further ones are refused at once.
const WAITING_WRITES_MAX: usize = 4096;

/// The next measurement comes before memory can run short at this rate of growth.
const GROWTH_BYTES_PER_MILLISECOND: u64 = 2 << 20;
const INTERVAL_MIN: Duration = Duration::from_millis(20);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Decides whether a member has memory for more data, and owns the budget of its clients.
pub struct MemoryMonitor {
    plan: MemoryPlan,
    budget: Arc<ClientBudget>,
    metrics: Arc<Metrics>,
    write_bytes_max: AtomicU64,
    /// Signals a rise of `write_bytes_max`. Each waiting write has a receiver.
    relief: watch::Sender<()>,
}

impl MemoryMonitor {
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
            relief: watch::Sender::new(()),
        }
    }

    /// The threads and memory that the member's clients share.
    #[must_use]
    pub fn budget(&self) -> &Arc<ClientBudget> {
        &self.budget
    }

    /// Whether a write that adds `bytes()` of data may be proposed now. One that adds none always may.
    #[inline]
    pub fn admits_write(&self, bytes: impl FnOnce() -> u64) -> bool {
        let bytes_max = self.write_bytes_max.load(Ordering::Relaxed);
        bytes_max == u64::MAX || bytes() <= bytes_max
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
        if self.relief.receiver_count() <= WAITING_WRITES_MAX
            && tokio::time::timeout(WRITE_WAIT_MAX, admitted).await.is_ok()
        {
            return Ok(());
        }
        self.metrics.overload_refused.increment();
        Err(RequestError::TooManyRequests)
    }

    /// Measures memory and updates the metrics until the future is dropped.
    pub async fn run(&self) {
        let limit_bytes = self.plan.limit_bytes.unwrap_or(0);
        info!(limit_bytes, "set the memory limit");
        let mut next_warning = Instant::now();
        loop {
            let used_bytes = system::used_bytes();
            self.record_usage(used_bytes);
            let headroom = self.plan.percent(80).saturating_sub(used_bytes);
            if headroom == 0 && Instant::now() >= next_warning {
                next_warning = Instant::now() + WARNING_INTERVAL;
                warn!(
                    used_bytes,
                    limit_bytes,
                    remedy = "delete keys and compact, or give the member more memory (--kvorum-memory-limit)",
                    "memory is near its limit; writes that add data may wait or be refused"
                );
            }
            let interval = Duration::from_millis(headroom / GROWTH_BYTES_PER_MILLISECOND);
            tokio::time::sleep(interval.clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
        }
    }

    fn record_usage(&self, used_bytes: u64) {
        let bytes_max = self.plan.write_bytes_max(used_bytes);
        if self.write_bytes_max.swap(bytes_max, Ordering::Relaxed) < bytes_max {
            self.relief.send_replace(());
        }
        self.metrics.memory_used.set(used_bytes as f64);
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
        let plan = MemoryPlan {
            limit_bytes: Some(100),

            workers: 1,
        };
        let monitor = MemoryMonitor::new(plan, Arc::new(Metrics::new(false)));
        let cx = &mut Context::from_waker(Waker::noop());
        monitor.record_usage(90);
        assert!(monitor.admits_write(|| 0));
        for (bytes, used_bytes) in [(1000, 89), (100_000, 79)] {
            let mut write = pin!(monitor.wait_to_write(bytes));
            assert!(write.as_mut().poll(cx).is_pending());
            monitor.record_usage(used_bytes);
            assert_eq!(write.poll(cx), Poll::Ready(Ok(())));
        }
    }
}
