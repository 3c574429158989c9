//! A raw gRPC client: bytes in, bytes out.
//!
//! Client libraries hide details that tests need (exact bytes, codes, messages, trailers) and refuse to send
//! malformed data. This client only frames messages and sends them over HTTP/2.

use std::fmt;
use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, HeaderName, HeaderValue, Request};
use kvorum_client::{Tls, TlsOptions};
use kvorum_proto::etcdserverpb::{PutRequest, PutResponse};
use kvorum_proto::grpc::INSISTING_HEADER_LIST_BYTES;
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;

use crate::machine_time::timeout_ignoring_stalls;
use crate::warnings;

/// Size of a gRPC frame header: compression flag and message length.
const FRAME_HEADER_BYTES: usize = 5;
/// Timeout for each response, not counting stalls of the whole machine.
pub const LIMIT: Duration = Duration::from_secs(60);
/// Flow control window of each stream and of the connection, in bytes.
const WINDOW: u32 = 8 << 20;
const HEADER_LIST_BYTES: u32 = 1 << 20;
const TLS_ORIGIN: &str = "https://127.0.0.1";

/// A failed gRPC call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RawGrpcError {
    /// The server returned an error status.
    Status {
        /// gRPC code.
        code: u32,
        /// The status message, percent-decoded.
        message: String,
    },
    /// The connection or stream broke, or the call timed out.
    Transport(String),
}

impl fmt::Display for RawGrpcError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RawGrpcError::Status { code, message } => write!(f, "code {code}: {message}"),
            RawGrpcError::Transport(text) => write!(f, "transport: {text}"),
        }
    }
}

impl std::error::Error for RawGrpcError {}

impl From<h2::Error> for RawGrpcError {
    fn from(error: h2::Error) -> Self {
        RawGrpcError::Transport(error.to_string())
    }
}

fn broken(error: impl fmt::Display) -> RawGrpcError {
    RawGrpcError::Transport(error.to_string())
}

/// Runs a future on a new single-threaded runtime.
///
/// # Panics
/// If the runtime cannot be created.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.expect("failed to build runtime").block_on(future)
}

/// One HTTP/2 connection. Clones share it.
#[derive(Clone)]
pub struct RawGrpcConnection {
    sender: SendRequest<Bytes>,
    /// The server's URL origin: scheme, host and port.
    origin: String,
}

impl RawGrpcConnection {
    /// Connects to `port` on localhost.
    ///
    /// # Errors
    /// The connection or the HTTP/2 handshake fails.
    pub async fn open(port: u16) -> Result<Self, RawGrpcError> {
        Self::open_with_window(port, WINDOW).await
    }

    /// Connects to a server on any host.
    ///
    /// # Errors
    /// The connection or the HTTP/2 handshake fails.
    pub async fn open_at(address: SocketAddr) -> Result<Self, RawGrpcError> {
        Self::connect(address, None, WINDOW, HEADER_LIST_BYTES).await
    }

    /// Connects as Kvorum's tools do, so that even a member that cannot serve answers.
    ///
    /// # Errors
    /// A file is unusable, or the connection or a handshake fails.
    pub async fn open_insisting(
        address: SocketAddr,
        tls: Option<&TlsOptions>,
    ) -> Result<Self, RawGrpcError> {
        Self::connect(address, tls, WINDOW, INSISTING_HEADER_LIST_BYTES).await
    }

    /// Connects to localhost with a flow control window of `bytes`, which limits how much unread data the
    /// server can send.
    ///
    /// # Errors
    /// The connection or the HTTP/2 handshake fails.
    pub async fn open_with_window(port: u16, bytes: u32) -> Result<Self, RawGrpcError> {
        let address = (Ipv4Addr::LOCALHOST, port).into();
        Self::open_at_with_window(address, None, bytes).await
    }

    /// Connects to localhost with large windows, and reads only the first `bytes` from the socket. It can still send.
    ///
    /// # Errors
    /// The connection or the HTTP/2 handshake fails.
    pub async fn open_and_stall_after(port: u16, bytes: u64) -> Result<Self, RawGrpcError> {
        let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await;
        let (reader, writer) = socket.map_err(broken)?.into_split();
        let (silence, other_end) = tokio::io::duplex(1);
        // Dropping it would end the input.
        std::mem::forget(other_end);
        let socket = tokio::io::join(reader.take(bytes).chain(silence), writer);
        let origin = format!("http://127.0.0.1:{port}");
        Self::handshake(socket, origin, WINDOW, HEADER_LIST_BYTES).await
    }

    /// Like [`Self::open_with_window`], for a server on any host.
    ///
    /// # Errors
    /// The connection or the HTTP/2 handshake fails.
    pub async fn open_at_with_window(
        address: SocketAddr,
        tls: Option<&TlsOptions>,
        bytes: u32,
    ) -> Result<Self, RawGrpcError> {
        Self::connect(address, tls, bytes, HEADER_LIST_BYTES).await
    }

    /// Connects with TLS. It reads the files anew each time, so a test may replace them.
    ///
    /// # Errors
    /// A file is unusable, or the connection or a handshake fails.
    pub async fn open_with_tls(
        address: SocketAddr,
        options: &TlsOptions,
    ) -> Result<Self, RawGrpcError> {
        Self::connect(address, Some(options), WINDOW, HEADER_LIST_BYTES).await
    }

    /// Connects with large windows over a link that delivers `bytes_per_second` from the server, and uploads at full speed.
    ///
    /// # Errors
    /// A file is unusable, or the connection or a handshake fails.
    pub async fn open_with_download_rate(
        address: SocketAddr,
        tls: Option<&TlsOptions>,
        bytes_per_second: u32,
    ) -> Result<Self, RawGrpcError> {
        /// Small, so that the reply waits in the server instead.
        const BUFFER_BYTES: usize = 16 << 10;
        let socket = TcpSocket::new_v4().map_err(broken)?;
        socket
            .set_recv_buffer_size(BUFFER_BYTES as u32)
            .map_err(broken)?;
        socket.set_nodelay(true).map_err(broken)?;
        let (mut reader, writer) = socket.connect(address).await.map_err(broken)?.into_split();
        let (paced, mut feed) = tokio::io::duplex(BUFFER_BYTES);
        tokio::spawn(async move {
            let mut buffer = vec![0; BUFFER_BYTES / 4];
            while let Ok(length @ 1..) = reader.read(&mut buffer).await
                && feed.write_all(&buffer[..length]).await.is_ok()
            {
                tokio::time::sleep(Duration::from_secs(length as u64) / bytes_per_second).await;
            }
        });
        let socket = tokio::io::join(paced, writer);
        Self::secure_and_handshake(socket, address, tls, WINDOW, HEADER_LIST_BYTES).await
    }

    async fn connect(
        address: SocketAddr,
        tls: Option<&TlsOptions>,
        window: u32,
        header_list_bytes: u32,
    ) -> Result<Self, RawGrpcError> {
        let socket = TcpStream::connect(address).await.map_err(broken)?;
        socket.set_nodelay(true).map_err(broken)?;
        Self::secure_and_handshake(socket, address, tls, window, header_list_bytes).await
    }

    async fn secure_and_handshake(
        socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        address: SocketAddr,
        tls: Option<&TlsOptions>,
        window: u32,
        header_list_bytes: u32,
    ) -> Result<Self, RawGrpcError> {
        let tls = tls.map(Tls::new).transpose().map_err(broken)?;
        let Some(tls) = tls else {
            return Self::handshake(
                socket,
                format!("http://{address}"),
                window,
                header_list_bytes,
            )
            .await;
        };
        let secured = TlsConnector::from(tls.config()).connect(address.ip().into(), socket);
        let secured = secured.await.map_err(broken)?;
        Self::handshake(secured, TLS_ORIGIN.to_owned(), window, header_list_bytes).await
    }

    /// Starts HTTP/2 on an established TLS connection to localhost.
    ///
    /// # Errors
    /// The HTTP/2 handshake fails.
    pub async fn over_tls(
        socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Self, RawGrpcError> {
        Self::handshake(socket, TLS_ORIGIN.to_owned(), WINDOW, HEADER_LIST_BYTES).await
    }

    async fn handshake(
        socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        origin: String,
        bytes: u32,
        header_list_bytes: u32,
    ) -> Result<Self, RawGrpcError> {
        let mut builder = h2::client::Builder::new();
        builder
            .initial_window_size(bytes)
            .initial_connection_window_size(bytes);
        builder.max_header_list_size(header_list_bytes);
        let (sender, connection) = with_response_timeout(builder.handshake(socket)).await??;
        // The HTTP/2 connection task ends when the last handle is dropped. Its errors surface in the calls.
        tokio::spawn(connection);
        Ok(Self { sender, origin })
    }

    /// Makes a unary call to a method such as `etcdserverpb.KV/Range`.
    ///
    /// # Errors
    /// The call fails or the response cannot be decoded.
    pub async fn call<A: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<A, RawGrpcError> {
        let bytes = self.call_bytes(method, &request.encode_to_vec()).await?;
        A::decode(bytes).map_err(|error| RawGrpcError::Transport(error.to_string()))
    }

    /// Puts a value of `bytes` bytes and returns the revision.
    ///
    /// # Errors
    /// See [`RawGrpcError`].
    pub async fn put_value_of_size(&self, key: &str, bytes: usize) -> Result<i64, RawGrpcError> {
        let request = PutRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: vec![b'x'; bytes].into(),
            ..PutRequest::default()
        };
        let put: PutResponse = self.call("etcdserverpb.KV/Put", &request).await?;
        Ok(put.header.map_or(0, |header| header.revision))
    }

    /// Makes a unary call with encoded messages, for sending malformed requests or checking exact responses.
    ///
    /// # Errors
    /// The call fails or does not return exactly one message.
    pub async fn call_bytes(&self, method: &str, request: &[u8]) -> Result<Bytes, RawGrpcError> {
        let mut stream = self.start_call(method, &[]).await?;
        stream.send_raw(frame(request), true)?;
        let message = stream.next_bytes().await?;
        let message = message.ok_or_else(|| {
            RawGrpcError::Transport("unary gRPC response has no message".to_owned())
        })?;
        match stream.next_bytes().await? {
            None => Ok(message),
            Some(_) => Err(RawGrpcError::Transport(
                "unary gRPC response has a second message".to_owned(),
            )),
        }
    }

    /// Starts a call. `headers` are added to the standard ones or override them.
    ///
    /// # Errors
    /// The connection accepts no more streams.
    pub async fn start_call(
        &self,
        method: &str,
        headers: &[(&str, &str)],
    ) -> Result<RawGrpcStream, RawGrpcError> {
        let headers: Vec<_> = headers
            .iter()
            .map(|(name, value)| (*name, value.as_bytes()))
            .collect();
        self.start_call_with_raw_headers(method, &headers).await
    }

    /// Starts a call with header values that need not be UTF-8.
    ///
    /// # Errors
    /// The connection accepts no more streams.
    pub async fn start_call_with_raw_headers(
        &self,
        method: &str,
        headers: &[(&str, &[u8])],
    ) -> Result<RawGrpcStream, RawGrpcError> {
        // Loads make many calls of the KV service, and none of them explains a warning.
        if !method.contains(".KV/") {
            warnings::allow_for_command(method);
        }
        let mut request = Request::post(format!("{}/{method}", self.origin))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .map_err(|error| RawGrpcError::Transport(error.to_string()))?;
        for (name, value) in headers {
            let name = HeaderName::from_bytes(name.as_bytes());
            let value = HeaderValue::from_bytes(value);
            let (Ok(name), Ok(value)) = (name, value) else {
                return Err(RawGrpcError::Transport(
                    "invalid header name or value in gRPC request".to_owned(),
                ));
            };
            request.headers_mut().insert(name, value);
        }
        let mut sender = with_response_timeout(self.sender.clone().ready()).await??;
        let (response, send) = sender.send_request(request, false)?;
        Ok(RawGrpcStream {
            send,
            response_state: RawResponseState::AwaitingHeaders(response),
            buffer: BytesMut::new(),
        })
    }

    /// Starts a call, sends the first message and leaves the stream open.
    ///
    /// # Errors
    /// The connection accepts no more streams.
    pub async fn open_stream(
        &self,
        method: &str,
        first: &impl Message,
    ) -> Result<RawGrpcStream, RawGrpcError> {
        let mut stream = self.start_call(method, &[]).await?;
        stream.send(first)?;
        Ok(stream)
    }
}

/// Prepends the gRPC frame header to a message.
pub fn frame(message: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(FRAME_HEADER_BYTES + message.len());
    bytes.put_u8(0);
    bytes.put_u32(message.len() as u32);
    bytes.put_slice(message);
    bytes.freeze()
}

enum RawResponseState {
    AwaitingHeaders(ResponseFuture),
    Body(RecvStream),
    Finished(Result<(), RawGrpcError>),
}

/// A call in flight.
pub struct RawGrpcStream {
    send: SendStream<Bytes>,
    response_state: RawResponseState,
    buffer: BytesMut,
}

impl RawGrpcStream {
    /// Sends one message.
    ///
    /// # Errors
    /// The stream is closed.
    pub fn send(&mut self, message: &impl Message) -> Result<(), RawGrpcError> {
        self.send_raw(frame(&message.encode_to_vec()), false)
    }

    /// Sends bytes without adding a frame header. With `last`, half-closes the stream.
    ///
    /// # Errors
    /// The stream is closed.
    pub fn send_raw(&mut self, bytes: Bytes, last: bool) -> Result<(), RawGrpcError> {
        Ok(self.send.send_data(bytes, last)?)
    }

    /// Half-closes the stream.
    ///
    /// # Errors
    /// The stream is already closed.
    pub fn close_send(&mut self) -> Result<(), RawGrpcError> {
        self.send_raw(Bytes::new(), true)
    }

    /// Cancels the call.
    pub fn reset(&mut self) {
        self.send.send_reset(h2::Reason::CANCEL);
    }

    /// Returns the next response, or `None` if the stream ended successfully.
    ///
    /// # Errors
    /// The call fails or times out.
    pub async fn next<A: Message + Default>(&mut self) -> Result<Option<A>, RawGrpcError> {
        match self.next_bytes().await? {
            None => Ok(None),
            Some(bytes) => match A::decode(bytes) {
                Ok(message) => Ok(Some(message)),
                Err(error) => Err(RawGrpcError::Transport(error.to_string())),
            },
        }
    }

    /// Returns the next response without decoding it, or `None` if the stream ended successfully.
    ///
    /// # Errors
    /// The call fails or times out.
    pub async fn next_bytes(&mut self) -> Result<Option<Bytes>, RawGrpcError> {
        with_response_timeout(self.next_bytes_without_timeout()).await?
    }

    async fn next_bytes_without_timeout(&mut self) -> Result<Option<Bytes>, RawGrpcError> {
        loop {
            if let Some(message) = self.take_buffered_message() {
                return Ok(Some(message));
            }
            match &mut self.response_state {
                RawResponseState::Finished(end) => return end.clone().map(|()| None),
                RawResponseState::AwaitingHeaders(response) => {
                    let (head, body) = response.await?.into_parts();
                    self.response_state = match parse_grpc_status(&head.headers) {
                        Some(end) => RawResponseState::Finished(end),
                        None if head.status != http::StatusCode::OK => {
                            let text = format!(
                                "gRPC call got HTTP status {} instead of 200",
                                head.status.as_u16()
                            );
                            RawResponseState::Finished(Err(RawGrpcError::Transport(text)))
                        }
                        None => RawResponseState::Body(body),
                    };
                }
                RawResponseState::Body(body) => match body.data().await {
                    Some(chunk) => {
                        let chunk = chunk?;
                        body.flow_control().release_capacity(chunk.len())?;
                        self.buffer.extend_from_slice(&chunk);
                    }
                    None => {
                        let trailers = body.trailers().await?.unwrap_or_default();
                        let missing = || {
                            Err(RawGrpcError::Transport(
                                "response has no grpc-status".to_owned(),
                            ))
                        };
                        self.response_state = RawResponseState::Finished(
                            parse_grpc_status(&trailers).unwrap_or_else(missing),
                        );
                    }
                },
            }
        }
    }

    fn take_buffered_message(&mut self) -> Option<Bytes> {
        let length = self.buffer.get(1..FRAME_HEADER_BYTES)?;
        let length = u32::from_be_bytes(length.try_into().ok()?) as usize;
        if self.buffer.len() < FRAME_HEADER_BYTES + length {
            return None;
        }
        self.buffer.advance(FRAME_HEADER_BYTES);
        Some(self.buffer.split_to(length).freeze())
    }
}

fn parse_grpc_status(headers: &HeaderMap) -> Option<Result<(), RawGrpcError>> {
    let code = headers.get("grpc-status")?.to_str().ok()?.parse().ok()?;
    if code == 0 {
        return Some(Ok(()));
    }
    let message = headers
        .get("grpc-message")
        .map_or(&[][..], HeaderValue::as_bytes);
    Some(Err(RawGrpcError::Status {
        code,
        message: decode_percent(message),
    }))
}

fn decode_percent(text: &[u8]) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((&first, tail)) = rest.split_first() {
        let hex = tail.get(..2).and_then(|two| std::str::from_utf8(two).ok());
        match hex.and_then(|two| u8::from_str_radix(two, 16).ok()) {
            Some(byte) if first == b'%' => {
                bytes.push(byte);
                rest = &tail[2..];
            }
            _ => {
                bytes.push(first);
                rest = tail;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

async fn with_response_timeout<T>(future: impl Future<Output = T>) -> Result<T, RawGrpcError> {
    let late = || RawGrpcError::Transport("timed out waiting for a gRPC response".to_owned());
    timeout_ignoring_stalls(LIMIT, future)
        .await
        .ok_or_else(late)
}
