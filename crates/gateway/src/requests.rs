//! Reads JSON requests from an HTTP body, within the limits of the gateway.

use std::time::Duration;

use bytes::Bytes;
use kvorum_transport::{Code, GRPC_OVERHEAD_BYTES, HttpBody, Status};
use tokio::time::{Instant, timeout, timeout_at};

use crate::json::{self, JsonObjectSplitter};
use crate::schema::Message;

/// How much larger than the largest gRPC message its JSON form may be. Base64 adds a third, and some encoders
/// write `+` as the six characters of a Unicode escape.
const JSON_SIZE_FACTOR: usize = 8;

/// Maximum number of requests in the body of one streaming call.
const BODY_VALUES_MAX: usize = 100_000;

/// Time limit for receiving a body, or one request of a stream.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
pub(crate) struct JsonRequestLimits {
    message_bytes_max: usize,
    pub(crate) json_bytes_max: usize,
    values_max: usize,
    timeout: Duration,
}

impl JsonRequestLimits {
    /// The limits for this `--max-request-bytes`.
    pub(crate) fn new(request_bytes_max: usize) -> Self {
        let message_bytes_max = request_bytes_max.saturating_add(GRPC_OVERHEAD_BYTES);
        Self {
            message_bytes_max,
            json_bytes_max: message_bytes_max.saturating_mul(JSON_SIZE_FACTOR),
            values_max: BODY_VALUES_MAX,
            timeout: BODY_TIMEOUT,
        }
    }

    /// Reads and discards a request body. A client that is still sending would otherwise get a broken
    /// connection instead of the response.
    pub(crate) async fn discard_body(self, mut body: HttpBody) {
        let read_all = async { while let Ok(Some(_)) = body.next_chunk().await {} };
        let _ = timeout(self.timeout, read_all).await;
    }

    fn check_json_size(&self, bytes: usize) -> Result<(), Status> {
        if bytes <= self.json_bytes_max {
            return Ok(());
        }
        let text = format!(
            "JSON request is larger than {} bytes; see --max-request-bytes",
            self.json_bytes_max
        );
        Err(Status::new(Code::ResourceExhausted, text))
    }
}

/// The protocol over which a call's JSON requests arrive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestProtocol {
    Http,
    /// Over WebSocket, the body has no end, and may be idle before its first request.
    WebSocket,
}

/// Reads the JSON requests of one call.
pub(crate) struct JsonRequestReader {
    body: HttpBody,
    protocol: RequestProtocol,
    message: &'static Message,
    limits: JsonRequestLimits,
    splitter: JsonObjectSplitter,
    count: usize,
    /// When the current request must be complete; `None` between the requests of a stream.
    deadline: Option<Instant>,
}

impl JsonRequestReader {
    pub(crate) fn new(
        body: HttpBody,
        protocol: RequestProtocol,
        message: &'static Message,
        limits: JsonRequestLimits,
    ) -> Self {
        Self {
            body,
            protocol,
            message,
            limits,
            splitter: JsonObjectSplitter::default(),
            count: 0,
            deadline: (protocol == RequestProtocol::Http).then(|| Instant::now() + limits.timeout),
        }
    }

    /// The request of a method that takes only one. Text after it is ignored.
    pub(crate) async fn read_single_request(mut self) -> Result<Bytes, Status> {
        if self.protocol == RequestProtocol::WebSocket {
            return self.next_request().await?.ok_or_else(Status::canceled);
        }
        let mut text = Vec::new();
        while let Some(chunk) = self.read_body_chunk().await? {
            if let Err(too_large) = self.limits.check_json_size(text.len() + chunk.len()) {
                drop(text);
                self.limits.discard_body(self.body).await;
                return Err(too_large);
            }
            text.extend_from_slice(&chunk);
        }
        self.transcode_to_protobuf(&text)
    }

    /// The next request of a stream, or `None` at the end of the body. Cancel-safe.
    pub(crate) async fn next_request(&mut self) -> Result<Option<Bytes>, Status> {
        let text = loop {
            if let Some(text) = self.splitter.next_object() {
                break text;
            }
            let started_bytes = self.splitter.incomplete_object().len();
            self.limits.check_json_size(started_bytes)?;
            if started_bytes > 0 && self.deadline.is_none() {
                self.deadline = Some(Instant::now() + self.limits.timeout);
            }
            match self.read_body_chunk().await? {
                Some(chunk) => self.splitter.push(&chunk),
                // Let the JSON decoder report what is wrong with an unfinished object.
                None => {
                    return self
                        .transcode_to_protobuf(self.splitter.incomplete_object())
                        .map(|_| None);
                }
            }
        };
        self.deadline = None;
        self.count += 1;
        if self.protocol == RequestProtocol::Http && self.count > self.limits.values_max {
            let text = format!(
                "more than {} requests in one HTTP body",
                self.limits.values_max
            );
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        self.limits.check_json_size(text.len())?;
        self.transcode_to_protobuf(&text).map(Some)
    }

    async fn read_body_chunk(&mut self) -> Result<Option<Bytes>, Status> {
        let chunk = match self.deadline {
            None => self.body.next_chunk().await,
            Some(deadline) => timeout_at(deadline, self.body.next_chunk())
                .await
                .map_err(|_| {
                    let text = format!(
                        "timed out reading the request body: the JSON request is incomplete \
                         after {:?}",
                        self.limits.timeout
                    );
                    Status::new(Code::DeadlineExceeded, text)
                })?,
        };
        chunk.map_err(|error| Status::new(Code::InvalidArgument, error.to_string()))
    }

    fn transcode_to_protobuf(&self, text: &[u8]) -> Result<Bytes, Status> {
        let message = json::decode(self.message, text)
            .map_err(|error| Status::new(Code::InvalidArgument, error.to_string()))?;
        let (length, max) = (message.len(), self.limits.message_bytes_max);
        if length > max {
            let text = format!("grpc: received message larger than max ({length} vs. {max})");
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        // Drop the request's spare capacity: a watcher keeps its key, and with it this allocation.
        Ok(message.into_boxed_slice().into())
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll};

    use kvorum_transport::BodyChunkSource;

    use super::*;
    use crate::schema::Route;

    /// A client that sends its text byte by byte and then stalls.
    struct StallingBody(Bytes);

    impl BodyChunkSource for StallingBody {
        fn poll_chunk(&mut self, _: &mut Context<'_>) -> Poll<Option<Bytes>> {
            if self.0.is_empty() {
                return Poll::Pending;
            }
            Poll::Ready(Some(self.0.split_to(1)))
        }
    }

    fn reader_with_tiny_limits(protocol: RequestProtocol, text: &'static str) -> JsonRequestReader {
        let limits = JsonRequestLimits {
            message_bytes_max: 2,
            json_bytes_max: 12,
            values_max: 2,
            timeout: Duration::ZERO,
        };
        let message = Route::find("/v3/lease/keepalive").unwrap().request;
        JsonRequestReader::new(
            HttpBody::from_chunks(StallingBody(text.into())),
            protocol,
            message,
            limits,
        )
    }

    #[tokio::test]
    async fn streamed_bodies_are_limited_in_size_count_and_time() {
        for (protocol, text, accepted, expected) in [
            (RequestProtocol::Http, "", 0, "request is incomplete after"),
            (
                RequestProtocol::Http,
                r#"{"\"}":1} {"#,
                1,
                "request is incomplete after",
            ),
            (RequestProtocol::Http, "{}{}{}", 2, "more than 2 requests"),
            (
                RequestProtocol::WebSocket,
                "{}{}{}{",
                3,
                "request is incomplete after",
            ),
            (
                RequestProtocol::Http,
                r#"{"x":"1234"}{"x":"12345"}"#,
                1,
                "larger than 12 bytes",
            ),
            (
                RequestProtocol::Http,
                r#"{"x":"123456789"#,
                0,
                "larger than 12 bytes",
            ),
            (
                RequestProtocol::Http,
                r#"{"ID":127}{"ID":128}"#,
                1,
                "larger than max (3 vs. 2)",
            ),
        ] {
            let mut requests = reader_with_tiny_limits(protocol, text);
            for _ in 0..accepted {
                assert!(requests.next_request().await.unwrap().is_some(), "{text}");
            }
            let error = requests.next_request().await.unwrap_err();
            assert!(error.message().contains(expected), "{text}: {error}");
        }
    }

    #[tokio::test]
    async fn unfinished_unary_body_times_out() {
        let error = reader_with_tiny_limits(RequestProtocol::Http, "{}")
            .read_single_request()
            .await
            .unwrap_err();
        assert_eq!(error.code(), Code::DeadlineExceeded);
    }

    #[tokio::test]
    async fn json_request_streams_may_idle_between_requests() {
        let mut requests = reader_with_tiny_limits(RequestProtocol::Http, "{}\n");
        requests.next_request().await.unwrap();
        assert!(
            timeout(Duration::from_millis(20), requests.next_request())
                .await
                .is_err()
        );
    }
}
