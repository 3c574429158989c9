//! A sans-I/O HTTP/2 server, limited to the features that gRPC needs.
//!
//! [`Http2::next`] turns the client's bytes into events and handles connection-level frames itself.
//! [`Http2::answer`] and related methods append frames to the [`Outbox`], which the socket's owner flushes
//! once per turn.
//!
//! # Resource limits
//!
//! - Frames are limited to 16 KiB, header blocks to [`HEADER_BYTES_MAX`] decoded and twice that on the wire.
//!   Frame headers count too, which stops floods of empty frames.
//! - The socket is not read while the outbox is full, which bounds floods of settings, pings and resets.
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

use std::collections::VecDeque;
use std::sync::Arc;

use super::frames::{self, ErrorCode};
use super::head::Head;
use super::hpack::{Decoder, Encoder};

pub(super) use outbox::{OUTBOX_BYTES_MAX, Outbox};
use stream::Stream;
use streams::Streams;
use window::ReceiveWindow;

/// Receive window of a connection and of a stream, in bytes.
const CONNECTION_WINDOW: u32 = 4 * 1024 * 1024;
const STREAM_WINDOW: u32 = 1024 * 1024;

/// The windows that both sides begin with. Source: RFC 9113, section 6.9.2.
const INITIAL_WINDOW: u32 = 65_535;

const WINDOW_MAX: i64 = (1 << 31) - 1;

/// Largest sum of the headers of a request, in bytes. Larger ones are answered with HTTP status 431.
pub(super) const HEADER_BYTES_MAX: usize = 256 * 1024;

/// Bytes of a header block on the wire, with the headers of its frames. A larger one ends the connection.
const BLOCK_BYTES_MAX: usize = 2 * HEADER_BYTES_MAX;

/// Size of an error's headers without the message, as counted against the client's header list limit.
/// Source: RFC 9113, section 6.5.2: names, values and 32 bytes for each field.
const FAILURE_BYTES: usize = (7 + 3 + 32) + (12 + 16 + 32) + (11 + 2 + 32) + (12 + 32);

/// The connection is closed after this many stream resets caused by client errors.
const ERROR_RESETS_MAX: u32 = 1024;

/// The connection is closed after this many consecutive empty DATA frames without END_STREAM.
const EMPTY_FRAMES_MAX: u32 = 1024;

const HEADS_KEPT: usize = 4;

/// Payload of the ping that follows the first GOAWAY of a graceful shutdown.
const SHUTDOWN_PING: [u8; 8] = *b"shutdown";

/// Payload of keepalive pings.
const KEEPALIVE_PING: [u8; 8] = [0; 8];

#[derive(Debug)]
pub(super) enum Event<'a, C> {
    /// A new request. Accept it with [`Http2::open`] or answer it with [`Http2::refuse`].
    Call {
        stream: u32,
        head: Arc<Head>,
        /// The client has sent everything.
        ended: bool,
    },
    /// Data of an open stream. Release its window after processing it.
    Data {
        stream: u32,
        data: &'a [u8],
        ended: bool,
    },
    /// The stream was reset, by the client or because of a client error.
    Reset(C),
    /// A ping from the client, already acknowledged.
    Ping,
}

/// A fatal protocol error, reported to the client in a GOAWAY frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Broken(pub(super) ErrorCode);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Going {
    No,
    /// The first GOAWAY was sent; streams already in flight are still accepted.
    Asked,
    /// The final GOAWAY was sent; new streams are ignored.
    Closed,
}

/// A header block that awaits CONTINUATION frames.
#[derive(Debug)]
struct Block {
    stream: u32,
    ended: bool,
    bytes: Vec<u8>,
    /// Includes the frame headers.
    cost: usize,
}

/// A parsed block that does not modify the dynamic table. Valid only for one table version.
#[derive(Debug)]
struct KnownHead {
    changes: u64,
    block: Vec<u8>,
    head: Arc<Head>,
    content_length: Option<u64>,
}

/// The protocol state of one connection. `C` is the caller's per-stream state.
#[derive(Debug)]
pub(super) struct Http2<C> {
    pub(super) outbox: Outbox,
    decoder: Decoder,
    encoder: Encoder,
    /// Largest message of a failed call that the client accepts, in bytes.
    message_bytes_max: usize,
    has_pages: bool,
    streams_max: usize,
    streams: Streams<C>,
    /// The highest stream ID that the client has used.
    last_stream: u32,
    /// The `content-length` of the newest request.
    content_length: Option<u64>,
    block: Option<Block>,
    heads: VecDeque<KnownHead>,
    receive: ReceiveWindow,
    send_window: i64,
    /// Send window of a new stream.
    initial_window: i64,
    /// Streams with data and send window, served round-robin.
    row: VecDeque<u32>,
    /// Streams whose send buffer has emptied since the last `take_drained_streams`.
    drained: Vec<u32>,
    unsent: usize,
    opened: bool,
    going: Going,
    error_resets: u32,
    empty_frames: u32,
    /// Reusable buffer for encoding header blocks.
    scratch: Vec<u8>,
}

impl<C> Http2<C> {
    /// A connection whose client has sent its preface. `has_pages`: accepts requests that are not gRPC.
    pub(super) fn new(max_concurrent_streams: u32, has_pages: bool) -> Self {
        let mut outbox = Outbox::default();
        let mut settings = vec![
            (frames::INITIAL_WINDOW_SIZE, STREAM_WINDOW),
            (frames::MAX_HEADER_LIST_SIZE, HEADER_BYTES_MAX as u32),
        ];
        if max_concurrent_streams < u32::MAX {
            settings.push((frames::MAX_CONCURRENT_STREAMS, max_concurrent_streams));
        }
        outbox.write(|out| frames::write_settings(out, &settings));
        outbox.window_update(0, CONNECTION_WINDOW - INITIAL_WINDOW);
        Self {
            outbox,
            decoder: Decoder::new(HEADER_BYTES_MAX),
            encoder: Encoder::default(),
            message_bytes_max: usize::MAX,
            has_pages,
            streams_max: max_concurrent_streams as usize,
            streams: Streams::default(),
            last_stream: 0,
            content_length: None,
            block: None,
            heads: VecDeque::new(),
            receive: ReceiveWindow::new(CONNECTION_WINDOW),
            send_window: i64::from(INITIAL_WINDOW),
            initial_window: i64::from(INITIAL_WINDOW),
            row: VecDeque::new(),
            drained: Vec::new(),
            unsent: 0,
            opened: false,
            going: Going::No,
            error_resets: 0,
            empty_frames: 0,
            scratch: Vec::new(),
        }
    }

    /// Accepts a request reported by [`Event::Call`].
    pub(super) fn open(&mut self, stream: u32, ended: bool, call: C) {
        let state = Stream {
            remote_ended: ended,
            content_length: self.content_length,
            ..Stream::new(call, self.initial_window, ReceiveWindow::new(STREAM_WINDOW))
        };
        self.streams.open(stream, state);
    }

    pub(super) fn call(&mut self, stream: u32) -> Option<&mut C> {
        self.streams.get_mut(stream).map(|state| &mut state.call)
    }

    /// Iterates over the open streams, oldest first.
    pub(super) fn calls(&self) -> impl Iterator<Item = (u32, &C)> {
        self.streams
            .iter()
            .map(|(stream, state)| (stream, &state.call))
    }

    /// Removes all streams.
    pub(super) fn take_calls(&mut self) -> impl Iterator<Item = C> + use<C> {
        self.unsent = 0;
        self.row.clear();
        let streams = std::mem::take(&mut self.streams);
        streams.into_streams().map(|state| state.call)
    }

    pub(super) fn has_streams(&self) -> bool {
        !self.streams.is_empty()
    }

    /// Reply bytes buffered in the streams, excluding the outbox.
    pub(super) fn unsent(&self) -> usize {
        self.unsent
    }

    pub(super) fn is_opened(&self) -> bool {
        self.opened
    }

    pub(super) fn ping(&mut self) {
        self.outbox.ping(false, KEEPALIVE_PING);
    }

    /// Asks the client to open no more streams.
    pub(super) fn start_shutdown(&mut self) {
        if self.going == Going::No {
            self.going = Going::Asked;
            self.outbox.write(|out| {
                frames::write_goaway(out, WINDOW_MAX as u32, ErrorCode::None, b"");
            });
            self.outbox.ping(false, SHUTDOWN_PING);
        }
    }

    /// Whether the final GOAWAY was sent and all streams have closed.
    pub(super) fn is_finished(&self) -> bool {
        self.going == Going::Closed && self.streams.is_empty()
    }

    pub(super) fn give_up(&mut self, code: ErrorCode, debug: &[u8]) {
        let last = self.last_stream;
        self.outbox
            .write(|out| frames::write_goaway(out, last, code, debug));
    }

    /// Used by tests and the fuzzer.
    pub(super) fn check_invariants(&self) {
        let waiting: usize = self
            .streams
            .iter()
            .map(|(_, state)| state.waiting_bytes())
            .sum();
        assert_eq!(self.unsent, waiting, "unsent byte count is wrong");
        for (stream, state) in self.streams.iter() {
            let occurrences = self.row.iter().filter(|other| **other == stream).count();
            let queued = state.waiting.as_ref().is_some_and(|waiting| waiting.queued);
            assert_eq!(
                occurrences,
                usize::from(queued),
                "send queue disagrees with the queued flag of stream {stream}"
            );
            assert!(
                queued || state.waiting_bytes() == 0 || state.send_window <= 0,
                "stream {stream} can send but is not in the send queue"
            );
        }
    }
}
