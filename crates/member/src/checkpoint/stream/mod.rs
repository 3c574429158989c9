//! The native snapshot format, which streams segment files between Kvorum members.
//!
//! # Overview
//!
//! Sending etcd's database file costs a full export and a full import. Segments are immutable and contain the
//! tables for the index, so Kvorum members send them unchanged except for the ID in the header
//! ([`kvorum_mvcc::View::export_segments`]). The in-memory run follows as one more segment, then a manifest without a
//! segment list. The receiver writes each segment straight to its final file, which no manifest lists until
//! `persist_snapshot` runs.
//!
//! The stream is a header followed by chunks, each with a kind, a length and a running checksum
//! (`docs/formats/stream.md`). Corrupt, missing or reordered bytes are detected before they are written.
//!
//! # Invariants
//!
//! - The sender verifies a whole segment before sending its first byte, so disk corruption does not spread.
//! - The receiver buffers only one chunk and the manifest, and never allocates based on a length field.
//! - Nothing takes effect until [`SnapshotStreamDecoder::finish`] has verified that the snapshot is complete and has the
//!   announced index.

mod receiving;
mod sending;

use kvorum_mvcc::StoreRestoreError;
use kvorum_storage::checkpoint::{CheckpointFileError, ManifestDamage};

use super::body::ManifestBodyError;

pub use receiving::SnapshotStreamDecoder;
pub use sending::{SendStep, SnapshotStreamEncoder};

/// The snapshot stream format that this release sends. Older formats are accepted too.
pub const FORM: u32 = 1;

const MAGIC: [u8; 8] = *b"KVORUMst";
/// Size of the stream header: magic number and format version.
const HEADER_BYTES: usize = 12;
/// Size of a chunk header: kind, length and checksum.
const CHUNK_HEADER_BYTES: usize = 9;
/// Maximum size of a snapshot chunk, excluding its header.
const CHUNK_BYTES_MAX: usize = 256 << 10;
/// Maximum manifest size, enough for tens of millions of leases.
const MANIFEST_BYTES_MAX: usize = 1 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChunkKind {
    Segment = 1,
    /// The last chunk of a segment.
    SegmentEnd = 2,
    /// Part of the manifest, which follows all segments.
    Manifest = 3,
    /// The last chunk of the manifest and of the stream.
    ManifestEnd = 4,
}

impl ChunkKind {
    fn from_byte(byte: u8) -> Option<Self> {
        [
            Self::Segment,
            Self::SegmentEnd,
            Self::Manifest,
            Self::ManifestEnd,
        ]
        .into_iter()
        .find(|kind| *kind as u8 == byte)
    }
}

fn extend_checksum(before: u32, kind: u8, bytes: &[u8]) -> u32 {
    let length = bytes.len() as u32;
    let head = crc32c::crc32c_append(before, &[kind]);
    let head = crc32c::crc32c_append(head, &length.to_le_bytes());
    crc32c::crc32c_append(head, bytes)
}

/// Reasons a snapshot stream is rejected.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotStreamError {
    /// The snapshot stream has the wrong magic number.
    #[error("received data is not a snapshot stream (wrong magic number)")]
    Magic,
    /// The snapshot stream's format is newer than this release supports.
    #[error("snapshot stream format {found} is newer than the supported format {FORM}")]
    UnsupportedVersion {
        /// The stream's format version.
        found: u32,
    },
    /// The snapshot stream ends early.
    #[error("snapshot stream is truncated")]
    Truncated,
    /// Data follows the last chunk of the snapshot.
    #[error("trailing bytes after the end of the snapshot")]
    TrailingBytes,
    /// A chunk's kind is unknown or out of order.
    #[error("snapshot stream has an unknown or out-of-order chunk of kind {0}")]
    Kind(u8),
    /// A chunk or a manifest is longer than allowed.
    #[error("snapshot chunk or manifest of length {length} exceeds the limit of {limit}")]
    Length {
        /// The length of the chunk or manifest, in bytes.
        length: usize,
        /// The maximum length of a chunk or manifest, in bytes.
        limit: usize,
    },
    /// A snapshot chunk was corrupted in transit.
    #[error("checksum is {actual:#010x}, expected {expected:#010x}: snapshot chunk is corrupt")]
    Checksum {
        /// The checksum in the chunk header.
        expected: u32,
        /// The checksum of the received data.
        actual: u32,
    },
    /// A segment arrived intact but is invalid.
    #[error("segment {number} of the snapshot is invalid: {damage}")]
    Segment {
        /// The segment's zero-based position in the stream.
        number: u64,
        /// Why the segment is invalid.
        damage: kvorum_storage::segment::SegmentDamage,
    },
    /// The number of segments does not match the manifest.
    #[error("received {found} segment files in the snapshot, but its manifest expects {counted}")]
    Count {
        /// The number of segments received.
        found: u64,
        /// The number of segments that the manifest expects.
        counted: u64,
    },
    /// The manifest is corrupt.
    #[error("snapshot manifest is corrupt at offset {offset}: {damage}")]
    Manifest {
        /// Byte offset in the manifest.
        offset: u64,
        /// The corruption found in the manifest.
        damage: ManifestDamage,
    },
    /// The manifest's body cannot be decoded.
    #[error(transparent)]
    Body(#[from] ManifestBodyError),
    /// The segments are inconsistent with each other.
    #[error(transparent)]
    History(#[from] StoreRestoreError),
    /// A segment could not be written. Not fatal, because nothing refers to it yet.
    #[error("{0}")]
    Write(#[source] CheckpointFileError),
}
