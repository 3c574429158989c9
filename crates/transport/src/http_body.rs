//! Bodies of HTTP messages, in both directions.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame, Incoming, SizeHint};

/// An incoming HTTP body.
pub struct HttpBody(Origin);

enum Origin {
    Http1(Incoming),
    Pieces(Box<dyn BodyPieces>),
}

impl std::fmt::Debug for HttpBody {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("HttpBody")
    }
}

/// An error while reading a whole body.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The body exceeds the limit.
    #[error("body is longer than {0} bytes")]
    TooLong(usize),
    /// The connection failed before the body ended.
    #[error("body ended early: {0}")]
    Broken(#[from] io::Error),
}

impl HttpBody {
    pub(super) fn new(body: Incoming) -> Self {
        Self(Origin::Http1(body))
    }

    /// Wraps a source of chunks.
    pub fn from_pieces(chunks: impl BodyPieces) -> Self {
        Self(Origin::Pieces(Box::new(chunks)))
    }

    /// Returns the next chunk, or `None` at the end.
    ///
    /// # Errors
    /// The connection failed or the data is not valid HTTP.
    pub async fn piece(&mut self) -> io::Result<Option<Bytes>> {
        let body = match &mut self.0 {
            Origin::Http1(body) => body,
            Origin::Pieces(chunks) => return Ok(poll_fn(|cx| chunks.poll_piece(cx)).await),
        };
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(io::Error::other)?;
            // Trailers are skipped.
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
    /// See [`BodyError`].
    pub async fn whole(mut self, bytes_max: usize) -> Result<Bytes, BodyError> {
        let mut whole = BytesMut::new();
        while let Some(chunk) = self.piece().await? {
            if whole.len() + chunk.len() > bytes_max {
                return Err(BodyError::TooLong(bytes_max));
            }
            whole.extend_from_slice(&chunk);
        }
        Ok(whole.freeze())
    }
}

/// The body of an outgoing response or request.
pub enum AnswerBody {
    /// A complete body.
    Whole(Bytes),
    /// Chunks, each sent as soon as it is available.
    Pieces(Box<dyn BodyPieces>),
    /// No body: the connection continues as a WebSocket.
    WebSocket(WebSocketSession),
}

/// Serves a connection after [`websocket::accept`](crate::websocket::accept).
pub struct WebSocketSession {
    pub(super) message_bytes_max: usize,
    pub(super) respond: Box<dyn FnOnce(HttpBody) -> FutureBody + Send>,
}

type FutureBody = Pin<Box<dyn Future<Output = AnswerBody> + Send>>;

impl std::fmt::Debug for AnswerBody {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::Whole(_) => "Whole",
            Self::Pieces(_) => "Chunked",
            Self::WebSocket(_) => "WebSocket",
        })
    }
}

/// Produces a body chunk by chunk. Dropped when the connection ends.
pub trait BodyPieces: Send + 'static {
    /// Polls for the next non-empty chunk; `None` ends the body.
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>>;
}

/// Adapts an outgoing body to hyper.
pub(super) struct OutgoingBody(Option<Source>);

enum Source {
    Whole(Bytes),
    Pieces(Box<dyn BodyPieces>),
}

impl OutgoingBody {
    pub(super) fn new(body: AnswerBody) -> Self {
        Self(match body {
            AnswerBody::Whole(bytes) if bytes.is_empty() => None,
            AnswerBody::Whole(bytes) => Some(Source::Whole(bytes)),
            AnswerBody::Pieces(chunks) => Some(Source::Pieces(chunks)),
            AnswerBody::WebSocket(_) => None,
        })
    }
}

impl Body for OutgoingBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = self.get_mut();
        if let Some(Source::Pieces(chunks)) = &mut this.0 {
            return match chunks.poll_piece(cx) {
                Poll::Ready(None) => {
                    this.0 = None;
                    Poll::Ready(None)
                }
                Poll::Ready(Some(chunk)) => Poll::Ready(Some(Ok(Frame::data(chunk)))),
                Poll::Pending => Poll::Pending,
            };
        }
        let Some(Source::Whole(bytes)) = this.0.take() else {
            return Poll::Ready(None);
        };
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            None => SizeHint::with_exact(0),
            Some(Source::Whole(bytes)) => SizeHint::with_exact(bytes.len() as u64),
            Some(Source::Pieces(_)) => SizeHint::default(),
        }
    }
}
