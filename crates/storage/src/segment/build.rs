//! Encodes a run of in-memory records as a segment file.

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::encoded_len_varint;

use super::keys::{KeyTableRow, KeyTableWriter, common_prefix_len};
use super::layout::{self, RevisionTableWriter};
use super::{SegmentEntry, SegmentId};

/// Encodes a segment incrementally; only the tables stay in memory until the end.
/// [`super::HISTORY_SEGMENT_BYTES`] take about 10 ms, so use it in the background.
#[derive(Debug)]
pub struct SegmentBuilder {
    id: SegmentId,
    /// Encoded segment bytes that the caller has not taken yet.
    buffer: BytesMut,
    emitted_bytes: u64,
    rows: RevisionTableWriter,
    key_bytes: Vec<u8>,
    /// Where in `key_bytes` each key begins, and its length.
    keys: Vec<(u32, u32, KeyTableRow)>,
    stored_bytes: u64,
}

impl SegmentBuilder {
    /// Creates an empty builder.
    #[must_use]
    pub fn new(id: SegmentId) -> Self {
        let mut buffer = BytesMut::new();
        buffer.put_slice(&layout::encode_header(id));
        SegmentBuilder {
            id,
            buffer,
            emitted_bytes: 0,
            rows: RevisionTableWriter::default(),
            key_bytes: Vec::new(),
            keys: Vec::new(),
            stored_bytes: 0,
        }
    }

    /// Appends the next change to the segment.
    ///
    /// # Panics
    ///
    /// If revisions do not ascend, `encoded` does not start with the key, or the segment reaches 4 GiB.
    pub fn push(&mut self, entry: &SegmentEntry<'_>) {
        let encoded = entry.encoded;
        self.rows.push(
            entry.revision,
            self.file_bytes_before_tables(),
            entry.frees_bytes,
        );
        layout::put_frame(entry.revision, entry.frees_bytes, encoded, &mut self.buffer);
        let front = match entry.key.len() {
            0 => 0,
            length => 1 + encoded_len_varint(length as u64),
        };
        let start = self.buffer.len() - encoded.len() + front;
        let key = &self.buffer[start..start + entry.key.len()];
        assert_eq!(
            key, entry.key,
            "an encoded key-value pair must begin with its key"
        );
        let row = KeyTableRow {
            revision: entry.revision,
            create_revision: entry.create_revision,
            version: entry.version,
            lease: entry.lease,
            stored_bytes: entry.stored_bytes,
        };
        // The offset fits in 32 bits: keys are part of the segment's frames, which total less than 4 GiB.
        let start = self.key_bytes.len() as u32;
        self.key_bytes.extend_from_slice(key);
        self.keys.push((start, entry.key.len() as u32, row));
        self.stored_bytes += u64::from(entry.stored_bytes);
    }

    /// Size of the segment file so far, without its tables.
    #[must_use]
    pub fn file_bytes_before_tables(&self) -> u64 {
        self.emitted_bytes + self.buffer.len() as u64
    }

    /// Returns the bytes encoded since the last call.
    pub fn take_chunk(&mut self) -> Bytes {
        self.emitted_bytes += self.buffer.len() as u64;
        self.buffer.split().freeze()
    }

    /// Finishes the segment and returns the bytes not yet taken, including its tables.
    ///
    /// # Panics
    ///
    /// If no change was added.
    #[must_use]
    pub fn finish(mut self) -> Bytes {
        let first = self
            .rows
            .first_main_revision()
            .expect("a segment must hold at least one change");
        let mut keys = KeyTableWriter::new(first);
        for row in self.rows_in_key_order() {
            keys.push(self.key_of_row(row), &self.keys[row].2);
        }
        let frames_end = self.file_bytes_before_tables();
        let keys = keys.finish();
        let footer =
            layout::encode_footer(self.id, frames_end, self.rows, &keys, self.stored_bytes);
        self.buffer.unsplit(footer);
        self.buffer.freeze()
    }

    fn key_of_row(&self, row: usize) -> &[u8] {
        let (start, length, _) = self.keys[row];
        &self.key_bytes[start as usize..][..length as usize]
    }

    /// Sorts the rows by key, then revision. The eight bytes after the common prefix are sorted as a number,
    /// so whole keys are compared only where those are equal.
    fn rows_in_key_order(&self) -> impl Iterator<Item = usize> {
        let keys = || (0..self.keys.len()).map(|row| self.key_of_row(row));
        let prefix = keys().reduce(|prefix, key| &prefix[..common_prefix_len(prefix, key)]);
        let skipped = prefix.map_or(0, <[u8]>::len);
        let word = |key: &[u8]| {
            u64::from_be_bytes(std::array::from_fn(|at| {
                *key.get(skipped + at).unwrap_or(&0)
            }))
        };
        let mut rows: Vec<(u64, usize)> = keys().map(word).zip(0..).collect();
        // Both sorts are stable, so each key's changes stay in revision order.
        rows.sort_by_key(|(word, _)| *word);
        for tied in rows.chunk_by_mut(|a, b| a.0 == b.0) {
            tied.sort_by_key(|(_, row)| self.key_of_row(*row));
        }
        rows.into_iter().map(|(_, row)| row)
    }
}
