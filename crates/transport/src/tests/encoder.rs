//! Encodes requests in every way that HPACK and HTTP/2 allow.

use std::collections::VecDeque;

use crate::frames::{
    CONTINUATION, END_HEADERS, END_STREAM, FrameHeader, HEADERS, PADDED, PRIORITY,
};
use crate::hpack;

/// Per-entry overhead in the HPACK dynamic table.
const ENTRY_BYTES: usize = 32;

/// Default size of the HPACK dynamic table.
pub(super) const TABLE_BYTES: usize = 4096;

#[derive(Clone, Copy, Debug)]
pub(super) struct FieldEncoding {
    /// The HPACK literal type. 0: incremental indexing, 1: without indexing, 2: never indexed.
    pub(super) literal: usize,
    /// Whether to encode the header as an index if the HPACK table has the whole field.
    pub(super) use_index: bool,
    pub(super) huffman: bool,
    /// Whether to send the header name as a literal even if the HPACK static table has it.
    pub(super) literal_name: bool,
}

/// How a header block is split into frames.
#[derive(Clone, Debug)]
pub(super) struct HeaderFraming {
    pub(super) fragment_bytes: usize,
    pub(super) padding: Option<u8>,
    pub(super) priority: bool,
    /// A dynamic table size update to send before the header fields.
    pub(super) table_bytes: Option<usize>,
}

/// The headers of a request and how to encode them.
#[derive(Clone, Debug)]
pub(super) struct RequestSpec {
    pub(super) authority: &'static str,
    pub(super) fields: Vec<(&'static str, String)>,
    pub(super) styles: Vec<FieldEncoding>,
    pub(super) framing: HeaderFraming,
}

pub(super) struct ClientHpackEncoder {
    table: VecDeque<(String, String)>,
    table_bytes_max: usize,
}

impl ClientHpackEncoder {
    pub(super) fn new() -> Self {
        Self {
            table: VecDeque::new(),
            table_bytes_max: TABLE_BYTES,
        }
    }

    fn evict(&mut self) {
        let size = |(name, value): &(String, String)| name.len() + value.len() + ENTRY_BYTES;
        while self.table.iter().map(size).sum::<usize>() > self.table_bytes_max {
            self.table.pop_back();
        }
    }

    fn resize(&mut self, bytes: usize, block: &mut Vec<u8>) {
        self.table_bytes_max = bytes;
        self.evict();
        hpack::write_integer(0x20, 5, bytes, block);
    }

    fn encode_field(&mut self, name: &str, value: &str, style: FieldEncoding, block: &mut Vec<u8>) {
        const STATIC_ENTRIES: usize = 61;
        let known = self.table.iter().position(|(n, v)| n == name && v == value);
        if let Some(position) = known
            && style.use_index
        {
            return hpack::write_integer(0x80, 7, STATIC_ENTRIES + 1 + position, block);
        }
        let index = match name {
            ":authority" => 1,
            ":method" => 2,
            ":path" => 4,
            ":scheme" => 6,
            _ => 0,
        };
        let index = if style.literal_name { 0 } else { index };
        let (mark, bits) = [(0x40, 6), (0x00, 4), (0x10, 4)][style.literal];
        hpack::write_integer(mark, bits, index, block);
        let write = if style.huffman {
            hpack::write_huffman
        } else {
            hpack::write_string
        };
        if index == 0 {
            write(name.as_bytes(), block);
        }
        write(value.as_bytes(), block);
        if style.literal == 0 {
            self.table.push_front((name.to_owned(), value.to_owned()));
            self.evict();
        }
    }

    /// Encodes a request without a body as HEADERS and CONTINUATION frames.
    pub(super) fn encode_request(&mut self, request: &RequestSpec, stream: u32) -> Vec<u8> {
        let mut block = Vec::new();
        if let Some(bytes) = request.framing.table_bytes {
            self.resize(bytes, &mut block);
        }
        let mut styles = request.styles.iter().cycle();
        let pseudo = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", "/test.Echo/Echo"),
            (":authority", request.authority),
        ];
        let fields = request
            .fields
            .iter()
            .map(|(name, value)| (*name, value.as_str()));
        for (name, value) in pseudo.into_iter().chain(fields) {
            let style = styles.next().copied().unwrap();
            self.encode_field(name, value, style, &mut block);
        }
        request.framing.split_into_frames(&block, stream)
    }
}

impl HeaderFraming {
    fn split_into_frames(&self, block: &[u8], stream: u32) -> Vec<u8> {
        let mut frames = Vec::new();
        let mut fragments = block.chunks(self.fragment_bytes).peekable();
        let mut kind = HEADERS;
        while let Some(fragment) = fragments.next() {
            let mut flags = if fragments.peek().is_none() {
                END_HEADERS
            } else {
                0
            };
            let mut payload = Vec::new();
            if kind == HEADERS {
                flags |= END_STREAM;
                if let Some(padding) = self.padding {
                    flags |= PADDED;
                    payload.push(padding);
                }
                if self.priority {
                    flags |= PRIORITY;
                    payload.extend_from_slice(&[0, 0, 0, 0, 16]);
                }
            }
            payload.extend_from_slice(fragment);
            if kind == HEADERS {
                payload.resize(payload.len() + usize::from(self.padding.unwrap_or(0)), 0);
            }
            frames.extend_from_slice(&frame(kind, flags, stream, &payload));
            kind = CONTINUATION;
        }
        frames
    }
}

pub(super) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let header = FrameHeader {
        length: payload.len(),
        kind,
        flags,
        stream,
    };
    [&header.to_bytes()[..], payload].concat()
}
