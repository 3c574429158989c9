//! Bodies of HTTP messages, in both directions.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::sync::mpsc;

use crate::flusher::ConnectionFlusher;

/// An incoming HTTP body.
pub struct HttpBody(IncomingBodySource);

enum IncomingBodySource {
    Http1(Incoming),
    Chunked(Box<dyn BodyChunkSource>),
}

/// An error while reading a whole body.
#[derive(Debug, thiserror::Error)]
pub enum ReadBodyError {
    /// The HTTP body exceeds the size limit.
    #[error("HTTP body is longer than {0} bytes")]
    TooLong(usize),
    /// The connection failed before the body ended.
    #[error("HTTP body ended early: {0}")]
    Broken(#[from] io::Error),
}

impl HttpBody {
    pub(super) fn new(body: Incoming) -> Self {
        Self(IncomingBodySource::Http1(body))
    }

    /// Creates an HTTP body from a source of chunks.
    pub fn from_chunks(chunks: impl BodyChunkSource) -> Self {
        Self(IncomingBodySource::Chunked(Box::new(chunks)))
    }

    /// Returns the body's next chunk, or `None` at the end.
    ///
    /// # Errors
    /// The connection failed or the data is not valid HTTP.
    pub async fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        let body = match &mut self.0 {
            IncomingBodySource::Http1(body) => body,
            IncomingBodySource::Chunked(chunks) => {
                return Ok(poll_fn(|cx| chunks.poll_chunk(cx)).await);
            }
        };
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(io::Error::other)?;
            // HTTP trailers and empty chunks are skipped.
            if let Ok(chunk) = frame.into_data()
                && !chunk.is_empty()
            {
                return Ok(Some(chunk));
            }
        }
        Ok(None)
    }

    /// Reads the whole body, which may have at most `bytes_max` bytes.
    ///
    /// # Errors
    /// See [`ReadBodyError`].
    pub async fn read_to_end(mut self, bytes_max: usize) -> Result<Bytes, ReadBodyError> {
        let mut whole = BytesMut::new();
        while let Some(chunk) = self.next_chunk().await? {
            if whole.len() + chunk.len() > bytes_max {
                return Err(ReadBodyError::TooLong(bytes_max));
            }
            whole.extend_from_slice(&chunk);
        }
        Ok(whole.freeze())
    }
}

/// The body of an outgoing response or request.
pub enum OutgoingHttpBody {
    /// An HTTP body that is complete in memory.
    Whole(Bytes),
    /// An HTTP body in chunks, each sent as soon as it is available.
    Chunked(Box<dyn BodyChunkSource>),
    /// No body: the connection continues as a WebSocket.
    WebSocket(WebSocketSession),
}

impl OutgoingHttpBody {
    /// A body that runs `step` whenever a chunk is wanted. It returns a non-empty chunk and the next state, or `None`
    /// at the end.
    pub fn unfold<S, F>(state: S, step: impl FnMut(S) -> F + Send + 'static) -> Self
    where
        S: Send + 'static,
        F: Future<Output = Option<(Bytes, S)>> + Send + 'static,
    {
        Self::Chunked(Box::new(stream::unfold(state, step).fuse().boxed()))
    }
}

/// Serves a connection after [`websocket::accept`](crate::websocket::accept_upgrade).
pub struct WebSocketSession {
    pub(super) message_bytes_max: usize,
    pub(super) respond: Box<dyn FnOnce(HttpBody) -> FutureBody + Send>,
}

type FutureBody = Pin<Box<dyn Future<Output = OutgoingHttpBody> + Send>>;

/// Produces a body chunk by chunk. Dropped when the connection ends.
pub trait BodyChunkSource: Send + 'static {
    /// Polls for the next non-empty chunk; `None` ends the body.
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>>;

    /// Offers the body of an HTTP/1 response a way to send its chunks without waking the connection's task.
    fn set_flusher(&mut self, _flusher: ConnectionFlusher) {}
}

impl BodyChunkSource for BoxStream<'static, Bytes> {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.poll_next_unpin(cx)
    }
}

/// A body that ends when its senders are dropped.
impl BodyChunkSource for mpsc::Receiver<Bytes> {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.poll_recv(cx)
    }
}

/// A body that has been sent becomes an empty `Whole`. A WebSocket has no HTTP body.
impl Body for OutgoingHttpBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = self.get_mut();
        let chunk = match this {
            Self::Chunked(chunks) => ready!(chunks.poll_chunk(cx)),
            Self::Whole(bytes) if !bytes.is_empty() => Some(std::mem::take(bytes)),
            Self::Whole(_) | Self::WebSocket(_) => None,
        };
        if chunk.is_none() {
            *this = Self::Whole(Bytes::new());
        }
        Poll::Ready(chunk.map(|chunk| Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.size_hint().exact() == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Chunked(_) => SizeHint::default(),
            Self::WebSocket(_) => SizeHint::with_exact(0),
        }
    }
}
