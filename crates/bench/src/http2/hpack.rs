//! HPACK (RFC 7541): encodes request headers and extracts the gRPC status from responses.
//!
//! Uses both dynamic tables like an ordinary client. Otherwise the server would have to send every trailer as
//! a literal.

use std::collections::VecDeque;

use anyhow::{Context, Result, ensure};

use super::huffman;
use crate::endpoint::ServerEndpoint;

/// Default size of an HPACK dynamic table.
pub(super) const TABLE_BYTES: usize = 4096;

/// Added to the name and value lengths to get an HPACK table entry's size.
const ENTRY_OVERHEAD_BYTES: usize = 32;

/// Identifies this tool in the server's metrics.
const USER_AGENT: &str = concat!("kvorum-bench/", env!("CARGO_PKG_VERSION"));

/// The header names in HPACK's static table, from index 1.
const STATIC_NAMES: &[&str] = &[
    ":authority",
    ":method",
    ":method",
    ":path",
    ":path",
    ":scheme",
    ":scheme",
    ":status",
    ":status",
    ":status",
    ":status",
    ":status",
    ":status",
    ":status",
    "accept-charset",
    "accept-encoding",
    "accept-language",
    "accept-ranges",
    "accept",
    "access-control-allow-origin",
    "age",
    "allow",
    "authorization",
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-length",
    "content-location",
    "content-range",
    "content-type",
    "cookie",
    "date",
    "etag",
    "expect",
    "expires",
    "from",
    "host",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "last-modified",
    "link",
    "location",
    "max-forwards",
    "proxy-authenticate",
    "proxy-authorization",
    "range",
    "referer",
    "refresh",
    "retry-after",
    "server",
    "set-cookie",
    "strict-transport-security",
    "transfer-encoding",
    "user-agent",
    "vary",
    "via",
    "www-authenticate",
];

/// The static table index of `:status: 200`.
const STATIC_STATUS_OK: usize = 8;
/// The indexes of all `:status` entries.
const STATIC_STATUS: std::ops::RangeInclusive<usize> = 8..=14;

/// Encodes the request headers of one connection.
///
/// The first call adds its path and the shared headers to the server's dynamic table. The first call of each
/// other method adds its path. Later calls use only indexes.
pub(super) struct RequestHeaderEncoder {
    paths: Vec<String>,
    /// The `:scheme` header as a static table index.
    scheme: u8,
    /// Headers common to all calls, other than method and scheme.
    shared: Vec<SharedHeader>,
    /// Indexes into `paths`, in the order they entered the HPACK dynamic table.
    added: Vec<usize>,
    /// The cached header block for each method path that is in the HPACK dynamic table.
    blocks: Vec<Option<Vec<u8>>>,
}

/// The HPACK index of the newest dynamic table entry.
const NEWEST: usize = STATIC_NAMES.len() + 1;
const METHOD_POST: u8 = 0x83;
const SCHEME_HTTP: u8 = 0x86;
const SCHEME_HTTPS: u8 = 0x87;
/// Literal with incremental indexing. The low bits are the name's index, or 0 for a literal name.
const ADD_WITH_NAME: u8 = 0x40;
const NAME_PATH: u8 = 4;

struct SharedHeader {
    name: HeaderName,
    value: String,
}

enum HeaderName {
    /// The header name's index in HPACK's static table.
    Static(u8),
    Literal(&'static str),
}

impl RequestHeaderEncoder {
    pub(super) fn new(paths: &[&str], endpoint: &ServerEndpoint) -> Self {
        use HeaderName::{Literal, Static};
        const NAME_AUTHORITY: u8 = 1;
        const NAME_CONTENT_TYPE: u8 = 31;
        const NAME_USER_AGENT: u8 = 58;
        let mut shared = vec![
            (Static(NAME_AUTHORITY), endpoint.authority.as_str()),
            (Static(NAME_CONTENT_TYPE), "application/grpc"),
            (Static(NAME_USER_AGENT), USER_AGENT),
            (Literal("te"), "trailers"),
        ];
        shared.extend(
            endpoint
                .token
                .as_deref()
                .map(|token| (Literal("token"), token)),
        );
        let header = |(name, value): (HeaderName, &str)| SharedHeader {
            name,
            value: value.to_owned(),
        };
        Self {
            paths: paths.iter().map(|path| (*path).to_owned()).collect(),
            scheme: if endpoint.is_secure() {
                SCHEME_HTTPS
            } else {
                SCHEME_HTTP
            },
            shared: shared.into_iter().map(header).collect(),
            added: Vec::new(),
            blocks: vec![None; paths.len()],
        }
    }

    /// Appends the header block for `paths[path]`. Every block must be sent, in order.
    pub(super) fn write_block(&mut self, path: usize, out: &mut Vec<u8>) {
        if let Some(block) = &self.blocks[path] {
            out.extend_from_slice(block);
            return;
        }
        out.extend_from_slice(&[METHOD_POST, self.scheme, ADD_WITH_NAME | NAME_PATH]);
        write_string_literal(&self.paths[path], out);
        let is_first = self.added.is_empty();
        self.added.push(path);
        if is_first {
            self.write_shared_literals(out);
        } else {
            out.extend(self.shared_header_indexes());
        }
        for index in 0..self.added.len() {
            self.blocks[self.added[index]] = Some(self.indexed_block(index));
        }
    }

    fn write_shared_literals(&self, out: &mut Vec<u8>) {
        for header in &self.shared {
            match header.name {
                HeaderName::Static(index) => out.push(ADD_WITH_NAME | index),
                HeaderName::Literal(name) => {
                    out.push(ADD_WITH_NAME);
                    write_string_literal(name, out);
                }
            }
            write_string_literal(&header.value, out);
        }
    }

    /// The encoded table indexes of the headers that all requests share, oldest first.
    fn shared_header_indexes(&self) -> impl Iterator<Item = u8> {
        let newest = NEWEST + self.added.len() - 1;
        (newest..newest + self.shared.len())
            .rev()
            .map(encode_indexed_field)
    }

    /// Returns the fully indexed block for the path `added[index]`.
    fn indexed_block(&self, index: usize) -> Vec<u8> {
        let newer = self.added.len() - 1 - index;
        let path = match index {
            0 => NEWEST + newer + self.shared.len(),
            _ => NEWEST + newer,
        };
        let mut block = vec![METHOD_POST, self.scheme, encode_indexed_field(path)];
        block.extend(self.shared_header_indexes());
        block
    }
}

fn encode_indexed_field(index: usize) -> u8 {
    const INDEXED: u8 = 0x80;
    assert!(index < 127, "header index must fit in one byte");
    INDEXED | index as u8
}

/// Writes a length-prefixed string without Huffman coding.
fn write_string_literal(text: &str, out: &mut Vec<u8>) {
    const PREFIX_MAX: usize = 127;
    if text.len() < PREFIX_MAX {
        out.push(text.len() as u8);
    } else {
        out.push(PREFIX_MAX as u8);
        let mut rest = text.len() - PREFIX_MAX;
        while rest >= 128 {
            out.push(rest as u8 | 128);
            rest /= 128;
        }
        out.push(rest as u8);
    }
    out.extend_from_slice(text.as_bytes());
}

/// The status fields of a header block.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ResponseStatus {
    /// The HTTP status is not 200, which a gRPC server never sends.
    pub(super) http_error: bool,
    /// `grpc-status`, if present.
    pub(super) grpc_status: Option<u32>,
    /// `grpc-message`, still percent-encoded.
    pub(super) grpc_message: String,
}

impl ResponseStatus {
    fn apply_header(&mut self, name: HeaderKind, value: &str) -> Result<()> {
        match name {
            HeaderKind::HttpStatus => self.http_error = value != "200",
            HeaderKind::GrpcStatus => {
                self.grpc_status = Some(
                    value
                        .parse()
                        .context("the server's grpc-status header is not a number")?,
                );
            }
            HeaderKind::GrpcMessage => value.clone_into(&mut self.grpc_message),
            HeaderKind::Other => {}
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Debug)]
enum HeaderKind {
    HttpStatus,
    GrpcStatus,
    GrpcMessage,
    Other,
}

impl HeaderKind {
    fn from_name(text: &str) -> Self {
        match text {
            ":status" => Self::HttpStatus,
            "grpc-status" => Self::GrpcStatus,
            "grpc-message" => Self::GrpcMessage,
            _ => Self::Other,
        }
    }
}

struct DynamicTableEntry {
    name: HeaderKind,
    name_bytes: usize,
    value: String,
}

impl DynamicTableEntry {
    fn size_bytes(&self) -> usize {
        self.name_bytes + self.value.len() + ENTRY_OVERHEAD_BYTES
    }
}

/// Decodes HPACK header blocks. They must be decoded in order, because each may change the dynamic table.
pub(super) struct ResponseHeaderDecoder {
    /// The HPACK dynamic table, newest entry first.
    table: VecDeque<DynamicTableEntry>,
    table_bytes: usize,
    table_bytes_max: usize,
}

impl Default for ResponseHeaderDecoder {
    fn default() -> Self {
        Self {
            table: VecDeque::new(),
            table_bytes: 0,
            table_bytes_max: TABLE_BYTES,
        }
    }
}

impl ResponseHeaderDecoder {
    pub(super) fn decode(&mut self, block: &[u8]) -> Result<ResponseStatus> {
        let mut head = ResponseStatus::default();
        let mut rest = block;
        while let Some(first) = rest.first().copied() {
            if first & 0x80 != 0 {
                let index = read_integer(&mut rest, 7)?;
                self.decode_indexed(index, &mut head)?;
            } else if first & 0x40 != 0 {
                let entry = self.decode_literal(&mut rest, 6)?;
                head.apply_header(entry.name, &entry.value)?;
                self.insert_entry(entry);
            } else if first & 0x20 != 0 {
                let size = read_integer(&mut rest, 5)?;
                ensure!(
                    size <= TABLE_BYTES,
                    "the server's HPACK header table size {size} exceeds {TABLE_BYTES} bytes"
                );
                self.table_bytes_max = size;
                self.evict_excess_entries();
            } else {
                let entry = self.decode_literal(&mut rest, 4)?;
                head.apply_header(entry.name, &entry.value)?;
            }
        }
        Ok(head)
    }

    fn decode_indexed(&self, index: usize, head: &mut ResponseStatus) -> Result<()> {
        if let Some(place) = index.checked_sub(STATIC_NAMES.len() + 1) {
            let entry = self
                .table
                .get(place)
                .context("the server's HPACK header index is past the end of the dynamic table")?;
            return head.apply_header(entry.name, &entry.value);
        }
        ensure!(index > 0, "the server's HPACK header index 0 is invalid");
        if STATIC_STATUS.contains(&index) {
            head.http_error = index != STATIC_STATUS_OK;
        }
        Ok(())
    }

    fn decode_literal(&self, rest: &mut &[u8], prefix_bits: u32) -> Result<DynamicTableEntry> {
        let index = read_integer(rest, prefix_bits)?;
        let (name, name_bytes) = if index == 0 {
            let name = read_string(rest)?;
            (HeaderKind::from_name(&name), name.len())
        } else if let Some(place) = index.checked_sub(STATIC_NAMES.len() + 1) {
            let entry = self
                .table
                .get(place)
                .context("the server's HPACK header index is past the end of the dynamic table")?;
            (entry.name, entry.name_bytes)
        } else {
            let name = STATIC_NAMES[index - 1];
            (HeaderKind::from_name(name), name.len())
        };
        let value = read_string(rest)?;
        Ok(DynamicTableEntry {
            name,
            name_bytes,
            value,
        })
    }

    fn insert_entry(&mut self, entry: DynamicTableEntry) {
        self.table_bytes += entry.size_bytes();
        self.table.push_front(entry);
        self.evict_excess_entries();
    }

    fn evict_excess_entries(&mut self) {
        while self.table_bytes > self.table_bytes_max
            && let Some(oldest) = self.table.pop_back()
        {
            self.table_bytes -= oldest.size_bytes();
        }
    }
}

/// Reads an HPACK integer with a prefix of `prefix_bits` bits.
fn read_integer(rest: &mut &[u8], prefix_bits: u32) -> Result<usize> {
    /// No integer in a valid response has more continuation bytes.
    const CONTINUATION_BYTES_MAX: u32 = 4;
    let cut = "the server's HPACK header block has a truncated integer";
    let (first, after) = rest.split_first().context(cut)?;
    *rest = after;
    let prefix_max = (1_usize << prefix_bits) - 1;
    let mut value = usize::from(*first) & prefix_max;
    if value < prefix_max {
        return Ok(value);
    }
    for index in 0..CONTINUATION_BYTES_MAX {
        let (byte, after) = rest.split_first().context(cut)?;
        *rest = after;
        value += usize::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    anyhow::bail!("the server's HPACK header block has an oversized integer")
}

fn read_string(rest: &mut &[u8]) -> Result<String> {
    let is_huffman = rest.first().is_some_and(|byte| byte & 0x80 != 0);
    let bytes = read_integer(rest, 7)?;
    let (text, after) = rest
        .split_at_checked(bytes)
        .context("the server's HPACK header block has a truncated string")?;
    *rest = after;
    if is_huffman {
        huffman::decode(text)
            .context("invalid or unsupported Huffman code in an HTTP/2 response header")
    } else {
        Ok(String::from_utf8_lossy(text).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::{
        NEWEST, RequestHeaderEncoder, ResponseHeaderDecoder, ResponseStatus, ServerEndpoint,
        USER_AGENT,
    };

    #[test]
    fn decodes_literal_and_indexed_grpc_status() {
        let mut decoder = ResponseHeaderDecoder::default();
        // grpc-status: 0 as a literal with indexing.
        let mut block = vec![0x88, 0x40, 11];
        block.extend_from_slice(b"grpc-status");
        block.extend_from_slice(&[1, b'0']);
        let ok = ResponseStatus {
            grpc_status: Some(0),
            ..ResponseStatus::default()
        };
        assert_eq!(decoder.decode(&block).unwrap(), ok);
        assert_eq!(decoder.decode(&[0xbe]).unwrap(), ok);
        // Indexed name with a new value, without indexing.
        let refused = decoder.decode(&[0x0f, 47, 1, b'8']).unwrap();
        assert_eq!(refused.grpc_status, Some(8));
        assert_eq!(decoder.decode(&[0xbe]).unwrap(), ok);
    }

    #[test]
    fn header_decoder_detects_http_error_status() {
        assert!(
            ResponseHeaderDecoder::default()
                .decode(&[0x8d])
                .unwrap()
                .http_error
        );
        assert!(
            !ResponseHeaderDecoder::default()
                .decode(&[0x88])
                .unwrap()
                .http_error
        );
    }

    #[test]
    fn shrinking_hpack_dynamic_table_evicts_entries() {
        let mut decoder = ResponseHeaderDecoder::default();
        decoder.decode(&[0x40, 1, b'a', 1, b'b']).unwrap();
        decoder.decode(&[0xbe]).unwrap();
        decoder.decode(&[0x20]).unwrap();
        assert!(decoder.decode(&[0xbe]).is_err());
    }

    #[test]
    fn truncated_hpack_header_blocks_are_rejected() {
        let whole = [0x40, 1, b'a', 1, b'b'];
        for end in 1..whole.len() {
            assert!(
                ResponseHeaderDecoder::default()
                    .decode(&whole[..end])
                    .is_err(),
                "{end} bytes"
            );
        }
    }

    #[test]
    fn repeated_calls_use_indexed_headers() {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let mut endpoint = ServerEndpoint::from(address);
        assert_repeated_calls_are_indexed(
            &endpoint,
            &["127.0.0.1:1", "application/grpc", USER_AGENT, "trailers"],
        );
        // A long auth token needs a multi-byte HPACK string length.
        let token = "t".repeat(700);
        endpoint.token = Some(token.clone());
        let shared = [
            "127.0.0.1:1",
            "application/grpc",
            USER_AGENT,
            "trailers",
            &token,
        ];
        assert_repeated_calls_are_indexed(&endpoint, &shared);
    }

    fn assert_repeated_calls_are_indexed(endpoint: &ServerEndpoint, shared: &[&str]) {
        let mut blocks = RequestHeaderEncoder::new(&["/p", "/q", "/r"], endpoint);
        let mut decoder = ResponseHeaderDecoder::default();
        let mut lengths = Vec::new();
        for (path, name) in [
            (1, "/q"),
            (1, "/q"),
            (0, "/p"),
            (1, "/q"),
            (2, "/r"),
            (0, "/p"),
        ] {
            let mut block = Vec::new();
            blocks.write_block(path, &mut block);
            decoder.decode(&block).unwrap();
            lengths.push(block.len());
            // The HPACK indexes must resolve to the path and the shared headers.
            let values = block.iter().filter(|byte| **byte >= 0xbe);
            let values: Vec<_> = values
                .map(|byte| {
                    decoder.table[usize::from(*byte & 0x7f) - NEWEST]
                        .value
                        .as_str()
                })
                .collect();
            match values.as_slice() {
                [] => {}
                rest if rest.len() == shared.len() => assert_eq!(rest, shared),
                [path, rest @ ..] => assert_eq!((*path, rest), (name, shared)),
            }
        }
        let pointers = 3 + shared.len();
        assert_eq!(lengths[1], pointers);
        assert_eq!(lengths[2], pointers + 3);
        assert_eq!((lengths[3], lengths[5]), (pointers, pointers));
        assert_eq!(decoder.table.len(), 3 + shared.len());
    }
}
