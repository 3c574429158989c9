//! Bodies of HTTP messages, in both directions.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame, Incoming, SizeHint};

/// A body that comes in.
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

/// Why a body is not there as a whole.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// It is longer than allowed.
    #[error("body is longer than {0} bytes")]
    TooLong(usize),
    /// The connection broke before its end.
    #[error("body ended early: {0}")]
    Broken(#[from] io::Error),
}

impl HttpBody {
    pub(super) fn new(body: Incoming) -> Self {
        Self(Origin::Http1(body))
    }

    /// A body that `pieces` produces.
    pub fn from_pieces(pieces: impl BodyPieces) -> Self {
        Self(Origin::Pieces(Box::new(pieces)))
    }

    /// The next piece as it came; `None` at the end.
    ///
    /// # Errors
    /// The connection broke, or what came is no HTTP.
    pub async fn piece(&mut self) -> io::Result<Option<Bytes>> {
        let body = match &mut self.0 {
            Origin::Http1(body) => body,
            Origin::Pieces(pieces) => return Ok(poll_fn(|cx| pieces.poll_piece(cx)).await),
        };
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(io::Error::other)?;
            // Anything else are trailers, which nobody needs.
            if let Ok(piece) = frame.into_data()
                && !piece.is_empty()
            {
                return Ok(Some(piece));
            }
        }
        Ok(None)
    }

    /// All of it, at most `bytes_max` bytes.
    ///
    /// # Errors
    /// See [`BodyError`].
    pub async fn whole(mut self, bytes_max: usize) -> Result<Bytes, BodyError> {
        let mut whole = BytesMut::new();
        while let Some(piece) = self.piece().await? {
            if whole.len() + piece.len() > bytes_max {
                return Err(BodyError::TooLong(bytes_max));
            }
            whole.extend_from_slice(&piece);
        }
        Ok(whole.freeze())
    }
}

/// The body of an answer.
pub enum AnswerBody {
    /// All of it.
    Whole(Bytes),
    /// Pieces, each sent as soon as it is there.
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
            Self::Pieces(_) => "Pieces",
            Self::WebSocket(_) => "WebSocket",
        })
    }
}

/// Gives a body piece by piece. It is dropped when the connection ends.
pub trait BodyPieces: Send + 'static {
    /// The next piece, never empty; `None` at the end.
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>>;
}

/// A body that goes out.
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
            AnswerBody::Pieces(pieces) => Some(Source::Pieces(pieces)),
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
        if let Some(Source::Pieces(pieces)) = &mut this.0 {
            return match pieces.poll_piece(cx) {
                Poll::Ready(None) => {
                    this.0 = None;
                    Poll::Ready(None)
                }
                Poll::Ready(Some(piece)) => Poll::Ready(Some(Ok(Frame::data(piece)))),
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
