//! Encodes responses and applies send flow control.

use super::super::frames::{ErrorCode, PAYLOAD_BYTES_MAX};
use super::super::head::{HeaderRejection, percent_encode_truncated};
use super::super::hpack::HpackEncoder;
use super::super::{HttpResponse, ReplyBody, Status};
use super::{FrameOutbox, Http2Session};
use crate::budget::IdleChecks;

/// HTTP status "Request Header Fields Too Large".
const TOO_LARGE: u16 = 431;

/// About the memory of a reply that is encoded while it is sent.
const LAZY_CHUNK_BYTES: usize = 64 << 10;

impl<C> Http2Session<C> {
    /// Sends a unary reply. Returns the call's state, or `None` if the stream stays open because flow control
    /// blocks part of the reply.
    pub(crate) fn send_unary_reply(&mut self, stream: u32, body: ReplyBody) -> Option<C> {
        let body = self.start_response_and_compress(stream, body);
        if self.can_send_now(stream, body.wire_len()) {
            self.send_now(stream, body);
            return self.send_final_frame_and_remove_stream(stream, &Ok(()));
        }
        self.send_or_buffer(stream, body);
        self.finish_stream(stream, Ok(()))
    }

    /// Sends a complete HTTP response. Returns the call's state if the stream has closed.
    pub(crate) fn send_http_response(&mut self, stream: u32, response: HttpResponse) -> Option<C> {
        self.send_http_response_headers(stream, response.status, &response.headers);
        if !response.body.is_empty() {
            self.send_or_buffer(stream, ReplyBody::without_prefix(response.body));
        }
        self.finish_stream(stream, Ok(()))
    }

    pub(crate) fn send_http_response_headers(
        &mut self,
        stream: u32,
        status: u16,
        headers: &[(&'static str, String)],
    ) {
        if let Some(state) = self.streams.get_mut(stream) {
            (state.is_page, state.headers_sent) = (true, true);
            self.write_header_block(stream, false, |encoder, block| {
                encoder.write_http_response_headers(status, headers, block);
            });
        }
    }

    /// Refuses a request that was not processed; the client may retry it.
    pub(crate) fn refuse_stream(&mut self, stream: u32) {
        self.outbox
            .write_rst_stream(stream, ErrorCode::RefusedStream);
    }

    /// Sends an error for a request that was never accepted as a stream.
    pub(crate) fn reject_request(&mut self, stream: u32, ended: bool, refusal: &HeaderRejection) {
        let HeaderRejection {
            http_status,
            status,
        } = refusal;
        let message = percent_encode_truncated(status.message(), self.message_bytes_max);
        self.write_header_block(stream, true, |encoder, block| {
            encoder.write_trailers_only_error(
                *http_status,
                status.code().number(),
                &message,
                block,
            );
        });
        self.reset_if_client_still_sending(stream, ended);
    }

    pub(super) fn reject_oversized_headers(&mut self, stream: u32, ended: bool) {
        self.write_header_block(stream, true, |encoder, block| {
            encoder.write_http_response_headers(TOO_LARGE, &[], block);
        });
        self.reset_if_client_still_sending(stream, ended);
    }

    /// Compresses the replies of a stream from now on. Call it before the first one.
    pub(crate) fn use_gzip(&mut self, stream: u32) {
        if let Some(state) = self.streams.get_mut(stream) {
            state.uses_gzip = true;
        }
    }

    pub(crate) fn send_stream_reply(&mut self, stream: u32, body: ReplyBody) {
        if body.lazy_len() > 0 {
            self.lazy_streams.insert(stream);
        } else if !self.lazy_streams.is_empty() {
            self.lazy_streams.remove(&stream);
        }
        let body = self.start_response_and_compress(stream, body);
        self.send_or_buffer(stream, body);
    }

    /// Writes the headers before the first reply, and returns the reply in the stream's encoding.
    #[inline]
    fn start_response_and_compress(&mut self, stream: u32, body: ReplyBody) -> ReplyBody {
        if self.send_headers_once(stream) {
            body.gzipped()
        } else {
            body
        }
    }

    /// Sends the response headers unless they were already sent. Returns whether the stream uses gzip.
    pub(super) fn send_headers_once(&mut self, stream: u32) -> bool {
        let Some(state) = self.streams.get_mut(stream) else {
            return false;
        };
        let uses_gzip = state.uses_gzip;
        if !std::mem::replace(&mut state.headers_sent, true) {
            self.write_header_block(stream, false, |encoder, block| match uses_gzip {
                true => encoder.write_grpc_gzip_headers(block),
                false => encoder.write_grpc_headers(block),
            });
        }
        uses_gzip
    }

    /// Sends a reply, or buffers it under flow control. The response headers must have been sent.
    pub(crate) fn send_or_buffer(&mut self, stream: u32, body: ReplyBody) {
        if self.can_send_now(stream, body.wire_len()) {
            return self.send_now(stream, body);
        }
        let Some(state) = self.streams.get_mut(stream) else {
            return;
        };
        self.unsent_bytes += body.wire_len();
        let (head, tail, rest) = body.copy_out_of_arena().into_parts();
        state.buffer_chunk(head);
        state.buffer_chunk(tail);
        if let Some(rest) = rest {
            state.buffer_lazy_chunks(rest);
        }
        if state.mark_queued_if_sendable() {
            self.send_queue.push_back(stream);
        }
    }

    /// Whether the stream's send buffer is empty.
    pub(crate) fn is_send_buffer_empty(&self, stream: u32) -> bool {
        self.buffered_bytes(stream) == 0
    }

    /// The part of the unsent bytes that streaming calls have yet to encode.
    pub(crate) fn lazy_stream_bytes(&mut self) -> usize {
        let mut sum = 0;
        self.lazy_streams.retain(|stream| {
            let bytes = self
                .streams
                .get(*stream)
                .map_or(0, super::Http2Stream::buffered_bytes);
            sum += bytes.saturating_sub(LAZY_CHUNK_BYTES);
            bytes > 0
        });
        sum
    }

    pub(crate) fn buffered_bytes(&self, stream: u32) -> usize {
        self.streams
            .get(stream)
            .map_or(0, super::Http2Stream::buffered_bytes)
    }

    /// Counts a check for stalls, if the stream has buffered data.
    pub(crate) fn mark_send_buffer_idle(&mut self, stream: u32) -> IdleChecks {
        let buffer = self
            .streams
            .get_mut(stream)
            .and_then(|it| it.send_buffer.as_mut());
        buffer.map(|it| it.idle.count()).unwrap_or_default()
    }

    /// Resets a stream, even in the middle of a message. gRPC clients report `Internal`: they resume a watch, and do not
    /// take a write for refused.
    pub(crate) fn abort_stream(&mut self, stream: u32) -> Option<C> {
        self.outbox.write_rst_stream(stream, ErrorCode::Internal);
        self.remove_stream(stream)
    }

    /// Ends the stream after its buffered data. Returns the call's state if the stream has closed.
    pub(crate) fn finish_stream(&mut self, stream: u32, result: Result<(), Status>) -> Option<C> {
        let state = self.streams.get_mut(stream)?;
        if let Some(waiting) = &mut state.send_buffer
            && waiting.bytes > 0
        {
            if waiting.end.replace(result).is_none() {
                self.unsent_final_bytes += waiting.bytes;
            }
            return None;
        }
        self.end_response(stream, &result)
    }

    /// Moves buffered data into the outbox, as far as the flow control windows and its capacity allow. Stops
    /// early if a lazy reply has worked without a result, so that the caller can yield.
    pub(crate) fn fill_outbox(&mut self) {
        while self.send_window > 0
            && self.outbox.has_capacity()
            && let Some(stream) = self.send_queue.pop_front()
        {
            let before = self.unsent_bytes;
            self.send_next_data_frame(stream);
            if self.unsent_bytes == before && self.send_queue.back() == Some(&stream) {
                return;
            }
        }
    }

    /// Whether flow control allows more buffered data to be sent.
    pub(crate) fn has_sendable_data(&self) -> bool {
        self.send_window > 0 && !self.send_queue.is_empty()
    }

    /// Returns the open streams whose send buffer has emptied since the last call.
    pub(crate) fn take_drained_streams(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.drained)
    }

    fn send_next_data_frame(&mut self, stream: u32) {
        let Some(state) = self.streams.get_mut(stream) else {
            return;
        };
        let Some(buffer) = &mut state.send_buffer else {
            return;
        };
        buffer.queued = false;
        let window = self.send_window.min(state.send_window).max(0) as usize;
        let mut budget = window.min(PAYLOAD_BYTES_MAX);
        while budget > 0
            && let Some(data) = buffer.take_up_to(budget)
            && !data.is_empty()
        {
            self.outbox.write_data(stream, &data);
            budget -= data.len();
            state.send_window -= data.len() as i64;
            self.send_window -= data.len() as i64;
            self.unsent_bytes -= data.len();
            if buffer.end.is_some() {
                self.unsent_final_bytes -= data.len();
            }
        }
        if buffer.bytes > 0 {
            if state.mark_queued_if_sendable() {
                self.send_queue.push_back(stream);
            }
            return;
        }
        match state.send_buffer.take().and_then(|buffer| buffer.end) {
            Some(result) => drop(self.end_response(stream, &result)),
            None => self.drained.push(stream),
        }
    }

    /// Whether `bytes` can be sent without buffering. False while other streams are queued, for fairness.
    fn can_send_now(&self, stream: u32, bytes: usize) -> bool {
        let window = self.streams.get(stream).map_or(0, |state| {
            if state.buffered_bytes() > 0 {
                0
            } else {
                state.send_window
            }
        });
        self.send_queue.is_empty()
            && self.outbox.has_capacity()
            && window.min(self.send_window) >= bytes as i64
            && bytes <= self.outbox.capacity()
    }

    /// Writes a reply straight to the outbox. Requires `can_send_now`.
    fn send_now(&mut self, stream: u32, body: ReplyBody) {
        let bytes = body.wire_len() as i64;
        self.send_window -= bytes;
        if let Some(state) = self.streams.get_mut(stream) {
            state.send_window -= bytes;
        }
        let (head, tail, rest) = body.into_parts();
        for chunk in [head, tail].into_iter().chain(rest.into_iter().flatten()) {
            self.outbox.write_data(stream, &chunk);
        }
    }

    /// Ends the response. `None`: the stream stays until the client has finished its request.
    fn end_response(&mut self, stream: u32, result: &Result<(), Status>) -> Option<C> {
        let state = self.streams.get_mut(stream)?;
        if !state.may_keep_uploading_after_response() {
            return self.send_final_frame_and_remove_stream(stream, result);
        }
        state.local_ended = true;
        self.outbox.write_end_stream(stream);
        None
    }

    /// Writes the final frame and removes the stream.
    fn send_final_frame_and_remove_stream(
        &mut self,
        stream: u32,
        result: &Result<(), Status>,
    ) -> Option<C> {
        let state = self.streams.remove(stream)?;
        if state.is_page {
            self.outbox.write_end_stream(stream);
            self.reset_if_client_still_sending(stream, state.remote_ended);
            return Some(state.call);
        }
        let message_bytes_max = self.message_bytes_max;
        self.write_header_block(stream, true, |encoder, block| match result {
            Ok(()) => {
                if !state.headers_sent {
                    encoder.write_grpc_headers(block);
                }
                encoder.write_ok_trailers(block);
            }
            Err(status) => {
                let code = status.code().number();
                let message = percent_encode_truncated(status.message(), message_bytes_max);
                if state.headers_sent {
                    encoder.write_error_trailers(code, &message, block);
                } else {
                    let HeaderRejection { http_status, .. } =
                        HeaderRejection::from_status(status.clone());
                    encoder.write_trailers_only_error(http_status, code, &message, block);
                }
            }
        });
        self.reset_if_client_still_sending(stream, state.remote_ended);
        Some(state.call)
    }

    /// Removes a reset stream and drops its buffered data.
    pub(super) fn remove_stream(&mut self, stream: u32) -> Option<C> {
        let state = self.streams.remove(stream)?;
        self.unsent_bytes -= state.buffered_bytes();
        self.unsent_final_bytes -= state.final_bytes();
        if state.send_buffer.is_some_and(|waiting| waiting.queued) {
            self.send_queue.retain(|other| *other != stream);
        }
        Some(state.call)
    }

    pub(super) fn reset_if_client_still_sending(&mut self, stream: u32, remote_ended: bool) {
        if !remote_ended {
            self.outbox.write_rst_stream(stream, ErrorCode::None);
        }
    }

    fn write_header_block(
        &mut self,
        stream: u32,
        ends: bool,
        write: impl FnOnce(&mut HpackEncoder, &mut Vec<u8>),
    ) {
        self.scratch.clear();
        write(&mut self.encoder, &mut self.scratch);
        FrameOutbox::write_headers(&mut self.outbox, stream, ends, &self.scratch);
    }
}
