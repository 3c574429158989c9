//! The threads and memory that one member's clients share.
//!
//! Heavy reads and large requests reserve what they need first, and wait for it in a fair queue. Everything else never
//! queues: its unsent replies are only counted, and all send buffers shrink when they add up.

mod meter;
mod stalls;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvorum_metrics::{Counter, Metrics};

use crate::fair_pool::{ClientKey, FairPool, Reservation};
use crate::{RemoteClient, ReplyBody, Status};
pub(crate) use meter::Charge;
pub use meter::MemoryMeter;
pub(crate) use stalls::IdleChecks;

/// Larger requests reserve their memory before they are received.
pub(crate) const SMALL_REQUEST_BYTES_MAX: usize = 16 << 10;

/// Memory that an HTTP response may occupy between its encoder and the socket.
pub const HTTP_RESPONSE_BUFFER_BYTES: usize = 512 << 10;

/// While the process is short of memory, a pool keeps this fraction of its size, so that clients still get served.
const SHRUNK_POOL_DIVISOR: usize = 6;

/// The sizes of a [`ClientBudget`]. The default has no memory limits.
#[derive(Clone, Copy, Debug)]
pub struct BudgetLimits {
    /// How many heavy reads run at once.
    pub threads: usize,
    /// Memory for heavy reads, until their replies are sent.
    pub read_bytes: usize,
    /// Total size of the large requests in progress.
    pub request_bytes: usize,
    /// Memory for the beginnings of large requests that are waiting. Further ones are refused.
    pub waiting_request_bytes: usize,
    /// Memory for other replies and watch events that clients have not read yet.
    pub unsent_bytes: usize,
    /// While the process is short of memory, a port accepts no more connections than this.
    pub connections_while_short: usize,
    /// Likewise for the streaming calls and HTTP/2 connections of all ports.
    pub streams_while_short: usize,
    /// A transfer that makes no progress for this long is ended if others need its memory.
    pub stall_timeout: Duration,
}

impl Default for BudgetLimits {
    fn default() -> Self {
        Self {
            threads: 2,
            read_bytes: usize::MAX,
            request_bytes: usize::MAX,
            waiting_request_bytes: usize::MAX,
            unsent_bytes: usize::MAX,
            connections_while_short: usize::MAX,
            streams_while_short: usize::MAX,
            stall_timeout: Duration::from_secs(10),
        }
    }
}

/// A read that takes too long for a connection's task.
pub struct HeavyRead {
    /// The caller's user name, if it is known.
    pub user: Option<String>,
    /// An estimate of the memory that the read holds until its reply is sent.
    pub memory_bytes: usize,
    /// Computes the reply.
    pub work: Box<dyn FnOnce() -> Result<ReplyBody, Status> + Send>,
}

/// The result of a read's first step, which runs in the connection's task.
pub enum ReadOutcome {
    /// The read was light, or has failed.
    Done(Result<ReplyBody, Status>),
    /// The read continues in the pool.
    Heavy(HeavyRead),
}

/// The threads and memory that one member's clients share.
pub struct ClientBudget {
    pub(crate) limits: BudgetLimits,
    threads: FairPool,
    pub(crate) reads: FairPool,
    pub(crate) requests: FairPool,
    pub(crate) waiting_requests: Arc<MemoryMeter>,
    unsent: Arc<MemoryMeter>,
    is_short: AtomicBool,
    are_writes_held_back: AtomicBool,
    heavy_reads: Counter,
    stalls: Counter,
}

impl ClientBudget {
    /// Creates an unused budget.
    #[must_use]
    pub fn new(limits: BudgetLimits) -> Self {
        Self {
            limits,
            threads: FairPool::new(limits.threads),
            reads: FairPool::new(limits.read_bytes),
            requests: FairPool::new(limits.request_bytes),
            waiting_requests: MemoryMeter::new(limits.waiting_request_bytes),
            unsent: MemoryMeter::new(limits.unsent_bytes),
            is_short: AtomicBool::new(false),
            are_writes_held_back: AtomicBool::new(false),
            heavy_reads: Counter::default(),
            stalls: Counter::default(),
        }
    }

    /// The memory of light replies and watch events that clients have not read yet.
    #[must_use]
    pub fn unsent(&self) -> &Arc<MemoryMeter> {
        &self.unsent
    }

    /// Shrinks the pools so that together they grow by at most `bytes`, which is all that the process can spare.
    pub fn set_spare_bytes(&self, bytes: usize) {
        let capacity = |size: usize, used: usize| {
            used.saturating_add(bytes / 2)
                .clamp(size / SHRUNK_POOL_DIVISOR, size)
        };
        // A pool that is larger than its minimum must drain when there is nothing to spare.
        let kept = |used: usize| if bytes == 0 { 0 } else { used };
        self.reads
            .set_capacity(capacity(self.limits.read_bytes, kept(self.reads.held())));
        self.unsent.set_capacity(capacity(
            self.limits.unsent_bytes,
            kept(self.unsent.bytes()),
        ));
        self.is_short.store(bytes == 0, Ordering::Relaxed);
    }

    /// Whether the process has no memory to spare.
    pub(crate) fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    /// Whether there is memory for another streaming call.
    #[must_use]
    pub fn admits_stream(&self) -> bool {
        !self.is_short() || self.unsent.owners() <= self.limits.streams_while_short
    }

    /// Waits until a heavy read may use `bytes` of memory.
    pub async fn reserve_for_read(&self, client: ClientKey, bytes: usize) -> Reservation {
        self.heavy_reads.increment();
        // One huge read, which may be sent slowly, must not block all other clients.
        let bytes = bytes.min(self.limits.read_bytes.div_ceil(2)).max(1);
        self.reads.reserve(client, bytes).await
    }

    /// Runs `work` on another thread when it is the client's turn. Dropping the future before then skips it.
    ///
    /// The thread has normal priority: a client is waiting, and a busy host would starve a lower one.
    pub async fn run_in_pool<T: Send + 'static>(
        &self,
        client: ClientKey,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let thread = self.threads.reserve(client, 1).await;
        let finished = tokio::task::spawn_blocking(move || {
            let _thread = thread;
            work()
        });
        match finished.await {
            Ok(result) => result,
            // After a panic or at shutdown, the runtime is about to drop the caller.
            Err(_) => std::future::pending().await,
        }
    }

    /// Computes a reply, which is sent through a buffer of `buffer_bytes`. Keep the reservation until it is sent.
    pub(crate) async fn run_heavy_read(
        &self,
        read: HeavyRead,
        peer: &RemoteClient,
        buffer_bytes: usize,
    ) -> (Result<ReplyBody, Status>, Reservation) {
        let client = ClientKey::new(read.user.as_deref(), peer);
        let memory = self
            .reserve_for_read(client.clone(), read.memory_bytes + buffer_bytes)
            .await;
        self.run_in_pool(client, move || ((read.work)(), memory))
            .await
    }

    /// Copies the current use of the budget into `metrics`.
    pub fn update_metrics(&self, metrics: &Metrics) {
        for (pool, bytes) in [
            ("reads", self.reads.held()),
            (
                "requests",
                self.requests.held() + self.waiting_requests.bytes(),
            ),
            ("unsent", self.unsent.bytes()),
        ] {
            metrics.memory_pool.with_labels(&[pool]).set(bytes as f64);
        }
        for (name, pool) in [
            ("reads", &self.reads),
            ("requests", &self.requests),
            ("threads", &self.threads),
        ] {
            metrics
                .overload_waiting
                .with_labels(&[name])
                .set(pool.waiters() as f64);
        }
        metrics.heavy_reads.raise_to(self.heavy_reads.value());
        metrics.overload_stalled.raise_to(self.stalls.value());
    }
}

impl Default for ClientBudget {
    fn default() -> Self {
        Self::new(BudgetLimits::default())
    }
}

impl std::fmt::Debug for ClientBudget {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.limits.fmt(formatter)
    }
}
