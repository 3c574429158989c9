//! The state of one HTTP/2 stream.

use std::collections::VecDeque;

use bytes::Bytes;

use super::window::ReceiveWindow;
use crate::Status;
use crate::body::LazyChunks;
use crate::budget::IdleChecks;

/// Largest request body that is read to its end although its HTTP response has already been sent.
const DISCARDED_BYTES_MAX: u64 = 64 * 1024;

/// An open stream. `C` is the caller's per-stream state.
#[derive(Debug)]
pub(super) struct Http2Stream<C> {
    pub(super) call: C,
    /// The stream's send window, which can be negative after the client lowers its initial window size.
    pub(super) send_window: i64,
    pub(super) receive_window: ReceiveWindow,
    /// The client has half-closed the stream.
    pub(super) remote_ended: bool,
    /// The response is complete; the rest of the request is checked and discarded.
    pub(super) local_ended: bool,
    /// The `content-length` of the request.
    pub(super) content_length: Option<u64>,
    pub(super) received_bytes: u64,
    /// Reply messages may be compressed.
    pub(super) uses_gzip: bool,
    pub(super) headers_sent: bool,
    /// The response is plain HTTP, which ends without gRPC trailers.
    pub(super) is_page: bool,
    pub(super) send_buffer: Option<Box<SendBuffer>>,
}

/// The response data of one HTTP/2 stream that is blocked by flow control.
#[derive(Debug, Default)]
pub(super) struct SendBuffer {
    chunks: VecDeque<BufferedChunk>,
    /// Total length of `chunks`, including lazy ones.
    pub(super) bytes: usize,
    /// The gRPC status to send after the buffered data.
    pub(super) end: Option<Result<(), Status>>,
    /// The stream is in the send queue.
    pub(super) queued: bool,
    pub(super) idle: IdleChecks,
}

#[derive(Debug)]
enum BufferedChunk {
    Encoded(Bytes),
    /// Reply data that is encoded only when it can be sent.
    Lazy(LazyChunks),
}

impl SendBuffer {
    /// Takes up to `bytes_max` bytes from the send buffer. Returns `None` if the buffer is empty, and no bytes
    /// if a lazy reply has worked without a result.
    pub(super) fn take_up_to(&mut self, bytes_max: usize) -> Option<Bytes> {
        loop {
            match self.chunks.front_mut()? {
                BufferedChunk::Encoded(chunk) => {
                    let data = chunk.split_to(chunk.len().min(bytes_max));
                    if chunk.is_empty() {
                        self.chunks.pop_front();
                    }
                    self.bytes -= data.len();
                    self.idle = IdleChecks::default();
                    return Some(data);
                }
                BufferedChunk::Lazy(rest) => match rest.next() {
                    Some(chunk) => self.chunks.push_front(BufferedChunk::Encoded(chunk)),
                    None => _ = self.chunks.pop_front(),
                },
            }
        }
    }
}

impl<C> Http2Stream<C> {
    pub(super) fn new(call: C, send_window: i64, receive: ReceiveWindow) -> Self {
        Self {
            call,
            send_window,
            receive_window: receive,
            remote_ended: false,
            local_ended: false,
            content_length: None,
            received_bytes: 0,
            uses_gzip: false,
            headers_sent: false,
            is_page: false,
            send_buffer: None,
        }
    }

    /// Whether the data received so far contradicts the `content-length`. Source: RFC 9113, section 8.1.1.
    pub(super) fn has_wrong_length(&self) -> bool {
        self.content_length.is_some_and(|length| {
            self.received_bytes > length || (self.remote_ended && self.received_bytes < length)
        })
    }

    /// Whether the client may finish its request after the response, instead of being reset. Some HTTP clients discard
    /// a complete response when a reset interrupts their upload.
    pub(super) fn may_keep_uploading_after_response(&self) -> bool {
        self.is_page && !self.remote_ended && self.received_bytes <= DISCARDED_BYTES_MAX
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.send_buffer.as_ref().map_or(0, |waiting| waiting.bytes)
    }

    /// The buffered bytes, if they complete the response.
    pub(super) fn final_bytes(&self) -> usize {
        let complete = self.send_buffer.as_ref().filter(|it| it.end.is_some());
        complete.map_or(0, |it| it.bytes)
    }

    pub(super) fn buffer_chunk(&mut self, chunk: Bytes) {
        if !chunk.is_empty() {
            let buffer = self.send_buffer.get_or_insert_default();
            buffer.bytes += chunk.len();
            buffer.chunks.push_back(BufferedChunk::Encoded(chunk));
        }
    }

    pub(super) fn buffer_lazy_chunks(&mut self, rest: LazyChunks) {
        if rest.remaining_bytes() > 0 {
            let buffer = self.send_buffer.get_or_insert_default();
            buffer.bytes += rest.remaining_bytes();
            buffer.chunks.push_back(BufferedChunk::Lazy(rest));
        }
    }

    /// Returns `true` if the caller must add the stream to the send queue.
    pub(super) fn mark_queued_if_sendable(&mut self) -> bool {
        let may_send = self.send_window > 0;
        match &mut self.send_buffer {
            Some(waiting) if waiting.bytes > 0 && may_send => {
                !std::mem::replace(&mut waiting.queued, true)
            }
            _ => false,
        }
    }
}
