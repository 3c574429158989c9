//! Replies to unary calls, from any thread.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use tokio::sync::oneshot;

use super::completion::{Completion, CompletionQueue};
use super::{Code, HeavyRead, ReadOutcome, ReplyBody, Status, Turn};

/// Where a unary reply goes. Owned by the `ReplySink`, so a call needs no allocation shared with its
/// connection.
struct ReplyDestination {
    stream: u32,
    completions: Arc<CompletionQueue>,
    deadline: Option<Instant>,
    /// The connection was within its limit of unsent replies when it dispatched the call, and the call has no
    /// observer, which an inline reply would overtake.
    allows_inline: AtomicBool,
}

/// Sends the reply to a unary call. Dropping it unused fails the call with `Internal`.
///
/// The reply is queued for the connection's task, or the task waiting in
/// [`InProcessCaller::call`](super::InProcessCaller::call). Sending never blocks and causes at most one wake-up per batch.
pub struct ReplySink {
    /// Where to send the reply; `None` once it has been sent.
    destination: Option<ReplyDestination>,
}

impl ReplySink {
    pub(super) fn new(
        stream: u32,
        completions: Arc<CompletionQueue>,
        deadline: Option<Instant>,
        allows_inline: bool,
    ) -> Self {
        Self {
            destination: Some(ReplyDestination {
                stream,
                completions,
                deadline,
                allows_inline: allows_inline.into(),
            }),
        }
    }

    /// Sends the unary call's reply or error.
    pub fn send(mut self, result: Result<ReplyBody, Status>) {
        self.queue_reply(result);
    }

    /// Runs `work` in the caller's task and replies with its result. This moves a read off the core thread
    /// once its read index is confirmed. `work` is skipped if the call was canceled.
    pub fn compute_and_send_in_caller_task(
        self,
        work: impl FnOnce() -> Result<ReplyBody, Status> + Send + 'static,
    ) {
        self.start_read_in_caller_task(move || ReadOutcome::Done(work()));
    }

    /// Runs `work` as a [`HeavyRead`] and replies with its result. Never blocks or refuses.
    pub fn compute_and_send_in_pool(
        self,
        memory_bytes: usize,
        work: impl FnOnce() -> Result<ReplyBody, Status> + Send + 'static,
    ) {
        let read = HeavyRead {
            user: None,
            memory_bytes,
            work: Box::new(work),
        };
        self.start_read_in_caller_task(move || ReadOutcome::Heavy(read));
    }

    /// Like [`ReplySink::compute_and_send_in_caller_task`], but `work` may pass the read on to the pool.
    pub fn start_read_in_caller_task(
        mut self,
        work: impl FnOnce() -> ReadOutcome + Send + 'static,
    ) {
        if let Some(caller) = self.destination.take() {
            caller.completions.push(Completion::Run {
                stream: caller.stream,
                work: Box::new(work),
            });
        }
    }

    /// Whether a short read may run in `turn` and reply with [`ReplySink::send_inline`]. It may not while the client
    /// has too many unread replies, nor after the turn that read the request.
    #[must_use]
    pub fn can_send_inline(&self, turn: &Turn) -> bool {
        self.destination.as_ref().is_some_and(|caller| {
            caller.allows_inline.load(Ordering::Relaxed)
                && turn.inline_replies.accepts_replies_for(&caller.completions)
        })
    }

    /// Like [`ReplySink::send`], but cheaper if [`ReplySink::can_send_inline`] holds.
    pub fn send_inline(mut self, turn: &mut Turn, result: Result<ReplyBody, Status>) {
        if self.can_send_inline(turn)
            && let Some(caller) = self.destination.take()
        {
            return turn.inline_replies.push(caller.stream, result);
        }
        self.send(result);
    }

    /// Tells the caller's task that the write's log entry has at least this index, so that it can find the stages of
    /// a slow call.
    pub fn note_log_index(&self, index: u64) {
        if let Some(caller) = &self.destination {
            let stream = caller.stream;
            caller
                .completions
                .push(Completion::LogIndex { stream, index });
        }
    }

    /// Resolves when the call is canceled, its deadline expires or its connection closes. Costs one message
    /// to the caller's task.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + 'static {
        let (sender, receiver) = oneshot::channel::<()>();
        self.observe_result(move |_| drop(sender));
        // The sender is dropped when the call ends, which completes this future.
        async move { _ = receiver.await }
    }

    /// Calls `observer` with the result that the caller gets, which may be an expired deadline. If the call is canceled or
    /// already over, `observer` is dropped instead.
    pub fn observe_result(
        &self,
        observer: impl FnOnce(&Result<ReplyBody, Status>) + Send + 'static,
    ) {
        if let Some(caller) = &self.destination {
            caller.allows_inline.store(false, Ordering::Relaxed);
            caller.completions.push(Completion::Observe {
                stream: caller.stream,
                observer: Box::new(observer),
            });
        }
    }

    /// The caller's IP address; `None` on a unix socket.
    #[must_use]
    pub fn client_ip(&self) -> Option<IpAddr> {
        self.destination.as_ref()?.completions.client_ip
    }

    /// The call's deadline, if any. The transport enforces it.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.destination.as_ref()?.deadline
    }

    fn queue_reply(&mut self, result: Result<ReplyBody, Status>) {
        if let Some(caller) = self.destination.take() {
            caller.completions.push(Completion::Reply {
                stream: caller.stream,
                result,
            });
        }
    }
}

impl Drop for ReplySink {
    fn drop(&mut self) {
        if self.destination.is_some() {
            let text = "the server dropped the call without a reply";
            self.queue_reply(Err(Status::new(Code::Internal, text)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Replies to a call of `connection`. Returns how many completions reached the turn and the connection's queue.
    fn reply_inline(
        turn: &mut Turn,
        connection: &Arc<CompletionQueue>,
        prepare: impl FnOnce(&ReplySink),
    ) -> (usize, usize) {
        let sink = ReplySink::new(1, Arc::clone(connection), None, true);
        prepare(&sink);
        sink.send_inline(turn, Err(Status::deadline_exceeded()));
        let mut queued = VecDeque::new();
        connection.drain_and_clear_waker(&mut queued);
        (turn.inline_replies.finish().len(), queued.len())
    }

    #[test]
    fn inline_reply_is_queued_outside_its_request_turn() {
        let (own, other, mut turn) = (Arc::default(), Arc::default(), Turn::default());
        turn.inline_replies.start(&own);
        assert_eq!(reply_inline(&mut turn, &own, |_| {}), (1, 0));
        assert_eq!(reply_inline(&mut turn, &own, |_| {}), (0, 1), "later turn");
        turn.inline_replies.start(&other);
        assert_eq!(
            reply_inline(&mut turn, &own, |_| {}),
            (0, 1),
            "other client"
        );
    }

    #[test]
    fn inline_reply_does_not_overtake_an_observer() {
        let (connection, mut turn) = (Arc::default(), Turn::default());
        turn.inline_replies.start(&connection);
        let observe = |sink: &ReplySink| sink.observe_result(|_| {});
        assert_eq!(reply_inline(&mut turn, &connection, observe), (0, 2));
    }
}
