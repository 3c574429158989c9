//! Reply queues of streaming calls, with backpressure for slow readers.
//!
//! A [`StreamSink`] never rejects a reply. Instead, the service stays within [`StreamSink::capacity`] and then
//! waits for [`RequestStream::on_send_capacity`](super::RequestStream::on_send_capacity). So a client that opens a watch and never
//! reads costs at most [`STREAM_QUEUED_BYTES_MAX`] plus one message. Queues shrink while all of them together hold much memory.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Context;

use kvorum_threads::Mutex;

use super::budget::{Charge, MemoryMeter};
use super::completion::{Completion, CompletionQueue};
use super::{Code, ReplyBody, Status};

/// Capacity of a stream's reply queue, in bytes.
pub const STREAM_QUEUED_BYTES_MAX: usize = 1024 * 1024;

/// While memory is tight, a queue is full at this many bytes, including the message that is being sent.
const TIGHT_QUEUED_BYTES_MAX: usize = 16 * 1024;

/// Once this many bytes are queued on a stream, further replies are copied out of the arena.
const SHARED_QUEUED_BYTES_MAX: usize = 4 * 1024;

/// Capacity of a stream's reply queue, in messages.
pub const STREAM_QUEUED_MESSAGES_MAX: usize = 1024;

/// Maximum requests in progress per stream. At this limit the transport stops reading the stream.
pub const STREAM_REQUESTS_MAX: usize = 128;

/// Free space in a stream's reply queue. Both fields are 0 when it is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendCapacity {
    /// Free space in the reply queue, in bytes. One message may overshoot it.
    pub bytes: usize,
    /// Number of messages that still fit in the reply queue.
    pub messages: usize,
}

impl SendCapacity {
    /// Whether the reply queue is full, so the sender should wait.
    #[must_use]
    pub fn is_exhausted(self) -> bool {
        self.bytes == 0 || self.messages == 0
    }
}

/// Shared by the connection, the sinks and the request permits of one streaming call.
pub(super) struct StreamState {
    stream: u32,
    completions: Arc<CompletionQueue>,
    closed: AtomicBool,
    requests: AtomicUsize,
    outbox: Mutex<ReplyQueue>,
}

struct ReplyQueue {
    messages: VecDeque<ReplyBody>,
    bytes: usize,
    /// The part of `bytes` that is not encoded yet.
    lazy_bytes: usize,
    charge: Charge,
    /// The size of the message that was taken last, until the next is asked for.
    sending_bytes: usize,
    finished: Option<Result<(), Status>>,
    poll_scheduled: bool,
    /// The service found the reply queue full and must be notified when it drains.
    awaits_capacity: bool,
}

impl ReplyQueue {
    fn new(meter: &Arc<MemoryMeter>) -> Self {
        Self {
            messages: VecDeque::new(),
            bytes: 0,
            lazy_bytes: 0,
            charge: Charge::new(meter),
            sending_bytes: 0,
            finished: None,
            poll_scheduled: false,
            awaits_capacity: false,
        }
    }

    fn set_bytes(&mut self, bytes: usize) {
        self.bytes = bytes;
        self.charge.set(bytes - self.lazy_bytes);
    }

    fn is_held_back(&self) -> bool {
        self.bytes + self.sending_bytes >= TIGHT_QUEUED_BYTES_MAX && self.charge.meter.is_tight()
    }

    fn is_half_free(&self) -> bool {
        self.bytes <= STREAM_QUEUED_BYTES_MAX / 2
            && self.messages.len() <= STREAM_QUEUED_MESSAGES_MAX / 2
            && !self.is_held_back()
    }

    fn capacity(&self) -> SendCapacity {
        let capacity = SendCapacity {
            bytes: STREAM_QUEUED_BYTES_MAX.saturating_sub(self.bytes),
            messages: STREAM_QUEUED_MESSAGES_MAX.saturating_sub(self.messages.len()),
        };
        if capacity.is_exhausted() || self.is_held_back() {
            return SendCapacity {
                bytes: 0,
                messages: 0,
            };
        }
        capacity
    }
}

/// The next output of a streaming call: a reply, its final status, or nothing yet.
pub(super) enum NextStreamOutput {
    Message(ReplyBody),
    Finish(Result<(), Status>),
    Nothing,
}

impl StreamState {
    pub(super) fn new(
        stream: u32,
        completions: Arc<CompletionQueue>,
        meter: &Arc<MemoryMeter>,
    ) -> Arc<Self> {
        Arc::new(Self {
            stream,
            completions,
            closed: AtomicBool::new(false),
            requests: AtomicUsize::new(0),
            outbox: Mutex::new(ReplyQueue::new(meter)),
        })
    }

    fn schedule_poll(&self) {
        self.completions.push(Completion::Poll {
            stream: self.stream,
        });
    }

    fn update_queue_and_wake(&self, change: impl FnOnce(&mut ReplyQueue)) {
        let mut outbox = self.outbox.lock();
        if outbox.finished.is_some() || self.closed.load(Ordering::Relaxed) {
            return;
        }
        change(&mut outbox);
        let signal = !std::mem::replace(&mut outbox.poll_scheduled, true);
        drop(outbox);
        if signal {
            self.schedule_poll();
        }
    }

    /// Takes the next reply. After [`NextStreamOutput::Nothing`] the next reply queues a poll again.
    pub(super) fn pop_output(&self) -> NextStreamOutput {
        let mut outbox = self.outbox.lock();
        if let Some(body) = outbox.messages.pop_front() {
            outbox.sending_bytes = body.wire_len();
            let left = outbox.bytes - outbox.sending_bytes;
            outbox.lazy_bytes -= body.lazy_len();
            outbox.set_bytes(left);
            return NextStreamOutput::Message(body);
        }
        outbox.poll_scheduled = false;
        outbox.sending_bytes = 0;
        match &outbox.finished {
            Some(result) => NextStreamOutput::Finish(result.clone()),
            None => NextStreamOutput::Nothing,
        }
    }

    /// Returns `true` once if the service is waiting for capacity and half of the reply queue is free.
    pub(super) fn take_capacity_notification(&self) -> bool {
        let mut outbox = self.outbox.lock();
        let returned = outbox.awaits_capacity && outbox.is_half_free();
        if returned {
            outbox.awaits_capacity = false;
        }
        returned
    }

    /// Counts a stream request as in progress until the returned permit is dropped.
    pub(super) fn acquire_request_permit(self: &Arc<Self>) -> RequestPermit {
        self.requests.fetch_add(1, Ordering::AcqRel);
        RequestPermit {
            state: Arc::clone(self),
        }
    }

    pub(super) fn can_accept_request(&self) -> bool {
        self.requests.load(Ordering::Acquire) < STREAM_REQUESTS_MAX
    }

    /// Whether so many replies are queued that the client is sending requests without reading. A service that sends
    /// unasked stays far below this.
    pub(super) fn has_too_many_replies(&self) -> bool {
        self.outbox.lock().messages.len() >= 4 * STREAM_QUEUED_MESSAGES_MAX
    }

    /// Closes the stream and drops its queued replies.
    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        let mut outbox = self.outbox.lock();
        outbox.lazy_bytes = 0;
        outbox.set_bytes(0);
        let messages = std::mem::take(&mut outbox.messages);
        drop(outbox);
        drop(messages);
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed) || self.completions.is_closed()
    }
}

/// Held while a stream's request is processed. Dropping it lets the transport deliver another request.
pub struct RequestPermit {
    state: Arc<StreamState>,
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        if self.state.requests.fetch_sub(1, Ordering::AcqRel) == STREAM_REQUESTS_MAX {
            self.state.schedule_poll();
        }
    }
}

/// Fails an unfinished stream with `Internal` when its last sink is dropped.
struct FailStreamOnDrop {
    state: Arc<StreamState>,
}

impl Drop for FailStreamOnDrop {
    fn drop(&mut self) {
        let status = Status::new(
            Code::Internal,
            "the server dropped the stream without a final status",
        );
        self.state
            .update_queue_and_wake(|outbox| outbox.finished = Some(Err(status)));
    }
}

/// Sends the replies of a streaming call, from any thread. Clones share the stream.
#[derive(Clone)]
pub struct StreamSink {
    inner: Arc<FailStreamOnDrop>,
}

impl StreamSink {
    pub(super) fn new(state: Arc<StreamState>) -> Self {
        Self {
            inner: Arc::new(FailStreamOnDrop { state }),
        }
    }

    /// A sink and the [`StreamReplyReceiver`] that receives its replies.
    #[must_use]
    pub fn channel() -> (Self, StreamReplyReceiver) {
        let output = StreamReplyReceiver::new(&MemoryMeter::new(usize::MAX));
        (Self::new(Arc::clone(&output.state)), output)
    }

    /// Queues one reply. Nothing happens if the stream is finished or closed.
    pub fn send(&self, body: ReplyBody) {
        self.inner.state.update_queue_and_wake(|outbox| {
            outbox.lazy_bytes += body.lazy_len();
            outbox.set_bytes(outbox.bytes + body.wire_len());
            // A slow reader must not keep shared arena blocks alive.
            let waits = outbox.bytes > SHARED_QUEUED_BYTES_MAX;
            let body = if waits {
                body.copy_out_of_arena()
            } else {
                body
            };
            outbox.messages.push_back(body);
            outbox.awaits_capacity |= outbox.capacity().is_exhausted();
        });
    }

    /// Ends the stream after the queued replies. Later calls to `send` and `finish` are ignored.
    pub fn finish(&self, result: Result<(), Status>) {
        self.inner
            .state
            .update_queue_and_wake(|outbox| outbox.finished = Some(result));
    }

    /// Returns the free space in the reply queue. After the queue has been full,
    /// [`RequestStream::on_send_capacity`](super::RequestStream::on_send_capacity) is called when half of it
    /// is free.
    #[must_use]
    pub fn capacity(&self) -> SendCapacity {
        let mut outbox = self.inner.state.outbox.lock();
        let capacity = outbox.capacity();
        outbox.awaits_capacity |= capacity.is_exhausted();
        capacity
    }

    /// Like [`StreamSink::capacity`], but requests the callback whenever the queue is more than half full.
    #[must_use]
    pub fn capacity_and_notify_when_half_free(&self) -> SendCapacity {
        let mut outbox = self.inner.state.outbox.lock();
        let capacity = outbox.capacity();
        outbox.awaits_capacity |= capacity.is_exhausted() || !outbox.is_half_free();
        capacity
    }

    /// Whether the call was canceled, has expired or has lost its connection. Once true, it stays true.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.inner.state.is_closed()
    }
}

/// Receives the replies of a streaming call that does not belong to a connection.
pub struct StreamReplyReceiver {
    pub(super) state: Arc<StreamState>,
    batch: VecDeque<Completion>,
}

impl StreamReplyReceiver {
    pub(super) fn new(meter: &Arc<MemoryMeter>) -> Self {
        Self {
            state: StreamState::new(0, Arc::default(), meter),
            batch: VecDeque::new(),
        }
    }

    /// Returns the next reply, `Some(Err(_))` at the end of the stream, or `None` if the queue is empty.
    pub fn try_recv(&self) -> Option<Result<bytes::Bytes, Result<(), Status>>> {
        match self.state.pop_output() {
            NextStreamOutput::Message(body) => Some(Ok(body.into_message())),
            NextStreamOutput::Finish(result) => Some(Err(result)),
            NextStreamOutput::Nothing => None,
        }
    }

    /// Whether anything may have happened since the last call: a reply, the end, a finished request. If not, wakes the task
    /// when it does.
    pub(super) fn poll_changed(&mut self, cx: &Context<'_>) -> bool {
        // The completions carry no data; any of them means that the stream has to be checked.
        self.batch.clear();
        self.state
            .completions
            .drain_or_register_waker(&mut self.batch, cx.waker())
    }

    /// Closes the stream as if the client had disconnected.
    pub fn close(&self) {
        self.state.close();
        self.state.completions.close();
    }
}
