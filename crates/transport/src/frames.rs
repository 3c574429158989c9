//! The wire format of HTTP/2 frames.
//!
//! Source: RFC 9113, sections 4, 6 and 7.

#![expect(missing_docs, reason = "the constants have the names of the RFC")]

/// Length of an HTTP/2 frame header in bytes.
pub const HEADER_BYTES: usize = 9;

/// The bytes with which a client opens every HTTP/2 connection.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The default maximum frame payload, used in both directions.
pub const PAYLOAD_BYTES_MAX: usize = 16 * 1024;

/// HTTP/2 frame types.
pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const PRIORITY_FRAME: u8 = 2;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PUSH_PROMISE: u8 = 5;
pub const PING: u8 = 6;
pub const GOAWAY: u8 = 7;
pub const WINDOW_UPDATE: u8 = 8;
pub const CONTINUATION: u8 = 9;

/// Acknowledges a PING or SETTINGS frame.
pub const ACK: u8 = 1;

/// Marks the sender's last frame on a stream.
pub const END_STREAM: u8 = 0x1;

/// Flag bits of HTTP/2 HEADERS frames.
pub const END_HEADERS: u8 = 0x4;
pub const PADDED: u8 = 0x8;
pub const PRIORITY: u8 = 0x20;

/// Identifiers of the parameters in an HTTP/2 SETTINGS frame.
pub const HEADER_TABLE_SIZE: u16 = 1;
pub const ENABLE_PUSH: u16 = 2;
pub const MAX_CONCURRENT_STREAMS: u16 = 3;
pub const INITIAL_WINDOW_SIZE: u16 = 4;
pub const MAX_FRAME_SIZE: u16 = 5;
pub const MAX_HEADER_LIST_SIZE: u16 = 6;

/// HTTP/2 error codes, which say why a stream or connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ErrorCode {
    None = 0,
    Protocol = 1,
    Internal = 2,
    FlowControl = 3,
    StreamClosed = 5,
    FrameSize = 6,
    RefusedStream = 7,
    Compression = 9,
    EnhanceYourCalm = 11,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FrameHeader {
    /// Length of the frame's payload in bytes.
    pub(super) length: usize,
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
}

impl FrameHeader {
    pub(super) fn parse(bytes: [u8; HEADER_BYTES]) -> Self {
        let [a, b, c, kind, flags, s0, s1, s2, s3] = bytes;
        Self {
            length: u32::from_be_bytes([0, a, b, c]) as usize,
            kind,
            flags,
            stream: u32::from_be_bytes([s0, s1, s2, s3]) & 0x7fff_ffff,
        }
    }

    pub(super) fn to_bytes(self) -> [u8; HEADER_BYTES] {
        let [_, a, b, c] = (self.length as u32).to_be_bytes();
        let [s0, s1, s2, s3] = self.stream.to_be_bytes();
        [a, b, c, self.kind, self.flags, s0, s1, s2, s3]
    }

    pub(super) fn has_flag(self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// Moves bytes from `input` to `frame` until it holds one whole frame or `input` is empty.
pub(super) fn complete_frame(frame: &mut Vec<u8>, input: &mut &[u8]) {
    let mut fill_to = |frame: &mut Vec<u8>, length: usize| {
        let (taken, rest) = input.split_at(length.saturating_sub(frame.len()).min(input.len()));
        frame.extend_from_slice(taken);
        *input = rest;
    };
    fill_to(frame, HEADER_BYTES);
    if let Some(header) = frame.first_chunk().copied().map(FrameHeader::parse) {
        fill_to(frame, HEADER_BYTES + header.length);
    }
}

pub(super) fn write_frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    let header = FrameHeader {
        length: payload.len(),
        kind,
        flags,
        stream,
    };
    out.extend_from_slice(&header.to_bytes());
    out.extend_from_slice(payload);
}

/// Appends a GOAWAY frame. Clients recognize some reasons by the `debug` text.
pub(super) fn write_goaway(out: &mut Vec<u8>, last_stream: u32, code: ErrorCode, debug: &[u8]) {
    let mut payload = Vec::with_capacity(8 + debug.len());
    payload.extend_from_slice(&last_stream.to_be_bytes());
    payload.extend_from_slice(&(code as u32).to_be_bytes());
    payload.extend_from_slice(debug);
    write_frame(out, GOAWAY, 0, 0, &payload);
}

/// Appends a SETTINGS frame.
pub fn write_settings(out: &mut Vec<u8>, parameters: &[(u16, u32)]) {
    let mut payload = Vec::with_capacity(6 * parameters.len());
    for (name, value) in parameters {
        payload.extend_from_slice(&name.to_be_bytes());
        payload.extend_from_slice(&value.to_be_bytes());
    }
    write_frame(out, SETTINGS, 0, 0, &payload);
}

/// Strips an HTTP/2 frame's padding. Returns `None` if the padding is longer than the payload.
pub(super) fn strip_padding(header: FrameHeader, payload: &[u8]) -> Option<&[u8]> {
    if !header.has_flag(PADDED) {
        return Some(payload);
    }
    let (padding, padded) = payload.split_first()?;
    let length = padded.len().checked_sub(usize::from(*padding))?;
    Some(&padded[..length])
}
