//! The answer to a unary call, given from any thread.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::oneshot;

use super::completion::{Completion, Completions};
use super::{Body, Code, Status};

/// Where the answer to a call goes. The sink owns this alone: a call has no memory that it shares with its connection.
struct Destination {
    stream: u32,
    completions: Arc<Completions>,
    deadline: Option<Instant>,
    /// As of the moment when the call was given to the service, in the task of its connection.
    has_room: bool,
}

/// Takes the one answer to a unary call. A sink that is dropped unanswered answers Internal.
///
/// The reply goes to a task: that of the connection, or the one that waits in [`Caller::call`](super::Caller::call).
/// Answering costs a push into its queue and at most one wake-up per batch of answers; it never blocks
/// and never runs code of the transport.
pub struct ReplySink {
    /// `None` once the call is answered.
    destination: Option<Destination>,
}

impl ReplySink {
    /// `has_room`: answers that were given before do not fill what may wait for the client.
    pub(super) fn new(
        stream: u32,
        completions: Arc<Completions>,
        deadline: Option<Instant>,
        has_room: bool,
    ) -> Self {
        Self {
            destination: Some(Destination {
                stream,
                completions,
                deadline,
                has_room,
            }),
        }
    }

    /// Answers the call.
    pub fn send(mut self, result: Result<Body, Status>) {
        self.answer(result);
    }

    /// Answers the call with what `work` returns. `work` runs in the task of the caller, not here: this is how
    /// a read leaves the core thread once its read index is confirmed. It is skipped when the caller is gone.
    pub fn run(mut self, work: impl FnOnce() -> Result<Body, Status> + Send + 'static) {
        if let Some(caller) = self.destination.take() {
            caller.completions.push(Completion::Run {
                stream: caller.stream,
                work: Box::new(work),
            });
        }
    }

    /// Answers the call with what `work` returns. For calls of [`Service::unary`](super::Service::unary) itself, and
    /// for short work: it runs at once, in the task of the caller, unless the client has not taken what waits for
    /// it; then it waits as in [`ReplySink::run`].
    pub fn run_here(mut self, work: impl FnOnce() -> Result<Body, Status> + Send + 'static) {
        match &self.destination {
            Some(caller) if caller.has_room => {
                let result = work();
                let made = result.as_ref().map_or(0, Body::written_bytes);
                caller.completions.made(made);
                self.answer(result);
            }
            _ => self.run(work),
        }
    }

    /// Ends when nobody waits for the answer any more: the caller cancelled, the deadline was answered, or the
    /// connection is gone. For work that waits and is not wanted then; asking costs a message to its task.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + 'static {
        let (kept, gone) = oneshot::channel::<()>();
        self.observe(move |_| drop(kept));
        // Nothing is ever sent.
        async move { _ = gone.await }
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

    /// When the caller gives up. `None`: never. The transport itself answers DeadlineExceeded then.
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
            "the server dropped the call without an answer",
        )));
    }
}

impl std::fmt::Debug for ReplySink {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("ReplySink").finish_non_exhaustive()
    }
}
