//! Changes the ID of a segment file.
//!
//! Only the header and the table checksum depend on the ID, so a segment can be sent to a member with
//! different IDs without re-encoding it.

use bytes::Bytes;

use super::SegmentId;
use super::layout::{END_MAGIC, HEADER_BYTES, TRAILER_BYTES, header};
use super::read::Segment;

/// Offset of the checksum within the trailer.
const CHECKSUM_AT: usize = 32;

impl Segment {
    /// Returns the file under a new ID in three parts: new header, shared body and new end. Reads the tables.
    #[must_use]
    pub fn renumbered(&self, id: SegmentId) -> [Bytes; 3] {
        let file = self.bytes();
        let header = header(id);
        let checksum_at = file.len() - TRAILER_BYTES + CHECKSUM_AT;
        let tables = &file[self.rows_offset()..checksum_at];
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&header), tables);
        let end = [&checksum.to_le_bytes()[..], &END_MAGIC].concat();
        [
            Bytes::copy_from_slice(&header),
            file.slice(HEADER_BYTES..checksum_at),
            end.into(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Builder, Entry, Place};
    use super::*;

    fn file(id: SegmentId) -> Bytes {
        let mut builder = Builder::new(id);
        for main in 2..200 {
            builder.push(&Entry {
                place: Place { main, sub: 0 },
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
    fn a_renumbered_file_is_the_one_that_would_have_been_made() {
        let (old, new) = (SegmentId(3), SegmentId(1 << 40));
        let segment = Segment::open(old, file(old)).expect("segment is valid");
        assert_eq!(segment.renumbered(new).concat(), file(new));
        assert_eq!(segment.renumbered(old).concat(), file(old));
    }
}
