//! Reply queues of streaming calls, with backpressure for slow readers.
//!
//! A [`StreamSink`] never rejects a reply. Instead, the service stays within [`StreamSink::room`] and then
//! waits for [`RequestStream::room`](super::RequestStream::room). So a client that opens a watch and never
//! reads costs at most [`STREAM_QUEUED_BYTES_MAX`] plus one message.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Context;
use std::time::Instant;

use super::completion::{Completion, Completions};
use super::{Body, Code, Status};

/// Capacity of a stream's reply queue, in bytes.
pub const STREAM_QUEUED_BYTES_MAX: usize = 1024 * 1024;

/// Once this many bytes are queued, further replies are copied out of the arena.
const SHARED_QUEUED_BYTES_MAX: usize = 4 * 1024;

/// Capacity of a stream's reply queue, in messages.
pub const STREAM_QUEUED_MESSAGES_MAX: usize = 1024;

/// Maximum requests in progress per stream. At this limit the transport stops reading the stream.
pub const STREAM_REQUESTS_MAX: usize = 128;

/// Free space in a stream's reply queue. Both fields are 0 when it is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capacity {
    /// Bytes of encoded messages; one message may overshoot it.
    pub bytes: usize,
    /// Number of messages.
    pub messages: usize,
}

impl Capacity {
    /// Whether nothing should be sent now.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.bytes == 0 || self.messages == 0
    }
}

/// Shared by the connection, the sinks and the request permits of one streaming call.
pub(super) struct StreamState {
    stream: u32,
    completions: Arc<Completions>,
    deadline: Option<Instant>,
    closed: AtomicBool,
    requests: AtomicUsize,
    outbox: Mutex<ReplyQueue>,
}

#[derive(Default)]
struct ReplyQueue {
    messages: VecDeque<Body>,
    bytes: usize,
    finished: Option<Result<(), Status>>,
    signalled: bool,
    /// The service found the queue full and must be notified when it drains.
    starved: bool,
}

impl ReplyQueue {
    fn room(&self) -> Capacity {
        let capacity = Capacity {
            bytes: STREAM_QUEUED_BYTES_MAX.saturating_sub(self.bytes),
            messages: STREAM_QUEUED_MESSAGES_MAX.saturating_sub(self.messages.len()),
        };
        if capacity.is_empty() {
            return Capacity {
                bytes: 0,
                messages: 0,
            };
        }
        capacity
    }
}

/// The next thing to write on a stream.
pub(super) enum Next {
    Message(Body),
    Finish(Result<(), Status>),
    Nothing,
}

impl StreamState {
    pub(super) fn new(
        stream: u32,
        completions: Arc<Completions>,
        deadline: Option<Instant>,
    ) -> Arc<Self> {
        Arc::new(Self {
            stream,
            completions,
            deadline,
            closed: AtomicBool::new(false),
            requests: AtomicUsize::new(0),
            outbox: Mutex::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, ReplyQueue> {
        // Nothing that can panic runs under this lock.
        self.outbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn signal(&self) {
        self.completions.push(Completion::Poll {
            stream: self.stream,
        });
    }

    fn change(&self, change: impl FnOnce(&mut ReplyQueue)) {
        let mut outbox = self.lock();
        if outbox.finished.is_some() || self.closed.load(Ordering::Relaxed) {
            return;
        }
        change(&mut outbox);
        let signal = !std::mem::replace(&mut outbox.signalled, true);
        drop(outbox);
        if signal {
            self.signal();
        }
    }

    /// Takes the next reply. After [`Next::Nothing`] the next reply queues a poll again.
    pub(super) fn next(&self) -> Next {
        let mut outbox = self.lock();
        if let Some(body) = outbox.messages.pop_front() {
            outbox.bytes -= body.written_bytes();
            return Next::Message(body);
        }
        outbox.signalled = false;
        match &outbox.finished {
            Some(result) => Next::Finish(result.clone()),
            None => Next::Nothing,
        }
    }

    /// Returns `true` once if the service is waiting for capacity and half of the queue is free.
    pub(super) fn take_room_returned(&self) -> bool {
        let mut outbox = self.lock();
        let returned = outbox.starved
            && outbox.bytes <= STREAM_QUEUED_BYTES_MAX / 2
            && outbox.messages.len() <= STREAM_QUEUED_MESSAGES_MAX / 2;
        if returned {
            outbox.starved = false;
        }
        returned
    }

    /// Counts a request handed to the service.
    pub(super) fn credit(self: &Arc<Self>) -> Credit {
        self.requests.fetch_add(1, Ordering::AcqRel);
        Credit {
            state: Arc::clone(self),
        }
    }

    pub(super) fn takes_requests(&self) -> bool {
        self.requests.load(Ordering::Acquire) < STREAM_REQUESTS_MAX
    }

    /// Closes the stream and drops its queued replies.
    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        let mut outbox = self.lock();
        outbox.bytes = 0;
        let messages = std::mem::take(&mut outbox.messages);
        drop(outbox);
        drop(messages);
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed) || self.completions.is_closed()
    }
}

/// Held while a stream's request is processed. Dropping it lets the transport deliver another request.
pub struct Credit {
    state: Arc<StreamState>,
}

impl Drop for Credit {
    fn drop(&mut self) {
        if self.state.requests.fetch_sub(1, Ordering::AcqRel) == STREAM_REQUESTS_MAX {
            self.state.signal();
        }
    }
}

impl std::fmt::Debug for Credit {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("RequestPermit").finish_non_exhaustive()
    }
}

/// Fails an unfinished stream with `Internal` when its last sink is dropped.
struct Unfinished {
    state: Arc<StreamState>,
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        let status = Status::new(
            Code::Internal,
            "the server dropped the stream without a final status",
        );
        self.state
            .change(|outbox| outbox.finished = Some(Err(status)));
    }
}

/// Sends the replies of a streaming call, from any thread. Clones share the stream.
#[derive(Clone)]
pub struct StreamSink {
    inner: Arc<Unfinished>,
}

impl StreamSink {
    pub(super) fn new(state: Arc<StreamState>) -> Self {
        Self {
            inner: Arc::new(Unfinished { state }),
        }
    }

    /// A sink and the [`StreamOutput`] that receives its replies.
    #[must_use]
    pub fn detached() -> (Self, StreamOutput) {
        let output = StreamOutput::new(None);
        (Self::new(Arc::clone(&output.state)), output)
    }

    /// Queues one reply. Nothing happens if the stream is finished or closed.
    pub fn send(&self, body: Body) {
        self.inner.state.change(|outbox| {
            outbox.bytes += body.written_bytes();
            // A slow reader must not keep shared arena blocks alive.
            let waits = outbox.bytes > SHARED_QUEUED_BYTES_MAX;
            let body = if waits { body.into_own() } else { body };
            outbox.messages.push_back(body);
            outbox.starved |= outbox.room().is_empty();
        });
    }

    /// Ends the stream after the queued replies. Later calls to `send` and `finish` are ignored.
    pub fn finish(&self, result: Result<(), Status>) {
        self.inner
            .state
            .change(|outbox| outbox.finished = Some(result));
    }

    /// Returns the free space in the queue. After the queue has been full,
    /// [`RequestStream::room`](super::RequestStream::room) is called when half of it is free.
    #[must_use]
    pub fn room(&self) -> Capacity {
        let mut outbox = self.inner.state.lock();
        let capacity = outbox.room();
        outbox.starved |= capacity.is_empty();
        capacity
    }

    /// Like [`StreamSink::room`], but requests the callback whenever the queue is more than half full.
    #[must_use]
    pub fn room_until_half_free(&self) -> Capacity {
        let mut outbox = self.inner.state.lock();
        let is_half_free = outbox.bytes <= STREAM_QUEUED_BYTES_MAX / 2
            && outbox.messages.len() <= STREAM_QUEUED_MESSAGES_MAX / 2;
        outbox.starved |= !is_half_free;
        outbox.room()
    }

    /// Whether the call was canceled, has expired or has lost its connection. Once true, it stays true.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.inner.state.is_closed()
    }

    /// The call's deadline, if any. The transport enforces it.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.inner.state.deadline
    }
}

impl std::fmt::Debug for StreamSink {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("StreamSink").finish_non_exhaustive()
    }
}

/// Receives the replies of a streaming call that does not belong to a connection.
pub struct StreamOutput {
    pub(super) state: Arc<StreamState>,
    batch: VecDeque<Completion>,
}

impl StreamOutput {
    pub(super) fn new(deadline: Option<Instant>) -> Self {
        Self {
            state: StreamState::new(0, Arc::default(), deadline),
            batch: VecDeque::new(),
        }
    }

    /// Returns the next reply, `Some(Err(_))` at the end of the stream, or `None` if the queue is empty.
    pub fn take(&self) -> Option<Result<bytes::Bytes, Result<(), Status>>> {
        match self.state.next() {
            Next::Message(body) => Some(Ok(body.into_message())),
            Next::Finish(result) => Some(Err(result)),
            Next::Nothing => None,
        }
    }

    /// Whether anything may have happened since the last call: a reply, the end, a finished request. If not, wakes the task
    /// when it does.
    pub(super) fn poll_changed(&mut self, cx: &Context<'_>) -> bool {
        // The entries carry no data; any of them means that the stream has to be checked.
        self.batch.clear();
        self.state.completions.take(&mut self.batch, cx.waker())
    }

    /// Closes the stream as if the client had disconnected.
    pub fn close(&self) {
        self.state.close();
        self.state.completions.close();
    }
}

impl std::fmt::Debug for StreamOutput {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("StreamReplyReceiver")
            .finish_non_exhaustive()
    }
}
