//! Writes a bbolt file from sorted pairs, in two passes.

use std::io::Write;

use super::PAGE_BYTES;
use super::build::{Block, Builder, Output, Piece};
use super::error::WriteError;
use super::meta::{Meta, NO_FREELIST};
use super::page::{Kind, PageId};

/// The transaction ID in the first meta page. The second has the previous one, as in bbolt's own snapshots.
///
/// Source: bbolt v1.5.0, `tx.go`, `WriteTo`.
const TRANSACTION: u64 = 2;

/// A file's page count and root page, computed before writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    pages: u64,
    root: PageId,
}

impl Layout {
    /// Exact length of the file, in bytes.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

/// The first pass: computes the layout from the lengths of all pairs.
#[derive(Debug)]
pub struct Sizer {
    builder: Builder<Nowhere>,
}

#[derive(Debug)]
struct Nowhere;

impl Output for Nowhere {
    fn run(&mut self, _id: PageId, _kind: Kind, _block: &Block) -> Result<(), WriteError> {
        Ok(())
    }
}

impl Sizer {
    /// Creates a planner for an empty file.
    #[must_use]
    pub fn new() -> Self {
        Self {
            builder: Builder::new(Nowhere),
        }
    }

    /// Starts a bucket. Names must ascend.
    ///
    /// # Errors
    ///
    /// [`WriteError::KeyLength`], [`WriteError::Order`].
    pub fn bucket(&mut self, name: &[u8]) -> Result<(), WriteError> {
        self.builder.bucket(name)
    }

    /// Adds a pair with these lengths to the current bucket.
    ///
    /// # Errors
    ///
    /// [`WriteError::KeyLength`], [`WriteError::ValueLength`], [`WriteError::NoBucket`].
    pub fn pair(&mut self, key_bytes: usize, value_bytes: usize) -> Result<(), WriteError> {
        self.builder
            .pair(Piece::sized(key_bytes), Piece::sized(value_bytes))
    }

    /// The layout of a file with these pairs.
    ///
    /// # Errors
    ///
    /// None in this pass; the type is shared with the second.
    pub fn finish(mut self) -> Result<Layout, WriteError> {
        let (pages, root) = self.builder.finish()?;
        Ok(Layout { pages, root })
    }
}

impl Default for Sizer {
    fn default() -> Self {
        Self::new()
    }
}

/// The second pass: writes the file sequentially.
///
/// The output may be drained between calls; see [`Writer::output_mut`]. Each call writes at most one page run
/// per tree level, in three small writes each, so files should be buffered. After an error the output is
/// invalid.
#[derive(Debug)]
pub struct Writer<W> {
    builder: Builder<Stream<W>>,
    layout: Layout,
    /// The previous key of this bucket, for checking the order.
    last_key: Vec<u8>,
}

#[derive(Debug)]
struct Stream<W> {
    output: W,
    /// The page count in the layout.
    pages: u64,
}

impl<W: Write> Output for Stream<W> {
    fn run(&mut self, id: PageId, kind: Kind, block: &Block) -> Result<(), WriteError> {
        let pages = block.pages();
        if id.0 + pages > self.pages {
            return Err(WriteError::Layout);
        }
        let table = block.table(id, kind, (pages - 1) as u32);
        let unused = pages * PAGE_BYTES as u64 - block.bytes();
        let zeros = &[0; PAGE_BYTES][..unused as usize];
        for part in [&table, block.data(), zeros] {
            self.output.write_all(part).map_err(WriteError::Output)?;
        }
        Ok(())
    }
}

impl<W: Write> Writer<W> {
    /// Begins a file and writes its meta pages.
    ///
    /// # Errors
    ///
    /// [`WriteError::Output`].
    pub fn new(mut output: W, layout: Layout) -> Result<Self, WriteError> {
        for (id, transaction) in [(0, TRANSACTION), (1, TRANSACTION - 1)] {
            let meta = Meta {
                page_bytes: PAGE_BYTES as u32,
                root: layout.root,
                freelist: NO_FREELIST,
                pages: layout.pages,
                transaction,
            };
            output
                .write_all(&meta.encode(PageId(id)))
                .map_err(WriteError::Output)?;
        }
        let pages = layout.pages;
        Ok(Self {
            builder: Builder::new(Stream { output, pages }),
            layout,
            last_key: Vec::new(),
        })
    }

    /// Starts a bucket. Names must ascend.
    ///
    /// # Errors
    ///
    /// Any [`WriteError`].
    pub fn bucket(&mut self, name: &[u8]) -> Result<(), WriteError> {
        self.last_key.clear();
        self.builder.bucket(name)
    }

    /// Adds a pair to the current bucket. Keys must ascend.
    ///
    /// # Errors
    ///
    /// Any [`WriteError`].
    pub fn pair(&mut self, key: &[u8], value: &[u8]) -> Result<(), WriteError> {
        if key <= self.last_key.as_slice() && !key.is_empty() {
            return Err(WriteError::Order);
        }
        self.builder.pair(Piece::of(key), Piece::of(value))?;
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
    /// [`WriteError::Layout`], [`WriteError::Output`].
    pub fn finish(mut self) -> Result<W, WriteError> {
        let (pages, root) = self.builder.finish()?;
        if (Layout { pages, root }) != self.layout {
            return Err(WriteError::Layout);
        }
        Ok(self.builder.pages.output.output)
    }
}
