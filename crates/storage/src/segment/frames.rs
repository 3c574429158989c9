//! Encodes a segment's header and frames.

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::encoded_len_varint;

use super::layout::{self, RevisionTableWriter};
use super::{SegmentEntry, SegmentFooter, SegmentId};

/// Encodes the first part of a segment. It keeps 16 bytes per change, and no keys.
#[derive(Debug)]
pub struct SegmentFrames {
    id: SegmentId,
    /// Encoded segment bytes that the caller has not taken yet.
    buffer: BytesMut,
    emitted_bytes: u64,
    rows: RevisionTableWriter,
}

impl SegmentFrames {
    /// Starts a segment, with a table for this many changes, so that it is not copied as it grows.
    #[must_use]
    pub fn new(id: SegmentId, changes: usize) -> Self {
        let mut buffer = BytesMut::new();
        buffer.put_slice(&layout::encode_header(id));
        Self {
            id,
            buffer,
            emitted_bytes: 0,
            rows: RevisionTableWriter::with_capacity(changes),
        }
    }

    pub(super) fn reserve(&mut self, bytes: usize) {
        self.buffer.reserve(bytes);
    }

    /// Appends the next change to the segment.
    ///
    /// # Panics
    ///
    /// If revisions do not ascend, `encoded` does not start with the key, or the segment reaches 4 GiB.
    pub fn push(&mut self, entry: &SegmentEntry<'_>) {
        // Protobuf omits an empty field. Any other key follows a one-byte tag and its length.
        let key_start = match entry.key.len() {
            0 => 0,
            length => 1 + encoded_len_varint(length as u64),
        };
        assert!(
            entry.encoded[key_start..].starts_with(entry.key),
            "an encoded key-value pair must begin with its key"
        );
        let offset = self.file_bytes();
        self.rows.push(entry.revision, offset, entry.frees_bytes);
        layout::put_frame(
            entry.revision,
            entry.frees_bytes,
            entry.encoded,
            &mut self.buffer,
        );
    }

    /// Size of the segment file so far.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.emitted_bytes + self.buffer.len() as u64
    }

    /// Returns the bytes encoded since the last call.
    pub fn take_chunk(&mut self) -> Bytes {
        self.emitted_bytes += self.buffer.len() as u64;
        self.buffer.split().freeze()
    }

    /// Returns the encoder of the rest, and the revision table, which comes before that.
    ///
    /// # Panics
    ///
    /// If no change was added, or a chunk was not taken.
    #[must_use]
    pub fn into_footer(self) -> (SegmentFooter, Bytes) {
        assert!(
            self.buffer.is_empty(),
            "a segment's frames must be taken before its footer"
        );
        SegmentFooter::begin(self.id, self.emitted_bytes, self.rows)
    }
}
