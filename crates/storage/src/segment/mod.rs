//! Segments: immutable files that each hold a run of the history, in revision order.
//!
//! # Design
//!
//! The newest changes are in memory. A full run is *sealed*: written as a segment, synced and mapped, after
//! which its memory is freed. Segments are never modified, only replaced by a [`SegmentMerger`]. They cover disjoint
//! revision ranges, so a change is found by its [`ChangeRevision`] alone, using interpolation search in the revision
//! table. No file offsets are stored elsewhere.
//!
//! A file consists of header, frames, revision table, running totals, key table and trailer; see
//! `docs/formats/segment.md`. The index is rebuilt by merging key tables ([`MergedKeyTables`]), without reading
//! values.
//!
//! Worked example:
//!
//! ```
//! use kvorum_storage::segment::{ChangeRevision, Segment, SegmentBuilder, SegmentEntry, SegmentId};
//!
//! let mut builder = SegmentBuilder::new(SegmentId(7));
//! let revision = ChangeRevision { main: 2, sub: 0 };
//! builder.push(&SegmentEntry {
//!     revision,
//!     key: b"a",
//!     create_revision: 2,
//!     version: 1,
//!     lease: 0,
//!     stored_bytes: 12,
//!     frees_bytes: 0,
//!     encoded: b"\x0a\x01a\x10\x02\x18\x02\x20\x01\x2a\x01b",
//! });
//! let segment = Segment::open(SegmentId(7), builder.finish()).expect("just built");
//! let change = segment.find(revision).expect("undamaged").expect("revision exists");
//! assert!(change.encoded.ends_with(b"b"));
//! ```
//!
//! # Invariants
//!
//! - A segment has at least one change, and revisions ascend strictly.
//! - Every byte is checksummed. Header, tables and trailer are verified on open, and each change with its
//!   revision on every read. Corrupt data is reported with its offset and never returned.

mod build;
mod error;
mod footer;
mod frames;
mod key_order;
mod keys;
mod layout;
mod merge;
mod merged_keys;
mod read;
mod read_ahead;
mod renumber;
mod scrub;
#[cfg(test)]
mod tests;

use std::fmt;

use bytes::Bytes;

pub use build::SegmentBuilder;
pub use error::{SegmentDamage, SegmentDamageKind};
pub use footer::SegmentFooter;
pub use frames::SegmentFrames;
pub use keys::{KeyTableCursor, KeyTableRow, common_prefix_len};
pub use merge::{SegmentChunk, SegmentMerger};
pub use merged_keys::MergedKeyTables;
pub use read::Segment;
pub use read_ahead::ReadAhead;
pub use scrub::SegmentScrubber;

/// Size at which the in-memory records are sealed into a segment. The last change may exceed it.
pub const HISTORY_SEGMENT_BYTES: u64 = 8 << 20;

/// File name suffix of segments.
pub const FILE_SUFFIX: &str = ".seg";

/// Identifies a change by its store revision and its position within the request.
///
/// Ordered by `main`, then `sub`. History, watch events and hashes all use this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChangeRevision {
    /// Store revision; not negative. The first change has 2, 0 stands for none.
    pub main: i64,
    /// Index of the change within its request; below 2^32.
    pub sub: i64,
}

impl ChangeRevision {
    /// The position right after this one.
    #[must_use]
    pub fn next_sub(self) -> Self {
        Self {
            sub: self.sub + 1,
            ..self
        }
    }

    /// The position right before this one. It is above all changes of earlier revisions.
    #[must_use]
    pub fn previous_sub(self) -> Self {
        Self {
            sub: self.sub - 1,
            ..self
        }
    }

    /// The first sub revision of `main`.
    #[must_use]
    pub const fn start_of(main: i64) -> Self {
        Self { main, sub: 0 }
    }

    /// An upper bound for all sub revisions of `main`.
    #[must_use]
    pub const fn end_of(main: i64) -> Self {
        Self {
            main,
            sub: i64::MAX,
        }
    }
}

impl fmt::Display for ChangeRevision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.main, self.sub)
    }
}

/// Identifies a segment. IDs are never reused within a data directory, and do not reflect revision order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentId(pub u64);

impl SegmentId {
    /// Name of the file, without its directory.
    #[must_use]
    pub fn file_name(self) -> String {
        format!("{:016x}{FILE_SUFFIX}", self.0)
    }

    /// Parses a segment's file name.
    #[must_use]
    pub fn from_file_name(name: &str) -> Option<Self> {
        let digits = name.strip_suffix(FILE_SUFFIX)?;
        let id = SegmentId(u64::from_str_radix(digits, 16).ok()?);
        // The parser also accepts a sign, capitals and fewer digits. Such a name is not the one
        // under which this ID would be opened.
        (id.file_name() == name).then_some(id)
    }
}

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// A put or delete to be stored in a segment.
#[derive(Clone, Copy, Debug)]
pub struct SegmentEntry<'a> {
    /// The change's revision, which must be greater than the previous entry's.
    pub revision: ChangeRevision,
    /// The changed key, which must equal the key in `encoded`.
    pub key: &'a [u8],
    /// The revision at which the key was last created; 0 for a tombstone.
    pub create_revision: i64,
    /// Number of puts since the key was last created; 0 for a tombstone.
    pub version: i64,
    /// The lease that the key is attached to; 0 for none.
    pub lease: i64,
    /// Bytes of the pair as etcd stores it: those of `encoded`, or fewer for a tombstone.
    pub stored_bytes: u32,
    /// Logical bytes freed by compacting past this change.
    pub frees_bytes: u64,
    /// The `mvccpb.KeyValue` bytes; field 1, the key, comes first.
    pub encoded: &'a [u8],
}

impl SegmentEntry<'_> {
    /// The change's row in the key table.
    #[must_use]
    pub fn key_row(&self) -> KeyTableRow {
        KeyTableRow {
            revision: self.revision,
            create_revision: self.create_revision,
            version: self.version,
            lease: self.lease,
            stored_bytes: self.stored_bytes,
        }
    }
}

/// A change read from a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredChange {
    /// The revision of the change.
    pub revision: ChangeRevision,
    /// Logical bytes freed by compacting past this change.
    pub frees_bytes: u64,
    /// The `mvccpb.KeyValue` bytes: a slice of the file.
    pub encoded: Bytes,
}
