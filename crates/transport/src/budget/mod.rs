//! The threads and memory that one member's clients share.
//!
//! Heavy reads and large requests reserve what they need first, and wait for it in a fair queue. Everything else never
//! queues: its unsent replies are only counted, and all send buffers shrink when they add up.
//!
//! Each use has a share. It grows while the process has free memory, and shrinks when the process runs short.

mod http_replies;
mod meter;
mod stalls;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use kvorum_metrics::{Counter, Metrics};
use kvorum_threads::Mutex;
use tokio::sync::Notify;

use crate::fair_pool::{ClientKey, FairPool, Reservation};
use crate::{RemoteClient, ReplyBody, Status};
pub use http_replies::ReplyMemory;
pub use meter::{Charge, MemoryMeter};
pub(crate) use stalls::IdleChecks;

/// Larger requests reserve their memory before they are received.
pub(crate) const SMALL_REQUEST_BYTES_MAX: usize = 16 << 10;

/// Memory that an HTTP response may occupy between its encoder and the socket.
pub const HTTP_RESPONSE_BUFFER_BYTES: usize = 512 << 10;

/// While the process is short of memory, a pool keeps this fraction of its size, so that clients still get served.
const SHRUNK_POOL_DIVISOR: usize = 6;

/// Until the next measurement, a pool may grow by this fraction of the free memory. Others may grow at the same time.
const GROWTH_DIVISOR: usize = 3;

/// The sizes of a [`ClientBudget`]. The default has no memory limits.
#[derive(Clone, Copy, Debug)]
pub struct BudgetLimits {
    /// How many heavy reads run at once.
    pub threads: usize,
    /// Memory for heavy reads, until their replies are sent.
    pub read_bytes: usize,
    /// Total size of the large requests that are being received, or are complete and wait for their turn.
    pub upload_bytes: usize,
    /// Total size of the large requests that the service works on.
    pub request_bytes: usize,
    /// Memory for the beginnings of large requests that are waiting. Further ones are refused.
    pub waiting_request_bytes: usize,
    /// Memory for other replies and watch events that clients have not read yet.
    pub unsent_bytes: usize,
    /// Memory for the output that the kernel holds for clients.
    pub socket_bytes: usize,
    /// Memory for watchers.
    pub watcher_bytes: usize,
    /// Memory that the process does not need at present. Reads, uploads, waiting requests and watchers grow into it.
    pub free_bytes: usize,
    /// The most that a pool grows to. Reserved memory shows in `free_bytes` only once it is used, which may be much later.
    pub grown_pool_bytes_max: usize,
    /// All that the process can still spare, `free_bytes` included. Pools shrink so that they grow by no more.
    pub spare_bytes: usize,
    /// From this many connections on, a server accepts no more, and closes idle ones.
    pub connections_max: usize,
    /// The first this many connections of a server are never closed for being idle.
    pub exempt_connections: usize,
    /// From this many streaming calls and HTTP/2 connections on, further streaming calls are refused.
    pub streams_max: usize,
    /// A transfer that makes no progress for this long is ended if others need its memory.
    pub stall_timeout: Duration,
}

impl Default for BudgetLimits {
    fn default() -> Self {
        Self {
            threads: 2,
            read_bytes: usize::MAX,
            upload_bytes: usize::MAX,
            request_bytes: usize::MAX,
            waiting_request_bytes: usize::MAX,
            unsent_bytes: usize::MAX,
            socket_bytes: usize::MAX,
            watcher_bytes: usize::MAX,
            free_bytes: 0,
            grown_pool_bytes_max: 0,
            spare_bytes: usize::MAX,
            connections_max: usize::MAX,
            exempt_connections: usize::MAX,
            streams_max: usize::MAX,
            stall_timeout: Duration::from_secs(10),
        }
    }
}

impl BudgetLimits {
    /// The part of its `share` that a pool keeps, if it holds `used` bytes.
    fn shrunk(&self, share: usize, used: usize) -> usize {
        // A pool that is larger than its minimum must drain when there is nothing to spare.
        let kept = if self.spare_bytes == 0 { 0 } else { used };
        kept.saturating_add(self.spare_bytes / 2)
            .clamp(share / SHRUNK_POOL_DIVISOR, share)
    }

    /// What `used` bytes may grow to, whatever their share; 0 without free memory.
    fn grown(&self, used: usize) -> usize {
        match self.free_bytes {
            0 => 0,
            free => used.saturating_add(free / GROWTH_DIVISOR),
        }
    }

    fn grown_pool(&self, used: usize) -> usize {
        self.grown(used).min(self.grown_pool_bytes_max)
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
    limits: Mutex<BudgetLimits>,
    threads: FairPool,
    pub(crate) reads: FairPool,
    pub(crate) uploads: FairPool,
    pub(crate) requests: FairPool,
    pub(crate) waiting_requests: Arc<MemoryMeter>,
    unsent: Arc<MemoryMeter>,
    sockets: Arc<MemoryMeter>,
    /// The unsent pages that were encoded whole, and the write buffers of WebSockets. They get as much as `unsent`.
    pub(crate) pages: Arc<MemoryMeter>,
    watchers: Arc<MemoryMeter>,
    are_writes_held_back: AtomicBool,
    /// Signals that writes have begun to be held back.
    hold_began: Notify,
    heavy_reads: Counter,
    stalls: Counter,
}

impl ClientBudget {
    /// Creates an unused budget.
    #[must_use]
    pub fn new(limits: BudgetLimits) -> Self {
        Self {
            limits: Mutex::new(limits),
            threads: FairPool::new(limits.threads),
            reads: FairPool::new(limits.read_bytes),
            uploads: FairPool::new(limits.upload_bytes),
            requests: FairPool::new(limits.request_bytes),
            waiting_requests: MemoryMeter::new(limits.waiting_request_bytes),
            unsent: MemoryMeter::new(limits.unsent_bytes),
            sockets: MemoryMeter::new(limits.socket_bytes),
            pages: MemoryMeter::new(limits.unsent_bytes),
            watchers: MemoryMeter::new(limits.watcher_bytes),
            are_writes_held_back: AtomicBool::new(false),
            hold_began: Notify::new(),
            heavy_reads: Counter::default(),
            stalls: Counter::default(),
        }
    }

    /// The memory of light replies and watch events that clients have not read yet.
    #[must_use]
    pub fn unsent(&self) -> &Arc<MemoryMeter> {
        &self.unsent
    }

    /// The output that the kernel holds for clients, as last measured.
    #[must_use]
    pub fn sockets(&self) -> &Arc<MemoryMeter> {
        &self.sockets
    }

    /// The memory of watchers.
    #[must_use]
    pub fn watchers(&self) -> &Arc<MemoryMeter> {
        &self.watchers
    }

    /// The limits in effect.
    #[must_use]
    pub fn limits(&self) -> BudgetLimits {
        *self.limits.lock()
    }

    /// Resizes the pools. Call it after each measurement of the process's memory.
    pub fn set_limits(&self, limits: BudgetLimits) {
        *self.limits.lock() = limits;
        for (pool, share) in [
            (&self.reads, limits.read_bytes),
            (&self.uploads, limits.upload_bytes),
        ] {
            let used = pool.held();
            pool.set_capacity(limits.shrunk(share, used).max(limits.grown_pool(used)));
        }
        self.requests.set_capacity(limits.request_bytes);
        let waiting = limits.grown_pool(self.waiting_requests.bytes());
        self.waiting_requests
            .set_capacity(waiting.max(limits.waiting_request_bytes));
        for (meter, share) in [
            (&self.unsent, limits.unsent_bytes),
            (&self.pages, limits.unsent_bytes),
            (&self.sockets, limits.socket_bytes),
        ] {
            meter.set_capacity(limits.shrunk(share, meter.bytes()));
        }
        let watchers = limits.grown(self.watchers.bytes());
        self.watchers
            .set_capacity(watchers.max(limits.watcher_bytes));
    }

    /// Whether there is memory for another streaming call.
    #[must_use]
    pub fn admits_stream(&self) -> bool {
        self.unsent.owners() <= self.limits().streams_max
    }

    /// Waits until a heavy read may use `bytes` of memory.
    pub async fn reserve_for_read(&self, client: ClientKey, bytes: usize) -> Reservation {
        self.heavy_reads.increment();
        // One huge read, which may be sent slowly, must not block all other clients.
        let bytes = bytes.min(self.limits().read_bytes.div_ceil(2)).max(1);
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
                self.uploads.held() + self.requests.held() + self.waiting_requests.bytes(),
            ),
            ("unsent", self.unsent.bytes() + self.pages.bytes()),
            ("sockets", self.sockets.bytes()),
        ] {
            metrics.memory_pool.with_labels(&[pool]).set(bytes as f64);
        }
        for (name, waiters) in [
            ("reads", self.reads.waiters()),
            ("requests", self.uploads.waiters() + self.requests.waiters()),
            ("threads", self.threads.waiters()),
        ] {
            metrics
                .overload_waiting
                .with_labels(&[name])
                .set(waiters as f64);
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
        self.limits().fmt(formatter)
    }
}
