//! Segment file layout; see `docs/formats/segment.md`.

use bytes::{BufMut, BytesMut};
use prost::encoding::{encode_varint, encoded_len_varint};

use super::{ChangeRevision, SegmentId};

/// First bytes of every segment file.
pub(super) const MAGIC: [u8; 8] = *b"KVORUMsg";
/// Last bytes of every segment file.
pub(super) const END_MAGIC: [u8; 8] = *b"gsMUROVK";
/// The segment format version that is written, and the newest that can be read.
pub(super) const VERSION: u32 = 1;
/// Size of the header: magic, version, four zero bytes, segment ID.
pub(super) const HEADER_BYTES: usize = 24;
/// Size of the segment trailer: change count, offsets of the revision and key tables, stored bytes, checksum,
/// magic.
pub(super) const TRAILER_BYTES: usize = 44;
/// Size of a revision table row: main revision, sub revision, offset of the frame.
pub(super) const ROW_BYTES: usize = 16;
/// Size of the checksum before each frame's content.
pub(super) const CHECKSUM_BYTES: usize = 4;
/// Rows per block of the revision table. Each block has one running total of the bytes that compaction would
/// free.
pub(super) const ROWS_PER_SUM: usize = 64;
/// Encoded size of one running total of freed bytes.
pub(super) const SUM_BYTES: usize = 8;

pub(super) fn encode_header(id: SegmentId) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(&MAGIC);
    header[8..12].copy_from_slice(&VERSION.to_le_bytes());
    header[16..].copy_from_slice(&id.0.to_le_bytes());
    header
}

/// Number of running totals of freed bytes in a segment: one per block of rows, plus the grand total.
pub(super) fn freed_bytes_table_len(rows: usize) -> usize {
    rows.div_ceil(ROWS_PER_SUM) + 1
}

/// Checksums a frame's content and its revision, so that a corrupt revision table row is detected too.
pub(super) fn frame_checksum(revision: ChangeRevision, content: &[u8]) -> u32 {
    /// The CRC takes bytes one by one until they are aligned.
    #[repr(align(8))]
    struct Aligned([u8; 12]);
    let Aligned(bytes) = &mut Aligned([0; 12]);
    bytes[..8].copy_from_slice(&revision.main.to_le_bytes());
    bytes[8..].copy_from_slice(&sub_revision_as_u32(revision).to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c(bytes), content)
}

/// Appends one change to a segment, as a checksummed frame.
pub(super) fn put_frame(
    revision: ChangeRevision,
    frees_bytes: u64,
    encoded: &[u8],
    out: &mut BytesMut,
) {
    out.reserve(CHECKSUM_BYTES + encoded_len_varint(frees_bytes) + encoded.len());
    let at = out.len();
    // The checksum precedes the content that it covers, so it is filled in afterwards.
    out.put_u32_le(0);
    encode_varint(frees_bytes, out);
    out.put_slice(encoded);
    let checksum = frame_checksum(revision, &out[at + CHECKSUM_BYTES..]);
    out[at..at + CHECKSUM_BYTES].copy_from_slice(&checksum.to_le_bytes());
}

fn sub_revision_as_u32(revision: ChangeRevision) -> u32 {
    u32::try_from(revision.sub).expect("a sub revision must fit in u32")
}

/// Builds the revision table and the running totals of freed bytes.
#[derive(Debug, Default)]
pub(super) struct RevisionTableWriter {
    rows: Vec<u8>,
    sums: Vec<u8>,
    count: usize,
    last: Option<ChangeRevision>,
    frees_bytes: u64,
}

impl RevisionTableWriter {
    pub(super) fn with_capacity(rows: usize) -> Self {
        let bytes = rows * ROW_BYTES + freed_bytes_table_len(rows) * SUM_BYTES;
        Self {
            rows: Vec::with_capacity(bytes),
            ..Self::default()
        }
    }

    pub(super) fn push(&mut self, revision: ChangeRevision, offset: u64, frees_bytes: u64) {
        assert!(
            revision.main >= 0,
            "revisions in a segment must not be negative"
        );
        assert!(
            self.last < Some(revision),
            "revisions must be added to a segment in ascending order"
        );
        let offset = u32::try_from(offset).expect("a segment file must be smaller than 4 GiB");
        if self.count.is_multiple_of(ROWS_PER_SUM) {
            self.sums.put_u64_le(self.frees_bytes);
        }
        self.rows.put_i64_le(revision.main);
        self.rows.put_u32_le(sub_revision_as_u32(revision));
        self.rows.put_u32_le(offset);
        self.frees_bytes += frees_bytes;
        self.count += 1;
        self.last = Some(revision);
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn first_main_revision(&self) -> Option<i64> {
        let bytes = self.rows.first_chunk::<8>()?;
        Some(i64::from_le_bytes(*bytes))
    }

    /// Returns the encoded revision table, followed by the running totals of freed bytes.
    pub(super) fn finish(mut self) -> Vec<u8> {
        assert_eq!(
            self.sums.len() / SUM_BYTES + 1,
            freed_bytes_table_len(self.count),
            "each block of rows must have one running total"
        );
        self.rows.extend_from_slice(&self.sums);
        self.rows.put_u64_le(self.frees_bytes);
        self.rows
    }
}
