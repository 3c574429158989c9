//! Errors from reading and writing bbolt files.

use std::io;

use super::{KEY_BYTES_MAX, PageId, VALUE_BYTES_MAX};

/// Reasons a bbolt file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BoltReadError {
    /// An I/O error.
    #[error("reading {length} bytes at offset {offset} of the database file failed")]
    Disk {
        /// The file offset of the failed read.
        offset: u64,
        /// Number of bytes that the failed read requested.
        length: usize,
        /// The underlying error.
        source: io::Error,
    },
    /// Both meta pages are invalid: this is not a bbolt file, or its start is corrupt.
    #[error("database file has no valid meta page (page 0: {first}; page 1: {second})")]
    NoMeta {
        /// What is wrong with meta page 0.
        first: MetaDamage,
        /// What is wrong with meta page 1.
        second: MetaDamage,
    },
    /// The file ends before its last page.
    #[error("database file is truncated: {file_bytes} bytes, expected {needed_bytes}")]
    Truncated {
        /// Actual length of the database file.
        file_bytes: u64,
        /// The file length that the bbolt meta page requires.
        needed_bytes: u64,
    },
    /// A page is corrupt.
    #[error("corrupt database page {page} at offset {offset}: {damage}")]
    Damaged {
        /// The corrupt bbolt page; for an inline bucket, the page that contains it.
        page: PageId,
        /// The page's file offset.
        offset: u64,
        /// What is wrong with the page.
        damage: PageDamage,
    },
}

/// What is wrong with a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetaDamage {
    /// The file is too short for this meta page.
    #[error("the file ends before the end of this page")]
    Missing,
    /// Page 0 is invalid, so the page size is unknown, and no page size leads to a valid page 1.
    #[error("not valid at any supported page size")]
    NotLocated,
    /// The magic number is not bbolt's.
    #[error("wrong bbolt magic number {0:#010x}")]
    Magic(u32),
    /// The format version is not supported.
    #[error("unknown bbolt format version {0}")]
    Version(u32),
    /// The checksum does not match.
    #[error("meta page checksum mismatch")]
    Checksum,
    /// The page size is not a supported power of two, or does not match the meta page's offset.
    #[error("invalid bbolt page size {0}")]
    PageSize(u32),
}

/// What is wrong with a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PageDamage {
    /// A child pointer is out of range.
    #[error("bbolt child pointer refers to page {0}, which is outside of the file's data pages")]
    Pointer(PageId),
    /// The header has the wrong page ID.
    #[error("bbolt page header has wrong page ID {0}")]
    Id(PageId),
    /// The page is neither a leaf nor a branch, or is a branch where a leaf is required.
    #[error("unexpected bbolt page type, flags {0:#x}")]
    Kind(u16),
    /// The page claims more overflow pages than the file contains.
    #[error("{0} overflow pages extend past the end of the file")]
    Overflow(u32),
    /// The page is empty but must not be, or has more elements than fit.
    #[error("invalid element count {0} in the page header")]
    Count(u16),
    /// An element extends past the page or overlaps another.
    #[error("bbolt page element {0} extends past the page or overlaps another element")]
    Element(usize),
    /// The key of this element is empty or too long. The second field is its length.
    #[error("key of bbolt page element {0} is {1} bytes long, must be 1 to {KEY_BYTES_MAX}")]
    KeyLength(usize, usize),
    /// A key is not above the previous one, or is outside its parent's bounds.
    #[error("key of bbolt page element {0} is out of order")]
    KeyOrder(usize),
    /// A bucket contains another bucket, which etcd never creates.
    #[error("bbolt page element {0} is an unexpected nested bucket")]
    NestedBucket(usize),
    /// The root tree contains a plain key-value pair.
    #[error("bbolt page element {0} is a key outside any bucket")]
    KeyOutsideBucket(usize),
    /// A bucket has no header, or an oversized inline page.
    #[error("element {0} is not a valid bbolt bucket")]
    Bucket(usize),
    /// A child pointer refers to an ancestor page or overlaps one.
    #[error("bbolt child pointer refers to page {0}, which forms a cycle")]
    Cycle(PageId),
    /// The tree is deeper than any valid one.
    #[error("bbolt tree has too many levels of pages")]
    Depth,
}

/// Reasons a bbolt file cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum BoltWriteError {
    /// An I/O error.
    #[error("writing the database file failed")]
    Output(#[source] io::Error),
    /// A key or bucket name is empty or too long.
    #[error("bbolt key or bucket name length is {0} bytes, must be 1 to {KEY_BYTES_MAX}")]
    KeyLength(usize),
    /// A value is too long.
    #[error("bbolt value length is {0} bytes, must be at most {VALUE_BYTES_MAX}")]
    ValueLength(usize),
    /// Keys or bucket names are not strictly ascending.
    #[error("bbolt keys and bucket names must be written in ascending order")]
    Order,
    /// A key-value pair was written before any bucket was started.
    #[error("bbolt key written before any bucket was started")]
    NoBucket,
    /// The sizing pass and the writing pass saw different pairs. The output is invalid.
    #[error("written data does not match the precomputed bbolt file layout")]
    Layout,
}
