//! A sans-I/O HTTP/2 server, limited to the features that gRPC needs.
//!
//! [`Http2Session::next_event`] turns the client's bytes into events and handles connection-level frames itself.
//! [`Http2Session::send_unary_reply`] and related methods append frames to the [`FrameOutbox`], which the socket's owner flushes
//! once per turn.
//!
//! # Resource limits
//!
//! - Frames are limited to 16 KiB, header blocks to [`HEADER_BYTES_MAX`] decoded and twice that on the wire.
//!   Frame headers count too, which stops floods of empty frames.
//! - The socket is not read while many control frames wait in a full outbox, which bounds floods of settings, pings and resets.
//! - Resets caused by client errors are limited here. `connection` limits calls that the client resets while
//!   a service processes them.
//! - Request data is bounded by the receive window. Data for closed streams counts against the connection's
//!   window and is dropped.
//!
//! # Invariants
//!
//! - `unsent_bytes` is the sum of all streams' buffered bytes.
//! - A stream with buffered data is in `send_queue` exactly once, unless its window is exhausted.
//! - The frames of a header block are contiguous, in both directions.
//!
//! Source: RFC 9113.

mod outbox;
mod receive;
mod send;
mod stream;
mod streams;
#[cfg(test)]
mod tests;
mod window;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::frames::{self, ErrorCode};
use super::head::ParsedHeaders;
use super::hpack::{HpackDecoder, HpackEncoder};

pub(super) use outbox::{FrameOutbox, OUTBOX_BYTES_MAX};
use stream::Http2Stream;
pub(super) use streams::StreamTable;
use window::ReceiveWindow;

/// Receive window of a connection and of a stream, in bytes.
const CONNECTION_WINDOW: u32 = 4 * 1024 * 1024;
const STREAM_WINDOW: u32 = 1024 * 1024;

/// The flow control windows that both sides begin with. Source: RFC 9113, section 6.9.2.
const INITIAL_WINDOW: u32 = 65_535;

const WINDOW_MAX: i64 = (1 << 31) - 1;

/// Maximum total size of a request's headers, in bytes. Larger ones are answered with HTTP status 431.
pub(super) const HEADER_BYTES_MAX: usize = 256 * 1024;

/// Bytes of a header block on the wire, with the headers of its frames. A larger one ends the connection.
const BLOCK_BYTES_MAX: usize = 2 * HEADER_BYTES_MAX;

/// Size of an error's headers without the message, as counted against the client's header list limit.
/// Source: RFC 9113, section 6.5.2: names, values and 32 bytes for each field.
const ERROR_HEADERS_BYTES: usize = (7 + 3 + 32) + (12 + 16 + 32) + (11 + 2 + 32) + (12 + 32);

/// The connection is closed after this many stream resets caused by client errors.
const ERROR_RESETS_MAX: u32 = 1024;

/// The connection is closed after this many consecutive empty DATA frames without END_STREAM.
const EMPTY_FRAMES_MAX: u32 = 1024;

const HEADER_CACHE_ENTRIES: usize = 4;

/// Payload of the ping that follows the first GOAWAY of a graceful shutdown.
const SHUTDOWN_PING: [u8; 8] = *b"shutdown";

/// Payload of keepalive pings.
const KEEPALIVE_PING: [u8; 8] = [0; 8];

/// Payload of the pings with which Go clients estimate bandwidth.
/// Source: grpc-go `internal/transport/bdp_estimator.go`, `bdpPing`.
const BANDWIDTH_PROBE: [u8; 8] = [2, 4, 16, 16, 9, 14, 7, 7];

#[derive(Debug)]
pub(super) enum Http2Event<'a, C> {
    /// A new request. Accept it with [`Http2Session::accept_stream`] or answer it with [`Http2Session::reject_request`].
    Call {
        stream: u32,
        head: Arc<ParsedHeaders>,
        /// The client has half-closed the stream.
        ended: bool,
    },
    /// Request data received on an open HTTP/2 stream. Release its flow control window after processing it.
    Data {
        stream: u32,
        data: &'a [u8],
        ended: bool,
    },
    /// The stream was reset, by the client or because of a client error.
    Reset(C),
    /// A ping from the client. It is already acknowledged, unless it is a bandwidth probe.
    Ping { is_probe: bool },
}

/// A fatal protocol error, reported to the client in a GOAWAY frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ConnectionError(pub(super) ErrorCode);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShutdownPhase {
    Running,
    /// The first GOAWAY was sent; streams already in flight are still accepted.
    Announced,
    /// The final GOAWAY was sent; new streams are ignored.
    Closed,
}

/// A header block that awaits CONTINUATION frames.
#[derive(Debug)]
struct PartialHeaderBlock {
    stream: u32,
    ended: bool,
    bytes: Vec<u8>,
    /// Bytes received for the header block so far, including frame headers.
    wire_bytes: usize,
}

/// A parsed header block that does not modify the dynamic table. Valid only for one table version.
#[derive(Debug)]
struct CachedHeaders {
    table_version: u64,
    block: Vec<u8>,
    head: Arc<ParsedHeaders>,
    content_length: Option<u64>,
}

/// The protocol state of one connection. `C` is the caller's per-stream state.
#[derive(Debug)]
pub(super) struct Http2Session<C> {
    pub(super) outbox: FrameOutbox,
    decoder: HpackDecoder,
    encoder: HpackEncoder,
    /// Largest gRPC error message that the client accepts, in bytes.
    message_bytes_max: usize,
    has_pages: bool,
    streams_max: usize,
    streams: StreamTable<C>,
    /// The highest stream ID that the client has used.
    last_stream: u32,
    /// The `content-length` header of the request whose headers were parsed last.
    content_length: Option<u64>,
    block: Option<PartialHeaderBlock>,
    header_cache: VecDeque<CachedHeaders>,
    receive_window: ReceiveWindow,
    send_window: i64,
    /// The flow control send window with which each new HTTP/2 stream starts.
    initial_window: i64,
    /// HTTP/2 streams that have buffered data and an open send window, served round-robin.
    send_queue: VecDeque<u32>,
    /// Streams whose send buffer has emptied since the last `take_drained_streams`.
    drained: Vec<u32>,
    unsent_bytes: usize,
    /// The streaming calls whose current reply is encoded while it is sent.
    lazy_streams: BTreeSet<u32>,
    /// The part of `unsent_bytes` that belongs to complete responses, as opposed to open streams.
    unsent_final_bytes: usize,
    /// The receive window with which each new stream starts.
    stream_window: u32,
    settings_received: bool,
    shutdown: ShutdownPhase,
    error_resets: u32,
    empty_frames: u32,
    /// Reusable buffer for encoding header blocks.
    scratch: Vec<u8>,
}

impl<C> Http2Session<C> {
    /// A connection whose client has sent its preface. `has_pages`: accepts requests that are not gRPC.
    /// `stream_window`: how much of a request the client may send unasked; adjusted to the supported range.
    pub(super) fn new(max_concurrent_streams: u32, has_pages: bool, stream_window: usize) -> Self {
        let stream_window =
            stream_window.clamp(INITIAL_WINDOW as usize, STREAM_WINDOW as usize) as u32;
        let mut outbox = FrameOutbox::default();
        let mut settings = vec![
            (frames::INITIAL_WINDOW_SIZE, stream_window),
            (frames::MAX_HEADER_LIST_SIZE, HEADER_BYTES_MAX as u32),
        ];
        if max_concurrent_streams < u32::MAX {
            settings.push((frames::MAX_CONCURRENT_STREAMS, max_concurrent_streams));
        }
        outbox.write(|out| frames::write_settings(out, &settings));
        outbox.write_window_update(0, CONNECTION_WINDOW - INITIAL_WINDOW);
        Self {
            outbox,
            decoder: HpackDecoder::new(HEADER_BYTES_MAX),
            encoder: HpackEncoder::default(),
            message_bytes_max: usize::MAX,
            has_pages,
            streams_max: max_concurrent_streams as usize,
            streams: StreamTable::default(),
            last_stream: 0,
            content_length: None,
            block: None,
            header_cache: VecDeque::new(),
            receive_window: ReceiveWindow::new(CONNECTION_WINDOW),
            send_window: i64::from(INITIAL_WINDOW),
            initial_window: i64::from(INITIAL_WINDOW),
            send_queue: VecDeque::new(),
            drained: Vec::new(),
            unsent_bytes: 0,
            lazy_streams: BTreeSet::new(),
            unsent_final_bytes: 0,
            stream_window,
            settings_received: false,
            shutdown: ShutdownPhase::Running,
            error_resets: 0,
            empty_frames: 0,
            scratch: Vec::new(),
        }
    }

    /// Accepts a request reported by [`Http2Event::Call`].
    pub(super) fn accept_stream(&mut self, stream: u32, ended: bool, call: C) {
        let state = Http2Stream {
            remote_ended: ended,
            content_length: self.content_length,
            ..Http2Stream::new(
                call,
                self.initial_window,
                ReceiveWindow::new(self.stream_window),
            )
        };
        self.streams.insert(stream, state);
    }

    pub(super) fn call_mut(&mut self, stream: u32) -> Option<&mut C> {
        self.streams.get_mut(stream).map(|state| &mut state.call)
    }

    /// Iterates over the open streams, oldest first.
    pub(super) fn calls(&self) -> impl Iterator<Item = (u32, &C)> {
        self.streams
            .iter()
            .map(|(stream, state)| (stream, &state.call))
    }

    /// Removes all HTTP/2 streams and returns their call states.
    pub(super) fn take_calls(&mut self) -> impl Iterator<Item = C> + use<C> {
        self.unsent_bytes = 0;
        self.unsent_final_bytes = 0;
        self.send_queue.clear();
        let streams = std::mem::take(&mut self.streams);
        streams.into_streams().map(|state| state.call)
    }

    pub(super) fn has_streams(&self) -> bool {
        !self.streams.is_empty()
    }

    pub(super) fn stream_count(&self) -> usize {
        self.streams.len()
    }

    /// Exchanges the stream table for `spare`, an empty one, unless a stream is open.
    pub(super) fn swap_stream_table_if_idle(&mut self, spare: &mut StreamTable<C>) {
        if self.streams.is_empty() {
            std::mem::swap(&mut self.streams, spare);
        }
    }

    /// Reply bytes buffered in the streams, excluding the outbox.
    pub(super) fn unsent_bytes(&self) -> usize {
        self.unsent_bytes
    }

    pub(super) fn unsent_final_bytes(&self) -> usize {
        self.unsent_final_bytes
    }

    pub(super) fn initial_stream_window(&self) -> usize {
        self.stream_window as usize
    }

    pub(super) fn has_received_settings(&self) -> bool {
        self.settings_received
    }

    pub(super) fn send_keepalive_ping(&mut self) {
        self.outbox.write_ping(false, KEEPALIVE_PING);
    }

    pub(super) fn answer_bandwidth_probe(&mut self) {
        self.outbox.write_ping(true, BANDWIDTH_PROBE);
    }

    /// Asks the client to open no more streams.
    pub(super) fn start_shutdown(&mut self) {
        if self.shutdown == ShutdownPhase::Running {
            self.shutdown = ShutdownPhase::Announced;
            self.outbox.write(|out| {
                frames::write_goaway(out, WINDOW_MAX as u32, ErrorCode::None, b"");
            });
            self.outbox.write_ping(false, SHUTDOWN_PING);
        }
    }

    /// Whether the final GOAWAY was sent and all streams have closed.
    pub(super) fn is_shutdown_complete(&self) -> bool {
        self.shutdown == ShutdownPhase::Closed && self.streams.is_empty()
    }

    pub(super) fn send_goaway(&mut self, code: ErrorCode, debug: &[u8]) {
        let last = self.last_stream;
        self.outbox
            .write(|out| frames::write_goaway(out, last, code, debug));
    }

    /// Panics if the send queue or byte counts are inconsistent. Used by tests and the fuzzer.
    pub(super) fn check_invariants(&self) {
        let waiting: usize = self
            .streams
            .iter()
            .map(|(_, state)| state.buffered_bytes())
            .sum();
        assert_eq!(
            self.unsent_bytes, waiting,
            "the HTTP/2 connection's unsent byte count differs from its streams' buffers"
        );
        let final_bytes = self.streams.iter().map(|(_, state)| state.final_bytes());
        assert_eq!(self.unsent_final_bytes, final_bytes.sum::<usize>());
        for (stream, state) in self.streams.iter() {
            let occurrences = self
                .send_queue
                .iter()
                .filter(|other| **other == stream)
                .count();
            let queued = state
                .send_buffer
                .as_ref()
                .is_some_and(|waiting| waiting.queued);
            assert_eq!(
                occurrences,
                usize::from(queued),
                "the HTTP/2 send queue disagrees with the queued flag of stream {stream}"
            );
            assert!(
                queued || state.buffered_bytes() == 0 || state.send_window <= 0,
                "HTTP/2 stream {stream} can send but is not in the send queue"
            );
        }
    }
}
