//! WebSocket (RFC 6455) as a carrier for one HTTP exchange.
//!
//! The client's messages form the request body, and each line of the response body becomes a text message. The server
//! closes the socket when the response ends.

use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tungstenite::handshake::derive_accept_key;
use tungstenite::protocol::frame::Frame;
use tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tungstenite::{Error, Message};

use super::budget::Charge;
use super::http_body::WebSocketSession;
use super::{HttpBody, HttpRequest, OutgoingHttpBody, StreamingHttpResponse, http_responses};

/// WebSocket messages above this size are sent in fragments.
const FRAGMENT_BYTES_MAX: usize = 1 << 20;

/// The same while the write buffers of all WebSockets add up. The library never shrinks one.
const TIGHT_FRAGMENT_BYTES_MAX: usize = 16 << 10;

/// Initial size of the read buffer, which every idle WebSocket keeps.
const READ_BUFFER_BYTES: usize = 4096;

/// How long a client may take to confirm the closing of a WebSocket.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

type UpgradedWebSocket = WebSocketStream<TokioIo<Upgraded>>;

/// Whether a request asks for a WebSocket.
#[must_use]
pub fn is_upgrade_request(request: &HttpRequest) -> bool {
    let lists = |name, token| {
        let mut items = request.header_values(name).flat_map(|line| line.split(','));
        items.any(|item| item.trim().eq_ignore_ascii_case(token))
    };
    request.method == "GET" && lists("upgrade", "websocket") && lists("connection", "upgrade")
}

/// Answers a WebSocket handshake. After the upgrade, `respond` gets the client's messages, each of at most
/// `message_bytes_max`.
pub fn accept_upgrade<F: Future<Output = OutgoingHttpBody> + Send + 'static>(
    request: &HttpRequest,
    message_bytes_max: usize,
    respond: impl FnOnce(HttpBody) -> F + Send + 'static,
) -> StreamingHttpResponse {
    let version = request.header("sec-websocket-version");
    let (Some("13"), Some(key)) = (version, request.header("sec-websocket-key")) else {
        let text = "a WebSocket handshake needs Sec-WebSocket-Key and Sec-WebSocket-Version: 13";
        let refusal = http_responses::error(400, text);
        return refusal.with_header("Sec-WebSocket-Version", "13").into();
    };
    StreamingHttpResponse {
        status: 101,
        headers: vec![
            ("Connection", "Upgrade".to_owned()),
            ("Upgrade", "websocket".to_owned()),
            ("Sec-WebSocket-Accept", derive_accept_key(key.as_bytes())),
        ],
        body: OutgoingHttpBody::WebSocket(WebSocketSession {
            message_bytes_max,
            respond: Box::new(|body| Box::pin(respond(body))),
        }),
    }
}

/// Runs a WebSocket session until its response ends or the client leaves. `buffer` is for the memory of its write buffer.
pub(super) async fn run_session(io: Upgraded, session: WebSocketSession, buffer: Charge) {
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .write_buffer_size(0)
        // The write buffer limit also bounds the pongs for a client that pings and never reads.
        .max_write_buffer_size(2 * FRAGMENT_BYTES_MAX)
        .max_message_size(Some(session.message_bytes_max))
        .max_frame_size(Some(session.message_bytes_max));
    let socket =
        UpgradedWebSocket::from_raw_socket(TokioIo::new(io), Role::Server, Some(config)).await;
    let (sink, stream) = socket.split();
    let mut writer = WebSocketWriter {
        sink,
        is_mid_message: false,
        buffer,
        buffer_bytes: TIGHT_FRAGMENT_BYTES_MAX,
    };
    let (sender, receiver) = mpsc::channel(1);
    let response = (session.respond)(HttpBody::from_chunks(receiver));
    let mut reading = pin!(forward_client_messages(stream, sender));
    let (code, is_reading) = tokio::select! {
        code = &mut reading => (code, false),
        _ = async { writer.send_body_lines_as_messages(response.await).await } => (CloseCode::Normal, true),
    };
    let close = async {
        let reason = "".into();
        let frame = Message::Close(Some(CloseFrame { code, reason }));
        // Wait for the client's close frame: closing a socket with unread data could discard our last
        // messages.
        if writer.sink.send(frame).await.is_ok() && is_reading {
            reading.await;
        }
    };
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, close).await;
}

/// Forwards the client's WebSocket messages and returns the reason why they ended. The library answers pings
/// meanwhile.
async fn forward_client_messages(
    mut stream: SplitStream<UpgradedWebSocket>,
    body: mpsc::Sender<Bytes>,
) -> CloseCode {
    while let Some(message) = stream.next().await {
        match message {
            Ok(message @ (Message::Text(_) | Message::Binary(_))) if !message.is_empty() => {
                // The handler drops the body once it has all that it needs.
                let _ = body.send(message.into_data()).await;
            }
            Ok(_) => {}
            Err(Error::Capacity(_)) => return CloseCode::Size,
            Err(_) => return CloseCode::Protocol,
        }
    }
    CloseCode::Normal
}

struct WebSocketWriter {
    sink: SplitSink<UpgradedWebSocket, Message>,
    is_mid_message: bool,
    buffer: Charge,
    /// The largest frame so far, for which the library's write buffer has grown.
    buffer_bytes: usize,
}

impl WebSocketWriter {
    /// Sends each line of a response body as a WebSocket text message. Line feeds may occur only at the end
    /// of a chunk.
    async fn send_body_lines_as_messages(&mut self, body: OutgoingHttpBody) -> Result<(), Error> {
        match body {
            OutgoingHttpBody::Whole(text) => self.send_text_fragments(text, true).await,
            OutgoingHttpBody::Chunked(mut chunks) => {
                while let Some(text) = poll_fn(|cx| chunks.poll_chunk(cx)).await {
                    let ends_line = text.ends_with(b"\n");
                    self.send_text_fragments(text, ends_line).await?;
                }
                if self.is_mid_message {
                    self.send_text_fragments(Bytes::new(), true).await?;
                }
                Ok(())
            }
            OutgoingHttpBody::WebSocket(_) => Ok(()),
        }
    }

    async fn send_text_fragments(
        &mut self,
        mut text: Bytes,
        ends_message: bool,
    ) -> Result<(), Error> {
        if text.ends_with(b"\n") {
            text.truncate(text.len() - 1);
        }
        if text.len() > self.buffer_bytes && !self.buffer.meter.is_tight() {
            self.buffer_bytes = text.len().min(FRAGMENT_BYTES_MAX);
            self.buffer.set(self.buffer_bytes);
        }
        loop {
            let fragment = text.split_to(text.len().min(self.buffer_bytes));
            let kind = if self.is_mid_message {
                Data::Continue
            } else {
                Data::Text
            };
            let is_final = ends_message && text.is_empty();
            self.is_mid_message = !is_final;
            let frame = Frame::message(fragment, OpCode::Data(kind), is_final);
            self.sink.send(Message::Frame(frame)).await?;
            if text.is_empty() {
                return Ok(());
            }
        }
    }
}
