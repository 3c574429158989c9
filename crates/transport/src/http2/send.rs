//! Encodes responses and applies send flow control.

use super::super::frames::{ErrorCode, PAYLOAD_BYTES_MAX};
use super::super::head::{Refusal, percent_encode_within};
use super::super::hpack::Encoder;
use super::super::{Body, HttpResponse, Status};
use super::{Http2, Outbox};

/// HTTP status "Request Header Fields Too Large".
const TOO_LARGE: u16 = 431;

impl<C> Http2<C> {
    /// Returns the call's state, or `None` if the stream stays open because flow control blocks part of the
    /// reply.
    pub(crate) fn answer(&mut self, stream: u32, body: Body) -> Option<C> {
        let body = self.prepare(stream, body);
        if self.fits(stream, body.written_bytes()) {
            self.send_whole(stream, body);
            return self.close(stream, &Ok(()));
        }
        self.push(stream, body);
        self.finish(stream, Ok(()))
    }

    /// Returns the call's state if the stream has closed.
    pub(crate) fn answer_page(&mut self, stream: u32, response: HttpResponse) -> Option<C> {
        self.begin_page(stream, response.status, &response.headers);
        if !response.body.is_empty() {
            self.push(stream, Body::bare(response.body));
        }
        self.finish(stream, Ok(()))
    }

    pub(crate) fn begin_page(
        &mut self,
        stream: u32,
        status: u16,
        headers: &[(&'static str, String)],
    ) {
        if let Some(state) = self.streams.get_mut(stream) {
            (state.is_page, state.answered) = (true, true);
            self.headers_with(stream, false, |encoder, block| {
                encoder.page(status, headers, block);
            });
        }
    }

    /// Refuses a request that was not processed; the client may retry it.
    pub(crate) fn refuse_stream(&mut self, stream: u32) {
        self.outbox.reset(stream, ErrorCode::RefusedStream);
    }

    /// Sends an error for a request that was never accepted as a stream.
    pub(crate) fn refuse(&mut self, stream: u32, ended: bool, refusal: &Refusal) {
        let Refusal {
            http_status,
            status,
        } = refusal;
        let message = percent_encode_within(status.message(), self.message_bytes_max);
        self.headers_with(stream, true, |encoder, block| {
            encoder.failure(*http_status, status.code().number(), &message, block);
        });
        self.stop_client(stream, ended);
    }

    pub(super) fn refuse_too_large(&mut self, stream: u32, ended: bool) {
        self.headers_with(stream, true, |encoder, block| {
            encoder.bare(TOO_LARGE, block);
        });
        self.stop_client(stream, ended);
    }

    /// Compresses the replies of a stream from now on. Call it before the first one.
    pub(crate) fn use_gzip(&mut self, stream: u32) {
        if let Some(state) = self.streams.get_mut(stream) {
            state.uses_gzip = true;
        }
    }

    pub(crate) fn reply(&mut self, stream: u32, body: Body) {
        let body = self.prepare(stream, body);
        self.push(stream, body);
    }

    /// Writes the headers before the first reply, and returns the reply in the stream's encoding.
    #[inline]
    fn prepare(&mut self, stream: u32, body: Body) -> Body {
        if self.begin_answer(stream) {
            body.gzipped()
        } else {
            body
        }
    }

    /// Returns whether the stream uses gzip.
    pub(super) fn begin_answer(&mut self, stream: u32) -> bool {
        let Some(state) = self.streams.get_mut(stream) else {
            return false;
        };
        let uses_gzip = state.uses_gzip;
        match (std::mem::replace(&mut state.answered, true), uses_gzip) {
            (false, false) => self.headers_with(stream, false, Encoder::answer),
            (false, true) => self.headers_with(stream, false, Encoder::gzip_answer),
            (true, _) => {}
        }
        uses_gzip
    }

    /// The response headers must have been sent.
    pub(crate) fn push(&mut self, stream: u32, body: Body) {
        if self.fits(stream, body.written_bytes()) {
            return self.send_whole(stream, body);
        }
        let Some(state) = self.streams.get_mut(stream) else {
            return;
        };
        self.unsent += body.written_bytes();
        let (head, tail, rest) = body.into_own().into_pieces();
        state.wait(head);
        state.wait(tail);
        if let Some(rest) = rest {
            state.wait_to_be_made(rest);
        }
        if state.joins_the_row() {
            self.row.push_back(stream);
        }
    }

    /// Whether the stream's send buffer is empty.
    pub(crate) fn is_drained(&self, stream: u32) -> bool {
        let state = self.streams.get(stream);
        state.is_none_or(|state| state.waiting_bytes() == 0)
    }

    /// Ends the stream after its buffered data. Returns the call's state if the stream has closed.
    pub(crate) fn finish(&mut self, stream: u32, result: Result<(), Status>) -> Option<C> {
        let state = self.streams.get_mut(stream)?;
        if let Some(waiting) = &mut state.waiting
            && waiting.bytes > 0
        {
            waiting.end = Some(result);
            return None;
        }
        self.end(stream, &result)
    }

    /// Moves buffered data into the outbox, as far as the windows and its capacity allow.
    pub(crate) fn pump(&mut self) {
        while self.send_window > 0
            && self.outbox.has_room()
            && let Some(stream) = self.row.pop_front()
        {
            self.pump_stream(stream);
        }
    }

    /// Returns the open streams whose send buffer has emptied since the last call.
    pub(crate) fn take_drained(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.drained)
    }

    fn pump_stream(&mut self, stream: u32) {
        let Some(state) = self.streams.get_mut(stream) else {
            return;
        };
        let Some(buffer) = &mut state.waiting else {
            return;
        };
        buffer.queued = false;
        let window = self.send_window.min(state.send_window).max(0) as usize;
        let mut budget = window.min(PAYLOAD_BYTES_MAX);
        while budget > 0
            && let Some(data) = buffer.take(budget)
        {
            self.outbox.data(stream, &data);
            budget -= data.len();
            state.send_window -= data.len() as i64;
            self.send_window -= data.len() as i64;
            self.unsent -= data.len();
        }
        if buffer.bytes > 0 {
            if state.joins_the_row() {
                self.row.push_back(stream);
            }
            return;
        }
        match state.waiting.take().and_then(|buffer| buffer.end) {
            Some(result) => drop(self.end(stream, &result)),
            None => self.drained.push(stream),
        }
    }

    /// False while other streams are queued, for fairness.
    fn fits(&self, stream: u32, bytes: usize) -> bool {
        let window = self.streams.get(stream).map_or(0, |state| {
            if state.waiting_bytes() > 0 {
                0
            } else {
                state.send_window
            }
        });
        self.row.is_empty()
            && self.outbox.has_room()
            && window.min(self.send_window) >= bytes as i64
            && bytes <= super::OUTBOX_BYTES_MAX
    }

    /// Requires `can_send_now`.
    fn send_whole(&mut self, stream: u32, body: Body) {
        let bytes = body.written_bytes() as i64;
        self.send_window -= bytes;
        if let Some(state) = self.streams.get_mut(stream) {
            state.send_window -= bytes;
        }
        let (head, tail, rest) = body.into_pieces();
        for chunk in [head, tail].into_iter().chain(rest.into_iter().flatten()) {
            self.outbox.data(stream, &chunk);
        }
    }

    /// Ends the response. `None`: the stream stays until the client has finished its request.
    fn end(&mut self, stream: u32, result: &Result<(), Status>) -> Option<C> {
        let state = self.streams.get_mut(stream)?;
        if !state.may_finish_request() {
            return self.close(stream, result);
        }
        state.local_ended = true;
        self.outbox.end_data(stream);
        None
    }

    /// Writes the final frame and removes the stream.
    fn close(&mut self, stream: u32, result: &Result<(), Status>) -> Option<C> {
        let state = self.streams.remove(stream)?;
        if state.is_page {
            self.outbox.end_data(stream);
            self.stop_client(stream, state.remote_ended);
            return Some(state.call);
        }
        let message_bytes_max = self.message_bytes_max;
        self.headers_with(stream, true, |encoder, block| match result {
            Ok(()) => {
                if !state.answered {
                    encoder.answer(block);
                }
                encoder.ok(block);
            }
            Err(status) => {
                let code = status.code().number();
                let message = percent_encode_within(status.message(), message_bytes_max);
                if state.answered {
                    encoder.failed(code, &message, block);
                } else {
                    let Refusal { http_status, .. } = Refusal::of_call(status.clone());
                    encoder.failure(http_status, code, &message, block);
                }
            }
        });
        self.stop_client(stream, state.remote_ended);
        Some(state.call)
    }

    /// Removes a reset stream and drops its buffered data.
    pub(super) fn remove(&mut self, stream: u32) -> Option<C> {
        let state = self.streams.remove(stream)?;
        self.unsent -= state.waiting_bytes();
        if state.waiting.is_some_and(|waiting| waiting.queued) {
            self.row.retain(|other| *other != stream);
        }
        Some(state.call)
    }

    pub(super) fn stop_client(&mut self, stream: u32, remote_ended: bool) {
        if !remote_ended {
            self.outbox.reset(stream, ErrorCode::None);
        }
    }

    fn headers_with(
        &mut self,
        stream: u32,
        ends: bool,
        write: impl FnOnce(&mut Encoder, &mut Vec<u8>),
    ) {
        self.scratch.clear();
        write(&mut self.encoder, &mut self.scratch);
        Outbox::headers(&mut self.outbox, stream, ends, &self.scratch);
    }
}
