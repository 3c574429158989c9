//! Encodes the HTTP/2 frames that the load generator sends.

use std::collections::VecDeque;

use super::frame::{self, Http2FrameHeader};
use super::hpack::RequestHeaderEncoder;
use crate::endpoint::ServerEndpoint;

const RECEIVE_WINDOW_BYTES: i64 = frame::WINDOW_BYTES_MAX;

/// Bytes received before a WINDOW_UPDATE is sent.
const WINDOW_UPDATE_BYTES: i64 = RECEIVE_WINDOW_BYTES / 2;

/// The gRPC message prefix: compression flag and length.
const PREFIX_BYTES: usize = 5;

/// Buffers outgoing frames and tracks flow control.
pub(crate) struct FrameWriter {
    bytes: Vec<u8>,
    sent: usize,
    blocks: RequestHeaderEncoder,
    next_stream: u32,
    open_streams: usize,
    streams_max: usize,
    connection_window: i64,
    /// Send window of a new stream.
    initial_window: i64,
    /// Stream ID and send window of the streaming call.
    streaming_call: Option<(u32, i64)>,
    /// Messages blocked by flow control.
    pending: VecDeque<BlockedMessage>,
    received_bytes: i64,
    streaming_received_bytes: i64,
}

/// A message that is waiting for a flow-control window.
struct BlockedMessage {
    stream: u32,
    /// The stream's remaining send window.
    window: i64,
    /// The encoded message, including the gRPC prefix.
    message: Vec<u8>,
    sent: usize,
}

/// Maximum blocked messages per connection. Each stream has its own window, so one does not block the others.
const PENDING_MAX: usize = 64;

impl FrameWriter {
    pub(super) fn new(paths: &[&str], endpoint: &ServerEndpoint) -> Self {
        let mut outbox = Self {
            bytes: frame::PREFACE.to_vec(),
            sent: 0,
            blocks: RequestHeaderEncoder::new(paths, endpoint),
            next_stream: 1,
            open_streams: 0,
            streams_max: usize::MAX,
            connection_window: frame::WINDOW_BYTES,
            initial_window: frame::WINDOW_BYTES,
            streaming_call: None,
            pending: VecDeque::new(),
            received_bytes: 0,
            streaming_received_bytes: 0,
        };
        outbox.write_settings(&[
            (frame::SETTING_ENABLE_PUSH, 0),
            (
                frame::SETTING_INITIAL_WINDOW_SIZE,
                RECEIVE_WINDOW_BYTES as u32,
            ),
        ]);
        outbox.write_window_update(0, RECEIVE_WINDOW_BYTES - frame::WINDOW_BYTES);
        outbox
    }

    /// Calls the method with index `path` and returns the stream ID. Large messages are sent as the windows
    /// open.
    pub(crate) fn start_unary_call(&mut self, path: usize, message: &[u8]) -> u32 {
        let stream = self.open_stream_with_headers(path);
        if self.pending.is_empty() && self.fits_window(message.len(), self.initial_window) {
            self.write_data_frames(stream, message, frame::END_STREAM);
            return stream;
        }
        let mut prefixed = Vec::with_capacity(message.len() + PREFIX_BYTES);
        write_grpc_prefix(message.len(), &mut prefixed);
        prefixed.extend_from_slice(message);
        self.pending.push_back(BlockedMessage {
            stream,
            window: self.initial_window,
            message: prefixed,
            sent: 0,
        });
        self.send_pending();
        stream
    }

    /// Starts a streaming call and returns its stream ID. A connection has at most one.
    pub(crate) fn start_streaming_call(&mut self) -> u32 {
        let stream = self.open_stream_with_headers(0);
        self.streaming_call = Some((stream, self.initial_window));
        stream
    }

    /// Starts a server-streaming call with one request. The response stream may exceed the receive window.
    pub(crate) fn start_server_streaming_call(&mut self, message: &[u8]) {
        let stream = self.start_streaming_call();
        self.write_data_frames(stream, message, frame::END_STREAM);
    }

    pub(crate) fn send_stream_message(&mut self, message: &[u8]) {
        if let Some((stream, window)) = &mut self.streaming_call {
            let stream = *stream;
            *window -= (message.len() + PREFIX_BYTES) as i64;
            self.write_data_frames(stream, message, 0);
        }
    }

    /// Whether another unary call, or a stream message of this size, can be sent now.
    pub(crate) fn can_send(&self, message_bytes: usize) -> bool {
        match self.streaming_call {
            Some((_, window)) => self.fits_window(message_bytes, window),
            None => self.open_streams < self.streams_max && self.pending.len() < PENDING_MAX,
        }
    }

    fn fits_window(&self, message_bytes: usize, window: i64) -> bool {
        (message_bytes + PREFIX_BYTES) as i64 <= self.connection_window.min(window)
    }

    /// Sends as much of the blocked messages as the windows allow, oldest first.
    fn send_pending(&mut self) {
        let mut pending = std::mem::take(&mut self.pending);
        for message in &mut pending {
            while !message.is_sent() {
                let allowed = message.window.min(self.connection_window);
                let allowed = usize::try_from(allowed).unwrap_or(0);
                let rest = &message.message[message.sent..];
                let part = &rest[..rest.len().min(allowed).min(frame::PAYLOAD_BYTES_MAX)];
                if part.is_empty() {
                    break;
                }
                let is_last = part.len() == rest.len();
                let header = Http2FrameHeader {
                    payload_bytes: part.len(),
                    kind: frame::DATA,
                    flags: if is_last { frame::END_STREAM } else { 0 },
                    stream: message.stream,
                };
                header.write(&mut self.bytes);
                self.bytes.extend_from_slice(part);
                let bytes = part.len();
                message.sent += bytes;
                message.window -= bytes as i64;
                self.connection_window -= bytes as i64;
            }
        }
        pending.retain(|message| !message.is_sent());
        self.pending = pending;
    }

    pub(super) fn unsent_bytes(&self) -> &[u8] {
        &self.bytes[self.sent..]
    }

    pub(super) fn mark_sent(&mut self, bytes: usize) {
        self.sent += bytes;
        if self.sent == self.bytes.len() {
            self.bytes.clear();
            self.sent = 0;
        }
    }

    fn open_stream_with_headers(&mut self, path: usize) -> u32 {
        let stream = self.next_stream;
        self.next_stream += 2;
        self.open_streams += 1;
        let start = self.bytes.len();
        let mut header = Http2FrameHeader {
            payload_bytes: 0,
            kind: frame::HEADERS,
            flags: frame::END_HEADERS,
            stream,
        };
        header.write(&mut self.bytes);
        self.blocks.write_block(path, &mut self.bytes);
        // Patch in the frame's payload length, which is only known now.
        header.payload_bytes = self.bytes.len() - start - frame::HEADER_BYTES;
        let mut written = Vec::with_capacity(frame::HEADER_BYTES);
        header.write(&mut written);
        self.bytes[start..start + frame::HEADER_BYTES].copy_from_slice(&written);
        stream
    }

    fn write_data_frames(&mut self, stream: u32, message: &[u8], last_flags: u8) {
        let whole = message.len() + PREFIX_BYTES;
        self.connection_window -= whole as i64;
        let first = message.len().min(frame::PAYLOAD_BYTES_MAX - PREFIX_BYTES);
        let (head, mut rest) = message.split_at(first);
        let flags = |rest: &[u8]| if rest.is_empty() { last_flags } else { 0 };
        let header = |payload_bytes, flags| Http2FrameHeader {
            payload_bytes,
            kind: frame::DATA,
            flags,
            stream,
        };
        header(first + PREFIX_BYTES, flags(rest)).write(&mut self.bytes);
        write_grpc_prefix(message.len(), &mut self.bytes);
        self.bytes.extend_from_slice(head);
        while !rest.is_empty() {
            let (part, after) = rest.split_at(rest.len().min(frame::PAYLOAD_BYTES_MAX));
            rest = after;
            header(part.len(), flags(rest)).write(&mut self.bytes);
            self.bytes.extend_from_slice(part);
        }
    }

    fn write_settings(&mut self, settings: &[(u16, u32)]) {
        let header = Http2FrameHeader {
            payload_bytes: settings.len() * 6,
            kind: frame::SETTINGS,
            flags: 0,
            stream: 0,
        };
        header.write(&mut self.bytes);
        for (name, value) in settings {
            self.bytes.extend_from_slice(&name.to_be_bytes());
            self.bytes.extend_from_slice(&value.to_be_bytes());
        }
    }

    fn write_window_update(&mut self, stream: u32, bytes: i64) {
        let header = Http2FrameHeader {
            payload_bytes: 4,
            kind: frame::WINDOW_UPDATE,
            flags: 0,
            stream,
        };
        header.write(&mut self.bytes);
        self.bytes.extend_from_slice(&(bytes as u32).to_be_bytes());
    }

    pub(super) fn write_ack(&mut self, kind: u8, payload: &[u8]) {
        let header = Http2FrameHeader {
            payload_bytes: payload.len(),
            kind,
            flags: frame::ACK,
            stream: 0,
        };
        header.write(&mut self.bytes);
        self.bytes.extend_from_slice(payload);
    }

    pub(super) fn on_stream_closed(&mut self, stream: u32) {
        self.open_streams = self.open_streams.saturating_sub(1);
        if self.streaming_call.is_some_and(|(long, _)| long == stream) {
            self.streaming_call = None;
        }
        if !self.pending.is_empty() {
            self.pending.retain(|message| message.stream != stream);
        }
    }

    pub(super) fn on_window_update(&mut self, stream: u32, bytes: u32) {
        let bytes = i64::from(bytes);
        if stream == 0 {
            self.connection_window += bytes;
        } else if let Some((long, window)) = &mut self.streaming_call
            && *long == stream
        {
            *window += bytes;
        } else if let Some(message) = self.pending.iter_mut().find(|one| one.stream == stream) {
            message.window += bytes;
        }
        self.send_pending();
    }

    /// Sets the initial send window, and adjusts the windows of open streams by the difference.
    pub(super) fn set_initial_window(&mut self, bytes: u32) {
        let difference = i64::from(bytes) - self.initial_window;
        self.initial_window = i64::from(bytes);
        if let Some((_, window)) = &mut self.streaming_call {
            *window += difference;
        }
        for message in &mut self.pending {
            message.window += difference;
        }
        self.send_pending();
    }

    pub(super) fn set_streams_max(&mut self, streams: u32) {
        self.streams_max = streams as usize;
    }

    /// Replenishes the receive windows before they run out.
    pub(super) fn on_data_received(&mut self, stream: u32, bytes: usize) {
        self.received_bytes += bytes as i64;
        if self.received_bytes >= WINDOW_UPDATE_BYTES {
            let bytes = std::mem::take(&mut self.received_bytes);
            self.write_window_update(0, bytes);
        }
        if self.streaming_call.is_some_and(|(long, _)| long == stream) {
            self.streaming_received_bytes += bytes as i64;
            if self.streaming_received_bytes >= WINDOW_UPDATE_BYTES {
                let bytes = std::mem::take(&mut self.streaming_received_bytes);
                self.write_window_update(stream, bytes);
            }
        }
    }
}

impl BlockedMessage {
    fn is_sent(&self) -> bool {
        self.sent == self.message.len()
    }
}

fn write_grpc_prefix(message_bytes: usize, out: &mut Vec<u8>) {
    out.push(0);
    out.extend_from_slice(&(message_bytes as u32).to_be_bytes());
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::FrameWriter;
    use crate::http2::frame::{self, Http2FrameHeader};

    /// Returns the stream and size of each DATA frame, and the streams that ended.
    fn drain_data_frames(outbox: &mut FrameWriter) -> (Vec<(u32, usize)>, Vec<u32>) {
        let (mut data, mut ended) = (Vec::new(), Vec::new());
        let bytes = outbox.unsent_bytes().to_vec();
        let mut rest = &bytes[..];
        while let Some(header) = Http2FrameHeader::read(rest) {
            rest = &rest[frame::HEADER_BYTES + header.payload_bytes..];
            if header.kind == frame::DATA {
                data.push((header.stream, header.payload_bytes));
                if header.flags & frame::END_STREAM != 0 {
                    ended.push(header.stream);
                }
            }
        }
        outbox.mark_sent(bytes.len());
        (data, ended)
    }

    fn bytes_on_stream(data: &[(u32, usize)], stream: u32) -> usize {
        let of_stream = data.iter().filter(|(one, _)| *one == stream);
        of_stream.map(|(_, bytes)| bytes).sum()
    }

    #[test]
    fn large_messages_respect_flow_control() {
        let mut outbox = FrameWriter::new(&["/p"], &SocketAddr::from(([127, 0, 0, 1], 1)).into());
        outbox.mark_sent(outbox.unsent_bytes().len());
        let message = vec![7; 100_000];
        let first = outbox.start_unary_call(0, &message);
        let second = outbox.start_unary_call(0, &message);
        let (data, ended) = drain_data_frames(&mut outbox);
        assert_eq!(
            (
                bytes_on_stream(&data, first),
                bytes_on_stream(&data, second)
            ),
            (65_535, 0)
        );
        assert!(ended.is_empty());
        // The first call is blocked by its stream window, but the second is not.
        outbox.on_window_update(0, 200_000);
        let (data, ended) = drain_data_frames(&mut outbox);
        assert_eq!(
            (
                bytes_on_stream(&data, first),
                bytes_on_stream(&data, second)
            ),
            (0, 65_535)
        );
        assert!(ended.is_empty());
        outbox.on_window_update(first, 1 << 20);
        outbox.on_window_update(second, 1 << 20);
        let (data, ended) = drain_data_frames(&mut outbox);
        let prefixed = message.len() + super::PREFIX_BYTES;
        assert_eq!(bytes_on_stream(&data, first), prefixed - 65_535);
        assert_eq!(bytes_on_stream(&data, second), prefixed - 65_535);
        assert_eq!(ended, [first, second]);
        assert!(outbox.pending.is_empty());
    }

    #[test]
    fn closed_stream_drops_its_unsent_data() {
        let mut outbox = FrameWriter::new(&["/p"], &SocketAddr::from(([127, 0, 0, 1], 1)).into());
        let stream = outbox.start_unary_call(0, &vec![7; 100_000]);
        outbox.mark_sent(outbox.unsent_bytes().len());
        outbox.on_stream_closed(stream);
        outbox.on_window_update(0, 1 << 20);
        assert!(drain_data_frames(&mut outbox).0.is_empty());
    }
}
