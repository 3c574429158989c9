//! Replies to unary calls, from any thread.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::oneshot;

use super::completion::{Completion, CompletionQueue};
use super::{Code, ReplyBody, Status};

/// Where a unary reply goes. Owned by the `ReplySink`, so a call needs no allocation shared with its
/// connection.
struct ReplyDestination {
    stream: u32,
    completions: Arc<CompletionQueue>,
    deadline: Option<Instant>,
    /// Whether the connection was within its limit of unsent replies when it dispatched the call.
    has_capacity: bool,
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
        has_capacity: bool,
    ) -> Self {
        Self {
            destination: Some(ReplyDestination {
                stream,
                completions,
                deadline,
                has_capacity,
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
        mut self,
        work: impl FnOnce() -> Result<ReplyBody, Status> + Send + 'static,
    ) {
        if let Some(caller) = self.destination.take() {
            caller.completions.push(Completion::Run {
                stream: caller.stream,
                work: Box::new(work),
            });
        }
    }

    /// Whether the client has few enough unread replies for [`ReplySink::send_inline`].
    #[must_use]
    pub fn can_send_inline(&self) -> bool {
        self.destination.as_ref().is_some_and(|it| it.has_capacity)
    }

    /// Sends the result of a short read from within [`Service::handle_unary`](super::Service::handle_unary), and
    /// counts it towards the client's unread replies.
    pub fn send_inline(mut self, result: Result<ReplyBody, Status>) {
        if let (Some(caller), Ok(body)) = (&self.destination, &result) {
            caller.completions.add_inline_reply_bytes(body.wire_len());
        }
        self.queue_reply(result);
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
            caller.completions.push(Completion::Observe {
                stream: caller.stream,
                observer: Box::new(observer),
            });
        }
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
        self.queue_reply(Err(Status::new(
            Code::Internal,
            "the server dropped the call without a reply",
        )));
    }
}

impl std::fmt::Debug for ReplySink {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("ReplySink").finish_non_exhaustive()
    }
}
