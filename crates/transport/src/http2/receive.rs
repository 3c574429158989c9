//! Handles the HTTP/2 frames that a client sends.

use std::sync::Arc;

use super::super::frames::{
    self, ACK, END_HEADERS, END_STREAM, ErrorCode, FrameHeader, HEADER_BYTES, PAYLOAD_BYTES_MAX,
};
use super::super::head::{self, ParsedHeaders};
use super::super::routes::GrpcRouteTable;
use super::{
    BANDWIDTH_PROBE, BLOCK_BYTES_MAX, CachedHeaders, ConnectionError, EMPTY_FRAMES_MAX,
    ERROR_HEADERS_BYTES, ERROR_RESETS_MAX, HEADER_CACHE_ENTRIES, Http2Event, Http2Session,
    PartialHeaderBlock, SHUTDOWN_PING, ShutdownPhase, WINDOW_MAX,
};

/// Size of the optional priority fields in a HEADERS frame.
const PRIORITY_BYTES: usize = 5;

/// Bytes of a GOAWAY without its debug text.
const GOAWAY_BYTES_MIN: usize = 8;

/// Bytes of a parameter in a SETTINGS frame.
const PARAMETER_BYTES: usize = 6;

/// Valid values of `SETTINGS_MAX_FRAME_SIZE`. Source: RFC 9113, section 6.5.2.
const MAX_FRAME_SIZE_RANGE: std::ops::RangeInclusive<u32> = 16_384..=16_777_215;

const PROTOCOL: ConnectionError = ConnectionError(ErrorCode::Protocol);
const FRAME_SIZE: ConnectionError = ConnectionError(ErrorCode::FrameSize);
const FLOW_CONTROL: ConnectionError = ConnectionError(ErrorCode::FlowControl);
const COMPRESSION: ConnectionError = ConnectionError(ErrorCode::Compression);
const CALM: ConnectionError = ConnectionError(ErrorCode::EnhanceYourCalm);

impl<C> Http2Session<C> {
    /// Consumes frames from `input` until one produces an event. Returns `None` if more bytes are needed,
    /// leaving any partial frame in `input`.
    ///
    /// # Errors
    /// A protocol violation; the connection must be closed.
    pub(crate) fn next_event<'a>(
        &mut self,
        input: &mut &'a [u8],
        routes: &GrpcRouteTable,
    ) -> Result<Option<Http2Event<'a, C>>, ConnectionError> {
        while let Some((header, rest)) = input.split_first_chunk::<HEADER_BYTES>() {
            let header = FrameHeader::parse(*header);
            if header.length > PAYLOAD_BYTES_MAX {
                return Err(FRAME_SIZE);
            }
            let Some((payload, rest)) = rest.split_at_checked(header.length) else {
                return Ok(None);
            };
            *input = rest;
            if let Some(event) = self.handle_frame(header, payload, routes)? {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    fn handle_frame<'a>(
        &mut self,
        header: FrameHeader,
        payload: &'a [u8],
        routes: &GrpcRouteTable,
    ) -> Result<Option<Http2Event<'a, C>>, ConnectionError> {
        if !self.settings_received && header.kind != frames::SETTINGS {
            return Err(PROTOCOL);
        }
        let continued = (header.kind == frames::CONTINUATION).then_some(header.stream);
        if continued != self.block.as_ref().map(|block| block.stream) {
            return Err(PROTOCOL);
        }
        match header.kind {
            frames::DATA => self.handle_data(header, payload),
            frames::HEADERS => self.handle_headers(header, payload, routes),
            frames::CONTINUATION => self.handle_continuation(header, payload, routes),
            frames::RST_STREAM => self.handle_rst_stream(header, payload),
            frames::SETTINGS => self.handle_settings(header, payload).map(|()| None),
            frames::PING => self.handle_ping(header, payload),
            frames::WINDOW_UPDATE => self.handle_window_update(header, payload),
            // PRIORITY and GOAWAY frames are validated but otherwise ignored: we do not prioritize, and
            // clients close their own sockets.
            frames::GOAWAY if payload.len() < GOAWAY_BYTES_MIN => Err(FRAME_SIZE),
            frames::PRIORITY_FRAME if payload.len() != PRIORITY_BYTES => Err(FRAME_SIZE),
            frames::GOAWAY if header.stream != 0 => Err(PROTOCOL),
            frames::PRIORITY_FRAME if header.stream == 0 => Err(PROTOCOL),
            frames::PRIORITY_FRAME if depends_on_itself(header, payload) => Err(PROTOCOL),
            frames::PUSH_PROMISE => Err(PROTOCOL),
            // Extension frames are ignored.
            _ => Ok(None),
        }
    }

    fn handle_data<'a>(
        &mut self,
        header: FrameHeader,
        payload: &'a [u8],
    ) -> Result<Option<Http2Event<'a, C>>, ConnectionError> {
        let (stream, bytes) = (header.stream, payload.len() as u32);
        if stream == 0 || self.is_unopened(stream) {
            return Err(PROTOCOL);
        }
        if !self.receive_window.try_consume(bytes) {
            return Err(FLOW_CONTROL);
        }
        let data = frames::strip_padding(header, payload).ok_or(PROTOCOL)?;
        let ended = header.has_flag(END_STREAM);
        self.limit_empty_frames(data.is_empty() && !ended)?;
        let Some(state) = self.streams.get_mut(stream) else {
            self.release_connection_window(bytes);
            if !self.outbox.may_have_reset(stream) {
                self.outbox
                    .write_rst_stream(stream, ErrorCode::StreamClosed);
            }
            return Ok(None);
        };
        if state.remote_ended {
            return Err(ConnectionError(ErrorCode::StreamClosed));
        }
        if !state.receive_window.try_consume(bytes) {
            return Err(FLOW_CONTROL);
        }
        state.remote_ended = ended;
        state.received_bytes += data.len() as u64;
        if state.has_wrong_length() {
            self.release_connection_window(bytes);
            return self.reset_stream_for_client_error(stream, ErrorCode::Protocol);
        }
        if state.local_ended {
            if !state.may_keep_uploading_after_response() {
                self.remove_stream(stream);
                self.reset_if_client_still_sending(stream, ended);
            }
            self.release_connection_window(bytes);
            return Ok(None);
        }
        let padding = payload.len() - data.len();
        if padding > 0 {
            self.release_window(stream, padding);
        }
        Ok(Some(Http2Event::Data {
            stream,
            data,
            ended,
        }))
    }

    fn limit_empty_frames(&mut self, empty: bool) -> Result<(), ConnectionError> {
        self.empty_frames = if empty { self.empty_frames + 1 } else { 0 };
        if self.empty_frames > EMPTY_FRAMES_MAX {
            return Err(CALM);
        }
        Ok(())
    }

    fn handle_headers<'a>(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        routes: &GrpcRouteTable,
    ) -> Result<Option<Http2Event<'a, C>>, ConnectionError> {
        // Client stream IDs are odd.
        if header.stream.is_multiple_of(2) {
            return Err(PROTOCOL);
        }
        let mut fragment = frames::strip_padding(header, payload).ok_or(PROTOCOL)?;
        if header.has_flag(frames::PRIORITY) {
            if depends_on_itself(header, fragment) {
                return Err(PROTOCOL);
            }
            fragment = fragment.get(PRIORITY_BYTES..).ok_or(FRAME_SIZE)?;
        }
        let (stream, ended) = (header.stream, header.has_flag(END_STREAM));
        if header.has_flag(END_HEADERS) {
            return self.handle_header_block(stream, ended, fragment, routes);
        }
        self.block = Some(PartialHeaderBlock {
            stream,
            ended,
            bytes: fragment.to_vec(),
            wire_bytes: HEADER_BYTES + fragment.len(),
        });
        Ok(None)
    }

    fn handle_continuation<'a>(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        routes: &GrpcRouteTable,
    ) -> Result<Option<Http2Event<'a, C>>, ConnectionError> {
        let Some(mut block) = self.block.take() else {
            return Err(PROTOCOL);
        };
        block.wire_bytes += HEADER_BYTES + payload.len();
        if block.wire_bytes > BLOCK_BYTES_MAX {
            return Err(CALM);
        }
        block.bytes.extend_from_slice(payload);
        if header.has_flag(END_HEADERS) {
            return self.handle_header_block(block.stream, block.ended, &block.bytes, routes);
        }
        self.block = Some(block);
        Ok(None)
    }

    /// Always decodes the header block, even for a rejected stream, because it may change the dynamic table.
    fn handle_header_block<'a>(
        &mut self,
        stream: u32,
        ended: bool,
        block: &[u8],
        routes: &GrpcRouteTable,
    ) -> Result<Option<Http2Event<'a, C>>, ConnectionError> {
        if stream <= self.last_stream {
            return self.handle_trailers(stream, ended, block);
        }
        let head = self.parse_headers_cached(block, routes)?;
        if self.shutdown == ShutdownPhase::Closed {
            return Ok(None);
        }
        self.last_stream = stream;
        if self.streams.len() >= self.streams_max {
            return self.reset_stream_for_client_error(stream, ErrorCode::RefusedStream);
        }
        if ended && self.content_length.is_some_and(|length| length > 0) {
            return self.reset_stream_for_client_error(stream, ErrorCode::Protocol);
        }
        match &*head {
            ParsedHeaders::Malformed => {
                self.reset_stream_for_client_error(stream, ErrorCode::Protocol)
            }
            ParsedHeaders::TooLarge => {
                self.reject_oversized_headers(stream, ended);
                Ok(None)
            }
            ParsedHeaders::Rejected(refusal) => {
                self.reject_request(stream, ended, refusal);
                Ok(None)
            }
            ParsedHeaders::Call(_) | ParsedHeaders::Page(_) | ParsedHeaders::NotGrpc(_) => {
                Ok(Some(Http2Event::Call {
                    stream,
                    head,
                    ended,
                }))
            }
        }
    }

    fn parse_headers_cached(
        &mut self,
        block: &[u8],
        routes: &GrpcRouteTable,
    ) -> Result<Arc<ParsedHeaders>, ConnectionError> {
        let table_version = self.decoder.table_version();
        let is_hit = |cached: &&CachedHeaders| {
            cached.table_version == table_version && cached.block == block
        };
        if let Some(cached) = self.header_cache.iter().find(is_hit) {
            self.content_length = cached.content_length;
            return Ok(Arc::clone(&cached.head));
        }
        let fields = self.decoder.decode(block).map_err(|_| COMPRESSION)?;
        self.content_length = head::content_length(&fields);
        let head = Arc::new(head::parse_headers(fields, routes, self.has_pages));
        if self.decoder.table_version() == table_version && matches!(*head, ParsedHeaders::Call(_))
        {
            self.header_cache
                .retain(|cached| cached.table_version == table_version);
            self.header_cache.truncate(HEADER_CACHE_ENTRIES - 1);
            self.header_cache.push_front(CachedHeaders {
                table_version,
                block: block.to_vec(),
                head: Arc::clone(&head),
                content_length: self.content_length,
            });
        }
        Ok(head)
    }

    fn handle_trailers<'a>(
        &mut self,
        stream: u32,
        ended: bool,
        block: &[u8],
    ) -> Result<Option<Http2Event<'a, C>>, ConnectionError> {
        let fields = self.decoder.decode(block).map_err(|_| COMPRESSION)?;
        let Some(state) = self.streams.get_mut(stream) else {
            return if self.outbox.may_have_reset(stream) {
                Ok(None)
            } else if stream == self.last_stream {
                Err(ConnectionError(ErrorCode::StreamClosed))
            } else {
                // HTTP/2 stream IDs must increase, so a request on a lower ID is a protocol error.
                Err(PROTOCOL)
            };
        };
        if state.remote_ended {
            return Err(ConnectionError(ErrorCode::StreamClosed));
        }
        if !ended {
            return Err(PROTOCOL);
        }
        state.remote_ended = true;
        if state.has_wrong_length() || !head::are_valid_trailers(&fields) {
            return self.reset_stream_for_client_error(stream, ErrorCode::Protocol);
        }
        if state.local_ended {
            self.remove_stream(stream);
            return Ok(None);
        }
        Ok(Some(Http2Event::Data {
            stream,
            data: &[],
            ended,
        }))
    }

    fn handle_rst_stream<'a>(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
    ) -> Result<Option<Http2Event<'a, C>>, ConnectionError> {
        if payload.len() != 4 {
            return Err(FRAME_SIZE);
        }
        if header.stream == 0 || self.is_unopened(header.stream) {
            return Err(PROTOCOL);
        }
        Ok(self.remove_stream(header.stream).map(Http2Event::Reset))
    }

    fn handle_settings(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
    ) -> Result<(), ConnectionError> {
        if header.stream != 0 {
            return Err(PROTOCOL);
        }
        if header.has_flag(ACK) {
            return if payload.is_empty() && self.settings_received {
                Ok(())
            } else {
                Err(FRAME_SIZE)
            };
        }
        if !payload.len().is_multiple_of(PARAMETER_BYTES) {
            return Err(FRAME_SIZE);
        }
        for parameter in payload.as_chunks::<PARAMETER_BYTES>().0 {
            let [n0, n1, v0, v1, v2, v3] = *parameter;
            let value = u32::from_be_bytes([v0, v1, v2, v3]);
            self.apply_setting(u16::from_be_bytes([n0, n1]), value)?;
        }
        self.settings_received = true;
        self.outbox
            .write(|out| frames::write_frame(out, frames::SETTINGS, ACK, 0, &[]));
        Ok(())
    }

    fn apply_setting(&mut self, name: u16, value: u32) -> Result<(), ConnectionError> {
        match name {
            frames::HEADER_TABLE_SIZE => self.encoder.set_table_size_limit(value as usize),
            frames::MAX_HEADER_LIST_SIZE => {
                self.message_bytes_max = (value as usize).saturating_sub(ERROR_HEADERS_BYTES);
            }
            frames::ENABLE_PUSH if value > 1 => return Err(PROTOCOL),
            // The client's maximum frame size is only validated: we never send frames above the default size.
            frames::MAX_FRAME_SIZE if !MAX_FRAME_SIZE_RANGE.contains(&value) => {
                return Err(PROTOCOL);
            }
            frames::INITIAL_WINDOW_SIZE => {
                if i64::from(value) > WINDOW_MAX {
                    return Err(FLOW_CONTROL);
                }
                let change = i64::from(value) - self.initial_window;
                self.initial_window = i64::from(value);
                for (stream, state) in self.streams.iter_mut() {
                    state.send_window += change;
                    if state.send_window > WINDOW_MAX {
                        return Err(FLOW_CONTROL);
                    }
                    if state.mark_queued_if_sendable() {
                        self.send_queue.push_back(stream);
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn handle_ping<'a>(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
    ) -> Result<Option<Http2Event<'a, C>>, ConnectionError> {
        let payload: [u8; 8] = payload.try_into().map_err(|_| FRAME_SIZE)?;
        if header.stream != 0 {
            return Err(PROTOCOL);
        }
        if !header.has_flag(ACK) {
            let is_probe = payload == BANDWIDTH_PROBE;
            if !is_probe {
                self.outbox.write_ping(true, payload);
            }
            return Ok(Some(Http2Event::Ping { is_probe }));
        }
        if payload == SHUTDOWN_PING && self.shutdown == ShutdownPhase::Announced {
            // All streams that the client opened before it saw the first GOAWAY have arrived.
            self.shutdown = ShutdownPhase::Closed;
            self.send_goaway(ErrorCode::None, b"");
        }
        Ok(None)
    }

    fn handle_window_update<'a>(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
    ) -> Result<Option<Http2Event<'a, C>>, ConnectionError> {
        let payload: [u8; 4] = payload.try_into().map_err(|_| FRAME_SIZE)?;
        let bytes = i64::from(u32::from_be_bytes(payload) & 0x7fff_ffff);
        if self.is_unopened(header.stream) {
            return Err(PROTOCOL);
        }
        if header.stream == 0 {
            self.send_window += bytes;
            return match bytes {
                0 => Err(PROTOCOL),
                _ if self.send_window > WINDOW_MAX => Err(FLOW_CONTROL),
                _ => Ok(None),
            };
        }
        let Some(state) = self.streams.get_mut(header.stream) else {
            return Ok(None);
        };
        state.send_window += bytes;
        let error = match bytes {
            0 => ErrorCode::Protocol,
            _ if state.send_window > WINDOW_MAX => ErrorCode::FlowControl,
            _ => {
                if state.mark_queued_if_sendable() {
                    self.send_queue.push_back(header.stream);
                }
                return Ok(None);
            }
        };
        self.reset_stream_for_client_error(header.stream, error)
    }

    /// Resets a stream because of a client error.
    fn reset_stream_for_client_error<'a>(
        &mut self,
        stream: u32,
        code: ErrorCode,
    ) -> Result<Option<Http2Event<'a, C>>, ConnectionError> {
        self.outbox.write_rst_stream(stream, code);
        self.error_resets += 1;
        if self.error_resets > ERROR_RESETS_MAX {
            return Err(CALM);
        }
        Ok(self.remove_stream(stream).map(Http2Event::Reset))
    }

    /// Returns `bytes` to the receive windows of the stream and the connection.
    pub(crate) fn release_window(&mut self, stream: u32, bytes: usize) {
        // Cannot overflow: the bytes were received within a `u32` window.
        let bytes = bytes as u32;
        if let Some(state) = self.streams.get_mut(stream)
            && !state.remote_ended
            && let Some(increment) = state.receive_window.release(bytes)
        {
            self.outbox.write_window_update(stream, increment);
        }
        self.release_connection_window(bytes);
    }

    /// Lets the client send a large request at full speed. The connection's window is released separately.
    pub(crate) fn open_stream_window(&mut self, stream: u32) {
        if let Some(state) = self.streams.get_mut(stream)
            && let Some(increment) = state.receive_window.reopen(super::STREAM_WINDOW)
        {
            self.outbox.write_window_update(stream, increment);
        }
    }

    pub(crate) fn release_connection_window(&mut self, bytes: u32) {
        if let Some(increment) = self.receive_window.release(bytes) {
            self.outbox.write_window_update(0, increment);
        }
    }

    /// Whether the client cannot have opened `stream`. Streams opened after the final GOAWAY are not tracked.
    fn is_unopened(&self, stream: u32) -> bool {
        stream > self.last_stream && self.shutdown != ShutdownPhase::Closed
    }
}

/// Whether a priority names its own stream as the parent. Source: RFC 7540, section 5.3.1.
fn depends_on_itself(header: FrameHeader, priority: &[u8]) -> bool {
    let parent = priority.first_chunk().copied().map(u32::from_be_bytes);
    parent.is_some_and(|parent| parent & 0x7fff_ffff == header.stream)
}
