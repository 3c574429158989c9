//! Encodes a run of in-memory records as a segment file.

use bytes::Bytes;

use super::key_order::sort_by_key_bytes;
use super::keys::KeyTableRow;
use super::{SegmentEntry, SegmentFrames, SegmentId};
use crate::cpu_cache;

/// Rows that are fetched together before they are encoded, so that their cache misses overlap.
const PREFETCHED_ROWS: usize = 64;
const PREFETCHED_KEY_BYTES: usize = 128;

/// Encodes a segment incrementally. Keeps a copy of the keys until the end, because that sorts fastest.
/// [`super::HISTORY_SEGMENT_BYTES`] take about 10 ms, so use it in the background.
#[derive(Debug)]
pub struct SegmentBuilder {
    frames: SegmentFrames,
    key_bytes: Vec<u8>,
    /// Where in `key_bytes` each key begins, and its length.
    keys: Vec<(u32, u32, KeyTableRow)>,
}

impl SegmentBuilder {
    /// Creates an empty builder.
    #[must_use]
    pub fn new(id: SegmentId) -> Self {
        Self::with_capacity(id, 0)
    }

    /// Allocates the tables for this many changes, so that they are not copied as they grow.
    #[must_use]
    pub fn with_capacity(id: SegmentId, changes: usize) -> Self {
        SegmentBuilder {
            frames: SegmentFrames::new(id, changes),
            key_bytes: Vec::new(),
            keys: Vec::with_capacity(changes),
        }
    }

    /// Allocates room for this many bytes of frames, for a caller that takes them all at once.
    pub fn reserve_frames(&mut self, bytes: usize) {
        self.frames.reserve(bytes);
    }

    /// Appends the next change to the segment.
    ///
    /// # Panics
    ///
    /// As [`SegmentFrames::push`].
    pub fn push(&mut self, entry: &SegmentEntry<'_>) {
        self.frames.push(entry);
        // The offset fits in 32 bits: keys are part of the segment's frames, which total less than 4 GiB.
        let start = self.key_bytes.len() as u32;
        self.key_bytes.extend_from_slice(entry.key);
        self.keys
            .push((start, entry.key.len() as u32, entry.key_row()));
    }

    /// Size of the segment file so far, without its tables.
    #[must_use]
    pub fn file_bytes_before_tables(&self) -> u64 {
        self.frames.file_bytes()
    }

    /// Returns the bytes encoded since the last call.
    pub fn take_chunk(&mut self) -> Bytes {
        self.frames.take_chunk()
    }

    /// Finishes the segment and returns the bytes not yet taken, including its tables.
    ///
    /// # Panics
    ///
    /// If no change was added.
    #[must_use]
    pub fn finish(mut self) -> Bytes {
        let frames = self.frames.take_chunk();
        let (mut footer, revisions) = self.frames.into_footer();
        let key_of_row = |row: usize| {
            let (start, length, _) = self.keys[row];
            &self.key_bytes[start as usize..][..length as usize]
        };
        for rows in sort_by_key_bytes(self.keys.len(), key_of_row).chunks(PREFETCHED_ROWS) {
            for row in rows {
                cpu_cache::prefetch(&self.keys[*row]);
            }
            for row in rows {
                cpu_cache::prefetch_slice(key_of_row(*row), PREFETCHED_KEY_BYTES);
            }
            for row in rows {
                footer.push(key_of_row(*row), &self.keys[*row].2);
            }
        }
        // The keys are freed before the parts are copied into one buffer, which lowers the peak
        // memory.
        drop((self.keys, self.key_bytes));
        [frames, revisions, footer.finish()].concat().into()
    }
}
