//! Encodes what follows a segment's frames, without holding more than the revision table.

use bytes::{BufMut as _, Bytes};

use super::SegmentId;
use super::keys::{KeyTableRow, KeyTableWriter};
use super::layout::{END_MAGIC, RevisionTableWriter, encode_header};

/// Encodes the key table and the trailer in chunks.
#[derive(Debug)]
pub struct SegmentFooter {
    changes: u64,
    frames_end: u64,
    keys_offset: u64,
    stored_bytes: u64,
    /// Covers the header, and all that was taken from the footer.
    checksum: u32,
    keys: KeyTableWriter,
}

impl SegmentFooter {
    /// Also returns the revision table, which directly follows the frames.
    pub(super) fn begin(
        id: SegmentId,
        frames_end: u64,
        rows: RevisionTableWriter,
    ) -> (Self, Bytes) {
        let first = rows.first_main_revision();
        let first = first.expect("a segment must hold at least one change");
        let (changes, table) = (rows.count() as u64, rows.finish());
        let footer = Self {
            changes,
            frames_end,
            keys_offset: frames_end + table.len() as u64,
            stored_bytes: 0,
            checksum: crc32c::crc32c_append(crc32c::crc32c(&encode_header(id)), &table),
            keys: KeyTableWriter::new(first),
        };
        (footer, table.into())
    }

    /// Adds a row to the key table. Each change needs one, in order of key, then revision.
    pub fn push(&mut self, key: &[u8], row: &KeyTableRow) {
        self.keys.push(key, row);
        self.stored_bytes += u64::from(row.stored_bytes);
    }

    /// The size of the next chunk so far.
    #[must_use]
    pub fn chunk_bytes(&self) -> usize {
        self.keys.len()
    }

    /// Returns the bytes encoded since the last call.
    pub fn take_chunk(&mut self) -> Bytes {
        let chunk = self.keys.take();
        self.checksum = crc32c::crc32c_append(self.checksum, &chunk);
        chunk.into()
    }

    /// Returns the rest of the file.
    #[must_use]
    pub fn finish(mut self) -> Bytes {
        let mut out = self.keys.take();
        for number in [
            self.changes,
            self.frames_end,
            self.keys_offset,
            self.stored_bytes,
        ] {
            out.put_u64_le(number);
        }
        out.put_u32_le(crc32c::crc32c_append(self.checksum, &out));
        out.put_slice(&END_MAGIC);
        out.into()
    }
}
