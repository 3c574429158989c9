//! What the connection knows of one stream.

use std::collections::VecDeque;

use bytes::Bytes;

use super::window::ReceiveWindow;
use crate::Status;
use crate::body::Rest;

/// Largest request body that is read to its end although its page is already answered.
const DISCARDED_BYTES_MAX: u64 = 64 * 1024;

/// An open stream. `C` is what the user of the connection keeps with it.
#[derive(Debug)]
pub(super) struct Stream<C> {
    pub(super) call: C,
    /// What the client still takes; below 0 after it has made its windows smaller.
    pub(super) send_window: i64,
    pub(super) receive: ReceiveWindow,
    /// The client has sent everything.
    pub(super) remote_ended: bool,
    /// The response is complete; the rest of the request is checked and discarded.
    pub(super) local_ended: bool,
    /// The `content-length` of the request.
    pub(super) content_length: Option<u64>,
    pub(super) received_bytes: u64,
    /// Reply messages may be compressed.
    pub(super) uses_gzip: bool,
    /// The headers of the answer are written.
    pub(super) answered: bool,
    /// The response is a page, which ends without gRPC trailers.
    pub(super) is_page: bool,
    /// What waits for flow control.
    pub(super) waiting: Option<Box<Waiting>>,
}

/// Data that flow control has not let out yet.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    pieces: VecDeque<Piece>,
    /// Bytes in `pieces`, made or not.
    pub(super) bytes: usize,
    /// How the stream ends after them.
    pub(super) end: Option<Result<(), Status>>,
    /// The stream stands in the row of those that may send.
    pub(super) queued: bool,
}

/// A part of what waits.
#[derive(Debug)]
enum Piece {
    Made(Bytes),
    /// It is made when there is room for it.
    Unmade(Rest),
}

impl Waiting {
    /// Takes the next bytes, at most `room`; `None` when nothing waits.
    pub(super) fn take(&mut self, room: usize) -> Option<Bytes> {
        loop {
            match self.pieces.front_mut()? {
                Piece::Made(piece) => {
                    let data = piece.split_to(piece.len().min(room));
                    if piece.is_empty() {
                        self.pieces.pop_front();
                    }
                    self.bytes -= data.len();
                    return Some(data);
                }
                Piece::Unmade(rest) => match rest.next() {
                    Some(piece) => self.pieces.push_front(Piece::Made(piece)),
                    None => _ = self.pieces.pop_front(),
                },
            }
        }
    }
}

impl<C> Stream<C> {
    pub(super) fn new(call: C, send_window: i64, receive: ReceiveWindow) -> Self {
        Self {
            call,
            send_window,
            receive,
            remote_ended: false,
            local_ended: false,
            content_length: None,
            received_bytes: 0,
            uses_gzip: false,
            answered: false,
            is_page: false,
            waiting: None,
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
    pub(super) fn may_finish_request(&self) -> bool {
        self.is_page && !self.remote_ended && self.received_bytes <= DISCARDED_BYTES_MAX
    }

    /// Bytes that wait to be sent.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.waiting.as_ref().map_or(0, |waiting| waiting.bytes)
    }

    /// Adds a piece to what waits. Empty ones are left out.
    pub(super) fn wait(&mut self, piece: Bytes) {
        if !piece.is_empty() {
            let waiting = self.waiting.get_or_insert_default();
            waiting.bytes += piece.len();
            waiting.pieces.push_back(Piece::Made(piece));
        }
    }

    /// Adds what is made when there is room for it.
    pub(super) fn wait_to_be_made(&mut self, rest: Rest) {
        if rest.bytes() > 0 {
            let waiting = self.waiting.get_or_insert_default();
            waiting.bytes += rest.bytes();
            waiting.pieces.push_back(Piece::Unmade(rest));
        }
    }

    /// Whether the stream should stand in the row of those that may send and does not yet.
    pub(super) fn joins_the_row(&mut self) -> bool {
        let may_send = self.send_window > 0;
        match &mut self.waiting {
            Some(waiting) if waiting.bytes > 0 && may_send => {
                !std::mem::replace(&mut waiting.queued, true)
            }
            _ => false,
        }
    }
}
