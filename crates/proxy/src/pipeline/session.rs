//! The client side of HTTP/2 for unary calls whose request fits in one frame. Does no I/O.
//!
//! Source: RFC 9113.

use std::collections::HashMap;

use anyhow::{Context as _, Result, ensure};
use bytes::{Buf as _, Bytes, BytesMut};
use kvorum_transport::frames::{
    ACK, CONTINUATION, DATA, ENABLE_PUSH, END_HEADERS, END_STREAM, GOAWAY, HEADER_BYTES,
    HEADER_TABLE_SIZE, HEADERS, INITIAL_WINDOW_SIZE, MAX_CONCURRENT_STREAMS, PADDED,
    PAYLOAD_BYTES_MAX, PING, PREFACE, PRIORITY, RST_STREAM, SETTINGS, WINDOW_UPDATE,
    write_settings,
};
use kvorum_transport::{Code, Status};

use super::headers::parse_trailers;

/// Size of the gRPC message prefix: the compression flag and the message length.
const MESSAGE_PREFIX_BYTES: usize = 5;
/// A larger request is forwarded on its own.
pub(crate) const PIPELINED_REQUEST_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - MESSAGE_PREFIX_BYTES;
/// Open calls per endpoint. Further ones go to the next endpoint, or are forwarded on their own.
const PIPELINED_CALLS_MAX: usize = 4096;
/// Larger trailers close the connection.
const TRAILER_BYTES_MAX: usize = 1 << 20;
const INITIAL_WINDOW: u32 = 65_535;
/// The largest HTTP/2 flow control window, which is also the largest stream ID.
const U31_MAX: u32 = (1 << 31) - 1;
const WINDOW_UPDATE_BYTES: u32 = 1 << 20;

// HTTP/2 error codes.
const REFUSED_STREAM: u32 = 7;
const CANCEL: u32 = 8;

pub(super) enum CallOutcome {
    Answered(Result<Bytes, Status>),
    /// The member guarantees that it did not process the request.
    NotExecuted,
}

/// The HTTP/2 state of the proxy's connection to a member. `C` is the caller's state for a call.
pub(super) struct ClientSession<C> {
    /// Encoded HTTP/2 frames that wait to be sent to the member.
    pub(super) output: BytesMut,
    pub(super) finished: Vec<(C, CallOutcome)>,
    /// The calls that await a response, by stream ID, each with the response bytes received so far.
    open_calls: HashMap<u32, (C, BytesMut)>,
    next_stream: u32,
    calls_max: usize,
    response_bytes_max: usize,
    send_window: usize,
    unacknowledged_bytes: u32,
    has_settings: bool,
    is_draining: bool,
    /// A buffer for encoding request headers, reused for every request.
    request_block: Vec<u8>,
    /// Trailers that wait for a CONTINUATION frame, and their stream.
    partial_trailers: Option<(u32, BytesMut)>,
    /// The trailers of the latest successful call, which need no parsing when they repeat.
    ok_trailers: Option<Vec<u8>>,
}

impl<C> ClientSession<C> {
    pub(super) fn new(response_bytes_max: usize) -> Self {
        let settings = [
            (HEADER_TABLE_SIZE, 0),
            (ENABLE_PUSH, 0),
            (INITIAL_WINDOW_SIZE, U31_MAX),
        ];
        let mut opening = PREFACE.to_vec();
        write_settings(&mut opening, &settings);
        let mut output = BytesMut::from(opening.as_slice());
        write_u32_frame(&mut output, WINDOW_UPDATE, 0, U31_MAX - INITIAL_WINDOW);
        Self {
            output,
            finished: Vec::new(),
            open_calls: HashMap::new(),
            next_stream: 1,
            calls_max: PIPELINED_CALLS_MAX,
            response_bytes_max,
            send_window: INITIAL_WINDOW as usize,
            unacknowledged_bytes: 0,
            has_settings: false,
            is_draining: false,
            request_block: Vec::new(),
            partial_trailers: None,
            ok_trailers: None,
        }
    }

    pub(super) fn has_settings(&self) -> bool {
        self.has_settings
    }

    pub(super) fn is_idle(&self) -> bool {
        self.open_calls.is_empty()
    }

    /// Whether the session accepts no new calls and only finishes its open ones.
    pub(super) fn is_draining(&self) -> bool {
        self.is_draining || self.next_stream > U31_MAX
    }

    pub(super) fn start_draining(&mut self) {
        self.is_draining = true;
    }

    pub(super) fn has_capacity(&self, request_bytes: usize) -> bool {
        !self.is_draining()
            && self.open_calls.len() < self.calls_max
            && MESSAGE_PREFIX_BYTES + request_bytes <= self.send_window
    }

    /// Encodes a unary request as HTTP/2 frames. Requires [`Self::has_capacity`]. Returns the stream ID for
    /// [`Self::register_open_call`].
    pub(super) fn write_request(
        &mut self,
        request: &[u8],
        write_headers: impl FnOnce(&mut Vec<u8>),
    ) -> u32 {
        let stream = self.next_stream;
        self.next_stream += 2;
        self.request_block.clear();
        write_headers(&mut self.request_block);
        write_frame(
            &mut self.output,
            HEADERS,
            END_HEADERS,
            stream,
            &[&self.request_block],
        );
        let length = (request.len() as u32).to_be_bytes();
        write_frame(
            &mut self.output,
            DATA,
            END_STREAM,
            stream,
            &[&[0], &length, request],
        );
        self.send_window -= MESSAGE_PREFIX_BYTES + request.len();
        stream
    }

    pub(super) fn register_open_call(&mut self, stream: u32, call: C) {
        self.open_calls.insert(stream, (call, BytesMut::new()));
    }

    pub(super) fn send_ping(&mut self) {
        write_frame(&mut self.output, PING, 0, 0, &[&[0; 8]]);
    }

    pub(super) fn into_open_calls(self) -> impl Iterator<Item = C> {
        self.open_calls.into_values().map(|(call, _)| call)
    }

    /// Consumes all complete frames. After an error the connection must be closed.
    pub(super) fn receive_frames(&mut self, input: &mut BytesMut) -> Result<()> {
        while let Some(mut header) = input.get(..HEADER_BYTES) {
            let length = header.get_uint(3) as usize;
            let (kind, flags, stream) =
                (header.get_u8(), header.get_u8(), header.get_u32() & U31_MAX);
            ensure!(
                length <= PAYLOAD_BYTES_MAX,
                "the member sent an HTTP/2 frame of {length} bytes, above the limit of {PAYLOAD_BYTES_MAX} bytes; the endpoint may not speak HTTP/2"
            );
            if input.len() < HEADER_BYTES + length {
                break;
            }
            input.advance(HEADER_BYTES);
            self.receive_frame(kind, flags, stream, input.split_to(length))?;
        }
        Ok(())
    }

    fn receive_frame(
        &mut self,
        kind: u8,
        flags: u8,
        stream: u32,
        mut payload: BytesMut,
    ) -> Result<()> {
        let has = |flag| flags & flag != 0;
        if kind == DATA {
            self.count_data_and_send_window_update(payload.len() as u32);
        }
        if matches!(kind, DATA | HEADERS) && has(PADDED) {
            let padding = payload.try_get_u8()?.into();
            payload.truncate(
                payload
                    .len()
                    .checked_sub(padding)
                    .context("the member sent an HTTP/2 frame with invalid padding")?,
            );
        }
        match kind {
            DATA if has(END_STREAM) => self.fail_call(stream, missing_status_error()),
            DATA => self.receive_data(stream, payload),
            HEADERS if has(END_STREAM) => {
                if has(PRIORITY) {
                    payload.try_get_uint(5)?;
                }
                self.receive_trailers(stream, payload, has(END_HEADERS));
            }
            CONTINUATION => {
                if let Some((begun, mut block)) = self.partial_trailers.take() {
                    ensure!(
                        stream == begun,
                        "the member continued the HTTP/2 trailers of stream {begun} on stream {stream}"
                    );
                    block.unsplit(payload);
                    ensure!(
                        block.len() <= TRAILER_BYTES_MAX,
                        "the member's HTTP/2 response trailers exceed the proxy's size limit"
                    );
                    self.receive_trailers(stream, block, has(END_HEADERS));
                }
            }
            RST_STREAM => match payload.try_get_u32()? {
                REFUSED_STREAM => self.finish_call(stream, CallOutcome::NotExecuted),
                code => self.fail_call(
                    stream,
                    Status::new(
                        Code::Unavailable,
                        format!("the member reset the call with HTTP/2 code {code}"),
                    ),
                ),
            },
            SETTINGS if !has(ACK) => self.receive_settings(&payload)?,
            PING if !has(ACK) => write_frame(&mut self.output, PING, ACK, 0, &[&payload]),
            GOAWAY => {
                self.start_draining();
                let last = payload.try_get_u32()? & U31_MAX;
                let ignored = self.open_calls.extract_if(|stream, _| *stream > last);
                self.finished
                    .extend(ignored.map(|(_, (call, _))| (call, CallOutcome::NotExecuted)));
            }
            WINDOW_UPDATE if stream == 0 => {
                self.send_window = self
                    .send_window
                    .saturating_add(payload.try_get_u32()? as usize);
            }
            _ => {}
        }
        Ok(())
    }

    fn count_data_and_send_window_update(&mut self, bytes: u32) {
        self.unacknowledged_bytes += bytes;
        if self.unacknowledged_bytes >= WINDOW_UPDATE_BYTES {
            let increment = std::mem::take(&mut self.unacknowledged_bytes);
            write_u32_frame(&mut self.output, WINDOW_UPDATE, 0, increment);
        }
    }

    fn receive_settings(&mut self, mut payload: &[u8]) -> Result<()> {
        while !payload.is_empty() {
            match (payload.try_get_u16()?, payload.try_get_u32()? as usize) {
                (MAX_CONCURRENT_STREAMS, calls) => self.calls_max = calls.min(PIPELINED_CALLS_MAX),
                (INITIAL_WINDOW_SIZE, bytes) => ensure!(
                    bytes >= PAYLOAD_BYTES_MAX,
                    "the member's initial HTTP/2 stream window of {bytes} bytes is smaller than one full frame"
                ),
                _ => {}
            }
        }
        self.has_settings = true;
        write_frame(&mut self.output, SETTINGS, ACK, 0, &[]);
        Ok(())
    }

    fn receive_data(&mut self, stream: u32, data: BytesMut) {
        let Some((_, response)) = self.open_calls.get_mut(&stream) else {
            return;
        };
        response.unsplit(data);
        let Some(mut announced) = response.get(1..MESSAGE_PREFIX_BYTES) else {
            return;
        };
        let length = (announced.get_u32() as usize).max(response.len() - MESSAGE_PREFIX_BYTES);
        let limit = self.response_bytes_max;
        if length > limit {
            write_u32_frame(&mut self.output, RST_STREAM, stream, CANCEL);
            let text = format!("grpc: received message larger than max ({length} vs. {limit})");
            self.fail_call(stream, Status::new(Code::ResourceExhausted, text));
        }
    }

    fn receive_trailers(&mut self, stream: u32, block: BytesMut, is_complete: bool) {
        if !is_complete {
            self.partial_trailers = Some((stream, block));
            return;
        }
        if self.ok_trailers.as_deref() != Some(&block) {
            match parse_trailers(&block).unwrap_or_else(|| Err(missing_status_error())) {
                Ok(()) => self.ok_trailers = Some(block.to_vec()),
                Err(status) => return self.fail_call(stream, status),
            }
        }
        if let Some((call, mut response)) = self.open_calls.remove(&stream) {
            let result = match (response.try_get_u8(), response.try_get_u32()) {
                (Ok(0), Ok(length)) if length as usize == response.len() => Ok(response.freeze()),
                _ => Err(Status::new(
                    Code::Internal,
                    "the member's response is not exactly one uncompressed gRPC message",
                )),
            };
            self.finished.push((call, CallOutcome::Answered(result)));
        }
    }

    fn fail_call(&mut self, stream: u32, status: Status) {
        self.finish_call(stream, CallOutcome::Answered(Err(status)));
    }

    fn finish_call(&mut self, stream: u32, outcome: CallOutcome) {
        if let Some((call, _)) = self.open_calls.remove(&stream) {
            self.finished.push((call, outcome));
        }
    }
}

fn missing_status_error() -> Status {
    Status::new(
        Code::Unavailable,
        "the member's response has no grpc-status",
    )
}

fn write_frame(output: &mut BytesMut, kind: u8, flags: u8, stream: u32, payload_parts: &[&[u8]]) {
    let length: usize = payload_parts.iter().map(|part| part.len()).sum();
    let ([_, l0, l1, l2], [s0, s1, s2, s3]) = ((length as u32).to_be_bytes(), stream.to_be_bytes());
    output.extend_from_slice(&[l0, l1, l2, kind, flags, s0, s1, s2, s3]);
    for part in payload_parts {
        output.extend_from_slice(part);
    }
}

fn write_u32_frame(output: &mut BytesMut, kind: u8, stream: u32, payload: u32) {
    write_frame(output, kind, 0, stream, &[&payload.to_be_bytes()]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailers_cannot_continue_on_another_stream() {
        let finished_calls = |continued_stream| {
            let mut session = ClientSession::new(100);
            for _ in 0..2 {
                let stream = session.write_request(b"request", |_| {});
                session.register_open_call(stream, ());
            }
            let mut input = BytesMut::new();
            write_frame(
                &mut input,
                HEADERS,
                END_STREAM,
                1,
                &[b"\x00\x0bgrpc-status"],
            );
            write_frame(
                &mut input,
                CONTINUATION,
                END_HEADERS,
                continued_stream,
                &[b"\x015"],
            );
            let received = session.receive_frames(&mut input);
            received.ok().map(|()| session.finished.len())
        };
        assert_eq!(finished_calls(1), Some(1));
        assert_eq!(finished_calls(3), None);
    }
}
