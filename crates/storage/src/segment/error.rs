//! Segment corruption errors.

use std::error::Error;
use std::sync::Arc;

use super::SegmentId;

/// Corruption in a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("segment {}: damaged at offset {offset}: {fault}", segment.file_name())]
pub struct SegmentDamage {
    /// The damaged segment.
    pub segment: SegmentId,
    /// The file offset of the corruption.
    pub offset: u64,
    /// The kind of corruption.
    pub fault: SegmentDamageKind,
}

impl SegmentDamage {
    /// Stops the member from a place that cannot return an error.
    ///
    /// # Panics
    /// Always. The payload is an `Arc<dyn Error + Send + Sync>`, so that panic hooks get both the type and the text.
    #[track_caller]
    pub fn stop_member(self) -> ! {
        std::panic::panic_any::<Arc<dyn Error + Send + Sync>>(Arc::new(self))
    }
}

/// The kind of corruption in a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SegmentDamageKind {
    /// The file is shorter than header plus trailer.
    #[error("segment file is truncated at {length} bytes")]
    Truncated {
        /// Length of the file, in bytes.
        length: u64,
    },
    /// The magic number at the start or end is wrong.
    #[error("not a segment file (wrong magic number)")]
    Magic,
    /// The format is newer than this release supports.
    #[error("segment format version {found} is newer than the supported version {known}")]
    Newer {
        /// The format version found in the segment header.
        found: u32,
        /// The newest version that this release reads.
        known: u32,
    },
    /// The ID in the header does not match the file name.
    #[error("segment file header has wrong segment ID {found}")]
    Id {
        /// The segment ID in the header.
        found: SegmentId,
    },
    /// Header, tables or trailer do not match their checksum.
    #[error("checksum of the segment's tables is {actual:#010x}, expected {expected:#010x}")]
    TableChecksum {
        /// The checksum stored in the file.
        expected: u32,
        /// The checksum computed from the data.
        actual: u32,
    },
    /// The table offsets in the segment's trailer do not match the file.
    #[error("invalid table offsets in the segment trailer")]
    Layout,
    /// The revision table is not in order.
    #[error("the segment's revision table is out of order")]
    RowOrder,
    /// A row of the segment file's key table cannot be decoded.
    #[error("malformed key table in the segment")]
    KeyTable,
    /// A change does not match its checksum.
    #[error(
        "checksum of the change at revision {main}.{sub} is {actual:#010x}, expected {expected:#010x}"
    )]
    Checksum {
        /// Store revision of the change.
        main: i64,
        /// Sub revision of the change.
        sub: i64,
        /// The checksum stored in the file.
        expected: u32,
        /// The checksum computed from the data.
        actual: u32,
    },
    /// A change cannot be read although its checksum is right.
    #[error("malformed key-value record at revision {main}.{sub}")]
    Frame {
        /// Store revision of the change.
        main: i64,
        /// Sub revision of the change.
        sub: i64,
    },
}
