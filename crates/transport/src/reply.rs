//! Replies to unary calls, from any thread.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::oneshot;

use super::completion::{Completion, Completions};
use super::{Body, Code, Status};

/// Owned by the sink, so a call needs no allocation shared with its connection.
struct Destination {
    stream: u32,
    completions: Arc<Completions>,
    deadline: Option<Instant>,
    /// Whether the connection was within its limit of unsent replies when it dispatched the call.
    has_room: bool,
}

/// Sends the reply to a unary call. Dropping it unused fails the call with `Internal`.
///
/// The reply is queued for the connection's task, or the task waiting in
/// [`Caller::call`](super::Caller::call). Sending never blocks and causes at most one wake-up per batch.
pub struct ReplySink {
    /// `None` once the call is answered.
    destination: Option<Destination>,
}

impl ReplySink {
    pub(super) fn new(
        stream: u32,
        completions: Arc<Completions>,
        deadline: Option<Instant>,
        has_capacity: bool,
    ) -> Self {
        Self {
            destination: Some(Destination {
                stream,
                completions,
                deadline,
                has_room: has_capacity,
            }),
        }
    }

    /// Sends the reply.
    pub fn send(mut self, result: Result<Body, Status>) {
        self.answer(result);
    }

    /// Runs `work` in the caller's task and replies with its result. This moves a read off the core thread
    /// once its read index is confirmed. `work` is skipped if the call was canceled.
    pub fn run(mut self, work: impl FnOnce() -> Result<Body, Status> + Send + 'static) {
        if let Some(caller) = self.destination.take() {
            caller.completions.push(Completion::Run {
                stream: caller.stream,
                work: Box::new(work),
            });
        }
    }

    /// Runs `work` now and replies with its result, or falls back to [`ReplySink::run`] if the client has too
    /// many unread replies. Use only for short work, directly in [`Service::unary`](super::Service::unary).
    pub fn run_here(mut self, work: impl FnOnce() -> Result<Body, Status> + Send + 'static) {
        match &self.destination {
            Some(caller) if caller.has_room => {
                let result = work();
                let reply_bytes = result.as_ref().map_or(0, Body::written_bytes);
                caller.completions.made(reply_bytes);
                self.answer(result);
            }
            _ => self.run(work),
        }
    }

    /// Resolves when the call is canceled, its deadline expires or its connection closes. Costs one message
    /// to the caller's task.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + 'static {
        let (sender, receiver) = oneshot::channel::<()>();
        self.observe(move |_| drop(sender));
        // Nothing is ever sent.
        async move { _ = receiver.await }
    }

    /// Calls `observer` with the result that the caller gets, which may be an expired deadline. If the call is canceled or
    /// already over, `observer` is dropped instead.
    pub fn observe(&self, observer: impl FnOnce(&Result<Body, Status>) + Send + 'static) {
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

    fn answer(&mut self, result: Result<Body, Status>) {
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
        self.answer(Err(Status::new(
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
