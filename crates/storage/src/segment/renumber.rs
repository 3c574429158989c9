//! Changes the ID of a segment file.
//!
//! Only the header and the table checksum depend on the ID, so a segment can be sent to a member with
//! different IDs without re-encoding it.

use bytes::Bytes;

use super::SegmentId;
use super::layout::{END_MAGIC, HEADER_BYTES, encode_header};
use super::read::Segment;

impl Segment {
    /// Returns the file under a new ID in three parts: new header, shared body and new end.
    ///
    /// Reads nothing, because a snapshot renumbers all segments before it sends its first byte.
    #[must_use]
    pub fn file_parts_with_id(&self, id: SegmentId) -> [Bytes; 3] {
        let header = encode_header(id);
        let checksum_at = self.checksummed_tables().end;
        let end = [&self.checksum_with_id(id).to_le_bytes()[..], &END_MAGIC].concat();
        [
            Bytes::copy_from_slice(&header),
            self.bytes().slice(HEADER_BYTES..checksum_at),
            end.into(),
        ]
    }

    /// The table checksum that the file would have under this ID.
    #[must_use]
    pub fn checksum_with_id(&self, id: SegmentId) -> u32 {
        // A CRC is linear: it changes by the difference between the headers, shifted past the tables.
        let [new, old] = [id, self.id()].map(|it| crc32c::crc32c(&encode_header(it)));
        let table_bytes = self.checksummed_tables().len();
        crc32c::crc32c_combine(new ^ old, self.checksum(), table_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ChangeRevision, SegmentBuilder, SegmentEntry};
    use super::*;

    fn sample_file(id: SegmentId) -> Bytes {
        let mut builder = SegmentBuilder::new(id);
        for main in 2..200 {
            builder.push(&SegmentEntry {
                revision: ChangeRevision { main, sub: 0 },
                frees_bytes: 0,
                key: b"k",
                encoded: b"\x0a\x01k\x10\x02",
                stored_bytes: 6,
                create_revision: 2,
                version: main - 1,
                lease: 0,
            });
        }
        builder.finish()
    }

    #[test]
    fn renumbered_segment_equals_one_built_with_that_id() {
        let (old, new) = (SegmentId(3), SegmentId(1 << 40));
        let segment = Segment::open(old, sample_file(old)).expect("segment is valid");
        assert_eq!(segment.file_parts_with_id(new).concat(), sample_file(new));
        assert_eq!(segment.file_parts_with_id(old).concat(), sample_file(old));
    }

    /// Guards against reading gigabytes of tables, page by page, before a large snapshot starts.
    #[test]
    fn renumbering_does_not_read_the_file() {
        let (old, new) = (SegmentId(3), SegmentId(1 << 40));
        let mut segment = Segment::open(old, sample_file(old)).expect("segment is valid");
        segment.replace_bytes(vec![0; segment.bytes().len()].into());
        let [header, _, end] = segment.file_parts_with_id(new);
        assert!(sample_file(new).starts_with(&header));
        assert!(sample_file(new).ends_with(&end));
    }
}
