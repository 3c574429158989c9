//! Range results and their encoding.

use bytes::{BufMut, Bytes, BytesMut};
use kvorum_proto::etcdserverpb::{RangeResponse, ResponseHeader};
use kvorum_storage::segment::SegmentDamage;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

use super::records::{RangeRecords, TAG_BYTES, UnreadRecords, encoded_field_len};
use crate::{KvRecord, SmallList};

/// Field numbers of `etcdserverpb.RangeResponse`.
mod field {
    pub(super) const HEADER: u32 = 1;
    pub(super) const KVS: u32 = 2;
    pub(super) const MORE: u32 = 3;
    pub(super) const COUNT: u32 = 4;
}

/// Target size of a response chunk.
const CHUNK_BYTES: usize = 32 << 10;

/// A pair of at least this size becomes a response chunk of its own, which saves a copy.
const UNCOPIED_PAIR_BYTES_MIN: usize = 4 << 10;

/// The result of a range request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeReply {
    /// The pairs, in the requested order and with only the requested fields.
    pub records: SmallList<KvRecord>,
    /// Whether the limit truncated the result.
    pub more: bool,
    /// Number of keys in the whole requested range, regardless of the limit.
    pub count: i64,
}

impl RangeReply {
    pub(crate) fn count_only(count: i64) -> Self {
        RangeReply {
            records: SmallList::default(),
            more: false,
            count,
        }
    }

    /// Length of [`RangeReply::encode`].
    pub fn encoded_len(&self, header: Option<&[u8]>) -> usize {
        let pairs = self.records.iter().map(|record| &record.encoded()[..]);
        response_len(header, pairs, self.more, self.count)
    }

    /// Encodes a `RangeResponse`. `header` is an encoded `ResponseHeader`. The pairs are copied, not
    /// re-encoded.
    pub fn encode(&self, header: Option<&[u8]>) -> Bytes {
        let mut out = BytesMut::with_capacity(self.encoded_len(header));
        self.encode_into(header, &mut out);
        out.freeze()
    }

    /// Like [`RangeReply::encode`], but appends to `out`.
    pub fn encode_into(&self, header: Option<&[u8]>, out: &mut impl BufMut) {
        let pairs = self.records.iter().map(|record| &record.encoded()[..]);
        put_response(header, pairs, self.more, self.count, out);
    }

    /// Converts the reply to a protobuf `RangeResponse`; keys and values share the buffers of the records.
    pub fn to_message(&self, header: Option<ResponseHeader>) -> RangeResponse {
        let kvs = self.records.iter().map(KvRecord::to_key_value);
        RangeResponse {
            header,
            kvs: kvs.collect(),
            more: self.more,
            count: self.count,
        }
    }
}

/// The result of a range request, with values that may not have been read yet.
#[derive(Debug)]
pub struct LazyRangeReply {
    pub(super) records: RangeRecords,
    pub(super) more: bool,
    pub(super) count: i64,
}

impl LazyRangeReply {
    /// Total length of [`LazyRangeReply::into_chunks`].
    pub fn encoded_len(&self, header: Option<&[u8]>) -> usize {
        response_len(header, [], self.more, self.count) + self.pairs_len()
    }

    /// Total length of [`LazyRangeReply::into_pair_chunks`].
    pub fn pairs_len(&self) -> usize {
        self.records.bytes
    }

    /// Roughly the heap memory that the reply holds, apart from what it shares with the store.
    pub fn memory_bytes(&self) -> usize {
        self.records.memory_bytes()
    }

    /// Number of pairs, or `None` if some have not been read yet.
    pub fn pair_count_if_read(&self) -> Option<usize> {
        let RangeRecords { read, unread, .. } = &self.records;
        unread.is_empty().then_some(read.len())
    }

    /// Reads the remaining values.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if a segment is corrupt.
    pub fn read_all(self) -> Result<RangeReply, SegmentDamage> {
        Ok(RangeReply {
            records: self.records.read_all()?,
            more: self.more,
            count: self.count,
        })
    }

    /// Like [`RangeReply::encode`], but lazily and in chunks, so a large response to a slow client needs
    /// memory for only one chunk. Large pairs are not copied.
    pub fn into_chunks(self, header: Option<&[u8]>) -> RangeReplyChunks {
        let mut buffer = BytesMut::new();
        if let Some(header) = header {
            put_header(header, &mut buffer);
        }
        RangeReplyChunks {
            buffer,
            large: None,
            read: self.records.read.into_vec().into_iter(),
            unread: self.records.unread,
            pair_field: field::KVS,
            end: Some((self.more, self.count)),
        }
    }

    /// Encodes only the pairs, as a repeated field of another message. Its number must be below 16.
    pub fn into_pair_chunks(self, pair_field: u32) -> RangeReplyChunks {
        RangeReplyChunks {
            pair_field,
            end: None,
            ..self.into_chunks(None)
        }
    }
}

impl From<RangeReply> for LazyRangeReply {
    fn from(reply: RangeReply) -> Self {
        Self {
            records: reply.records.into(),
            more: reply.more,
            count: reply.count,
        }
    }
}

/// The result of reading one key. It borrows the encoded pair, because counting references to a segment would make all
/// reading threads write to the same cache line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SingleKeyReply<'a>(pub(crate) Option<&'a [u8]>);

impl SingleKeyReply<'_> {
    /// Number of bytes that [`SingleKeyReply::encode_into`] writes.
    pub fn encoded_len(self, header: &[u8]) -> usize {
        response_len(Some(header), self.0, false, self.count())
    }

    /// Appends a `RangeResponse` to `out`. `header` is an encoded `ResponseHeader`.
    pub fn encode_into(self, header: &[u8], out: &mut impl BufMut) {
        put_response(Some(header), self.0, false, self.count(), out);
    }

    fn count(self) -> i64 {
        self.0.is_some().into()
    }
}

/// Encodes a response chunk by chunk; see [`LazyRangeReply::into_chunks`].
#[derive(Debug)]
pub struct RangeReplyChunks {
    buffer: BytesMut,
    /// A large key-value pair to emit next. Its protobuf tag and length ended the previous chunk.
    large: Option<Bytes>,
    read: std::vec::IntoIter<KvRecord>,
    unread: UnreadRecords,
    pair_field: u32,
    /// The response's trailing `more` and `count` fields, until they are encoded.
    end: Option<(bool, i64)>,
}

impl Iterator for RangeReplyChunks {
    /// After an error, the earlier chunks are still valid, but the process must stop.
    type Item = Result<Bytes, SegmentDamage>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(large) = self.large.take() {
            return Some(Ok(large));
        }
        while self.buffer.len() < CHUNK_BYTES {
            if self.read.as_slice().is_empty()
                && (self.unread).encode_keys(self.pair_field, &mut self.buffer, CHUNK_BYTES)
            {
                continue;
            }
            let record = match self.read.next().map(Ok).or_else(|| self.unread.next()) {
                Some(Ok(record)) => record,
                Some(Err(damage)) => return Some(Err(damage)),
                None => {
                    if let Some((more, count)) = self.end.take() {
                        put_more_and_count(more, count, &mut self.buffer);
                    }
                    break;
                }
            };
            put_pair_tag_and_length(self.pair_field, record.encoded(), &mut self.buffer);
            if record.encoded().len() >= UNCOPIED_PAIR_BYTES_MIN {
                self.large = Some(record.encoded().clone());
                break;
            }
            self.buffer.put_slice(record.encoded());
        }
        (!self.buffer.is_empty()).then(|| Ok(self.buffer.split().freeze()))
    }
}

fn response_len<'a>(
    header: Option<&[u8]>,
    pairs: impl IntoIterator<Item = &'a [u8]>,
    more: bool,
    count: i64,
) -> usize {
    let header = header.map_or(0, |header| encoded_field_len(header.len()));
    let pairs = pairs.into_iter().map(|pair| encoded_field_len(pair.len()));
    let more = if more { TAG_BYTES + 1 } else { 0 };
    let count = if count == 0 {
        0
    } else {
        TAG_BYTES + encoded_len_varint(count as u64)
    };
    header + pairs.sum::<usize>() + more + count
}

fn put_response<'a>(
    header: Option<&[u8]>,
    pairs: impl IntoIterator<Item = &'a [u8]>,
    more: bool,
    count: i64,
    out: &mut impl BufMut,
) {
    if let Some(header) = header {
        put_header(header, out);
    }
    for pair in pairs {
        put_pair_tag_and_length(field::KVS, pair, out);
        out.put_slice(pair);
    }
    put_more_and_count(more, count, out);
}

fn put_header(header: &[u8], out: &mut impl BufMut) {
    encode_key(field::HEADER, WireType::LengthDelimited, out);
    encode_varint(header.len() as u64, out);
    out.put_slice(header);
}

fn put_pair_tag_and_length(field: u32, pair: &[u8], out: &mut impl BufMut) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(pair.len() as u64, out);
}

fn put_more_and_count(more: bool, count: i64, out: &mut impl BufMut) {
    if more {
        encode_key(field::MORE, WireType::Varint, out);
        encode_varint(1, out);
    }
    if count != 0 {
        encode_key(field::COUNT, WireType::Varint, out);
        encode_varint(count as u64, out);
    }
}
