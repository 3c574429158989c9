//! Runs a streaming call as a task.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_client::RelayedCall;
use kvorum_transport::{Body, Credit, RequestStream, Status, StreamSink, Turn};
use tokio::sync::{Notify, mpsc};
use tokio::task::AbortHandle;

use crate::upstream::status;

/// Bounded in practice by the transport's request permits.
pub(crate) type Requests = mpsc::UnboundedReceiver<(Bytes, Credit)>;

pub(crate) struct Replies {
    sink: StreamSink,
    space: Arc<Notify>,
}

impl Replies {
    /// Queues a reply once the stream has space for it.
    pub(crate) async fn send(&self, body: Body) {
        loop {
            let space = self.space.notified();
            if !self.sink.room().is_empty() {
                return self.sink.send(body);
            }
            space.await;
        }
    }
}

struct Running {
    requests: Option<mpsc::UnboundedSender<(Bytes, Credit)>>,
    space: Arc<Notify>,
    task: AbortHandle,
}

impl RequestStream for Running {
    fn message(&mut self, _: &mut Turn, message: Bytes, credit: Credit) {
        if let Some(requests) = &self.requests {
            let _ = requests.send((message, credit));
        }
    }

    fn finished(&mut self, _: &mut Turn) {
        self.requests = None;
    }

    fn room(&mut self) {
        self.space.notify_waiters();
    }

    fn closed(&mut self) {
        self.task.abort();
    }
}

pub(crate) fn spawn<F>(
    sink: StreamSink,
    serve: impl FnOnce(Requests, Replies) -> F,
) -> Box<dyn RequestStream>
where
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    let (sender, requests) = mpsc::unbounded_channel();
    let space = Arc::new(Notify::new());
    let served = serve(
        requests,
        Replies {
            sink: sink.clone(),
            space: Arc::clone(&space),
        },
    );
    let task = tokio::spawn(async move { sink.finish(served.await) }).abort_handle();
    Box::new(Running {
        requests: Some(sender),
        space,
        task,
    })
}

/// Each response releases the permit of one request.
pub(crate) async fn relay(
    mut call: RelayedCall,
    mut requests: Requests,
    replies: Replies,
) -> Result<(), Status> {
    let (mut is_open, mut credits) = (true, Vec::new());
    loop {
        tokio::select! {
            request = requests.recv(), if is_open => if let Some((message, credit)) = request {
                credits.push(credit);
                call.send(&message, false).map_err(status)?;
            } else {
                is_open = false;
                call.finish();
            },
            response = call.receive() => {
                let Some(message) = response.map_err(status)? else { return Ok(()) };
                credits.pop();
                replies.send(Body::from_encoded(message)).await;
            }
        }
    }
}
