//! A TCP stream whose small writes can share a system call with those of other connections.
//!
//! An event for a thousand watchers is mostly a thousand calls to `send`. While many connections are waiting to
//! run, each adds its bytes to its thread's batch instead. The batch is sent when it is full, or after the tasks
//! that were ready have run. If a socket does not accept all its bytes, its own task sends the remainder.
//!
//! # Invariants
//!
//! - Queued bytes go out before any later write, and before the shutdown.
//! - A writer is in at most one batch, so batches cannot deadlock on the writers' locks.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::runtime::Handle;

use crate::send_ring::{SENDS_MAX, SendRing};

/// Larger writes are not batched, because the copy would cost more than the system call.
const BATCHED_BYTES_MAX: usize = 4 << 10;

/// Events and queued replies start a batch if at least this many tasks are waiting for a worker.
const WAITING_TASKS_MIN: usize = 8;

/// Any reply starts a batch once the worker has run this many turns without sleeping. Tokio does not tell how many
/// connections with new requests are waiting, so the past has to predict it.
const BUSY_TURNS_MIN: usize = 16;

type SendBatch = Vec<Arc<Mutex<QueuedWriter>>>;

thread_local! {
    static RING: RefCell<SendRing> = RefCell::new(SendRing::open());
    /// This thread's unsent batch. Shared with the task that sends it, which another worker may steal.
    static BATCH: Arc<Mutex<SendBatch>> = Arc::default();
    /// Connection turns since this worker last woke up. `None` unless its runtime calls [`on_worker_unpark`].
    static TURNS_AWAKE: Cell<Option<usize>> = const { Cell::new(None) };
}

/// A hook for Tokio's `on_thread_unpark`, which lets busy workers batch their replies to reads.
pub fn on_worker_unpark() {
    TURNS_AWAKE.set(Some(0));
}

/// Counts a connection's turn, and returns whether its writes should join a batch: enough other connections are
/// about to write, and io_uring is available.
pub(super) fn begin_turn_and_decide_batching(has_completions: bool) -> bool {
    TURNS_AWAKE.set(TURNS_AWAKE.get().map(|turns| turns.saturating_add(1)));
    is_worker_busy(has_completions) && RING.with_borrow(SendRing::is_available)
}

fn is_worker_busy(has_completions: bool) -> bool {
    let has_stayed_awake = TURNS_AWAKE
        .get()
        .is_some_and(|turns| turns > BUSY_TURNS_MIN);
    let are_tasks_waiting = || {
        BATCH.with(|batch| !lock(batch).is_empty())
            || Handle::current().metrics().global_queue_depth() >= WAITING_TASKS_MIN
    };
    has_stayed_awake || has_completions && are_tasks_waiting()
}

pub(super) struct BatchedTcpStream {
    reader: OwnedReadHalf,
    writer: Arc<Mutex<QueuedWriter>>,
    /// Whether small writes join a batch. The owner must then call `poll_flush` whenever it is woken.
    pub(super) is_batching: bool,
}

struct QueuedWriter {
    socket: OwnedWriteHalf,
    /// Bytes that were reported as written, but that the socket has not accepted yet.
    queued: Vec<u8>,
    /// The connection's task, while this writer is in a batch.
    batched_by: Option<Waker>,
}

impl BatchedTcpStream {
    pub(super) fn new(stream: TcpStream) -> Self {
        let (reader, socket) = stream.into_split();
        let writer = QueuedWriter {
            socket,
            queued: Vec::new(),
            batched_by: None,
        };
        Self {
            reader,
            writer: Arc::new(Mutex::new(writer)),
            is_batching: false,
        }
    }
}

impl AsyncRead for BatchedTcpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}

impl AsyncWrite for BatchedTcpStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut writer = lock(&self.writer);
        ready!(writer.poll_send_queued(cx))?;
        let [bytes] = slices else {
            return Pin::new(&mut writer.socket).poll_write_vectored(cx, slices);
        };
        if !self.is_batching || bytes.len() > BATCHED_BYTES_MAX {
            return Pin::new(&mut writer.socket).poll_write(cx, bytes);
        }
        writer.queued = bytes.to_vec();
        if writer.batched_by.replace(cx.waker().clone()).is_none() {
            drop(writer);
            BATCH.with(|batch| add_to_batch(batch, Arc::clone(&self.writer)));
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut writer = lock(&self.writer);
        match writer.batched_by {
            Some(_) => Poll::Ready(Ok(())),
            None => writer.poll_send_queued(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut writer = lock(&self.writer);
        ready!(writer.poll_send_queued(cx))?;
        Pin::new(&mut writer.socket).poll_shutdown(cx)
    }
}

impl QueuedWriter {
    fn poll_send_queued(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.queued.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(cx, &self.queued))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.discard_sent_bytes(sent),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Also frees the buffer, so that an idle connection holds none.
    fn discard_sent_bytes(&mut self, sent: usize) {
        self.queued = self.queued[sent..].to_vec();
    }
}

fn add_to_batch(batch: &Arc<Mutex<SendBatch>>, writer: Arc<Mutex<QueuedWriter>>) {
    let mut writers = lock(batch);
    writers.push(writer);
    let count = writers.len();
    drop(writers);
    match count {
        1 => drop(tokio::spawn(send_batch_after_ready_tasks(Arc::clone(
            batch,
        )))),
        SENDS_MAX => send_batch(batch),
        _ => {}
    }
}

async fn send_batch_after_ready_tasks(batch: Arc<Mutex<SendBatch>>) {
    // A task that wakes itself moves to the back of the run queue. After `yield_now`, other workers could not
    // steal it, so a long read on this worker would delay the batch.
    let mut has_yielded = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
    send_batch(&batch);
}

fn send_batch(batch: &Mutex<SendBatch>) {
    let batch = std::mem::take(&mut *lock(batch));
    let writers: Vec<_> = batch.iter().map(|writer| lock(writer)).collect();
    let sends = writers
        .iter()
        .map(|it| (it.socket.as_ref().as_fd(), &it.queued[..]));
    let sent = RING.with_borrow_mut(|ring| ring.send_to_each(&Vec::from_iter(sends)));
    for (mut writer, sent) in writers.into_iter().zip(sent) {
        writer.discard_sent_bytes(sent);
        if let Some(task) = writer.batched_by.take()
            && !writer.queued.is_empty()
        {
            task.wake();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A poisoned lock means a panic, which stops the member.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::task::yield_now;
    use tokio::time::timeout;

    use super::*;

    async fn batching_stream_and_client() -> (BatchedTcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await;
        let mut server = BatchedTcpStream::new(listener.accept().await.unwrap().0);
        server.is_batching = true;
        (server, client.unwrap())
    }

    async fn assert_each_client_gets_its_own_bytes() {
        let mut pairs = Vec::new();
        for _ in 0..2 * SENDS_MAX + 3 {
            pairs.push(batching_stream_and_client().await);
        }
        let (servers, clients): (Vec<_>, Vec<_>) = pairs.into_iter().unzip();
        for (mut server, number) in servers.into_iter().zip(0..) {
            tokio::spawn(async move {
                server.write_u32(number).await.unwrap();
                poll_fn(|cx| {
                    let _ = Pin::new(&mut server).poll_flush(cx);
                    Poll::<()>::Pending
                })
                .await;
            });
        }
        for (mut client, number) in clients.into_iter().zip(0..) {
            let read = timeout(Duration::from_secs(30), client.read_u32()).await;
            assert_eq!(read.unwrap().unwrap(), number);
        }
    }

    #[test]
    fn replies_to_reads_are_batched_only_after_many_turns_without_sleep() {
        let first_busy_turn = || {
            (0..10 * BUSY_TURNS_MIN).find(|_| {
                begin_turn_and_decide_batching(false);
                is_worker_busy(false)
            })
        };
        assert_eq!(first_busy_turn(), None, "this thread has no unpark hook");
        for _ in 0..2 {
            on_worker_unpark();
            assert_eq!(first_busy_turn(), Some(BUSY_TURNS_MIN));
        }
    }

    #[tokio::test]
    async fn full_and_partial_send_batches_reach_every_client() {
        assert_each_client_gets_its_own_bytes().await;
    }

    #[tokio::test]
    async fn connections_send_their_batched_bytes_themselves_without_io_uring() {
        RING.set(SendRing::unavailable());
        assert_each_client_gets_its_own_bytes().await;
    }

    #[tokio::test]
    async fn batched_writes_stay_in_order_when_socket_buffer_fills_up() {
        let (mut server, mut client) = batching_stream_and_client().await;
        let mut expected = Vec::new();
        while lock(&server.writer).queued.is_empty() {
            let chunk = [(expected.len() % 251) as u8; BATCHED_BYTES_MAX - 1];
            server.write_all(&chunk).await.unwrap();
            expected.extend(chunk);
            while lock(&server.writer).batched_by.is_some() {
                yield_now().await;
            }
        }
        expected.extend(b"last");
        tokio::spawn(async move {
            server.write_all(b"last").await.unwrap();
            server.shutdown().await.unwrap();
        });
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        assert!(received == expected, "bytes were lost or reordered");
    }
}
