//! Writes a bbolt file from sorted pairs, in two passes.

use std::io::Write;

use super::PAGE_BYTES;
use super::build::{BoltFileBuilder, BytesOrLength, PageBuilder, PageSink};
use super::error::BoltWriteError;
use super::meta::{MetaPage, NO_FREELIST};
use super::page::{PageId, PageKind};

/// The transaction ID in the first meta page. The second has the previous one, as in bbolt's own snapshots.
///
/// Source: bbolt v1.5.0, `tx.go`, `WriteTo`.
const TRANSACTION: u64 = 2;

/// A file's page count and root page, computed before writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileLayout {
    pages: u64,
    root: PageId,
}

impl FileLayout {
    /// Exact length of the file, in bytes.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

/// The first pass of writing a bbolt file: computes its layout from the lengths of all pairs.
#[derive(Debug)]
pub struct LayoutPlanner {
    builder: BoltFileBuilder<NullPageSink>,
}

#[derive(Debug)]
struct NullPageSink;

impl PageSink for NullPageSink {
    fn write_page_run(
        &mut self,
        _id: PageId,
        _kind: PageKind,
        _block: &PageBuilder,
    ) -> Result<(), BoltWriteError> {
        Ok(())
    }
}

impl LayoutPlanner {
    /// Creates a planner for an empty file.
    #[must_use]
    pub fn new() -> Self {
        Self {
            builder: BoltFileBuilder::new(NullPageSink),
        }
    }

    /// Starts a bucket. Names must ascend.
    ///
    /// # Errors
    ///
    /// [`BoltWriteError::KeyLength`], [`BoltWriteError::Order`].
    pub fn begin_bucket(&mut self, name: &[u8]) -> Result<(), BoltWriteError> {
        self.builder.begin_bucket(name)
    }

    /// Adds a pair with these lengths to the current bucket.
    ///
    /// # Errors
    ///
    /// [`BoltWriteError::KeyLength`], [`BoltWriteError::ValueLength`], [`BoltWriteError::NoBucket`].
    pub fn add_pair(&mut self, key_bytes: usize, value_bytes: usize) -> Result<(), BoltWriteError> {
        self.builder.add_pair(
            BytesOrLength::length_only(key_bytes),
            BytesOrLength::length_only(value_bytes),
        )
    }

    /// Returns the layout of a bbolt file with the pairs added so far.
    ///
    /// # Errors
    ///
    /// None in this pass; the type is shared with the second.
    pub fn finish(mut self) -> Result<FileLayout, BoltWriteError> {
        let (pages, root) = self.builder.finish()?;
        Ok(FileLayout { pages, root })
    }
}

impl Default for LayoutPlanner {
    fn default() -> Self {
        Self::new()
    }
}

/// The second pass of writing a bbolt file: emits its pages sequentially.
///
/// The output may be drained between calls; see [`BoltWriter::output_mut`]. Each call writes at most one page run
/// per tree level, in three small writes each, so files should be buffered. After an error the output is
/// invalid.
#[derive(Debug)]
pub struct BoltWriter<W> {
    builder: BoltFileBuilder<WritingPageSink<W>>,
    layout: FileLayout,
    /// The previous key of this bucket, for checking the order.
    last_key: Vec<u8>,
}

#[derive(Debug)]
struct WritingPageSink<W> {
    output: W,
    /// The number of pages that the sizing pass planned.
    pages: u64,
}

impl<W: Write> PageSink for WritingPageSink<W> {
    fn write_page_run(
        &mut self,
        id: PageId,
        kind: PageKind,
        block: &PageBuilder,
    ) -> Result<(), BoltWriteError> {
        let pages = block.page_count();
        // The file's length may already have been announced, so nothing is written past it.
        if id.0 + pages > self.pages {
            return Err(BoltWriteError::Layout);
        }
        let table = block.encode_header_and_elements(id, kind, (pages - 1) as u32);
        let unused = pages * PAGE_BYTES as u64 - block.unpadded_len();
        let zeros = &[0; PAGE_BYTES][..unused as usize];
        for part in [&table, block.data(), zeros] {
            self.output
                .write_all(part)
                .map_err(BoltWriteError::Output)?;
        }
        Ok(())
    }
}

impl<W: Write> BoltWriter<W> {
    /// Begins a file and writes its meta pages.
    ///
    /// # Errors
    ///
    /// [`BoltWriteError::Output`].
    pub fn new(mut output: W, layout: FileLayout) -> Result<Self, BoltWriteError> {
        for (id, transaction) in [(0, TRANSACTION), (1, TRANSACTION - 1)] {
            let meta = MetaPage {
                page_bytes: PAGE_BYTES as u32,
                root: layout.root,
                freelist: NO_FREELIST,
                pages: layout.pages,
                transaction,
            };
            output
                .write_all(&meta.encode(PageId(id)))
                .map_err(BoltWriteError::Output)?;
        }
        let pages = layout.pages;
        Ok(Self {
            builder: BoltFileBuilder::new(WritingPageSink { output, pages }),
            layout,
            last_key: Vec::new(),
        })
    }

    /// Starts a bucket. Names must ascend.
    ///
    /// # Errors
    ///
    /// Any [`BoltWriteError`].
    pub fn begin_bucket(&mut self, name: &[u8]) -> Result<(), BoltWriteError> {
        self.last_key.clear();
        self.builder.begin_bucket(name)
    }

    /// Adds a pair to the current bucket. Keys must ascend.
    ///
    /// # Errors
    ///
    /// Any [`BoltWriteError`].
    pub fn add_pair(&mut self, key: &[u8], value: &[u8]) -> Result<(), BoltWriteError> {
        // An empty key is left to the builder, which reports its length instead of a wrong order.
        if key <= self.last_key.as_slice() && !key.is_empty() {
            return Err(BoltWriteError::Order);
        }
        self.builder.add_pair(
            BytesOrLength::from_bytes(key),
            BytesOrLength::from_bytes(value),
        )?;
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        Ok(())
    }

    /// Returns the output, so that the caller can drain it.
    pub fn output_mut(&mut self) -> &mut W {
        &mut self.builder.pages.output.output
    }

    /// Writes the remaining pages and returns the output without flushing it.
    ///
    /// # Errors
    ///
    /// [`BoltWriteError::Layout`], [`BoltWriteError::Output`].
    pub fn finish(mut self) -> Result<W, BoltWriteError> {
        let (pages, root) = self.builder.finish()?;
        if (FileLayout { pages, root }) != self.layout {
            return Err(BoltWriteError::Layout);
        }
        Ok(self.builder.pages.output.output)
    }
}
