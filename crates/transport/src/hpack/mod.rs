//! HPACK header compression: the shared decoder, and a minimal encoder for responses.

mod encoder;

pub(super) use encoder::HpackEncoder;
#[cfg(test)]
pub(super) use kvorum_net::hpack::write_huffman;
pub(super) use kvorum_net::hpack::{
    ENTRY_OVERHEAD_BYTES, HeaderList, HpackDecoder, TABLE_BYTES_MAX, write_integer, write_string,
};
