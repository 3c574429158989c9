//! Builds bbolt trees bottom-up.
//!
//! Sorted pairs fill a leaf. A full leaf is emitted, and its first key and page ID are added to the parent
//! branch, which fills in the same way. At the end, the last page of each level is emitted, up to the root.
//!
//! Both passes run this code. In the sizing pass, a [`BytesOrLength`] has a length but no bytes.

use super::error::BoltWriteError;
use super::page::{BUCKET_FLAG, BUCKET_HEADER_BYTES, ELEMENT_BYTES, FIRST_PAGE, HEADER_BYTES};
use super::page::{PageHeader, PageId, PageKind};
use super::{KEY_BYTES_MAX, PAGE_BYTES, VALUE_BYTES_MAX};

/// Pages are filled to 90%, as etcd does for sequential keys and when defragmenting.
///
/// Source: etcd v3.7.1, `server/storage/backend/batch_tx.go`, `unsafePut`.
const FILL_BYTES: u64 = PAGE_BYTES as u64 * 9 / 10;
/// Minimum number of elements per page, unless the tree has fewer.
///
/// Source: bbolt v1.5.0, `internal/common/page.go`, `MinKeysPerPage`.
const ELEMENTS_MIN: usize = 2;
/// Initial capacity of a page's element list: about the number of short pairs in a bbolt leaf.
const INITIAL_ELEMENT_CAPACITY: usize = 32;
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

/// A key or value to write to a bbolt file, or only its length in the sizing pass.
#[derive(Clone, Copy, Debug)]
pub(super) struct BytesOrLength<'a> {
    length: usize,
    /// The content; empty in the first pass, which only computes sizes.
    bytes: &'a [u8],
}

impl<'a> BytesOrLength<'a> {
    pub(super) fn from_bytes(bytes: &'a [u8]) -> Self {
        let length = bytes.len();
        Self { length, bytes }
    }

    pub(super) fn length_only(length: usize) -> Self {
        Self { length, bytes: &[] }
    }
}

#[derive(Clone, Copy, Debug)]
enum ElementType {
    Pair,
    Bucket,
    Child(PageId),
}

/// A bbolt page that is being filled.
#[derive(Debug, Default)]
pub(super) struct PageBuilder {
    elements: Vec<PendingElement>,
    /// The page's keys and values, concatenated in order.
    data: Vec<u8>,
    /// Bytes in the bbolt page so far, without its header.
    body_bytes: u64,
}

#[derive(Debug)]
struct PendingElement {
    tag: ElementType,
    key_length: usize,
    value_length: usize,
}

impl PageBuilder {
    fn push(&mut self, tag: ElementType, key: BytesOrLength<'_>, value: BytesOrLength<'_>) {
        self.body_bytes += element_bytes(key, value);
        // Reserve a full page up front to avoid six reallocations per page.
        if self.data.capacity() == 0 && !key.bytes.is_empty() {
            self.data.reserve(PAGE_BYTES.max(key.length + value.length));
        }
        self.data.extend_from_slice(key.bytes);
        self.data.extend_from_slice(value.bytes);
        if self.elements.capacity() == 0 {
            self.elements.reserve(INITIAL_ELEMENT_CAPACITY);
        }
        self.elements.push(PendingElement {
            tag,
            key_length: key.length,
            value_length: value.length,
        });
    }

    pub(super) fn unpadded_len(&self) -> u64 {
        HEADER_BYTES as u64 + self.body_bytes
    }

    /// Number of pages needed, including overflow pages.
    pub(super) fn page_count(&self) -> u64 {
        self.unpadded_len().div_ceil(PAGE_BYTES as u64)
    }

    fn first_key(&self) -> BytesOrLength<'_> {
        let length = self.elements.first().map_or(0, |first| first.key_length);
        // The sizing pass stores lengths only, so `data` may be empty.
        let bytes = self.data.get(..length).unwrap_or_default();
        BytesOrLength { length, bytes }
    }

    pub(super) fn encode_header_and_elements(
        &self,
        id: PageId,
        kind: PageKind,
        overflow: u32,
    ) -> Vec<u8> {
        assert!(
            u16::try_from(self.elements.len()).is_ok(),
            "a bbolt page's element count must fit in its header"
        );
        let table_bytes = self.elements.len() * ELEMENT_BYTES;
        let mut page = Vec::with_capacity(HEADER_BYTES + table_bytes);
        let header = PageHeader {
            id,
            flags: kind.flags(),
            count: self.elements.len() as u16,
            overflow,
        };
        header.encode(&mut page);
        // In bbolt, a key's offset is relative to its element header.
        let mut position = table_bytes;
        for element in &self.elements {
            let offset = (position as u32).to_le_bytes();
            let key_length = (element.key_length as u32).to_le_bytes();
            let value_length = (element.value_length as u32).to_le_bytes();
            match element.tag {
                ElementType::Child(id) => {
                    page.extend_from_slice(&offset);
                    page.extend_from_slice(&key_length);
                    page.extend_from_slice(&id.0.to_le_bytes());
                }
                ElementType::Pair | ElementType::Bucket => {
                    let is_bucket = matches!(element.tag, ElementType::Bucket);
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

    /// The page's keys and values, which follow its table of element headers.
    pub(super) fn data(&self) -> &[u8] {
        &self.data
    }
}

fn element_bytes(key: BytesOrLength<'_>, value: BytesOrLength<'_>) -> u64 {
    (ELEMENT_BYTES + key.length + value.length) as u64
}

/// Receives finished bbolt pages.
pub(super) trait PageSink {
    /// Writes a bbolt page with its overflow pages. Called in file order, without gaps.
    fn write_page_run(
        &mut self,
        id: PageId,
        kind: PageKind,
        block: &PageBuilder,
    ) -> Result<(), BoltWriteError>;
}

/// Assigns page IDs and forwards the pages to a sink.
#[derive(Debug)]
pub(super) struct PageAllocator<O> {
    next: u64,
    pub(super) output: O,
}

impl<O: PageSink> PageAllocator<O> {
    fn allocate_and_write(
        &mut self,
        kind: PageKind,
        block: &PageBuilder,
    ) -> Result<PageId, BoltWriteError> {
        let id = PageId(self.next);
        self.next += block.page_count();
        self.output.write_page_run(id, kind, block)?;
        Ok(id)
    }
}

/// One level of a bbolt tree under construction, with the page that is being filled.
#[derive(Debug, Default)]
struct TreeLevel {
    page: PageBuilder,
    /// An element that did not fit in the bbolt page. It starts the next page only if another follows, since
    /// a page needs two.
    deferred: PageBuilder,
}

impl TreeLevel {
    /// Adds an element to this tree level. Returns the previous page once it is complete.
    fn push(
        &mut self,
        tag: ElementType,
        key: BytesOrLength<'_>,
        value: BytesOrLength<'_>,
    ) -> Option<PageBuilder> {
        let mut full = None;
        // With this element, the deferred one has the partner that it needs to start a page, so the
        // current page is complete.
        if !self.deferred.elements.is_empty() {
            full = Some(std::mem::take(&mut self.page));
            std::mem::swap(&mut self.page, &mut self.deferred);
        }
        let bytes = self.page.unpadded_len() + element_bytes(key, value);
        if self.page.elements.len() >= ELEMENTS_MIN && bytes > FILL_BYTES {
            self.deferred.push(tag, key, value);
        } else {
            self.page.push(tag, key, value);
        }
        full
    }

    /// Returns the tree level's last bbolt page, preceded by another if the deferred element could not be
    /// added to it.
    fn into_last_pages(mut self) -> (Option<PageBuilder>, PageBuilder) {
        // The deferred element normally joins the last page, so that it is not alone. It gets its
        // own only if its offset would not fit in 32 bits.
        if self.page.unpadded_len() > ELEMENT_START_MAX && !self.deferred.elements.is_empty() {
            return (Some(self.page), self.deferred);
        }
        self.page.elements.append(&mut self.deferred.elements);
        self.page.data.append(&mut self.deferred.data);
        self.page.body_bytes += self.deferred.body_bytes;
        (None, self.page)
    }
}

/// An append-only tree under construction.
#[derive(Debug, Default)]
struct TreeBuilder {
    /// The tree's levels, from the leaves upwards.
    levels: Vec<TreeLevel>,
}

impl TreeBuilder {
    fn push<O: PageSink>(
        &mut self,
        pages: &mut PageAllocator<O>,
        height: usize,
        tag: ElementType,
        key: BytesOrLength<'_>,
        value: BytesOrLength<'_>,
    ) -> Result<(), BoltWriteError> {
        if self.levels.len() == height {
            self.levels.push(TreeLevel::default());
        }
        match self.levels[height].push(tag, key, value) {
            Some(full) => self.write_page_and_link_to_parent(pages, height, &full),
            None => Ok(()),
        }
    }

    /// Writes a page and links it into its parent. Writes the parent too if that is now complete.
    fn write_page_and_link_to_parent<O: PageSink>(
        &mut self,
        pages: &mut PageAllocator<O>,
        height: usize,
        block: &PageBuilder,
    ) -> Result<(), BoltWriteError> {
        let child = pages.allocate_and_write(page_kind_at_height(height), block)?;
        let (key, no_value) = (block.first_key(), BytesOrLength::length_only(0));
        self.push(pages, height + 1, ElementType::Child(child), key, no_value)
    }

    /// Writes all pages except the root, which it returns.
    fn finish<O: PageSink>(
        mut self,
        pages: &mut PageAllocator<O>,
    ) -> Result<(PageKind, PageBuilder), BoltWriteError> {
        let mut height = 0;
        while let Some(level) = self.levels.get_mut(height) {
            let (before, last) = std::mem::take(level).into_last_pages();
            // A single page on the top level is the root. The caller writes it, because a small
            // bucket's root is stored inline.
            if before.is_none() && self.levels.len() == height + 1 {
                return Ok((page_kind_at_height(height), last));
            }
            for block in before.iter().chain([&last]) {
                self.write_page_and_link_to_parent(pages, height, block)?;
            }
            height += 1;
        }
        // Only a tree without elements gets here. Its root is an empty leaf.
        Ok((PageKind::Leaf, PageBuilder::default()))
    }
}

fn page_kind_at_height(height: usize) -> PageKind {
    if height == 0 {
        PageKind::Leaf
    } else {
        PageKind::Branch
    }
}

/// Builds all buckets of a file and the root tree.
#[derive(Debug)]
pub(super) struct BoltFileBuilder<O> {
    pub(super) pages: PageAllocator<O>,
    root: TreeBuilder,
    /// The bucket that is being filled, and its name.
    bucket: Option<(Vec<u8>, TreeBuilder)>,
}

impl<O: PageSink> BoltFileBuilder<O> {
    pub(super) fn new(output: O) -> Self {
        Self {
            pages: PageAllocator {
                next: FIRST_PAGE.0,
                output,
            },
            root: TreeBuilder::default(),
            bucket: None,
        }
    }

    /// Ends the previous bucket and starts a new one.
    pub(super) fn begin_bucket(&mut self, name: &[u8]) -> Result<(), BoltWriteError> {
        check_key_length(name.len())?;
        if let Some((before, _)) = &self.bucket
            && name <= before.as_slice()
        {
            return Err(BoltWriteError::Order);
        }
        self.end_bucket()?;
        self.bucket = Some((name.to_vec(), TreeBuilder::default()));
        Ok(())
    }

    pub(super) fn add_pair(
        &mut self,
        key: BytesOrLength<'_>,
        value: BytesOrLength<'_>,
    ) -> Result<(), BoltWriteError> {
        check_key_length(key.length)?;
        if value.length > VALUE_BYTES_MAX {
            return Err(BoltWriteError::ValueLength(value.length));
        }
        let (_, tree) = self.bucket.as_mut().ok_or(BoltWriteError::NoBucket)?;
        tree.push(&mut self.pages, 0, ElementType::Pair, key, value)
    }

    /// Finishes the bbolt file. Returns its page count and root page ID.
    pub(super) fn finish(&mut self) -> Result<(u64, PageId), BoltWriteError> {
        self.end_bucket()?;
        let (kind, block) = std::mem::take(&mut self.root).finish(&mut self.pages)?;
        let root = self.pages.allocate_and_write(kind, &block)?;
        Ok((self.pages.next, root))
    }

    fn end_bucket(&mut self) -> Result<(), BoltWriteError> {
        let Some((name, tree)) = self.bucket.take() else {
            return Ok(());
        };
        let (kind, block) = tree.finish(&mut self.pages)?;
        // A small bucket is stored inline after its header. Otherwise the header points to the root page.
        let (root, inline) = if kind == PageKind::Leaf && block.unpadded_len() <= INLINE_BYTES_MAX {
            (PageId(0), Some(&block))
        } else {
            (self.pages.allocate_and_write(kind, &block)?, None)
        };
        let sequence = 0_u64;
        let mut value = [root.0.to_le_bytes(), sequence.to_le_bytes()].concat();
        let length = BUCKET_HEADER_BYTES + inline.map_or(0, |block| block.unpadded_len() as usize);
        if let Some(block) = inline {
            value.extend(block.encode_header_and_elements(PageId(0), kind, 0));
            value.extend_from_slice(block.data());
        }
        // In the sizing pass, an inline bucket's pairs have no content, so only this value's length is
        // meaningful.
        let bytes = &value[..];
        let value = BytesOrLength { length, bytes };
        self.root.push(
            &mut self.pages,
            0,
            ElementType::Bucket,
            BytesOrLength::from_bytes(&name),
            value,
        )
    }
}

fn check_key_length(length: usize) -> Result<(), BoltWriteError> {
    if (1..=KEY_BYTES_MAX).contains(&length) {
        Ok(())
    } else {
        Err(BoltWriteError::KeyLength(length))
    }
}
