//! gRPC calls over one HTTP/2 connection. Nothing here is specific to etcd.
//!
//! A call is a POST whose body is a sequence of frames: a compression flag (1 byte), the length (4 bytes) and
//! the message. The response has the same format and ends with a `grpc-status` trailer.
//!
//! A connection is ready once the server has sent its HTTP/2 settings, and dead when its socket fails or a
//! ping times out. Pings are sent only while calls are in flight, because servers disconnect idle clients
//! that ping.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::{Connection as H2Connection, ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, Request};
use kvorum_net::dial::Socket;
use kvorum_proto::grpc::{INSISTING_HEADER_LIST_BYTES, decode_status_message};
use prost::Message;
use tokio::time::Instant;

use crate::config::Config;
use crate::dial::within_dial_timeout;
use crate::endpoint::Endpoint;
use crate::error::{Code, Error, Status};
use crate::liveness::{Liveness, ObservedSocket, ReadCounter, WaitStart, wait_for_server_settings};
use crate::transfer::{TransferProgress, Upload};

/// Size of a gRPC frame header: compression flag and message length.
const FRAME_HEADER_BYTES: usize = 5;
/// Flow control window of each stream and of the connection.
const WINDOW_BYTES: u32 = 4 << 20;
const HEADER_LIST_BYTES_MAX: u32 = 1 << 20;

pub(crate) enum CallError {
    /// The request was never sent, or the server guarantees that it did not process it.
    NotSent(Status),
    MaybeExecuted(Status),
}

/// An HTTP/2 connection to one endpoint. Clones share it, and it closes when the last one is dropped.
#[derive(Clone)]
pub(crate) struct EndpointConnection {
    sender: SendRequest<Bytes>,
    endpoint: Arc<Endpoint>,
    config: Arc<Config>,
    liveness: Arc<Liveness>,
}

impl EndpointConnection {
    /// Connects and waits for the server to speak, within the dial timeout. A member that cannot serve speaks only to a
    /// client that `insists`.
    pub(crate) async fn open(
        endpoint: &Arc<Endpoint>,
        config: &Arc<Config>,
        insists: bool,
    ) -> Result<Self, String> {
        let (started, limit) = (Instant::now(), config.dial_timeout);
        let opened = async {
            let socket = endpoint.dial(config.tls.as_ref(), limit).await?;
            let handshake = Self::http2_handshake(socket, endpoint, config, insists);
            within_dial_timeout(started, limit, handshake).await
        };
        opened.await.map_err(|error| error.to_string())
    }

    async fn http2_handshake(
        socket: Socket,
        endpoint: &Arc<Endpoint>,
        config: &Arc<Config>,
        insists: bool,
    ) -> io::Result<Self> {
        let liveness = Arc::<Liveness>::default();
        let socket = ObservedSocket {
            stream: socket,
            filter: ReadCounter(Arc::clone(&liveness)),
        };
        let (sender, mut connection) = h2::client::Builder::new()
            .initial_max_send_streams(0)
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .max_header_list_size(match insists {
                true => INSISTING_HEADER_LIST_BYTES,
                false => HEADER_LIST_BYTES_MAX,
            })
            .enable_push(false)
            .handshake(socket)
            .await
            .map_err(io::Error::other)?;
        wait_for_server_settings(&mut connection).await?;
        tokio::spawn(drive_connection(
            connection,
            Arc::clone(config),
            Arc::clone(&liveness),
        ));
        Ok(Self {
            sender,
            endpoint: Arc::clone(endpoint),
            config: Arc::clone(config),
            liveness,
        })
    }

    /// Starts a call, adding `headers` to the standard gRPC headers.
    pub(crate) async fn start_call(
        &self,
        path: &'static str,
        headers: &HeaderMap,
    ) -> Result<GrpcCall, CallError> {
        let not_sent = |text: String| CallError::NotSent(self.unavailable_status(&text));
        let secure = self.endpoint.uses_tls(self.config.tls.is_some());
        let scheme = if secure { "https" } else { "http" };
        let mut request = Request::post(format!("{scheme}://{}{path}", self.endpoint.authority()))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header(
                "user-agent",
                concat!("kvorum-client/", env!("CARGO_PKG_VERSION")),
            )
            .body(())
            .map_err(|error| not_sent(error.to_string()))?;
        request.headers_mut().extend(headers.clone());
        let ready = self.sender.clone().ready().await;
        let mut sender = ready.map_err(|error| not_sent(error.to_string()))?;
        let sent = sender.send_request(request, false);
        let (response, send) = sent.map_err(|error| not_sent(error.to_string()))?;
        self.liveness.open_calls.fetch_add(1, Ordering::Relaxed);
        Ok(GrpcCall {
            send,
            response_state: ResponseState::AwaitingHeaders(response),
            buffer: BytesMut::new(),
            response_bytes_max: self.config.response_bytes_max,
            connection: self.clone(),
            wait: None,
            transfer: None,
            uploads: None,
            token: None,
        })
    }

    pub(crate) async fn call_unary<A: Message + Default>(
        &self,
        path: &'static str,
        headers: &HeaderMap,
        request: &impl Message,
        response_bytes_max: usize,
        transfer: Option<Arc<TransferProgress>>,
    ) -> Result<A, CallError> {
        let mut call = self.start_call(path, headers).await?;
        call.transfer = transfer;
        call.response_bytes_max = call.response_bytes_max.min(response_bytes_max);
        call.send_first_message(request, true)?;
        let response = call.receive().await?;
        let missing = || {
            let text = "the server ended a unary gRPC call without a response message";
            CallError::maybe_executed(Code::INTERNAL, text)
        };
        let response = response.ok_or_else(missing)?;
        // An error in the trailers overrides the response message.
        match call.receive::<A>().await? {
            None => Ok(response),
            Some(_) => {
                let text = "the server sent more than one response message for a unary gRPC call";
                Err(CallError::maybe_executed(Code::INTERNAL, text))
            }
        }
    }

    pub(crate) fn is_same_connection(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.liveness, &other.liveness)
    }

    /// Whether the connection has closed, or the server seems to have stopped responding on it.
    pub(crate) fn is_retired(&self) -> bool {
        self.liveness.is_retired()
    }

    fn unavailable_status(&self, text: &str) -> Status {
        Status::new(
            Code::UNAVAILABLE,
            format!("error on connection to {}: {text}", self.endpoint),
        )
    }

    fn classify_h2_error(&self, error: &h2::Error) -> CallError {
        let status = self.unavailable_status(&error.to_string());
        // `REFUSED_STREAM` guarantees that the server did not process the request.
        if error.reason() == Some(h2::Reason::REFUSED_STREAM) {
            return CallError::NotSent(status);
        }
        CallError::MaybeExecuted(status)
    }
}

/// Drives the connection's I/O until it closes or a ping times out.
async fn drive_connection(
    mut connection: H2Connection<ObservedSocket, Bytes>,
    config: Arc<Config>,
    liveness: Arc<Liveness>,
) {
    let pings = connection.ping_pong();
    let pings = pings.expect("a new connection still has its ping handle");
    // Ignore the connection's error here: the calls that use the connection report it.
    tokio::select! {
        _ = &mut connection => {}
        () = liveness.ping_until_silent(pings, config.keep_alive_time, config.keep_alive_timeout) => {}
    }
    liveness.retire();
}

enum ResponseState {
    AwaitingHeaders(ResponseFuture),
    Body(RecvStream),
    /// The call's gRPC trailers have arrived. `None` means success.
    Finished(Option<Status>),
}

/// A call in flight. Dropping it cancels the call.
pub(crate) struct GrpcCall {
    send: SendStream<Bytes>,
    response_state: ResponseState,
    /// Received bytes that do not form a complete message yet.
    buffer: BytesMut,
    response_bytes_max: usize,
    connection: EndpointConnection,
    /// Set from sending a request until a response message arrives.
    wait: Option<WaitStart>,
    /// Set if the call is part of a transfer.
    pub(crate) transfer: Option<Arc<TransferProgress>>,
    /// The request of a transfer, as its client and its connection count it until the response begins.
    uploads: Option<[Upload; 2]>,
    /// The auth token that the call was sent with, so that it can be invalidated if rejected.
    pub(crate) token: Option<HeaderValue>,
}

impl Drop for GrpcCall {
    fn drop(&mut self) {
        let liveness = &self.connection.liveness;
        liveness.open_calls.fetch_sub(1, Ordering::Relaxed);
        if let Some(wait) = &self.wait {
            liveness.abandon_wait(wait);
        }
        if !matches!(self.response_state, ResponseState::Finished(_)) {
            self.send.send_reset(h2::Reason::CANCEL);
        }
    }
}

impl GrpcCall {
    /// Sends a call's first request. A server that does not know the method may close the stream before
    /// reading it. That send error is ignored, because the response has the real status.
    pub(crate) fn send_first_message(
        &mut self,
        message: &impl Message,
        last: bool,
    ) -> Result<(), CallError> {
        match self.send_encoded(&message.encode_to_vec(), last) {
            Err(CallError::MaybeExecuted(status)) if status.code == Code::UNAVAILABLE => Ok(()),
            sent => sent,
        }
    }

    /// Sends one request message; the stream stays open for more.
    pub(crate) fn send(&mut self, message: &impl Message) -> Result<(), CallError> {
        self.send_encoded(&message.encode_to_vec(), false)
    }

    /// Tells the server that no more requests follow. Errors surface in the response.
    pub(crate) fn close_send(&mut self) {
        let _ = self.send.send_data(Bytes::new(), true);
    }

    pub(crate) fn send_encoded(&mut self, message: &[u8], last: bool) -> Result<(), CallError> {
        let length = message.len();
        let limit = self.connection.config.request_bytes_max;
        if length > limit {
            let text = format!("trying to send message larger than max ({length} vs. {limit})");
            return Err(CallError::maybe_executed(Code::RESOURCE_EXHAUSTED, text));
        }
        let mut frame = BytesMut::with_capacity(FRAME_HEADER_BYTES + length);
        frame.put_u8(0);
        frame.put_u32(length as u32);
        frame.extend_from_slice(message);
        self.wait
            .get_or_insert_with(|| self.connection.liveness.start_wait());
        if let Some(transfer) = &self.transfer {
            let counters = [&transfer.uploads, &self.connection.liveness.uploads];
            self.uploads = Some(counters.map(|it| it.begin(length)));
        }
        let sent = self.send.send_data(frame.freeze(), last);
        sent.map_err(|error| self.connection.classify_h2_error(&error))
    }

    /// Returns the next response, or `None` if the stream ended successfully. Cancel safe.
    pub(crate) async fn receive<A: Message + Default>(&mut self) -> Result<Option<A>, CallError> {
        let decoded = self.receive_encoded().await?.map(A::decode).transpose();
        decoded.map_err(|error| CallError::maybe_executed(Code::INTERNAL, error.to_string()))
    }

    pub(crate) async fn receive_encoded(&mut self) -> Result<Option<Bytes>, CallError> {
        loop {
            if let Some(message) = self.take_buffered_message()? {
                self.wait = None;
                return Ok(Some(message));
            }
            let classify = |error| self.connection.classify_h2_error(&error);
            match &mut self.response_state {
                ResponseState::Finished(None) => return Ok(None),
                ResponseState::Finished(Some(status)) => {
                    return Err(CallError::MaybeExecuted(status.clone()));
                }
                ResponseState::AwaitingHeaders(response) => {
                    let (head, body) = response.await.map_err(classify)?.into_parts();
                    self.response_state = match parse_grpc_status(&head.headers) {
                        Some(end) => ResponseState::Finished(end),
                        None if head.status == http::StatusCode::OK => ResponseState::Body(body),
                        None => {
                            let text = format!("unexpected HTTP status code {}", head.status);
                            ResponseState::Finished(Some(self.connection.unavailable_status(&text)))
                        }
                    };
                }
                ResponseState::Body(body) => match body.data().await {
                    Some(chunk) => {
                        let chunk = chunk.map_err(classify)?;
                        // Releasing flow control capacity fails only if the stream has ended, which the next
                        // iteration detects.
                        let _ = body.flow_control().release_capacity(chunk.len());
                        self.buffer.extend_from_slice(&chunk);
                        if let Some(transfer) = &self.transfer {
                            transfer.note_data();
                            self.uploads = None;
                        }
                    }
                    None => {
                        let trailers = body.trailers().await.map_err(classify)?;
                        let end = trailers.as_ref().and_then(parse_grpc_status);
                        let missing = || {
                            Some(self.connection.unavailable_status(
                                "the gRPC response ended without a grpc-status trailer",
                            ))
                        };
                        self.response_state = ResponseState::Finished(end.unwrap_or_else(missing));
                    }
                },
            }
        }
    }

    fn take_buffered_message(&mut self) -> Result<Option<Bytes>, CallError> {
        let Some((head, _)) = self.buffer.split_first_chunk::<FRAME_HEADER_BYTES>() else {
            return Ok(None);
        };
        let [compressed, length @ ..] = *head;
        let length = u32::from_be_bytes(length) as usize;
        if compressed != 0 {
            let text =
                "the server sent a compressed gRPC response, which this client does not support";
            return Err(CallError::maybe_executed(Code::INTERNAL, text));
        }
        let limit = self.response_bytes_max;
        if length > limit {
            let text = format!("grpc: received message larger than max ({length} vs. {limit})");
            return Err(CallError::maybe_executed(Code::RESOURCE_EXHAUSTED, text));
        }
        if self.buffer.len() < FRAME_HEADER_BYTES + length {
            return Ok(None);
        }
        self.buffer.advance(FRAME_HEADER_BYTES);
        Ok(Some(self.buffer.split_to(length).freeze()))
    }
}

impl CallError {
    /// A failure on this side that must not make the caller repeat a write.
    fn maybe_executed(code: Code, message: impl Into<String>) -> Self {
        CallError::MaybeExecuted(Status::new(code, message))
    }

    pub(crate) fn into_status(self) -> Status {
        match self {
            CallError::NotSent(status) | CallError::MaybeExecuted(status) => status,
        }
    }
}

impl From<CallError> for Error {
    fn from(failure: CallError) -> Self {
        Error::Status(failure.into_status())
    }
}

/// Returns `None` if there is no `grpc-status`, and `Some(None)` for success.
fn parse_grpc_status(headers: &HeaderMap) -> Option<Option<Status>> {
    let code = headers.get("grpc-status")?.to_str().ok()?.parse().ok()?;
    if code == Code::OK.0 {
        return Some(None);
    }
    let message = headers
        .get("grpc-message")
        .map_or(&[][..], HeaderValue::as_bytes);
    Some(Some(Status::new(
        Code(code),
        decode_status_message(message),
    )))
}
