//! The output buffer of a connection.
//!
//! The socket usually accepts all output at the end of a turn. So the connections of a thread share one
//! allocation, and an outbox keeps it only while it has unwritten data. Large payloads are not copied into it.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

use crate::frames::{self, ErrorCode, PAYLOAD_BYTES_MAX};

/// Once a connection's output buffer reaches this size, replies stay buffered in their streams.
pub(crate) const OUTBOX_BYTES_MAX: usize = 256 * 1024;

/// The same for a slow client, and while memory is tight.
const SMALL_OUTBOX_BYTES_MAX: usize = 32 * 1024;

/// Headers and control frames cannot wait in a stream. A full outbox takes this many bytes of them behind its data.
const CONTROL_BYTES_MAX: usize = 32 * 1024;

/// Output buffers above this size are freed instead of reused.
const OUTBOX_BYTES_KEPT: usize = 4 * OUTBOX_BYTES_MAX;

/// A payload of at least this size is written to the socket from where it is.
const UNCOPIED_BYTES_MIN: usize = 4 << 10;

/// Maximum slices per system call: enough for a full outbox of the smallest uncopied payloads.
const SLICES_MAX: usize = 2 * OUTBOX_BYTES_MAX / UNCOPIED_BYTES_MIN;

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
    /// The unwritten large payloads, each with the offset in `bytes` at which it belongs.
    uncopied: VecDeque<(usize, Bytes)>,
    uncopied_bytes: usize,
    open_data: Option<OpenDataFrame>,
    is_small: bool,
    /// The unwritten bytes behind the last reply data.
    control_bytes: usize,
    /// Set when response headers or data are written.
    wrote_response: bool,
    /// The highest stream ID that the server has reset.
    highest_reset: u32,
}

/// The last frame of the outbox, if it is a DATA frame that can be extended.
#[derive(Clone, Copy, Debug)]
struct OpenDataFrame {
    stream: u32,
    header_offset: usize,
    payload_bytes: usize,
}

impl FrameOutbox {
    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.bytes.len() - self.sent + self.uncopied_bytes
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.unwritten_bytes() < self.capacity()
    }

    pub(crate) fn has_capacity_for_control_frames(&self) -> bool {
        self.control_bytes < CONTROL_BYTES_MAX
    }

    pub(super) fn capacity(&self) -> usize {
        match self.is_small {
            true => SMALL_OUTBOX_BYTES_MAX,
            false => OUTBOX_BYTES_MAX,
        }
    }

    pub(crate) fn set_large(&mut self, is_large: bool) {
        self.is_small = !is_large;
    }

    /// Calls `write` with the first unwritten bytes, which are usually all of them.
    pub(crate) fn with_unwritten<R>(&self, write: impl FnOnce(&[IoSlice<'_>]) -> R) -> R {
        if self.uncopied.is_empty() {
            return write(&[IoSlice::new(&self.bytes[self.sent..])]);
        }
        let mut start = self.sent;
        let mut slices = Vec::with_capacity(2 * self.uncopied.len() + 1);
        for (offset, payload) in &self.uncopied {
            slices.extend([&self.bytes[start..*offset], payload].map(IoSlice::new));
            start = *offset;
        }
        slices.push(IoSlice::new(&self.bytes[start..]));
        slices.retain(|slice| !slice.is_empty());
        slices.truncate(SLICES_MAX);
        write(&slices)
    }

    pub(crate) fn mark_written(&mut self, mut bytes: usize) {
        self.open_data = None;
        while let Some((offset, payload)) = self.uncopied.front_mut()
            && bytes > *offset - self.sent
        {
            bytes -= *offset - self.sent;
            self.sent = *offset;
            let written = bytes.min(payload.len());
            payload.advance(written);
            self.uncopied_bytes -= written;
            bytes -= written;
            if payload.is_empty() {
                self.uncopied.pop_front();
            }
        }
        self.sent += bytes;
        self.control_bytes = self.control_bytes.min(self.unwritten_bytes());
        if self.unwritten_bytes() == 0 {
            self.recycle_buffer();
        } else if self.sent >= self.capacity() {
            self.discard_written_bytes();
        }
    }

    /// Without this, the buffer would keep growing for a socket that never accepts all of it.
    fn discard_written_bytes(&mut self) {
        self.bytes.drain(..self.sent);
        for (offset, _) in &mut self.uncopied {
            *offset -= self.sent;
        }
        self.sent = 0;
    }

    fn take_spare_buffer_if_unallocated(&mut self) {
        if self.bytes.capacity() == 0 {
            self.bytes = SPARE_BUFFER.take();
        }
    }

    fn recycle_buffer(&mut self) {
        self.sent = 0;
        self.uncopied = VecDeque::new();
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
        let before = self.bytes.len();
        write(&mut self.bytes);
        self.control_bytes += self.bytes.len() - before;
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
    pub(super) fn write_data(&mut self, stream: u32, data: &Bytes) {
        (self.wrote_response, self.control_bytes) = (true, 0);
        self.take_spare_buffer_if_unallocated();
        let mut rest = &data[..];
        while !rest.is_empty() {
            let mut frame = match self.open_data {
                Some(open) if open.stream == stream => open,
                _ => self.start_data_frame(stream),
            };
            let chunk;
            (chunk, rest) = rest.split_at(rest.len().min(PAYLOAD_BYTES_MAX - frame.payload_bytes));
            if chunk.len() >= UNCOPIED_BYTES_MIN {
                self.uncopied
                    .push_back((self.bytes.len(), data.slice_ref(chunk)));
                self.uncopied_bytes += chunk.len();
            } else {
                self.bytes.extend_from_slice(chunk);
            }
            frame.payload_bytes += chunk.len();
            let [_, length @ ..] = (frame.payload_bytes as u32).to_be_bytes();
            self.bytes[frame.header_offset..][..length.len()].copy_from_slice(&length);
            self.open_data = (frame.payload_bytes < PAYLOAD_BYTES_MAX).then_some(frame);
        }
    }

    /// Ends an HTTP/2 stream with an empty DATA frame instead of trailers.
    pub(super) fn write_end_stream(&mut self, stream: u32) {
        self.wrote_response = true;
        self.write(|out| frames::write_frame(out, frames::DATA, frames::END_STREAM, stream, &[]));
    }

    fn start_data_frame(&mut self, stream: u32) -> OpenDataFrame {
        let header_offset = self.bytes.len();
        frames::write_frame(&mut self.bytes, frames::DATA, 0, stream, &[]);
        OpenDataFrame {
            stream,
            header_offset,
            payload_bytes: 0,
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Removes up to `bytes_max` bytes, as a socket would.
    fn write_to_socket(outbox: &mut FrameOutbox, bytes_max: usize, wire: &mut Vec<u8>) {
        let before = wire.len();
        outbox.with_unwritten(|slices| {
            for slice in slices {
                let free = bytes_max - (wire.len() - before);
                wire.extend_from_slice(&slice[..slice.len().min(free)]);
            }
        });
        outbox.mark_written(wire.len() - before);
    }

    fn payload_of_data_frames(mut wire: &[u8]) -> Vec<u8> {
        let mut payload = Vec::new();
        while let Some((header, rest)) = wire.split_first_chunk() {
            let header = frames::FrameHeader::parse(*header);
            assert_eq!((header.kind, header.stream), (frames::DATA, 1));
            assert!(header.length <= PAYLOAD_BYTES_MAX);
            payload.extend_from_slice(&rest[..header.length]);
            wire = &rest[header.length..];
        }
        payload
    }

    #[test]
    fn partial_writes_preserve_payload_order() {
        let sizes = [1, 4095, 4096, 3000, 4000, 16_384, 7, 40_000, 4097, 3500];
        let data: Bytes = (0..6_000_000_u32).map(|n| (n % 251) as u8).collect();
        for write_bytes in [9, 4105, 16_393, 100_000, usize::MAX] {
            let (mut outbox, mut wire, mut rest) = (FrameOutbox::default(), vec![], data.clone());
            let mut sizes = sizes.iter().cycle();
            while !rest.is_empty() || outbox.unwritten_bytes() > 0 {
                while outbox.has_capacity() && !rest.is_empty() {
                    let size = rest.len().min(*sizes.next().unwrap());
                    outbox.write_data(1, &rest.split_to(size));
                }
                write_to_socket(&mut outbox, write_bytes, &mut wire);
            }
            assert!(payload_of_data_frames(&wire) == data, "{write_bytes}");
        }
    }

    #[test]
    fn large_payload_is_written_without_a_copy() {
        let (mut outbox, data) = (FrameOutbox::default(), Bytes::from(vec![1; 10_000]));
        outbox.write_data(1, &data);
        outbox.with_unwritten(|slices| assert_eq!(slices[1].as_ptr(), data.as_ptr()));
    }

    #[test]
    fn full_outbox_takes_a_limited_amount_of_control_frames() {
        let mut outbox = FrameOutbox::default();
        outbox.write_data(1, &vec![1; 2 * OUTBOX_BYTES_MAX].into());
        let mut pings = 0;
        while outbox.has_capacity_for_control_frames() {
            outbox.write_ping(true, [0; 8]);
            pings += 1;
            assert!(pings <= CONTROL_BYTES_MAX / 16);
        }
        assert!(pings > 1000);
        outbox.mark_written(outbox.unwritten_bytes() - 100);
        assert!(outbox.has_capacity_for_control_frames());
    }

    /// Guards against keeping everything that was ever sent to a slow client.
    #[test]
    fn buffer_stays_bounded_if_the_socket_never_accepts_everything() {
        let (mut outbox, event) = (FrameOutbox::default(), Bytes::from(vec![1; 1000]));
        for _ in 0..100 {
            while outbox.has_capacity() {
                outbox.write_data(1, &event);
            }
            outbox.mark_written(100_000);
            assert!(outbox.bytes.capacity() <= OUTBOX_BYTES_KEPT);
        }
    }
}
