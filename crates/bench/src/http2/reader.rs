//! Parses the HTTP/2 frames that the load generator receives.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Context, Result, bail, ensure};

use super::frame::{self, Http2FrameHeader};
use super::hpack::{self, ResponseHeaderDecoder, ResponseStatus};
use super::writer::FrameWriter;

/// Size of the read buffer. Always holds at least one full frame.
const READ_BYTES: usize = 64 * 1024;

/// The gRPC message prefix: compression flag and length.
pub(super) const PREFIX_BYTES: usize = 5;

/// Maximum gRPC message size, which guards against a corrupt length prefix.
const MESSAGE_BYTES_MAX: usize = 1 << 30;

#[derive(Debug)]
pub(crate) enum ConnectionEvent<'a> {
    Message {
        stream: u32,
        message: &'a [u8],
    },
    /// The call has finished.
    End {
        stream: u32,
        end: CallStatus,
    },
    /// The server accepts no new calls, and has not processed streams after `last_stream`.
    GoAway {
        last_stream: u32,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CallStatus {
    /// The gRPC status code; 0 means success.
    pub(crate) code: u32,
    /// The server's error message.
    pub(crate) text: String,
}

impl fmt::Display for CallStatus {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "ended with gRPC code {}: {}",
            self.code, self.text
        )
    }
}

/// Buffers received bytes and turns complete frames into events.
#[derive(Default)]
pub(super) struct FrameReader {
    bytes: Vec<u8>,
    /// `bytes[start..end]` is received but not yet parsed.
    start: usize,
    end: usize,
    decoder: ResponseHeaderDecoder,
    has_settings: bool,
    /// Incomplete messages by stream, including their prefix.
    partial: BTreeMap<u32, Vec<u8>>,
    /// Whether each DATA payload is emitted as it is, instead of being reassembled into gRPC messages.
    pub(super) emits_chunks: bool,
}

impl FrameReader {
    /// Returns the buffer for the next read.
    pub(super) fn compact_and_get_read_buffer(&mut self) -> &mut [u8] {
        self.bytes.resize(READ_BYTES, 0);
        self.bytes.copy_within(self.start..self.end, 0);
        self.end -= self.start;
        self.start = 0;
        &mut self.bytes[self.end..]
    }

    pub(super) fn mark_filled(&mut self, bytes: usize) {
        self.end += bytes;
    }

    /// Whether the server's SETTINGS frame has arrived.
    pub(super) fn has_settings(&self) -> bool {
        self.has_settings
    }

    /// Handles all complete frames in the buffer.
    pub(super) fn process_frames(
        &mut self,
        outbox: &mut FrameWriter,
        mut on_event: impl FnMut(ConnectionEvent<'_>, &mut FrameWriter) -> Result<()>,
    ) -> Result<()> {
        // Move the buffer out so that events can borrow from it.
        let bytes = std::mem::take(&mut self.bytes);
        let result = self.parse_frames(&bytes, outbox, &mut on_event);
        self.bytes = bytes;
        result
    }

    fn parse_frames(
        &mut self,
        bytes: &[u8],
        outbox: &mut FrameWriter,
        on_event: &mut impl FnMut(ConnectionEvent<'_>, &mut FrameWriter) -> Result<()>,
    ) -> Result<()> {
        while let Some(header) = Http2FrameHeader::read(&bytes[self.start..self.end]) {
            ensure!(
                header.payload_bytes <= frame::PAYLOAD_BYTES_MAX,
                "the server sent an HTTP/2 frame of {} bytes, above the limit of {} bytes",
                header.payload_bytes,
                frame::PAYLOAD_BYTES_MAX
            );
            let payload = self.start + frame::HEADER_BYTES;
            let next = payload + header.payload_bytes;
            if next > self.end {
                break;
            }
            self.start = next;
            self.handle_frame(header, &bytes[payload..next], outbox, on_event)?;
        }
        Ok(())
    }

    fn handle_frame(
        &mut self,
        header: Http2FrameHeader,
        payload: &[u8],
        outbox: &mut FrameWriter,
        on_event: &mut impl FnMut(ConnectionEvent<'_>, &mut FrameWriter) -> Result<()>,
    ) -> Result<()> {
        let stream = header.stream;
        let has = |flag| header.flags & flag != 0;
        match header.kind {
            frame::DATA => {
                ensure!(
                    !has(frame::PADDED),
                    "the server sent a padded HTTP/2 DATA frame, which bench does not support"
                );
                outbox.on_data_received(stream, payload.len());
                self.handle_data(stream, payload, outbox, on_event)?;
                if has(frame::END_STREAM) {
                    bail!(
                        "the server ended a call with an HTTP/2 DATA frame, without trailers carrying a gRPC status"
                    );
                }
            }
            frame::HEADERS => {
                ensure!(
                    has(frame::END_HEADERS) && !has(frame::PADDED) && !has(frame::PRIORITY),
                    "the server sent an HTTP/2 HEADERS frame with continuation, padding or priority, which bench does not support"
                );
                let head = self.decoder.decode(payload)?;
                ensure!(
                    !head.http_error,
                    "the server answered a gRPC call with an HTTP status other than 200"
                );
                if has(frame::END_STREAM) {
                    self.handle_trailers(stream, head, outbox, on_event)?;
                }
            }
            frame::RST_STREAM => {
                let code = read_u32(payload)?;
                // This stream reset follows a complete response if the server replied before it saw the end
                // of the request.
                if code == frame::NO_ERROR {
                    return Ok(());
                }
                let end = CallStatus {
                    code: 13,
                    text: format!("the server reset the stream with HTTP/2 code {code}"),
                };
                self.partial.remove(&stream);
                outbox.on_stream_closed(stream);
                on_event(ConnectionEvent::End { stream, end }, outbox)?;
            }
            frame::SETTINGS if !has(frame::ACK) => self.handle_settings(payload, outbox)?,
            frame::PING if !has(frame::ACK) => outbox.write_ack(frame::PING, payload),
            frame::GOAWAY => {
                let last_stream = read_u32(payload)?;
                on_event(ConnectionEvent::GoAway { last_stream }, outbox)?;
            }
            frame::WINDOW_UPDATE => outbox.on_window_update(stream, read_u32(payload)?),
            _ => {}
        }
        Ok(())
    }

    fn handle_data(
        &mut self,
        stream: u32,
        payload: &[u8],
        outbox: &mut FrameWriter,
        on_event: &mut impl FnMut(ConnectionEvent<'_>, &mut FrameWriter) -> Result<()>,
    ) -> Result<()> {
        if self.emits_chunks {
            let message = payload;
            return on_event(ConnectionEvent::Message { stream, message }, outbox);
        }
        let mut rest = payload;
        if let Some(mut partial) = self.partial.remove(&stream) {
            partial.extend_from_slice(rest);
            let whole = emit_complete_messages(&partial, stream, outbox, on_event)?;
            partial.drain(..whole);
            if !partial.is_empty() {
                self.partial.insert(stream, partial);
            }
            return Ok(());
        }
        let whole = emit_complete_messages(rest, stream, outbox, on_event)?;
        rest = &rest[whole..];
        if !rest.is_empty() {
            let mut partial =
                Vec::with_capacity(prefixed_message_length(rest)?.unwrap_or(PREFIX_BYTES));
            partial.extend_from_slice(rest);
            self.partial.insert(stream, partial);
        }
        Ok(())
    }

    fn handle_trailers(
        &mut self,
        stream: u32,
        head: ResponseStatus,
        outbox: &mut FrameWriter,
        on_event: &mut impl FnMut(ConnectionEvent<'_>, &mut FrameWriter) -> Result<()>,
    ) -> Result<()> {
        ensure!(
            !self.partial.contains_key(&stream),
            "the server ended a gRPC call in the middle of a response message"
        );
        let code = head
            .grpc_status
            .context("the server ended a gRPC call without a grpc-status trailer")?;
        let end = CallStatus {
            code,
            text: head.grpc_message,
        };
        outbox.on_stream_closed(stream);
        on_event(ConnectionEvent::End { stream, end }, outbox)
    }

    fn handle_settings(&mut self, payload: &[u8], outbox: &mut FrameWriter) -> Result<()> {
        for setting in payload.as_chunks::<6>().0 {
            let name = u16::from_be_bytes([setting[0], setting[1]]);
            let value = read_u32(&setting[2..])?;
            match name {
                frame::SETTING_HEADER_TABLE_SIZE => ensure!(
                    value as usize >= hpack::TABLE_BYTES,
                    "the server has an HPACK header table of {value} bytes; bench needs at least {} bytes",
                    hpack::TABLE_BYTES
                ),
                frame::SETTING_MAX_CONCURRENT_STREAMS => outbox.set_streams_max(value),
                frame::SETTING_INITIAL_WINDOW_SIZE => outbox.set_initial_window(value),
                _ => {}
            }
        }
        self.has_settings = true;
        outbox.write_ack(frame::SETTINGS, &[]);
        Ok(())
    }
}

/// Emits each complete gRPC message in `bytes`, and returns the number of bytes consumed.
fn emit_complete_messages(
    bytes: &[u8],
    stream: u32,
    outbox: &mut FrameWriter,
    on_event: &mut impl FnMut(ConnectionEvent<'_>, &mut FrameWriter) -> Result<()>,
) -> Result<usize> {
    let mut done = 0;
    while let Some(end) = prefixed_message_length(&bytes[done..])?
        && let Some(message) = bytes.get(done + PREFIX_BYTES..done + end)
    {
        done += end;
        on_event(ConnectionEvent::Message { stream, message }, outbox)?;
    }
    Ok(done)
}

/// Reads a gRPC message's length prefix. Returns `None` if the prefix is incomplete.
fn prefixed_message_length(bytes: &[u8]) -> Result<Option<usize>> {
    let Some([compressed, length @ ..]) = bytes.first_chunk::<PREFIX_BYTES>() else {
        return Ok(None);
    };
    ensure!(
        *compressed == 0,
        "the server sent a compressed gRPC message, which bench does not support"
    );
    let length = u32::from_be_bytes(*length) as usize;
    ensure!(
        length <= MESSAGE_BYTES_MAX,
        "the server sent a gRPC message of {length} bytes, above the limit of {MESSAGE_BYTES_MAX} bytes"
    );
    Ok(Some(length + PREFIX_BYTES))
}

fn read_u32(payload: &[u8]) -> Result<u32> {
    let bytes = payload.first_chunk().context(
        "the server sent an HTTP/2 control frame that is too short for its 4-byte field",
    )?;
    Ok(u32::from_be_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::super::frame::{self, Http2FrameHeader};
    use super::super::writer::FrameWriter;
    use super::{ConnectionEvent, FrameReader};

    fn write_frame(kind: u8, flags: u8, stream: u32, payload: &[u8], out: &mut Vec<u8>) {
        let header = Http2FrameHeader {
            payload_bytes: payload.len(),
            kind,
            flags,
            stream,
        };
        header.write(out);
        out.extend_from_slice(payload);
    }

    fn parse_in_chunks(bytes: &[u8], chunk_bytes: usize) -> anyhow::Result<Vec<String>> {
        let mut inbox = FrameReader::default();
        let mut outbox = FrameWriter::new(&["/p"], &SocketAddr::from(([127, 0, 0, 1], 1)).into());
        let mut seen = Vec::new();
        for part in bytes.chunks(chunk_bytes) {
            inbox.compact_and_get_read_buffer()[..part.len()].copy_from_slice(part);
            inbox.mark_filled(part.len());
            inbox.process_frames(&mut outbox, |event, _| {
                seen.push(match event {
                    ConnectionEvent::Message { stream, message } => {
                        format!("{stream} {}", String::from_utf8_lossy(message))
                    }
                    ConnectionEvent::End { stream, end } => {
                        format!("{stream} code {} {}", end.code, end.text)
                    }
                    ConnectionEvent::GoAway { last_stream } => {
                        format!("GOAWAY after {last_stream}")
                    }
                });
                Ok(())
            })?;
        }
        Ok(seen)
    }

    fn trailers(status: u8) -> Vec<u8> {
        let mut block = vec![0x00, 11];
        block.extend_from_slice(b"grpc-status");
        block.extend_from_slice(&[1, status]);
        block
    }

    #[test]
    fn frame_reader_parses_responses_regardless_of_chunk_size() {
        let mut bytes = Vec::new();
        write_frame(frame::SETTINGS, 0, 0, &[], &mut bytes);
        write_frame(frame::HEADERS, frame::END_HEADERS, 1, &[0x88], &mut bytes);
        write_frame(frame::DATA, 0, 1, b"\0\0\0\0\x05he", &mut bytes);
        write_frame(frame::HEADERS, frame::END_HEADERS, 3, &[0x88], &mut bytes);
        write_frame(frame::DATA, 0, 3, b"\0\0\0\0\x01a\0\0\0\0\x02b", &mut bytes);
        write_frame(frame::DATA, 0, 1, b"llo", &mut bytes);
        write_frame(frame::DATA, 0, 3, b"c", &mut bytes);
        let ends = frame::END_HEADERS | frame::END_STREAM;
        write_frame(frame::HEADERS, ends, 1, &trailers(b'0'), &mut bytes);
        write_frame(frame::RST_STREAM, 0, 1, &[0; 4], &mut bytes);
        write_frame(frame::HEADERS, ends, 3, &trailers(b'8'), &mut bytes);
        write_frame(frame::RST_STREAM, 0, 5, &[0, 0, 0, 7], &mut bytes);
        let reset = "5 code 13 the server reset the stream with HTTP/2 code 7";
        let expected = ["3 a", "1 hello", "3 bc", "1 code 0 ", "3 code 8 ", reset];
        for chunk_bytes in [1, 2, 7, 1000] {
            assert_eq!(
                parse_in_chunks(&bytes, chunk_bytes).unwrap(),
                expected,
                "chunks of {chunk_bytes}"
            );
        }
    }

    #[test]
    fn invalid_or_unsupported_http2_frames_are_rejected() {
        let ends = frame::END_HEADERS | frame::END_STREAM;
        for (kind, flags, payload) in [
            (frame::DATA, frame::END_STREAM, &b"\0\0\0\0\0"[..]),
            (frame::DATA, frame::PADDED, b"\0"),
            (frame::DATA, 0, b"\x01\0\0\0\0"),
            (frame::HEADERS, ends, &[0x88]),
            (frame::HEADERS, frame::END_HEADERS, &[0x8d]),
            (frame::GOAWAY, 0, &[0; 3]),
            (frame::SETTINGS, 0, &[0, 1, 0, 0, 0, 0]),
        ] {
            let mut bytes = Vec::new();
            write_frame(kind, flags, 1, payload, &mut bytes);
            assert!(
                parse_in_chunks(&bytes, 1000).is_err(),
                "{kind} {flags} {payload:?}"
            );
        }
    }
}
