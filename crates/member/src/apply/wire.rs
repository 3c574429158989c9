//! Protobuf encoding that splices in already encoded records.
//!
//! The same function writes a response twice: into a [`ByteCounter`] to measure it, then into a [`BufferSink`]. The two
//! cannot disagree, and nested messages get their length prefix without a temporary buffer.

use bytes::BufMut;
use prost::encoding::{WireType, encode_varint, encoded_len_varint};

pub(super) trait ProtoSink {
    fn write_raw(&mut self, bytes: &[u8]);

    fn write_varint(&mut self, number: u64);
}

#[derive(Default)]
pub(super) struct ByteCounter(pub(super) usize);

impl ProtoSink for ByteCounter {
    fn write_raw(&mut self, bytes: &[u8]) {
        self.0 += bytes.len();
    }

    fn write_varint(&mut self, number: u64) {
        self.0 += encoded_len_varint(number);
    }
}

pub(super) struct BufferSink<'a, B>(pub(super) &'a mut B);

impl<B: BufMut> ProtoSink for BufferSink<'_, B> {
    fn write_raw(&mut self, bytes: &[u8]) {
        self.0.put_slice(bytes);
    }

    fn write_varint(&mut self, number: u64) {
        encode_varint(number, self.0);
    }
}

impl dyn ProtoSink + '_ {
    /// Writes an integer field, omitting zero as proto3 does.
    pub(super) fn write_int_field(&mut self, field: u32, number: i64) {
        if number != 0 {
            self.write_tag(field, WireType::Varint);
            self.write_varint(number as u64);
        }
    }

    /// Writes a protobuf field of bytes or an encoded message, even when empty.
    pub(super) fn write_bytes_field(&mut self, field: u32, bytes: &[u8]) {
        self.write_tag(field, WireType::LengthDelimited);
        self.write_varint(bytes.len() as u64);
        self.write_raw(bytes);
    }

    /// Writes a nested protobuf message, even when empty.
    pub(super) fn write_message_field(&mut self, field: u32, write: &dyn Fn(&mut dyn ProtoSink)) {
        let mut length = ByteCounter::default();
        write(&mut length);
        self.write_tag(field, WireType::LengthDelimited);
        self.write_varint(length.0 as u64);
        write(self);
    }

    fn write_tag(&mut self, field: u32, kind: WireType) {
        self.write_varint(u64::from(field) << 3 | kind as u64);
    }
}
