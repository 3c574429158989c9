//! HPACK (RFC 7541): encodes request headers and extracts the gRPC status from responses.
//!
//! Uses both dynamic tables like an ordinary client. Otherwise the server would have to send every trailer as
//! a literal.

use anyhow::{Context, Result, ensure};
pub(super) use kvorum_net::hpack::TABLE_BYTES_MAX as TABLE_BYTES;
use kvorum_net::hpack::{HpackDecoder, write_string};

use crate::endpoint::ServerEndpoint;

/// Identifies this tool in the server's metrics.
const USER_AGENT: &str = concat!("kvorum-bench/", env!("CARGO_PKG_VERSION"));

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
const NEWEST: usize = 62;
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
        write_string(self.paths[path].as_bytes(), out);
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
                    write_string(name.as_bytes(), out);
                }
            }
            write_string(header.value.as_bytes(), out);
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

/// Decodes HPACK header blocks. They must be decoded in order, because each may change the dynamic table.
pub(super) struct ResponseHeaderDecoder(HpackDecoder);

impl Default for ResponseHeaderDecoder {
    fn default() -> Self {
        Self(HpackDecoder::new(usize::MAX))
    }
}

impl ResponseHeaderDecoder {
    pub(super) fn decode(&mut self, block: &[u8]) -> Result<ResponseStatus> {
        let (mut head, mut code) = (ResponseStatus::default(), None);
        let decoded = self.0.for_each_field(block, |field| {
            let (name, value) = &*field;
            match &name[..] {
                b":status" => head.http_error = value != "200",
                b"grpc-status" => code = Some(String::from_utf8_lossy(value).parse::<u32>()),
                b"grpc-message" => head.grpc_message = String::from_utf8_lossy(value).into_owned(),
                _ => {}
            }
        });
        ensure!(
            decoded.is_ok(),
            "the server's HPACK header block is malformed"
        );
        head.grpc_status = code
            .transpose()
            .context("the server's grpc-status header is not a number")?;
        Ok(head)
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::{
        RequestHeaderEncoder, ResponseHeaderDecoder, ResponseStatus, ServerEndpoint, USER_AGENT,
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
            let fields = decoder.0.decode(&block).unwrap().list;
            lengths.push(block.len());
            let values: Vec<_> = fields.into_iter().map(|(_, value)| value).collect();
            assert_eq!(values, [&["POST", "http", name], shared].concat());
        }
        let pointers = 3 + shared.len();
        assert_eq!(lengths[1], pointers);
        assert_eq!(lengths[2], pointers + 3);
        assert_eq!((lengths[3], lengths[5]), (pointers, pointers));
        assert_eq!(decoder.0.table_version() as usize, 3 + shared.len());
    }
}
