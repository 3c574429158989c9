//! Produces a native snapshot stream.

use std::collections::VecDeque;

use bytes::{BufMut as _, Bytes, BytesMut};
use kvorum_mvcc::SegmentImage;
use kvorum_storage::checkpoint::Manifest;
use kvorum_storage::segment::{Damage, MergeStep};

use super::super::body::encode_body;
use super::super::receive::first_number;
use super::{CHUNK_BYTES_MAX, CHUNK_HEAD_BYTES, FORM, HEAD_BYTES, Kind, MAGIC, checksum};
use crate::backend::Backend;

/// The result of one encoding step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SendStep {
    /// This many bytes were read from the store; there is nothing to send yet.
    Read(usize),
    /// The next bytes of the stream.
    Bytes(Bytes),
    /// The stream is complete.
    End,
}

/// Encodes a snapshot stream incrementally from an immutable view of the state.
#[derive(Debug)]
pub struct Sending {
    segments: VecDeque<SegmentImage>,
    manifest: Bytes,
    /// Encoded bytes that have not been sent yet.
    made: Bytes,
    made_ends: Option<Kind>,
    /// Running checksum of the stream.
    checksum: u32,
    has_begun: bool,
    has_ended: bool,
}

impl Sending {
    /// Creates an encoder for `state`.
    #[must_use]
    pub fn new(state: &Backend) -> Self {
        let metadata = state.metadata();
        let first = first_number(metadata.index());
        let (image, segments) = state.keys().export(first);
        let manifest = Manifest {
            index: kvorum_proto::ids::LogIndex(metadata.index()),
            term: kvorum_proto::ids::Term(metadata.term()),
            next_segment: image.next_segment,
            // The receiver lists the segments that it got.
            segments: Vec::new(),
            body: encode_body(state, &image),
        };
        Sending {
            segments: segments.into(),
            manifest: manifest.encode().into(),
            made: Bytes::new(),
            made_ends: None,
            checksum: 0,
            has_begun: false,
            has_ended: false,
        }
    }

    /// Performs one step. Keeps returning [`SendStep::End`] once the stream is complete.
    ///
    /// # Errors
    ///
    /// [`Damage`] if a local segment is corrupt. The transfer must be aborted.
    pub fn step(&mut self) -> Result<SendStep, Damage> {
        if !self.has_begun {
            self.has_begun = true;
            let mut header = BytesMut::with_capacity(HEAD_BYTES);
            header.put_slice(&MAGIC);
            header.put_u32_le(FORM);
            self.checksum = crc32c::crc32c(&header);
            return Ok(SendStep::Bytes(header.freeze()));
        }
        if self.made.is_empty() && self.made_ends.is_none() {
            return self.make();
        }
        let payload = self.made.split_to(self.made.len().min(CHUNK_BYTES_MAX));
        let kind = match self.made_ends {
            Some(end) if self.made.is_empty() => {
                self.made_ends = None;
                self.has_ended = end == Kind::ManifestEnd;
                end
            }
            Some(Kind::ManifestEnd) => Kind::Manifest,
            _ => Kind::Segment,
        };
        Ok(SendStep::Bytes(self.chunk(kind, &payload)))
    }

    fn make(&mut self) -> Result<SendStep, Damage> {
        if self.has_ended {
            return Ok(SendStep::End);
        }
        let Some(segment) = self.segments.front_mut() else {
            self.made = std::mem::take(&mut self.manifest);
            self.made_ends = Some(Kind::ManifestEnd);
            return Ok(SendStep::Read(self.made.len()));
        };
        match segment.step(CHUNK_BYTES_MAX)? {
            MergeStep::Chunk(bytes) => self.made = bytes,
            MergeStep::Last(bytes) => {
                self.made = bytes;
                self.made_ends = Some(Kind::SegmentEnd);
                self.segments.pop_front();
            }
            // Does not happen, because an export drops no records.
            MergeStep::Empty => drop(self.segments.pop_front()),
        }
        Ok(SendStep::Read(CHUNK_BYTES_MAX))
    }

    fn chunk(&mut self, kind: Kind, bytes: &[u8]) -> Bytes {
        self.checksum = checksum(self.checksum, kind as u8, bytes);
        let mut chunk = BytesMut::with_capacity(CHUNK_HEAD_BYTES + bytes.len());
        chunk.put_u8(kind as u8);
        chunk.put_u32_le(bytes.len() as u32);
        chunk.put_u32_le(self.checksum);
        // Copy here, so that the network task never blocks on a page fault in the mapped file.
        chunk.put_slice(bytes);
        chunk.freeze()
    }
}
