//! Builds bbolt trees bottom-up.
//!
//! Sorted pairs fill a leaf. A full leaf is emitted, and its first key and page ID are added to the parent
//! branch, which fills in the same way. At the end, the last page of each level is emitted, up to the root.
//!
//! Both passes run this code. In the sizing pass, a [`Piece`] has a length but no bytes.

use super::error::WriteError;
use super::page::{BUCKET_BYTES, BUCKET_FLAG, ELEMENT_BYTES, FIRST_PAGE, HEADER_BYTES};
use super::page::{Header, Kind, PageId};
use super::{KEY_BYTES_MAX, PAGE_BYTES, VALUE_BYTES_MAX};

/// Pages are filled to 90%, as etcd does for sequential keys and when defragmenting.
///
/// Source: etcd v3.7.1, `server/storage/backend/batch_tx.go`, `unsafePut`.
const FILL_BYTES: u64 = PAGE_BYTES as u64 * 9 / 10;
/// Minimum number of elements per page, unless the tree has fewer.
///
/// Source: bbolt v1.5.0, `internal/common/page.go`, `MinKeysPerPage`.
const ELEMENTS_MIN: usize = 2;
/// About the number of short pairs in a leaf.
const ELEMENTS_USUAL: usize = 32;
/// Maximum page size of an inline bucket.
///
/// Source: bbolt v1.5.0, `bucket.go`, `maxInlineBucketSize`.
const INLINE_BYTES_MAX: u64 = PAGE_BYTES as u64 / 4;
/// Element offsets are 32 bits wide, which limits where an element can start.
const ELEMENT_START_MAX: u64 = u32::MAX as u64 - KEY_BYTES_MAX as u64;

// A page of minimal pairs must not overflow the 16-bit element count, and two maximal pairs must fit in one
// page run.
const _: () = assert!(PAGE_BYTES / ELEMENT_BYTES < u16::MAX as usize);
const _: () = assert!((VALUE_BYTES_MAX as u64) < ELEMENT_START_MAX);

/// A key or a value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Piece<'a> {
    length: usize,
    /// Empty while sizing.
    bytes: &'a [u8],
}

impl<'a> Piece<'a> {
    pub(super) fn of(bytes: &'a [u8]) -> Self {
        let length = bytes.len();
        Self { length, bytes }
    }

    pub(super) fn sized(length: usize) -> Self {
        Self { length, bytes: &[] }
    }
}

#[derive(Clone, Copy, Debug)]
enum Tag {
    Pair,
    Bucket,
    Child(PageId),
}

/// A page that is being filled.
#[derive(Debug, Default)]
pub(super) struct Block {
    elements: Vec<Element>,
    /// Keys and values in order.
    data: Vec<u8>,
    /// Length of the page so far, without its header.
    body_bytes: u64,
}

#[derive(Debug)]
struct Element {
    tag: Tag,
    key_length: usize,
    value_length: usize,
}

impl Block {
    fn push(&mut self, tag: Tag, key: Piece<'_>, value: Piece<'_>) {
        self.body_bytes += element_bytes(key, value);
        // Reserve a full page up front to avoid six reallocations per page.
        if self.data.capacity() == 0 && !key.bytes.is_empty() {
            self.data.reserve(PAGE_BYTES.max(key.length + value.length));
        }
        self.data.extend_from_slice(key.bytes);
        self.data.extend_from_slice(value.bytes);
        if self.elements.capacity() == 0 {
            self.elements.reserve(ELEMENTS_USUAL);
        }
        self.elements.push(Element {
            tag,
            key_length: key.length,
            value_length: value.length,
        });
    }

    pub(super) fn bytes(&self) -> u64 {
        HEADER_BYTES as u64 + self.body_bytes
    }

    /// Includes overflow pages.
    pub(super) fn pages(&self) -> u64 {
        self.bytes().div_ceil(PAGE_BYTES as u64)
    }

    fn first_key(&self) -> Piece<'_> {
        let length = self.elements.first().map_or(0, |first| first.key_length);
        // While sizing there are no bytes.
        let bytes = self.data.get(..length).unwrap_or_default();
        Piece { length, bytes }
    }

    pub(super) fn table(&self, id: PageId, kind: Kind, overflow: u32) -> Vec<u8> {
        let table_bytes = self.elements.len() * ELEMENT_BYTES;
        let mut page = Vec::with_capacity(HEADER_BYTES + table_bytes);
        let header = Header {
            id,
            flags: kind.flags(),
            count: self.elements.len() as u16,
            overflow,
        };
        header.encode(&mut page);
        // Offsets are relative to their own element.
        let mut position = table_bytes;
        for element in &self.elements {
            let offset = (position as u32).to_le_bytes();
            let key_length = (element.key_length as u32).to_le_bytes();
            let value_length = (element.value_length as u32).to_le_bytes();
            match element.tag {
                Tag::Child(id) => {
                    page.extend_from_slice(&offset);
                    page.extend_from_slice(&key_length);
                    page.extend_from_slice(&id.0.to_le_bytes());
                }
                Tag::Pair | Tag::Bucket => {
                    let is_bucket = matches!(element.tag, Tag::Bucket);
                    let flags = if is_bucket { BUCKET_FLAG } else { 0 };
                    page.extend_from_slice(&flags.to_le_bytes());
                    page.extend_from_slice(&offset);
                    page.extend_from_slice(&key_length);
                    page.extend_from_slice(&value_length);
                }
            }
            position += element.key_length + element.value_length;
            position -= ELEMENT_BYTES;
        }
        page
    }

    /// The keys and values, which follow the table.
    pub(super) fn data(&self) -> &[u8] {
        &self.data
    }
}

fn element_bytes(key: Piece<'_>, value: Piece<'_>) -> u64 {
    (ELEMENT_BYTES + key.length + value.length) as u64
}

/// Receives finished pages.
pub(super) trait Output {
    /// Called with consecutive page runs, in file order.
    fn run(&mut self, id: PageId, kind: Kind, block: &Block) -> Result<(), WriteError>;
}

/// Assigns page IDs and forwards the pages to a sink.
#[derive(Debug)]
pub(super) struct Pages<O> {
    next: u64,
    pub(super) output: O,
}

impl<O: Output> Pages<O> {
    fn run(&mut self, kind: Kind, block: &Block) -> Result<PageId, WriteError> {
        let id = PageId(self.next);
        self.next += block.pages();
        self.output.run(id, kind, block)?;
        Ok(id)
    }
}

/// One level of a tree: the page that is being filled.
#[derive(Debug, Default)]
struct Level {
    page: Block,
    /// An element that did not fit. It starts the next page only if another follows, since a page needs two.
    held: Block,
}

impl Level {
    /// Returns the previous page once it is complete.
    fn push(&mut self, tag: Tag, key: Piece<'_>, value: Piece<'_>) -> Option<Block> {
        let mut full = None;
        if !self.held.elements.is_empty() {
            full = Some(std::mem::take(&mut self.page));
            std::mem::swap(&mut self.page, &mut self.held);
        }
        let bytes = self.page.bytes() + element_bytes(key, value);
        if self.page.elements.len() >= ELEMENTS_MIN && bytes > FILL_BYTES {
            self.held.push(tag, key, value);
        } else {
            self.page.push(tag, key, value);
        }
        full
    }

    /// Returns the last page, preceded by another if the deferred element could not be added to it.
    fn close(mut self) -> (Option<Block>, Block) {
        if self.page.bytes() > ELEMENT_START_MAX && !self.held.elements.is_empty() {
            return (Some(self.page), self.held);
        }
        self.page.elements.append(&mut self.held.elements);
        self.page.data.append(&mut self.held.data);
        self.page.body_bytes += self.held.body_bytes;
        (None, self.page)
    }
}

/// An append-only tree under construction.
#[derive(Debug, Default)]
struct Tree {
    /// From the leaves upwards.
    levels: Vec<Level>,
}

impl Tree {
    fn push<O: Output>(
        &mut self,
        pages: &mut Pages<O>,
        tag: Tag,
        key: Piece<'_>,
        value: Piece<'_>,
    ) -> Result<(), WriteError> {
        if self.levels.is_empty() {
            self.levels.push(Level::default());
        }
        let mut full = self.levels[0].push(tag, key, value);
        let mut height = 0;
        while let Some(block) = full {
            full = self.raise(pages, height, &block)?;
            height += 1;
        }
        Ok(())
    }

    /// Returns the parent page if this completed it.
    fn raise<O: Output>(
        &mut self,
        pages: &mut Pages<O>,
        height: usize,
        block: &Block,
    ) -> Result<Option<Block>, WriteError> {
        let child = pages.run(kind(height), block)?;
        if self.levels.len() == height + 1 {
            self.levels.push(Level::default());
        }
        let key = block.first_key();
        let above = &mut self.levels[height + 1];
        Ok(above.push(Tag::Child(child), key, Piece::sized(0)))
    }

    /// Writes all pages except the root, which it returns.
    fn finish<O: Output>(mut self, pages: &mut Pages<O>) -> Result<(Kind, Block), WriteError> {
        let mut height = 0;
        while let Some(level) = self.levels.get_mut(height) {
            let (before, last) = std::mem::take(level).close();
            if before.is_none() && self.levels.len() == height + 1 {
                return Ok((kind(height), last));
            }
            for block in before.iter().chain([&last]) {
                let mut full = self.raise(pages, height, block)?;
                let mut above = height + 1;
                while let Some(block) = full {
                    full = self.raise(pages, above, &block)?;
                    above += 1;
                }
            }
            height += 1;
        }
        Ok((Kind::Leaf, Block::default()))
    }
}

fn kind(height: usize) -> Kind {
    if height == 0 {
        Kind::Leaf
    } else {
        Kind::Branch
    }
}

/// Builds all buckets of a file and the root tree.
#[derive(Debug)]
pub(super) struct Builder<O> {
    pub(super) pages: Pages<O>,
    root: Tree,
    /// The bucket that is being filled, and its name.
    bucket: Option<(Vec<u8>, Tree)>,
}

impl<O: Output> Builder<O> {
    pub(super) fn new(output: O) -> Self {
        Self {
            pages: Pages {
                next: FIRST_PAGE.0,
                output,
            },
            root: Tree::default(),
            bucket: None,
        }
    }

    /// Also ends the previous bucket.
    pub(super) fn bucket(&mut self, name: &[u8]) -> Result<(), WriteError> {
        check_key_length(name.len())?;
        if let Some((before, _)) = &self.bucket
            && name <= before.as_slice()
        {
            return Err(WriteError::Order);
        }
        self.end_bucket()?;
        self.bucket = Some((name.to_vec(), Tree::default()));
        Ok(())
    }

    pub(super) fn pair(&mut self, key: Piece<'_>, value: Piece<'_>) -> Result<(), WriteError> {
        check_key_length(key.length)?;
        if value.length > VALUE_BYTES_MAX {
            return Err(WriteError::ValueLength(value.length));
        }
        let (_, tree) = self.bucket.as_mut().ok_or(WriteError::NoBucket)?;
        tree.push(&mut self.pages, Tag::Pair, key, value)
    }

    /// Returns the number of pages and the root page.
    pub(super) fn finish(&mut self) -> Result<(u64, PageId), WriteError> {
        self.end_bucket()?;
        let (kind, block) = std::mem::take(&mut self.root).finish(&mut self.pages)?;
        let root = self.pages.run(kind, &block)?;
        Ok((self.pages.next, root))
    }

    fn end_bucket(&mut self) -> Result<(), WriteError> {
        let Some((name, tree)) = self.bucket.take() else {
            return Ok(());
        };
        let (kind, block) = tree.finish(&mut self.pages)?;
        // A small bucket is stored inline after its header. Otherwise the header points to the root page.
        let (root, inline) = if kind == Kind::Leaf && block.bytes() <= INLINE_BYTES_MAX {
            (PageId(0), Some(&block))
        } else {
            (self.pages.run(kind, &block)?, None)
        };
        let sequence = 0_u64;
        let mut value = [root.0.to_le_bytes(), sequence.to_le_bytes()].concat();
        let length = BUCKET_BYTES + inline.map_or(0, |block| block.bytes() as usize);
        if let Some(block) = inline {
            value.extend(block.table(PageId(0), kind, 0));
            value.extend_from_slice(block.data());
        }
        // While sizing the pairs of an inline bucket have no bytes, only its length is right.
        let bytes = &value[..];
        let value = Piece { length, bytes };
        self.root
            .push(&mut self.pages, Tag::Bucket, Piece::of(&name), value)
    }
}

fn check_key_length(length: usize) -> Result<(), WriteError> {
    if (1..=KEY_BYTES_MAX).contains(&length) {
        Ok(())
    } else {
        Err(WriteError::KeyLength(length))
    }
}
