//! Protobuf encoding that splices in already encoded records.
//!
//! The same function writes a response twice: into a [`Length`] to measure it, then into a [`Bytes`]. The two
//! cannot disagree, and nested messages get their length prefix without a temporary buffer.

use bytes::BufMut;
use prost::encoding::{WireType, encode_varint, encoded_len_varint};

pub(super) trait Out {
    fn raw(&mut self, bytes: &[u8]);

    fn varint(&mut self, number: u64);
}

#[derive(Default)]
pub(super) struct Length(pub(super) usize);

impl Out for Length {
    fn raw(&mut self, bytes: &[u8]) {
        self.0 += bytes.len();
    }

    fn varint(&mut self, number: u64) {
        self.0 += encoded_len_varint(number);
    }
}

pub(super) struct Bytes<'a, B>(pub(super) &'a mut B);

impl<B: BufMut> Out for Bytes<'_, B> {
    fn raw(&mut self, bytes: &[u8]) {
        self.0.put_slice(bytes);
    }

    fn varint(&mut self, number: u64) {
        encode_varint(number, self.0);
    }
}

impl dyn Out + '_ {
    /// Zero is omitted, as in proto3.
    pub(super) fn number(&mut self, field: u32, number: i64) {
        if number != 0 {
            self.key(field, WireType::Varint);
            self.varint(number as u64);
        }
    }

    /// Bytes or an encoded message, written even when empty.
    pub(super) fn bytes(&mut self, field: u32, bytes: &[u8]) {
        self.key(field, WireType::LengthDelimited);
        self.varint(bytes.len() as u64);
        self.raw(bytes);
    }

    /// A message, written even when empty.
    pub(super) fn message(&mut self, field: u32, write: &dyn Fn(&mut dyn Out)) {
        let mut length = Length::default();
        write(&mut length);
        self.key(field, WireType::LengthDelimited);
        self.varint(length.0 as u64);
        write(self);
    }

    fn key(&mut self, field: u32, kind: WireType) {
        self.varint(u64::from(field) << 3 | kind as u64);
    }
}
