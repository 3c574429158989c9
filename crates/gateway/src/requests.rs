//! Reads request messages from a body, within the limits of the gateway.

use std::time::Duration;

use bytes::Bytes;
use kvorum_transport::{Code, GRPC_OVERHEAD_BYTES, HttpBody, Status};
use tokio::time::{Instant, timeout, timeout_at};

use crate::json::{self, Splitter};
use crate::schema::Message;

/// How much larger than the largest gRPC message its JSON form may be, for base64, names and indentation.
const JSON_SIZE_FACTOR: usize = 4;

/// Maximum number of requests in the body of one streaming call.
const BODY_VALUES_MAX: usize = 100_000;

/// Time limit for receiving a body, or one request of a stream.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    message_bytes_max: usize,
    pub(crate) json_bytes_max: usize,
    values_max: usize,
    timeout: Duration,
}

impl Limits {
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

    /// Reads a body that is not needed. A client that is still sending would otherwise get a broken connection instead
    /// of the response.
    pub(crate) async fn discard(self, mut body: HttpBody) {
        let read_all = async { while let Ok(Some(_)) = body.piece().await {} };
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

/// How the requests arrive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Carrier {
    Http,
    /// The body has no end, and may be idle before its first request.
    WebSocket,
}

/// The requests of one call.
pub(crate) struct Requests {
    body: HttpBody,
    carrier: Carrier,
    message: &'static Message,
    limits: Limits,
    splitter: Splitter,
    count: usize,
    /// When the current request must be complete; `None` between the requests of a stream.
    deadline: Option<Instant>,
}

impl Requests {
    pub(crate) fn new(
        body: HttpBody,
        protocol: Carrier,
        message: &'static Message,
        limits: Limits,
    ) -> Self {
        Self {
            body,
            carrier: protocol,
            message,
            limits,
            splitter: Splitter::default(),
            count: 0,
            deadline: (protocol == Carrier::Http).then(|| Instant::now() + limits.timeout),
        }
    }

    /// The request of a method that takes only one. Text after it is ignored.
    pub(crate) async fn single(mut self) -> Result<Bytes, Status> {
        if self.carrier == Carrier::WebSocket {
            return self.next().await?.ok_or_else(Status::canceled);
        }
        let mut text = Vec::new();
        while let Some(chunk) = self.read().await? {
            if let Err(too_large) = self.limits.check_json_size(text.len() + chunk.len()) {
                drop(text);
                self.limits.discard(self.body).await;
                return Err(too_large);
            }
            text.extend_from_slice(&chunk);
        }
        self.decode(&text)
    }

    /// The next request of a stream, or `None` at the end of the body. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let text = loop {
            if let Some(text) = self.splitter.take() {
                break text;
            }
            let started_bytes = self.splitter.incomplete().len();
            self.limits.check_json_size(started_bytes)?;
            if started_bytes > 0 && self.deadline.is_none() {
                self.deadline = Some(Instant::now() + self.limits.timeout);
            }
            match self.read().await? {
                Some(chunk) => self.splitter.push(&chunk),
                // The decoder says what is wrong with an unfinished object.
                None => return self.decode(self.splitter.incomplete()).map(|_| None),
            }
        };
        self.deadline = None;
        self.count += 1;
        if self.carrier == Carrier::Http && self.count > self.limits.values_max {
            let text = format!("more than {} requests in one body", self.limits.values_max);
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        self.limits.check_json_size(text.len())?;
        self.decode(&text).map(Some)
    }

    async fn read(&mut self) -> Result<Option<Bytes>, Status> {
        let chunk = match self.deadline {
            None => self.body.piece().await,
            Some(deadline) => timeout_at(deadline, self.body.piece()).await.map_err(|_| {
                let text = format!("request is incomplete after {:?}", self.limits.timeout);
                Status::new(Code::DeadlineExceeded, text)
            })?,
        };
        chunk.map_err(|error| Status::new(Code::InvalidArgument, error.to_string()))
    }

    fn decode(&self, text: &[u8]) -> Result<Bytes, Status> {
        let message = json::decode(self.message, text)
            .map_err(|error| Status::new(Code::InvalidArgument, error.to_string()))?;
        let (length, max) = (message.len(), self.limits.message_bytes_max);
        if length > max {
            let text = format!("grpc: received message larger than max ({length} vs. {max})");
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        // Without spare capacity: a watcher keeps its key, and with it this allocation.
        Ok(message.into_boxed_slice().into())
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll};

    use kvorum_transport::BodyPieces;

    use super::*;
    use crate::schema::Route;

    /// A client that sends its text byte by byte and then stalls.
    struct Stalling(Bytes);

    impl BodyPieces for Stalling {
        fn poll_piece(&mut self, _: &mut Context<'_>) -> Poll<Option<Bytes>> {
            if self.0.is_empty() {
                return Poll::Pending;
            }
            Poll::Ready(Some(self.0.split_to(1)))
        }
    }

    fn requests(protocol: Carrier, text: &'static str) -> Requests {
        let limits = Limits {
            message_bytes_max: 2,
            json_bytes_max: 12,
            values_max: 2,
            timeout: Duration::ZERO,
        };
        let message = Route::find("/v3/lease/keepalive").unwrap().request;
        Requests::new(
            HttpBody::from_pieces(Stalling(text.into())),
            protocol,
            message,
            limits,
        )
    }

    #[tokio::test]
    async fn streamed_bodies_are_limited_in_size_count_and_time() {
        for (protocol, text, accepted, expected) in [
            (Carrier::Http, "", 0, "request is incomplete after"),
            (
                Carrier::Http,
                r#"{"\"}":1} {"#,
                1,
                "request is incomplete after",
            ),
            (Carrier::Http, "{}{}{}", 2, "more than 2 requests"),
            (
                Carrier::WebSocket,
                "{}{}{}{",
                3,
                "request is incomplete after",
            ),
            (
                Carrier::Http,
                r#"{"x":"1234"}{"x":"12345"}"#,
                1,
                "larger than 12 bytes",
            ),
            (
                Carrier::Http,
                r#"{"x":"123456789"#,
                0,
                "larger than 12 bytes",
            ),
            (
                Carrier::Http,
                r#"{"ID":127}{"ID":128}"#,
                1,
                "larger than max (3 vs. 2)",
            ),
        ] {
            let mut requests = requests(protocol, text);
            for _ in 0..accepted {
                assert!(requests.next().await.unwrap().is_some(), "{text}");
            }
            let error = requests.next().await.unwrap_err();
            assert!(error.message().contains(expected), "{text}: {error}");
        }
    }

    #[tokio::test]
    async fn unary_bodies_must_end_in_time() {
        let error = requests(Carrier::Http, "{}").single().await.unwrap_err();
        assert_eq!(error.code(), Code::DeadlineExceeded);
    }

    #[tokio::test]
    async fn streams_may_idle_between_requests() {
        let mut requests = requests(Carrier::Http, "{}\n");
        requests.next().await.unwrap();
        assert!(
            timeout(Duration::from_millis(20), requests.next())
                .await
                .is_err()
        );
    }
}
