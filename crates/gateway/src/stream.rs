//! Streaming calls: requests from the body, one line per reply.
//!
//! A call advances only while the transport asks for its next line. A client that stops reading therefore stops its own
//! requests too, and the service sees the same back pressure as over gRPC.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_transport::{
    Code, HTTP_RESPONSE_BUFFER_BYTES, OutgoingHttpBody, ReplyBody, ReplyMemory, Status,
    StreamEvent, StreamingCall, StreamingHttpResponse,
};

use crate::requests::JsonRequestReader;
use crate::responses;
use crate::schema::Route;

const EMPTY_WATCH: &str =
    r#"no watch request in the body; expected {"create_request":{"key":"BASE64"}}"#;

/// Larger replies always reserve memory before they are converted.
const SMALL_REPLY_BYTES_MAX: usize = 64 << 10;

/// Larger replies are converted while they are sent, in several HTTP chunks. An event with the largest default value
/// and its predecessor stays below.
const ONE_CHUNK_REPLY_BYTES_MAX: usize = 4 << 20;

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
        rest_of_line: None,
    });
    match stream.next_line().await {
        Err(status) => responses::stream_error(&status).into(),
        first => responses::success(json_lines_body(first, stream)),
    }
}

/// One JSON line of a streamed response, or a part of a long one. `None` is the regular end of a stream.
type LineResult = Result<Option<Bytes>, Status>;

struct JsonStreamingCall {
    route: &'static Route,
    call: StreamingCall,
    /// Reads the client's requests; `None` after the last one.
    requests: Option<JsonRequestReader>,
    accepts_requests: bool,
    /// This is a watch before its first request. The service would ignore an empty one and stay silent forever.
    needs_request: bool,
    /// The remaining chunks of a large reply.
    rest_of_line: Option<Box<dyn Iterator<Item = Bytes> + Send>>,
}

impl JsonStreamingCall {
    async fn next_line(&mut self) -> LineResult {
        loop {
            if let Some(rest) = &mut self.rest_of_line {
                tokio::task::coop::consume_budget().await;
                match rest.next() {
                    Some(chunk) if chunk.is_empty() => {}
                    Some(chunk) => return Ok(Some(chunk)),
                    None => self.rest_of_line = None,
                }
                continue;
            }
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
                    if let Some(line) = self.begin_line(reply).await? {
                        return Ok(Some(line));
                    }
                }
                StreamEvent::Ready => self.accepts_requests = true,
                StreamEvent::End(result) => return result.map(|()| None),
            }
        }
    }

    /// Returns the whole line, or leaves it in `rest_of_line`.
    async fn begin_line(&mut self, reply: ReplyBody) -> LineResult {
        let (message, length) = (self.route.response, reply.wire_len());
        let is_small = length <= SMALL_REPLY_BYTES_MAX;
        let is_whole = is_small || (self.route.is_watch() && length <= ONE_CHUNK_REPLY_BYTES_MAX);
        let memory: ReplyMemory = match reply.reservation() {
            Some(memory) => Arc::clone(memory).into(),
            None if is_small => self.call.memory_to_convert(length).await,
            // It is held twice while it is converted, and base64 adds a third.
            None if is_whole => Arc::new(self.call.reserve(3 * length).await).into(),
            None => Arc::new(self.call.reserve(HTTP_RESPONSE_BUFFER_BYTES).await).into(),
        };
        let hold = move |chunk| memory.attach_to(chunk);
        if is_whole {
            let line = responses::encode_stream_reply_as_json_line(message, &reply.into_message())?;
            return Ok(Some(hold(line)));
        }
        self.rest_of_line = Some(Box::new(
            responses::json_line_in_chunks(message, reply).map(hold),
        ));
        Ok(None)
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

/// The body of a stream. Each line but the longest is exactly one HTTP chunk, because clients such as etcd3gw parse chunks, not lines.
fn json_lines_body(first: LineResult, stream: Box<JsonStreamingCall>) -> OutgoingHttpBody {
    OutgoingHttpBody::unfold(Some((Some(first), stream)), |state| async move {
        let (first, mut stream) = state?;
        let line = match first {
            Some(line) => line,
            None => stream.next_line().await,
        };
        match line {
            Ok(line) => Some((line?, Some((None, stream)))),
            Err(status) => Some((responses::error_line(&status), None)),
        }
    })
}
