//! Protobuf encoding that splices in already encoded records.
//!
//! The same function writes a response twice: into a [`ByteCounter`] to measure it, then into a [`BufferSink`]. So
//! nested messages get their length prefix without a temporary buffer. The two sinks must agree on each field's length.

use bytes::BufMut;
use kvorum_mvcc::range::PendingRange;
use kvorum_mvcc::{KvRecord, RangeReply};
use kvorum_proto::FieldBuffer;
use kvorum_proto::etcdserverpb::ResponseHeader;
use prost::Message as _;
use prost::encoding::{encoded_len_varint, key_len};

/// Every response has its header in this field.
const HEADER_FIELD: u32 = 1;

/// A message that can be nested in a response.
pub(super) trait NestedMessage {
    fn write_fields(&self, out: &mut impl ProtoSink);
}

/// What a pending read contributes to its message.
#[derive(Clone, Copy, Debug)]
pub(super) enum PendingFields {
    /// The fields of a `RangeResponse` that follow its header.
    RangeResponse,
    /// Only the pairs, with this field number.
    PairsAs(u32),
}

pub(super) trait ProtoSink {
    /// Writes an integer field, omitting zero as proto3 does.
    fn write_int_field(&mut self, field: u32, number: i64);

    /// Writes a field of bytes or an encoded message, even when empty.
    fn write_bytes_field(&mut self, field: u32, bytes: &[u8]);

    /// Writes a nested message, even when empty.
    fn write_message_field(&mut self, field: u32, message: &impl NestedMessage);

    fn write_header_field(&mut self, header: &ResponseHeader);

    /// Writes the fields of a `RangeResponse` that follow its header.
    fn write_range_fields(&mut self, reply: &RangeReply);

    fn write_record_field(&mut self, field: u32, record: &KvRecord) {
        self.write_bytes_field(field, record.encoded());
    }

    fn write_pending_fields(&mut self, _range: &PendingRange, _fields: PendingFields) {
        panic!("a response with pending reads must be encoded lazily");
    }
}

#[derive(Default)]
pub(super) struct ByteCounter(pub(super) usize);

impl ByteCounter {
    fn measure(message: &impl NestedMessage) -> usize {
        let mut length = Self::default();
        message.write_fields(&mut length);
        length.0
    }

    fn add_length_delimited_field(&mut self, field: u32, length: usize) {
        self.0 += key_len(field) + encoded_len_varint(length as u64) + length;
    }
}

impl ProtoSink for ByteCounter {
    fn write_int_field(&mut self, field: u32, number: i64) {
        if number != 0 {
            self.0 += key_len(field) + encoded_len_varint(number as u64);
        }
    }

    fn write_bytes_field(&mut self, field: u32, bytes: &[u8]) {
        self.add_length_delimited_field(field, bytes.len());
    }

    /// Visits the message only once. A second visit would double the time with each level of nesting.
    fn write_message_field(&mut self, field: u32, message: &impl NestedMessage) {
        self.add_length_delimited_field(field, Self::measure(message));
    }

    fn write_header_field(&mut self, header: &ResponseHeader) {
        self.add_length_delimited_field(HEADER_FIELD, header.encoded_len());
    }

    fn write_range_fields(&mut self, reply: &RangeReply) {
        self.0 += reply.encoded_len(None);
    }
}

pub(super) struct BufferSink<'a, B>(pub(super) &'a mut B);

pub(super) fn length_prefix(field: u32, length: usize) -> FieldBuffer {
    let mut prefix = FieldBuffer::default();
    prefix.put_length_prefix(field, length);
    prefix
}

impl<B: BufMut> ProtoSink for BufferSink<'_, B> {
    fn write_int_field(&mut self, field: u32, number: i64) {
        let mut encoded = FieldBuffer::default();
        encoded.put_nonzero_varint(field, number as u64);
        self.0.put_slice(&encoded);
    }

    fn write_bytes_field(&mut self, field: u32, bytes: &[u8]) {
        self.0.put_slice(&length_prefix(field, bytes.len()));
        self.0.put_slice(bytes);
    }

    fn write_message_field(&mut self, field: u32, message: &impl NestedMessage) {
        self.0
            .put_slice(&length_prefix(field, ByteCounter::measure(message)));
        message.write_fields(self);
    }

    fn write_header_field(&mut self, header: &ResponseHeader) {
        self.write_bytes_field(HEADER_FIELD, &encode_header(header));
    }

    fn write_range_fields(&mut self, reply: &RangeReply) {
        reply.encode_into(None, self.0);
    }
}

/// Encodes a response header without allocating.
pub fn encode_header(header: &ResponseHeader) -> FieldBuffer {
    let ResponseHeader {
        cluster_id,
        member_id,
        revision,
        raft_term,
    } = *header;
    let mut fields = FieldBuffer::default();
    fields.put_nonzero_varint(1, cluster_id);
    fields.put_nonzero_varint(2, member_id);
    fields.put_nonzero_varint(3, revision as u64);
    fields.put_nonzero_varint(4, raft_term);
    fields
}
