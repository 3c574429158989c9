//! An HTTP/2 client that does not allocate during measurement. Requests are encoded in advance, and only
//! their stream ids change between batches.

use std::io::{Read, Result, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use super::BATCH;
use super::load::RequestWorkload;

/// The client thread's name: the test's name, truncated to 15 bytes by the kernel.
pub(crate) const THREAD: &str = "requests_take_f";

const FRAME_HEADER_BYTES: usize = 9;
/// HTTP/2's default maximum frame size.
const PAYLOAD_BYTES_MAX: usize = 16 << 10;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const INITIAL_WINDOW_SIZE: u16 = 4;
const WINDOW: u32 = i32::MAX as u32;
const INITIAL_WINDOW: u32 = 65_535;
/// Size of a gRPC message's prefix: compression flag and length.
const PREFIX_BYTES: usize = 5;
/// Fails the test if the server hangs.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct EncodedRequestBatch {
    bytes: Vec<u8>,
    /// Offset of each frame's stream id, and the index of its request.
    stream_id_offsets: Vec<(usize, u32)>,
    stream_count: u32,
    requests: usize,
}

pub(crate) struct NonAllocatingGrpcClient {
    socket: UnixStream,
    next_stream: u32,
    buffer: Vec<u8>,
    buffered_bytes: usize,
    /// Counts of response messages whose prefix was read, and of streams that ended.
    messages: usize,
    ended: usize,
    /// Unread bytes of the current message.
    message_left: usize,
    prefix: Vec<u8>,
}

impl NonAllocatingGrpcClient {
    pub(crate) fn connect(path: &Path) -> Result<Self> {
        let mut socket = UnixStream::connect(path)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let mut first = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let mut window = INITIAL_WINDOW_SIZE.to_be_bytes().to_vec();
        window.extend_from_slice(&WINDOW.to_be_bytes());
        append_http2_frame(&mut first, SETTINGS, 0, 0, &window);
        append_http2_frame(&mut first, SETTINGS, ACK, 0, &[]);
        let more = (WINDOW - INITIAL_WINDOW).to_be_bytes();
        append_http2_frame(&mut first, WINDOW_UPDATE, 0, 0, &more);
        socket.write_all(&first)?;
        Ok(Self {
            socket,
            next_stream: 1,
            buffer: vec![0; 1 << 20],
            buffered_bytes: 0,
            messages: 0,
            ended: 0,
            message_left: 0,
            prefix: Vec::with_capacity(PREFIX_BYTES),
        })
    }

    pub(crate) fn create_leases_and_keys(&mut self) {
        for load in [RequestWorkload::lease_grant(), RequestWorkload::put()] {
            let mut batch = self.encode_batch(&load, BATCH);
            self.send_batch_and_read_responses(&mut batch);
        }
    }

    /// Encodes a batch of requests. For a streaming workload, this also opens the stream.
    pub(crate) fn encode_batch(
        &mut self,
        load: &RequestWorkload,
        requests: usize,
    ) -> EncodedRequestBatch {
        let head = encode_request_headers(load.path);
        let mut batch = EncodedRequestBatch {
            bytes: Vec::new(),
            stream_id_offsets: Vec::new(),
            stream_count: if load.is_streaming {
                0
            } else {
                requests as u32
            },
            requests,
        };
        let stream = self.next_stream;
        if load.is_streaming {
            let mut opening = Vec::new();
            append_http2_frame(&mut opening, HEADERS, END_HEADERS, stream, &head);
            self.socket.write_all(&opening).unwrap();
            self.next_stream += 2;
        }
        for number in 0..requests {
            let message = (load.message)(number);
            let mut data = vec![0];
            data.extend_from_slice(&(message.len() as u32).to_be_bytes());
            data.extend_from_slice(&message);
            if load.is_streaming {
                append_http2_frame(&mut batch.bytes, DATA, 0, stream, &data);
                continue;
            }
            let mut add = |kind, flags, payload: &[u8]| {
                batch
                    .stream_id_offsets
                    .push((batch.bytes.len() + 5, number as u32));
                append_http2_frame(&mut batch.bytes, kind, flags, 0, payload);
            };
            add(HEADERS, END_HEADERS, &head);
            let mut rest = &data[..];
            while rest.len() > PAYLOAD_BYTES_MAX {
                let (payload, tail) = rest.split_at(PAYLOAD_BYTES_MAX);
                add(DATA, 0, payload);
                rest = tail;
            }
            add(DATA, END_STREAM, rest);
        }
        batch
    }

    pub(crate) fn send_batch_and_read_responses(&mut self, batch: &mut EncodedRequestBatch) {
        for (offset, number) in &batch.stream_id_offsets {
            let stream = self.next_stream + 2 * number;
            batch.bytes[*offset..*offset + 4].copy_from_slice(&stream.to_be_bytes());
        }
        self.next_stream += 2 * batch.stream_count;
        (self.messages, self.ended) = (0, 0);
        self.socket.write_all(&batch.bytes).unwrap();
        while self.messages < batch.requests || self.ended < batch.stream_count as usize {
            let read = self
                .socket
                .read(&mut self.buffer[self.buffered_bytes..])
                .unwrap();
            assert!(read > 0, "the server has closed the connection");
            self.buffered_bytes += read;
            self.parse_buffered_frames();
            assert!(
                self.ended <= self.messages,
                "a call ended without a response"
            );
        }
        assert_eq!(
            self.messages, batch.requests,
            "expected one response per request"
        );
    }

    fn parse_buffered_frames(&mut self) {
        let mut at = 0;
        while let Some(header) =
            self.buffer[at..self.buffered_bytes].first_chunk::<FRAME_HEADER_BYTES>()
        {
            let [a, b, c, kind, flags, ..] = *header;
            let length = u32::from_be_bytes([0, a, b, c]) as usize;
            let payload_start = at + FRAME_HEADER_BYTES;
            if self.buffered_bytes < payload_start + length {
                break;
            }
            assert_ne!(kind, GOAWAY, "the server sent GOAWAY");
            if kind == DATA {
                self.count_grpc_messages(payload_start, payload_start + length);
            }
            let may_end = kind == DATA || kind == HEADERS;
            self.ended += usize::from(may_end && flags & END_STREAM != 0);
            at = payload_start + length;
        }
        self.buffer.copy_within(at..self.buffered_bytes, 0);
        self.buffered_bytes -= at;
    }

    fn count_grpc_messages(&mut self, mut at: usize, end: usize) {
        while at < end {
            let passed = self.message_left.min(end - at);
            self.message_left -= passed;
            at += passed;
            while at < end && self.message_left == 0 && self.prefix.len() < PREFIX_BYTES {
                self.prefix.push(self.buffer[at]);
                at += 1;
            }
            if let [_, length @ ..] = &self.prefix[..]
                && let Ok(length) = <[u8; 4]>::try_from(length)
            {
                self.messages += 1;
                self.message_left = u32::from_be_bytes(length) as usize;
                self.prefix.clear();
            }
        }
    }
}

/// Encodes gRPC request headers using only HPACK literals.
fn encode_request_headers(path: &str) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "localhost"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ] {
        block.push(0);
        for text in [name, value] {
            // The header text is short enough for a one-byte length.
            block.push(text.len() as u8);
            block.extend_from_slice(text.as_bytes());
        }
    }
    block
}

fn append_http2_frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    out.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    out.extend_from_slice(payload);
}
