//! Produces a native snapshot stream.

use std::collections::VecDeque;

use bytes::{BufMut as _, Bytes, BytesMut};
use kvorum_mvcc::SegmentEncoder;
use kvorum_storage::checkpoint::Manifest;
use kvorum_storage::segment::{SegmentChunk, SegmentDamage};

use super::super::body::encode_body;
use super::super::receive::first_snapshot_segment_id;
use super::{
    CHUNK_BYTES_MAX, CHUNK_HEADER_BYTES, ChunkKind, FORM, HEADER_BYTES, MAGIC, extend_checksum,
};
use crate::backend::BackendExport;

/// The result of one step of encoding a snapshot stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SendStep {
    /// This many bytes were read from the store; there is nothing to send yet.
    Read(usize),
    /// The next bytes of the snapshot stream.
    Bytes(Bytes),
    /// The snapshot stream is complete.
    End,
}

/// Encodes a snapshot stream incrementally from an immutable view of the state.
#[derive(Debug)]
pub struct SnapshotStreamEncoder {
    segments: VecDeque<SegmentEncoder>,
    manifest: Bytes,
    /// Encoded bytes that have not been sent yet.
    pending: Bytes,
    pending_end_kind: Option<ChunkKind>,
    /// Running checksum of the snapshot stream.
    checksum: u32,
    has_begun: bool,
    has_ended: bool,
}

impl SnapshotStreamEncoder {
    /// Creates a snapshot stream encoder for `state`.
    #[must_use]
    pub fn new(state: &BackendExport) -> Self {
        let metadata = state.snapshot_metadata();
        let first = first_snapshot_segment_id(metadata.index());
        let (mut image, segments) = state.keys().export_segments(first);
        image.block_hashes = state.block_hashes.encode(Some(first)).flatten().collect();
        let manifest = Manifest {
            index: kvorum_proto::ids::LogIndex(metadata.index()),
            term: kvorum_proto::ids::Term(metadata.term()),
            next_segment: image.next_segment,
            // The receiver fills in the manifest's segment list.
            segments: Vec::new(),
            body: encode_body(state, &image),
        };
        SnapshotStreamEncoder {
            segments: segments.into(),
            manifest: manifest.encode().into(),
            pending: Bytes::new(),
            pending_end_kind: None,
            checksum: 0,
            has_begun: false,
            has_ended: false,
        }
    }

    /// Encodes the next part of the snapshot. Keeps returning [`SendStep::End`] once the stream is complete.
    ///
    /// # Errors
    ///
    /// [`SegmentDamage`] if a local segment is corrupt. The transfer must be aborted.
    pub fn step(&mut self) -> Result<SendStep, SegmentDamage> {
        if !self.has_begun {
            self.has_begun = true;
            let mut header = BytesMut::with_capacity(HEADER_BYTES);
            header.put_slice(&MAGIC);
            header.put_u32_le(FORM);
            self.checksum = crc32c::crc32c(&header);
            return Ok(SendStep::Bytes(header.freeze()));
        }
        if self.pending.is_empty() && self.pending_end_kind.is_none() {
            return self.buffer_next_segment_chunk_or_manifest();
        }
        let payload = self
            .pending
            .split_to(self.pending.len().min(CHUNK_BYTES_MAX));
        let kind = match self.pending_end_kind {
            Some(end) if self.pending.is_empty() => {
                self.pending_end_kind = None;
                self.has_ended = end == ChunkKind::ManifestEnd;
                end
            }
            // The manifest is buffered whole, so its end kind is set while its earlier chunks are still being sent.
            Some(ChunkKind::ManifestEnd) => ChunkKind::Manifest,
            _ => ChunkKind::Segment,
        };
        Ok(SendStep::Bytes(self.frame_chunk(kind, &payload)))
    }

    fn buffer_next_segment_chunk_or_manifest(&mut self) -> Result<SendStep, SegmentDamage> {
        assert!(
            self.pending.is_empty(),
            "the next part of a snapshot must not replace bytes that have not been sent"
        );
        if self.has_ended {
            return Ok(SendStep::End);
        }
        let Some(segment) = self.segments.front_mut() else {
            self.pending = std::mem::take(&mut self.manifest);
            self.pending_end_kind = Some(ChunkKind::ManifestEnd);
            return Ok(SendStep::Read(self.pending.len()));
        };
        match segment.next_chunk(CHUNK_BYTES_MAX)? {
            SegmentChunk::Chunk(bytes) => self.pending = bytes,
            SegmentChunk::Last(bytes) => {
                self.pending = bytes;
                self.pending_end_kind = Some(ChunkKind::SegmentEnd);
                self.segments.pop_front();
            }
            // Segments are never empty here, because an export drops no records.
            SegmentChunk::Empty => drop(self.segments.pop_front()),
        }
        Ok(SendStep::Read(CHUNK_BYTES_MAX))
    }

    fn frame_chunk(&mut self, kind: ChunkKind, bytes: &[u8]) -> Bytes {
        self.checksum = extend_checksum(self.checksum, kind as u8, bytes);
        let mut chunk = BytesMut::with_capacity(CHUNK_HEADER_BYTES + bytes.len());
        chunk.put_u8(kind as u8);
        chunk.put_u32_le(bytes.len() as u32);
        chunk.put_u32_le(self.checksum);
        // Copy here, so that the network task never blocks on a page fault in the mapped file.
        chunk.put_slice(bytes);
        chunk.freeze()
    }
}
