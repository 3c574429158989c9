//! Applies the [`ClientBudget`] to an HTTP/1 connection.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::time::{Sleep, sleep, timeout};

use crate::budget::IdleChecks;
use crate::budget::SMALL_REQUEST_BYTES_MAX;
use crate::{ClientBudget, ClientKey, RemoteClient, StreamingResponseFuture, TransportSettings};

/// Delays `response`, which reads a request body of `length` bytes, until there is memory for that body.
pub(super) fn wait_for_request_memory(
    mut response: StreamingResponseFuture,
    length: u64,
    peer: &RemoteClient,
    settings: &TransportSettings,
) -> StreamingResponseFuture {
    // The length is only what the client says.
    let bytes = length.min(settings.max_request_bytes as u64) as usize;
    if bytes <= SMALL_REQUEST_BYTES_MAX {
        return response;
    }
    let (budget, client) = (Arc::clone(&settings.budget), ClientKey::new(None, peer));
    Box::pin(async move {
        let memory = budget.requests.reserve(client, bytes).await;
        if let Ok(response) = timeout(budget.limits.stall_timeout, &mut response).await {
            return response;
        }
        // A slow upload or a wait for a lock must not block other requests.
        drop(memory);
        response.await
    })
}

/// Fails a connection whose client has stopped reading while other clients need the memory.
pub(super) struct WriteStallGuard {
    budget: Arc<ClientBudget>,
    peer: Arc<RemoteClient>,
    timer: Option<Pin<Box<Sleep>>>,
    idle: IdleChecks,
}

impl WriteStallGuard {
    pub(super) fn new(budget: Arc<ClientBudget>, peer: Arc<RemoteClient>) -> Self {
        Self {
            budget,
            peer,
            timer: None,
            idle: IdleChecks::default(),
        }
    }

    /// Passes on the result of a write, unless writes have been blocked for too long.
    pub(super) fn check(
        &mut self,
        cx: &mut Context<'_>,
        write: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if write.is_ready() {
            (self.timer, self.idle) = (None, IdleChecks::default());
            return write;
        }
        loop {
            let start = || Box::pin(sleep(self.budget.stall_check_interval()));
            ready!(self.timer.get_or_insert_with(start).as_mut().poll(cx));
            self.timer = None;
            if self.budget.ends_unread_reply(self.idle.count()) {
                self.budget.record_stalled_calls(&self.peer, 1);
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
    }
}
