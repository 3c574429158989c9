//! Runs a streaming call as a task.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_client::RelayedCall;
use kvorum_transport::{ReplyBody, RequestPermit, RequestStream, Status, StreamSink, Turn};
use tokio::sync::{Notify, mpsc};
use tokio::task::AbortHandle;

use crate::filter::NamespaceAndLogFilter;
use crate::upstream::to_server_status;

/// Receives the requests of a client's stream. The channel is bounded in practice by the transport's request
/// permits.
pub(crate) type RequestReceiver = mpsc::UnboundedReceiver<FilteredRequest>;
type FilteredRequest = (Result<Bytes, Status>, RequestPermit);

pub(crate) struct ReplySender {
    path: &'static str,
    filter: NamespaceAndLogFilter,
    sink: StreamSink,
    space: Arc<Notify>,
}

impl ReplySender {
    /// Queues a reply once the stream has space for it.
    pub(crate) async fn send(&self, message: Bytes) {
        let body = match self
            .filter
            .log_response_and_strip_namespace(self.path, Ok(message))
        {
            Ok(message) => ReplyBody::from_encoded(message),
            Err(status) => return self.sink.clone().finish(Err(status)),
        };
        loop {
            let space = self.space.notified();
            if !self.sink.capacity().is_exhausted() {
                return self.sink.send(body);
            }
            space.await;
        }
    }
}

struct StreamTaskHandle {
    path: &'static str,
    filter: NamespaceAndLogFilter,
    requests: Option<mpsc::UnboundedSender<FilteredRequest>>,
    space: Arc<Notify>,
    task: AbortHandle,
}

impl RequestStream for StreamTaskHandle {
    fn on_message(&mut self, _: &mut Turn, message: Bytes, credit: RequestPermit) {
        if let Some(requests) = &self.requests {
            let _ = requests.send((
                self.filter
                    .log_request_and_add_namespace(self.path, message),
                credit,
            ));
        }
    }

    fn on_half_close(&mut self, _: &mut Turn) {
        self.requests = None;
    }

    fn on_send_capacity(&mut self) {
        self.space.notify_waiters();
    }

    fn on_close(&mut self) {
        self.task.abort();
    }
}

pub(crate) fn spawn_stream_task<F>(
    path: &'static str,
    filter: &NamespaceAndLogFilter,
    sink: StreamSink,
    serve: impl FnOnce(RequestReceiver, ReplySender) -> F,
) -> Box<dyn RequestStream>
where
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    let (sender, requests) = mpsc::unbounded_channel();
    let space = Arc::new(Notify::new());
    let served = serve(
        requests,
        ReplySender {
            path,
            filter: filter.clone(),
            sink: sink.clone(),
            space: Arc::clone(&space),
        },
    );
    let task = tokio::spawn(async move { sink.finish(served.await) }).abort_handle();
    Box::new(StreamTaskHandle {
        path,
        filter: filter.clone(),
        requests: Some(sender),
        space,
        task,
    })
}

/// Relays a streaming call between a client and a member. Each response releases the permit of one request.
pub(crate) async fn relay_stream(
    mut call: RelayedCall,
    mut requests: RequestReceiver,
    replies: ReplySender,
) -> Result<(), Status> {
    let (mut is_open, mut credits) = (true, Vec::new());
    loop {
        tokio::select! {
            request = requests.recv(), if is_open => if let Some((message, credit)) = request {
                credits.push(credit);
                call.send(&message?, false).map_err(to_server_status)?;
            } else {
                is_open = false;
                call.finish();
            },
            response = call.receive() => {
                let Some(message) = response.map_err(to_server_status)? else { return Ok(()) };
                credits.pop();
                replies.send(message).await;
            }
        }
    }
}
