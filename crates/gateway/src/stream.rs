//! Streaming calls: requests from the body, one line per reply.
//!
//! A call advances only while the transport asks for its next line. A client that stops reading therefore stops its own
//! requests too, and the service sees the same back pressure as over gRPC.

use std::future::ready;
use std::pin::Pin;
use std::task::{self, Context, Poll};

use bytes::Bytes;
use kvorum_transport::{
    BodyChunkSource, Code, OutgoingHttpBody, Status, StreamEvent, StreamingCall,
    StreamingHttpResponse,
};

use crate::requests::JsonRequestReader;
use crate::responses;
use crate::schema::Route;

const EMPTY_WATCH: &str =
    r#"no watch request in the body; expected {"create_request":{"key":"BASE64"}}"#;

/// Responds once the call has its first reply, so that an early error gets its own HTTP status. `requests` is `None`
/// if the call has its only request already.
pub(crate) async fn streaming_response(
    route: &'static Route,
    call: StreamingCall,
    requests: Option<JsonRequestReader>,
) -> StreamingHttpResponse {
    let mut stream = Box::new(JsonStreamingCall {
        route,
        call,
        requests,
        accepts_requests: true,
        needs_request: route.is_watch(),
    });
    match stream.next_line().await {
        Err(status) => responses::stream_error(&status).into(),
        first => {
            let lines = JsonLinesBody(Some(Box::pin(ready((first, stream)))));
            responses::success(OutgoingHttpBody::Chunked(Box::new(lines)))
        }
    }
}

/// One JSON line of a streamed response. `None` is the regular end of a stream.
type LineResult = Result<Option<Bytes>, Status>;

struct JsonStreamingCall {
    route: &'static Route,
    call: StreamingCall,
    /// Reads the client's requests; `None` after the last one.
    requests: Option<JsonRequestReader>,
    accepts_requests: bool,
    /// This is a watch before its first request. The service would ignore an empty one and stay silent forever.
    needs_request: bool,
}

impl JsonStreamingCall {
    async fn next_line(&mut self) -> LineResult {
        loop {
            let event = match &mut self.requests {
                Some(requests) if self.accepts_requests => tokio::select! {
                    biased;
                    event = self.call.next() => event,
                    request = requests.next_request() => {
                        self.forward_request(request?)?;
                        // Yield to other tasks, because one body chunk may hold thousands of requests.
                        tokio::task::coop::consume_budget().await;
                        continue;
                    }
                },
                _ => self.call.next().await,
            };
            match event {
                StreamEvent::Reply(reply) => {
                    return responses::encode_stream_reply_as_json_line(
                        self.route.response,
                        &reply,
                    )
                    .map(Some);
                }
                StreamEvent::Ready => self.accepts_requests = true,
                StreamEvent::End(result) => return result.map(|()| None),
            }
        }
    }

    fn forward_request(&mut self, request: Option<Bytes>) -> Result<(), Status> {
        if std::mem::take(&mut self.needs_request) && request.as_ref().is_none_or(Bytes::is_empty) {
            return Err(Status::new(Code::InvalidArgument, EMPTY_WATCH));
        }
        if let Some(request) = request {
            self.accepts_requests = self.call.send(request);
        } else {
            self.requests = None;
            self.call.close_send();
        }
        Ok(())
    }
}

type NextLineFuture = Pin<Box<dyn Future<Output = (LineResult, Box<JsonStreamingCall>)> + Send>>;

/// The body of a stream. Each line is exactly one HTTP chunk, because clients such as etcd3gw parse chunks, not lines.
struct JsonLinesBody(Option<NextLineFuture>);

impl BodyChunkSource for JsonLinesBody {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let Some(next) = &mut self.0 else {
            return Poll::Ready(None);
        };
        let (line, mut stream) = task::ready!(next.as_mut().poll(cx));
        self.0 = match line {
            Ok(Some(_)) => Some(Box::pin(async move { (stream.next_line().await, stream) })),
            Ok(None) | Err(_) => None,
        };
        Poll::Ready(line.unwrap_or_else(|status| Some(responses::error_line(&status))))
    }
}
