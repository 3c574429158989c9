//! Encodes a few protobuf fields on the stack.
//!
//! Hot paths encode the numbers around a key or value by hand. Collecting them here first takes one copy into the
//! output, where prost would check and advance the output for each byte.

use std::ops::Deref;

/// Fits four varint fields of the maximum length, with tags of up to two bytes.
const CAPACITY: usize = 48;

const VARINT: u32 = 0;
const LENGTH_DELIMITED: u32 = 2;

/// Up to four encoded varint fields or length prefixes. Adding more may panic.
#[derive(Clone, Debug)]
pub struct FieldBuffer {
    bytes: [u8; CAPACITY],
    length: usize,
}

impl FieldBuffer {
    /// Adds a varint field, even if it is zero, as proto2 does.
    #[inline]
    pub fn put_varint(&mut self, field: u32, value: u64) {
        self.push_varint(u64::from(field << 3 | VARINT));
        self.push_varint(value);
    }

    /// Adds a varint field unless it is zero, as proto3 does.
    #[inline]
    pub fn put_nonzero_varint(&mut self, field: u32, value: u64) {
        if value != 0 {
            self.put_varint(field, value);
        }
    }

    /// Adds the tag and length of a field of bytes or a message. The caller writes its content.
    #[inline]
    pub fn put_length_prefix(&mut self, field: u32, length: usize) {
        self.push_varint(u64::from(field << 3 | LENGTH_DELIMITED));
        self.push_varint(length as u64);
    }

    /// Like [`FieldBuffer::put_length_prefix`], but omits an empty field, as proto3 does for bytes and strings.
    #[inline]
    pub fn put_nonzero_length_prefix(&mut self, field: u32, length: usize) {
        if length != 0 {
            self.put_length_prefix(field, length);
        }
    }

    /// Adds a varint without a tag.
    #[inline]
    pub fn push_varint(&mut self, mut value: u64) {
        let mut at = self.length;
        while value >= 0x80 {
            self.bytes[at] = value as u8 | 0x80;
            (at, value) = (at + 1, value >> 7);
        }
        self.bytes[at] = value as u8;
        self.length = at + 1;
    }
}

impl Default for FieldBuffer {
    #[inline]
    fn default() -> Self {
        Self {
            bytes: [0; CAPACITY],
            length: 0,
        }
    }
}

impl Deref for FieldBuffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

#[cfg(test)]
mod tests {
    use prost::encoding::{WireType, encode_key, encode_varint, uint64};

    use super::FieldBuffer;

    #[test]
    fn four_fields_of_any_length_encode_like_prost() {
        let edges = (0..u64::BITS).flat_map(|bit| [(1 << bit) - 1, 1 << bit]);
        for value in edges.chain([u64::MAX]) {
            let (mut fields, mut expected) = (FieldBuffer::default(), Vec::new());
            for field in [1, 16, 2047] {
                fields.put_varint(field, value);
                uint64::encode(field, &value, &mut expected);
            }
            fields.put_length_prefix(100, value as usize);
            encode_key(100, WireType::LengthDelimited, &mut expected);
            encode_varint(value as usize as u64, &mut expected);
            assert_eq!(*fields, expected, "{value}");
        }
    }
}
