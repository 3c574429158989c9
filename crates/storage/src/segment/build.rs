//! Encodes a run of in-memory records as a segment file.

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::encoded_len_varint;

use super::key_order::sort_by_key_bytes;
use super::keys::{KeyTableRow, KeyTableWriter};
use super::layout::{self, RevisionTableWriter};
use super::{SegmentEntry, SegmentId};
use crate::cpu_cache;

/// Rows that are fetched together before they are encoded, so that their cache misses overlap.
const PREFETCHED_ROWS: usize = 64;
const PREFETCHED_KEY_BYTES: usize = 128;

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

    /// Allocates the tables for this many more changes, so that they are not copied as they grow.
    pub fn reserve(&mut self, changes: usize) {
        self.keys.reserve_exact(changes);
        self.rows.reserve(changes);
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
        let order = sort_by_key_bytes(self.keys.len(), |row| self.key_of_row(row));
        for rows in order.chunks(PREFETCHED_ROWS) {
            for row in rows {
                cpu_cache::prefetch(&self.keys[*row]);
            }
            for row in rows {
                cpu_cache::prefetch_slice(self.key_of_row(*row), PREFETCHED_KEY_BYTES);
            }
            for row in rows {
                keys.push(self.key_of_row(*row), &self.keys[*row].2);
            }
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
}
