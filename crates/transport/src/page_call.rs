//! Serves HTTP/2 requests that are not gRPC: pages and the JSON gateway.
//!
//! Each request has a task that runs the handler and reports to the connection with [`PageEvent`]s. Both directions are
//! flow-controlled: the client's window reopens as the handler reads the request body, and the next chunk of the
//! response is produced only after the previous one was sent.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::SystemTime;

use bytes::Bytes;
use httpdate::fmt_http_date;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::AbortHandle;

use super::completion::{Completion, Completions, PageEvent};
use super::metadata::is_value;
use super::{AnswerBody, BodyPieces, HttpAnswer, HttpBody, HttpHandler, HttpRequest, HttpResponse};

/// Requests of one connection that may wait for the start of their response. Further requests are refused in a way
/// that clients retry.
const PAGES_MAX: usize = 1000;

/// Starts the requests of one connection.
pub(super) struct Pages {
    handler: Arc<dyn HttpHandler>,
    permits: Arc<Semaphore>,
}

impl Pages {
    pub(super) fn new(handler: Arc<dyn HttpHandler>) -> Self {
        Self {
            handler,
            permits: Arc::new(Semaphore::new(PAGES_MAX)),
        }
    }

    /// Starts the task that answers a request, or returns `None` at [`PAGES_MAX`]. `ended`: the request has no body.
    pub(super) fn start(
        &self,
        stream: u32,
        request: HttpRequest,
        ended: bool,
        completions: &Arc<Completions>,
    ) -> Option<PageCall> {
        let permit = Arc::clone(&self.permits).try_acquire_owned().ok()?;
        let shared = Arc::new(Shared {
            stream,
            completions: Arc::clone(completions),
            inbox: Mutex::new(Inbox {
                ended,
                ..Inbox::default()
            }),
        });
        let is_head = request.method == "HEAD";
        let body = HttpBody::from_pieces(RequestBody(Arc::clone(&shared)));
        let exchange = self.handler.exchange(request, body);
        let responder = Arc::clone(&shared);
        let task = tokio::spawn(async move {
            let answer = exchange.await;
            drop(permit);
            responder.respond(answer, is_head).await;
        });
        Some(PageCall {
            shared,
            task: task.abort_handle(),
            unsent_chunk: None,
        })
    }
}

/// The connection's side of a request. Dropping it cancels the task.
pub(super) struct PageCall {
    shared: Arc<Shared>,
    task: AbortHandle,
    /// Held while a chunk of the response waits for flow control.
    pub(super) unsent_chunk: Option<oneshot::Sender<Infallible>>,
}

impl PageCall {
    /// Passes request data to the handler. Returns `false` if the handler no longer reads it.
    pub(super) fn receive(&self, data: &[u8], ended: bool) -> bool {
        let mut inbox = self.shared.inbox();
        if inbox.ended {
            return false;
        }
        inbox.data.extend_from_slice(data);
        inbox.ended = ended;
        if let Some(waker) = inbox.waker.take() {
            waker.wake();
        }
        true
    }
}

impl Drop for PageCall {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Shared {
    stream: u32,
    completions: Arc<Completions>,
    inbox: Mutex<Inbox>,
}

#[derive(Default)]
struct Inbox {
    /// Unread request data, bounded by the stream's window.
    data: Vec<u8>,
    /// The client has sent everything, or the handler has dropped the body.
    ended: bool,
    waker: Option<Waker>,
}

impl Shared {
    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        // Nothing that can panic runs under this lock.
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn report(&self, event: PageEvent) {
        let stream = self.stream;
        self.completions.push(Completion::Page { stream, event });
    }

    async fn respond(&self, response: HttpAnswer, is_head: bool) {
        let HttpAnswer {
            status,
            mut headers,
            body,
        } = response;
        headers.retain(|(_, value)| is_value(value.as_bytes()));
        headers.push(("date", fmt_http_date(SystemTime::now())));
        let body = match body {
            AnswerBody::Whole(body) => {
                headers.push(("content-length", body.len().to_string()));
                if is_head { Bytes::new() } else { body }
            }
            AnswerBody::Pieces(chunks) if !is_head => {
                self.report(PageEvent::Head { status, headers });
                return self.send_chunks(chunks).await;
            }
            AnswerBody::Pieces(_) | AnswerBody::WebSocket(_) => Bytes::new(),
        };
        self.report(PageEvent::Whole(HttpResponse {
            status,
            headers,
            body,
        }));
    }

    async fn send_chunks(&self, mut chunks: Box<dyn BodyPieces>) {
        while let Some(data) = poll_fn(|cx| chunks.poll_piece(cx)).await {
            let (unsent, sent) = oneshot::channel();
            self.report(PageEvent::Chunk { data, unsent });
            // The sender is only ever dropped.
            let _ = sent.await;
        }
        self.report(PageEvent::End);
    }
}

/// The handler's side of the [`Inbox`].
struct RequestBody(Arc<Shared>);

impl BodyPieces for RequestBody {
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut inbox = self.0.inbox();
        if !inbox.data.is_empty() {
            self.0.report(PageEvent::Consumed(inbox.data.len()));
            return Poll::Ready(Some(std::mem::take(&mut inbox.data).into()));
        }
        if inbox.ended {
            return Poll::Ready(None);
        }
        inbox.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        let mut inbox = self.0.inbox();
        inbox.ended = true;
        // Unread data would otherwise shrink the connection's window for good.
        let unread = std::mem::take(&mut inbox.data);
        if !unread.is_empty() {
            self.0.report(PageEvent::Consumed(unread.len()));
        }
    }
}
