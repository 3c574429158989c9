//! etcd's backend file: the format of `member/snap/db`, of saved snapshots and of snapshots sent to
//! followers. Kvorum uses it only for import and export.
//!
//! # Design
//!
//! The file is a bbolt database: B+trees in fixed-size pages. A *bucket* is a named tree of key-value pairs.
//! The *root* tree maps names to buckets and is found through one of two *meta pages*. A large page continues
//! in overflow pages, together a *page run*. A small bucket is stored *inline* in the root tree. See
//! `docs/formats/bolt.md`.
//!
//! Files are never modified in place. [`BoltReader`] scans a file in key order, and [`BoltWriter`] writes one
//! sequentially from sorted pairs. The meta pages come first but describe later pages, so writing takes two
//! passes: [`LayoutPlanner`] computes the [`FileLayout`] from the pairs' lengths, and the writer then takes the pairs.
//! The layout also gives the exact file length, which a snapshot must announce up front.
//!
//! [`rewrite()`] copies a file with changes. [`schema`] defines etcd's buckets and keys.
//!
//! ```
//! use kvorum_storage::bolt::{BoltReader, BoltWriter, LayoutPlanner};
//!
//! let mut planner = LayoutPlanner::new();
//! planner.begin_bucket(b"meta")?;
//! planner.add_pair(b"term".len(), 8)?;
//! let layout = planner.finish()?;
//!
//! let mut writer = BoltWriter::new(Vec::new(), layout)?;
//! writer.begin_bucket(b"meta")?;
//! writer.add_pair(b"term", &7_u64.to_be_bytes())?;
//! let file = writer.finish()?;
//! assert_eq!(file.len() as u64, layout.file_bytes());
//!
//! let reader = BoltReader::open(file.as_slice())?;
//! let meta = reader.bucket(b"meta")?.expect("written above");
//! let mut pairs = reader.pairs(&meta)?;
//! assert_eq!(pairs.next()?, Some((&b"term"[..], &7_u64.to_be_bytes()[..])));
//! assert_eq!(pairs.next()?, None);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Invariants
//!
//! - The reader checks every pointer, count and length before following it or allocating. Keys must ascend
//!   strictly, so no page is visited twice and every scan ends. It holds one page run per tree level, and
//!   these cannot overlap, so memory is bounded by the file size plus two pages.
//! - The writer holds one page and one pair per tree level. Every page after the meta pages belongs to
//!   exactly one tree, so etcd's consistency checks pass.

mod build;
mod cursor;
mod error;
mod meta;
mod page;
mod reader;
mod rewrite;
pub mod schema;
#[cfg(test)]
mod tests;
mod writer;

pub use cursor::{KeyValueRef, PairCursor};
pub use error::{BoltReadError, BoltWriteError, MetaDamage, PageDamage};
pub use page::PageId;
pub use reader::{BoltReader, Bucket, BucketCursor, ReadAt};
pub use rewrite::{Patch, RewriteError, rewrite};
pub use writer::{BoltWriter, FileLayout, LayoutPlanner};

/// Page size of the files that we write. Other sizes can be read.
pub const PAGE_BYTES: usize = 4096;
/// Maximum length of a key or bucket name. The minimum is one byte.
///
/// Source: bbolt v1.5.0, `bucket.go`, `MaxKeySize`.
pub const KEY_BYTES_MAX: usize = 32_768;
/// Maximum length of a value. Values may be empty.
///
/// Source: bbolt v1.5.0, `bucket.go`, `MaxValueSize`.
pub const VALUE_BYTES_MAX: usize = (1 << 31) - 2;
