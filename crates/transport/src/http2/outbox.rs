//! The output buffer of a connection.
//!
//! The socket usually accepts all output at the end of a turn. So the connections of a thread share one
//! allocation, and an outbox keeps it only while it has unwritten data.

use std::cell::Cell;

use crate::frames::{self, ErrorCode, FrameHeader, HEADER_BYTES, PAYLOAD_BYTES_MAX};

/// Once a connection's output buffer reaches this size, replies stay buffered in their streams and the socket
/// is no longer read.
pub(crate) const OUTBOX_BYTES_MAX: usize = 256 * 1024;

/// Output buffers above this size are freed instead of reused.
const OUTBOX_BYTES_KEPT: usize = 4 * OUTBOX_BYTES_MAX;

thread_local! {
    /// The most recently flushed output buffer, kept for reuse.
    static SPARE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Encoded frames that wait to be written to the socket.
#[derive(Debug, Default)]
pub(crate) struct FrameOutbox {
    bytes: Vec<u8>,
    /// Number of leading bytes already written to the socket.
    sent: usize,
    /// Stream ID and offset of the last frame, if it is a DATA frame that can be extended.
    open_data: Option<(u32, usize)>,
    /// Set when response headers or data are written.
    wrote_response: bool,
    /// The highest stream ID that the server has reset.
    highest_reset: u32,
}

impl FrameOutbox {
    pub(crate) fn unwritten(&self) -> &[u8] {
        &self.bytes[self.sent..]
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.bytes.len() - self.sent < OUTBOX_BYTES_MAX
    }

    pub(crate) fn mark_written(&mut self, bytes: usize) {
        self.sent += bytes;
        self.open_data = None;
        if self.sent == self.bytes.len() {
            self.sent = 0;
            self.recycle_buffer();
        }
    }

    fn take_spare_buffer_if_unallocated(&mut self) {
        if self.bytes.capacity() == 0 {
            self.bytes = SPARE_BUFFER.take();
        }
    }

    fn recycle_buffer(&mut self) {
        let mut buffer = std::mem::take(&mut self.bytes);
        buffer.clear();
        if buffer.capacity() <= OUTBOX_BYTES_KEPT {
            SPARE_BUFFER.set(buffer);
        }
    }

    /// Whether headers or data were written since the previous call.
    pub(crate) fn take_wrote_response_flag(&mut self) -> bool {
        std::mem::take(&mut self.wrote_response)
    }

    pub(super) fn write(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.open_data = None;
        self.take_spare_buffer_if_unallocated();
        write(&mut self.bytes);
    }

    /// Writes a header block, with CONTINUATION frames if needed.
    pub(super) fn write_headers(&mut self, stream: u32, ends: bool, block: &[u8]) {
        self.wrote_response = true;
        let end = if ends { frames::END_STREAM } else { 0 };
        let mut fragments = block.chunks(PAYLOAD_BYTES_MAX).peekable();
        let (mut kind, mut flags) = (frames::HEADERS, end);
        while let Some(fragment) = fragments.next() {
            if fragments.peek().is_none() {
                flags |= frames::END_HEADERS;
            }
            self.write(|out| frames::write_frame(out, kind, flags, stream, fragment));
            (kind, flags) = (frames::CONTINUATION, 0);
        }
    }

    /// Writes `data` in as few DATA frames as possible.
    pub(super) fn write_data(&mut self, stream: u32, mut data: &[u8]) {
        self.wrote_response = true;
        self.take_spare_buffer_if_unallocated();
        // More large chunks usually follow, so reserve once instead of doubling repeatedly.
        if data.len() >= PAYLOAD_BYTES_MAX && self.bytes.capacity() < OUTBOX_BYTES_MAX {
            self.bytes.reserve(OUTBOX_BYTES_MAX);
        }
        while !data.is_empty() {
            let frame_start = match self.open_data {
                Some((open, offset)) if open == stream => offset,
                _ => self.start_data_frame(stream),
            };
            let filled = self.bytes.len() - frame_start - HEADER_BYTES;
            let (chunk, rest) = data.split_at(data.len().min(PAYLOAD_BYTES_MAX - filled));
            self.bytes.extend_from_slice(chunk);
            let [_, length @ ..] = ((filled + chunk.len()) as u32).to_be_bytes();
            self.bytes[frame_start..frame_start + length.len()].copy_from_slice(&length);
            data = rest;
            let full = filled + chunk.len() == PAYLOAD_BYTES_MAX;
            self.open_data = (!full).then_some((stream, frame_start));
        }
    }

    /// Ends an HTTP/2 stream with an empty DATA frame instead of trailers.
    pub(super) fn write_end_stream(&mut self, stream: u32) {
        self.wrote_response = true;
        self.write(|out| frames::write_frame(out, frames::DATA, frames::END_STREAM, stream, &[]));
    }

    fn start_data_frame(&mut self, stream: u32) -> usize {
        let frame_start = self.bytes.len();
        let header = FrameHeader {
            length: 0,
            kind: frames::DATA,
            flags: 0,
            stream,
        };
        self.bytes.extend_from_slice(&header.to_bytes());
        frame_start
    }

    pub(super) fn write_window_update(&mut self, stream: u32, bytes: u32) {
        let payload = bytes.to_be_bytes();
        self.write(|out| frames::write_frame(out, frames::WINDOW_UPDATE, 0, stream, &payload));
    }

    /// Whether the server may have reset a stream, so that frames of the client may still be in flight on it.
    pub(super) fn may_have_reset(&self, stream: u32) -> bool {
        stream <= self.highest_reset
    }

    pub(super) fn write_rst_stream(&mut self, stream: u32, code: ErrorCode) {
        self.highest_reset = self.highest_reset.max(stream);
        let payload = (code as u32).to_be_bytes();
        self.write(|out| frames::write_frame(out, frames::RST_STREAM, 0, stream, &payload));
    }

    pub(super) fn write_ping(&mut self, is_ack: bool, payload: [u8; 8]) {
        let flags = if is_ack { frames::ACK } else { 0 };
        self.write(|out| frames::write_frame(out, frames::PING, flags, 0, &payload));
    }
}
