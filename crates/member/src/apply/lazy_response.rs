//! Encodes a large response while it is sent.
//!
//! Length prefixes come first on the wire, so all pending reads are evaluated up front. That needs only the index,
//! unless a range is sorted by value.

use bytes::{Bytes, BytesMut};
use kvorum_mvcc::range::{LazyRangeReply, PendingRange, RangeReplyChunks};
use kvorum_mvcc::{KvRecord, RangeReply, StoreReadError};
use kvorum_proto::etcdserverpb::ResponseHeader;
use kvorum_storage::segment::SegmentDamage;

use super::response::{ApplyResponse, TxnOpResult, TxnResult};
use super::wire::{BufferSink, NestedMessage, PendingFields, ProtoSink};

/// Once the evaluated reads of a response hold this much memory, further ones are only measured, and evaluated again
/// when their turn comes.
const EVALUATED_BYTES_MAX: usize = if cfg!(test) { 100 } else { 16 << 20 };

/// Smaller parts are joined until a chunk has this size.
const CHUNK_BYTES_MIN: usize = 4 << 10;

impl ApplyResponse {
    /// Whether the response has reads that were too large to evaluate at once. Only
    /// [`ApplyResponse::encode_lazily`] can encode it then.
    pub fn has_pending_reads(&self) -> bool {
        let mut found = false;
        self.for_each_pending_read(&mut |_| found = true);
        found
    }

    /// Estimates the peak heap memory of [`ApplyResponse::encode_lazily`] and its result, in bytes.
    pub fn pending_read_memory(&self) -> usize {
        let (mut sum, mut largest) = (0, 0);
        self.for_each_pending_read(&mut |read| {
            let bytes = read.memory_bytes();
            (sum, largest) = (sum + bytes, bytes.max(largest));
        });
        sum.min(EVALUATED_BYTES_MAX + 2 * largest)
    }

    /// Evaluates the pending reads, which may take long. Returns the length of the encoded response, and its chunks.
    ///
    /// # Errors
    /// If a value is corrupt.
    pub fn encode_lazily(
        &self,
        header: &ResponseHeader,
    ) -> Result<(usize, ResponseChunks), SegmentDamage> {
        let mut sink = PartSink::default();
        self.write_fields(header, &mut sink);
        let chunks = ResponseChunks {
            parts: sink.parts.into_iter(),
            range: None,
            large: None,
        };
        sink.damage.map_or(Ok((sink.length, chunks)), Err)
    }

    fn for_each_pending_read(&self, visit: &mut impl FnMut(&PendingRange)) {
        match self {
            Self::DeleteRange(delete) => delete.pending_previous.iter().for_each(|it| visit(it)),
            Self::Txn(txn) => txn.for_each_pending_read(visit),
            _ => {}
        }
    }
}

impl TxnResult {
    fn for_each_pending_read(&self, visit: &mut impl FnMut(&PendingRange)) {
        for response in &self.responses {
            match response {
                TxnOpResult::PendingRange(range) => visit(range),
                TxnOpResult::DeleteRange(delete) => {
                    delete.pending_previous.iter().for_each(|it| visit(it));
                }
                TxnOpResult::Txn(nested) => nested.for_each_pending_read(visit),
                TxnOpResult::Range(_) | TxnOpResult::Put(_) | TxnOpResult::Empty => {}
            }
        }
    }
}

/// The chunks of an encoded response; see [`ApplyResponse::encode_lazily`].
#[derive(Debug)]
pub struct ResponseChunks {
    parts: std::vec::IntoIter<ResponsePart>,
    /// The range that is being encoded.
    range: Option<RangeReplyChunks>,
    /// The next chunk, which was too large to be copied into the previous one.
    large: Option<Bytes>,
}

impl ResponseChunks {
    fn next_chunk(&mut self) -> Result<Option<Bytes>, SegmentDamage> {
        let mut joined = BytesMut::new();
        while self.large.is_none() && joined.len() < CHUNK_BYTES_MIN {
            match self.next_bytes()? {
                Some(bytes) if bytes.len() >= CHUNK_BYTES_MIN => self.large = Some(bytes),
                Some(bytes) => joined.extend_from_slice(&bytes),
                None => break,
            }
        }
        Ok(match joined.is_empty() {
            true => self.large.take(),
            false => Some(joined.freeze()),
        })
    }

    fn next_bytes(&mut self) -> Result<Option<Bytes>, SegmentDamage> {
        loop {
            if let Some(bytes) = self.range.as_mut().and_then(Iterator::next) {
                return bytes.map(Some);
            }
            self.range = None;
            let (reply, fields) = match self.parts.next() {
                None => return Ok(None),
                Some(ResponsePart::Encoded(bytes)) => return Ok(Some(bytes)),
                Some(ResponsePart::Evaluated(reply, fields)) => (*reply, fields),
                Some(ResponsePart::Measured(range, fields)) => (evaluate(&range)?, fields),
            };
            self.range = Some(match fields {
                PendingFields::RangeResponse => reply.into_chunks(None),
                PendingFields::PairsAs(field) => reply.into_pair_chunks(field),
            });
        }
    }
}

impl Iterator for ResponseChunks {
    /// After an error the process must stop.
    type Item = Result<Bytes, SegmentDamage>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_chunk().transpose()
    }
}

#[derive(Debug)]
enum ResponsePart {
    Encoded(Bytes),
    Evaluated(Box<LazyRangeReply>, PendingFields),
    Measured(Box<PendingRange>, PendingFields),
}

fn evaluate(range: &PendingRange) -> Result<LazyRangeReply, SegmentDamage> {
    range.evaluate().map_err(|error| match error {
        StoreReadError::Damaged(damage) => damage,
        _ => unreachable!("the revision of a pending read must have been validated: {error}"),
    })
}

#[derive(Default)]
struct PartSink {
    parts: Vec<ResponsePart>,
    /// The encoded length of all parts.
    length: usize,
    evaluated_bytes: usize,
    damage: Option<SegmentDamage>,
}

impl PartSink {
    fn push(&mut self, bytes: Bytes) {
        self.length += bytes.len();
        self.parts.push(ResponsePart::Encoded(bytes));
    }

    fn push_with(&mut self, write: impl FnOnce(&mut BufferSink<'_, Vec<u8>>)) {
        let mut bytes = Vec::new();
        write(&mut BufferSink(&mut bytes));
        self.push(bytes.into());
    }
}

fn length_prefix(field: u32, length: usize) -> Bytes {
    Bytes::copy_from_slice(&super::wire::length_prefix(field, length))
}

impl ProtoSink for PartSink {
    fn write_int_field(&mut self, field: u32, number: i64) {
        self.push_with(|out| out.write_int_field(field, number));
    }

    fn write_bytes_field(&mut self, field: u32, bytes: &[u8]) {
        self.push_with(|out| out.write_bytes_field(field, bytes));
    }

    fn write_record_field(&mut self, field: u32, record: &KvRecord) {
        self.push(length_prefix(field, record.encoded().len()));
        self.push(record.encoded().clone());
    }

    fn write_message_field(&mut self, field: u32, message: &impl NestedMessage) {
        // The length is known only after the fields are written. An empty part holds the place of the prefix, and
        // `swap_remove` moves the real one there from the end.
        let (prefix_position, start) = (self.parts.len(), self.length);
        self.push(Bytes::new());
        message.write_fields(self);
        self.push(length_prefix(field, self.length - start));
        self.parts.swap_remove(prefix_position);
    }

    fn write_header_field(&mut self, header: &ResponseHeader) {
        self.push_with(|out| out.write_header_field(header));
    }

    fn write_range_fields(&mut self, reply: &RangeReply) {
        self.push(reply.encode(None));
    }

    fn write_pending_fields(&mut self, range: &PendingRange, fields: PendingFields) {
        let reply = match evaluate(range) {
            Ok(reply) => reply,
            Err(damage) => return self.damage = Some(damage),
        };
        self.length += match fields {
            PendingFields::RangeResponse => reply.encoded_len(None),
            PendingFields::PairsAs(_) => reply.pairs_len(),
        };
        let part = if self.evaluated_bytes < EVALUATED_BYTES_MAX {
            self.evaluated_bytes += reply.memory_bytes();
            ResponsePart::Evaluated(Box::new(reply), fields)
        } else {
            ResponsePart::Measured(Box::new(range.clone()), fields)
        };
        self.parts.push(part);
    }
}
