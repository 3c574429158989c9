//! The states of a unary call before its reply.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::completion::ReplyObserver;
use super::framing::MessageDecoder;
use super::head::ParsedHeaders;
use super::{Code, Status};
use kvorum_metrics::CallStartTime;

/// A unary call whose request is still arriving.
pub(super) struct UnaryReceivingRequest {
    /// The request's headers; always the `Call` variant.
    pub(super) head: Arc<ParsedHeaders>,
    pub(super) index: usize,
    pub(super) deadline: Option<Instant>,
    pub(super) started: CallStartTime,
    /// The gRPC message decoder, allocated only if the single-message fast path does not apply.
    decoder: Option<Box<MessageDecoder>>,
}

/// A unary call that the service is processing.
pub(super) struct UnaryAwaitingReply {
    pub(super) index: usize,
    pub(super) started: CallStartTime,
    pub(super) deadline: Option<Instant>,
    pub(super) observers: Vec<ReplyObserver>,
}

impl UnaryReceivingRequest {
    pub(super) fn new(
        head: Arc<ParsedHeaders>,
        index: usize,
        deadline: Option<Instant>,
        started: CallStartTime,
    ) -> Self {
        Self {
            head,
            index,
            deadline,
            started,
            decoder: None,
        }
    }

    /// Decodes the data of a unary request. Returns the request or an error, or `None` if more data is
    /// needed.
    pub(super) fn receive_data(
        &mut self,
        data: &[u8],
        ended: bool,
        message_bytes_max: usize,
    ) -> Option<Result<Bytes, Status>> {
        if self.decoder.is_none()
            && let Some(message) = MessageDecoder::decode_single_message(data, message_bytes_max)
        {
            return Some(Ok(message));
        }
        let uses_gzip = self.head.uses_gzip();
        let decoder = self
            .decoder
            .get_or_insert_with(|| Box::new(MessageDecoder::new(message_bytes_max, uses_gzip)));
        decoder.push(data);
        match decoder.next() {
            Ok(Some(message)) => Some(Ok(message)),
            Err(status) => Some(Err(status)),
            Ok(None) if !ended => None,
            Ok(None) => {
                // For a missing or truncated unary request, etcd passes on the raw I/O error, which maps to
                // `Unknown`.
                let text = if decoder.has_partial_message() {
                    "unexpected EOF"
                } else {
                    "EOF"
                };
                Some(Err(Status::new(Code::Unknown, text)))
            }
        }
    }

    pub(super) fn to_awaiting_reply(&self) -> UnaryAwaitingReply {
        UnaryAwaitingReply {
            index: self.index,
            started: self.started,
            deadline: self.deadline,
            observers: Vec::new(),
        }
    }
}
