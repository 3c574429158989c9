//! Applies the [`ClientBudget`] to an HTTP/1 connection.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::time::{Sleep, sleep, timeout};

use crate::budget::IdleChecks;
use crate::budget::SMALL_REQUEST_BYTES_MAX;
use crate::{ClientBudget, ClientKey, RemoteClient, StreamingResponseFuture, TransportSettings};

/// As much as the initial window of an HTTP/2 stream lets a client send unasked.
const UNRESERVED_BODY_BYTES_MAX: usize = 64 << 10;

/// Delays `response`, which reads a request body of `length` bytes, until there is memory for that body. As in HTTP/2,
/// the request needs a turn only once its body has arrived.
pub(super) fn wait_for_request_memory(
    mut response: StreamingResponseFuture,
    length: u64,
    is_in_body: impl Fn() -> bool + Send + Sync + 'static,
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
        let reserved = budget.uploads.reserve(client.clone(), bytes);
        let upload = if bytes > UNRESERVED_BODY_BYTES_MAX {
            Some(reserved.await)
        } else {
            None
        };
        // hyper reads in this task too, so the handler has not seen the end of the body yet.
        let mut receive = poll_fn(|cx| match is_in_body() {
            true => response.as_mut().poll(cx).map(Some),
            false => Poll::Ready(None),
        });
        let (early, upload) = match timeout(budget.limits().stall_timeout, &mut receive).await {
            Ok(early) => (early, upload),
            Err(_) => {
                // The body may never come.
                drop(upload);
                (receive.await, None)
            }
        };
        if let Some(response) = early {
            return response;
        }
        let turn = budget.requests.reserve(client, bytes).await;
        drop(upload);
        let mut idle = IdleChecks::default();
        loop {
            match timeout(budget.stall_check_interval(), &mut response).await {
                Ok(response) => return response,
                Err(_) if budget.ends_turn(idle.count()) => break,
                Err(_) => {}
            }
        }
        drop(turn);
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
                self.budget.record_stalled_calls(&self.peer.address, 1);
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
    }
}
