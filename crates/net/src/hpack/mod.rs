//! HPACK header compression: a complete decoder, and the primitives for encoders.
//!
//! A header block is a sequence of table references, table size updates and literals. Each direction of a
//! connection has its own dynamic table, which both ends keep in sync.
//!
//! Source: RFC 7541.

mod decoder;
mod huffman;
mod table;

pub use decoder::{HeaderField, HeaderList, HpackDecoder, MalformedBlock};

/// Prefix bits of a string's length. The remaining high bit marks Huffman encoding.
const STRING_PREFIX_BITS: u32 = 7;

/// Per-entry overhead in the HPACK dynamic table.
pub const ENTRY_OVERHEAD_BYTES: usize = 32;

/// Default size of the HPACK dynamic table.
pub const TABLE_BYTES_MAX: usize = 4096;

/// Writes an HPACK integer whose first byte shares its upper bits with `mark`.
pub fn write_integer(mark: u8, prefix_bits: u32, value: usize, block: &mut Vec<u8>) {
    let prefix_max = (1 << prefix_bits) - 1;
    if value < prefix_max {
        return block.push(mark | value as u8);
    }
    block.push(mark | prefix_max as u8);
    let mut rest = value - prefix_max;
    while rest >= 0x80 {
        block.push(0x80 | (rest & 0x7f) as u8);
        rest >>= 7;
    }
    block.push(rest as u8);
}

/// Writes an HPACK string literal without Huffman coding.
pub fn write_string(text: &[u8], block: &mut Vec<u8>) {
    write_integer(0, STRING_PREFIX_BITS, text.len(), block);
    block.extend_from_slice(text);
}

/// Writes a Huffman coded string.
pub fn write_huffman(text: &[u8], block: &mut Vec<u8>) {
    let coded = huffman::encode(text);
    write_integer(
        1 << STRING_PREFIX_BITS,
        STRING_PREFIX_BITS,
        coded.len(),
        block,
    );
    block.extend_from_slice(&coded);
}
