//! Opens a bbolt file and lists its buckets.

use std::io;
use std::ops::Range;

use crate::vfs::VfsFile;

use super::cursor::{PairCursor, TreeCursor};
use super::error::{BoltReadError, MetaDamage, PageDamage};
use super::meta::{META_PAGE_BYTES, MetaPage, PAGE_SIZES};
use super::page::{
    BUCKET_HEADER_BYTES, FIRST_PAGE, HEADER_BYTES, PageHeader, PageId, PageKind, ValidatedPage,
};

/// Random-access bytes: a file or a slice.
pub trait ReadAt {
    /// The source's total length in bytes.
    ///
    /// # Errors
    ///
    /// Any I/O error.
    fn length(&self) -> io::Result<u64>;

    /// Reads up to `buffer.len()` bytes; fewer only at the end, 0 beyond it.
    ///
    /// # Errors
    ///
    /// Any I/O error.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;
}

impl<F: VfsFile> ReadAt for F {
    fn length(&self) -> io::Result<u64> {
        VfsFile::length(self)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        VfsFile::read_at(self, offset, buffer)
    }
}

impl ReadAt for &[u8] {
    fn length(&self) -> io::Result<u64> {
        Ok(self.len() as u64)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let start = usize::try_from(offset).map_or(self.len(), |start| start.min(self.len()));
        let count = buffer.len().min(self.len() - start);
        buffer[..count].copy_from_slice(&self[start..start + count]);
        Ok(count)
    }
}

/// Reads a bbolt file, which must not change meanwhile. Bytes after the last page, such as a saved snapshot's
/// SHA-256, are ignored.
#[derive(Debug)]
pub struct BoltReader<S> {
    source: S,
    meta: MetaPage,
    /// The page that `meta` was read from.
    meta_page: PageId,
}

/// A bucket in a bbolt file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bucket {
    name: Vec<u8>,
    /// The root tree leaf that contains the bucket.
    page: PageId,
    root: BucketRoot,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum BucketRoot {
    Page(PageId),
    /// The bucket's only page, stored in the root tree. At most one page long.
    Inline(Vec<u8>),
}

impl Bucket {
    /// The bucket's name, never empty.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        &self.name
    }
}

impl<S: ReadAt> BoltReader<S> {
    /// Reads the meta pages and chooses the newer valid one.
    ///
    /// # Errors
    ///
    /// [`BoltReadError::NoMeta`], [`BoltReadError::Truncated`], [`BoltReadError::Disk`].
    pub fn open(source: S) -> Result<Self, BoltReadError> {
        let file_bytes = source.length().map_err(disk_error(0, 0))?;
        let first = read_meta(&source, 0)?;
        // The second meta page starts one page into the file. If the first is invalid, the page
        // size is unknown and must be searched for.
        let second = match first {
            Ok(meta) => read_second_meta(&source, meta.page_bytes)?,
            Err(_) => probe_page_sizes_for_second_meta(&source, file_bytes)?,
        };
        // bbolt writes the two meta pages in turn, so the valid one with the higher transaction ID
        // describes the last commit.
        let (meta, meta_page) = match (first, second) {
            (Ok(first), Ok(second)) if second.transaction > first.transaction => {
                (second, PageId(1))
            }
            (Ok(first), _) => (first, PageId(0)),
            (Err(_), Ok(second)) => (second, PageId(1)),
            (Err(first), Err(second)) => return Err(BoltReadError::NoMeta { first, second }),
        };
        let needed_bytes = meta.pages.saturating_mul(u64::from(meta.page_bytes));
        // This check also bounds all later page offsets and allocations by the size of the file.
        if needed_bytes > file_bytes {
            return Err(BoltReadError::Truncated {
                file_bytes,
                needed_bytes,
            });
        }
        Ok(Self {
            source,
            meta,
            meta_page,
        })
    }

    /// Size of a page, in bytes.
    #[must_use]
    pub fn page_bytes(&self) -> u32 {
        self.meta.page_bytes
    }

    /// ID of the last committed transaction.
    #[cfg(test)]
    pub(super) fn transaction_id(&self) -> u64 {
        self.meta.transaction
    }

    /// Total size of all pages. The file may be longer.
    #[must_use]
    pub fn database_bytes(&self) -> u64 {
        self.meta.pages * u64::from(self.meta.page_bytes)
    }

    /// The page that lists the free pages, if one is stored. Reading does not need it.
    #[cfg(test)]
    pub(super) fn freelist(&self) -> Option<PageId> {
        (self.meta.freelist != super::meta::NO_FREELIST).then_some(PageId(self.meta.freelist))
    }

    /// All buckets, ascending by name.
    ///
    /// # Errors
    ///
    /// [`BoltReadError::Damaged`], [`BoltReadError::Disk`].
    pub fn buckets(&self) -> Result<BucketCursor<'_, S>, BoltReadError> {
        let cursor = TreeCursor::new(self, self.meta_page, self.meta.root)?;
        Ok(BucketCursor { cursor })
    }

    /// Looks up a bucket by name.
    ///
    /// # Errors
    ///
    /// [`BoltReadError::Damaged`], [`BoltReadError::Disk`].
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket>, BoltReadError> {
        let mut buckets = self.buckets()?;
        while let Some(bucket) = buckets.next()? {
            if bucket.name == name {
                return Ok(Some(bucket));
            }
        }
        Ok(None)
    }

    /// The pairs of a bucket of this file, ascending by key.
    ///
    /// # Errors
    ///
    /// [`BoltReadError::Damaged`], [`BoltReadError::Disk`].
    pub fn pairs(&self, bucket: &Bucket) -> Result<PairCursor<'_, S>, BoltReadError> {
        let cursor = match &bucket.root {
            BucketRoot::Page(root) => TreeCursor::new(self, bucket.page, *root)?,
            BucketRoot::Inline(bytes) => {
                let page = ValidatedPage::parse(bytes.clone())
                    .and_then(|page| match page.kind() {
                        PageKind::Leaf => Ok(page),
                        PageKind::Branch => Err(PageDamage::Kind(page.kind().flags())),
                    })
                    .map_err(|damage| self.damaged_page_error(bucket.page, damage))?;
                TreeCursor::from_parsed_page(self, bucket.page, page)
            }
        };
        let is_inline = matches!(bucket.root, BucketRoot::Inline(_));
        Ok(PairCursor::new(cursor, is_inline))
    }

    /// Reads the page run that `parent` points to. Checks for cycles before reading the overflow pages.
    pub(super) fn read_page(
        &self,
        parent: PageId,
        id: PageId,
        overlaps_ancestor: impl Fn(&Range<u64>) -> bool,
    ) -> Result<ValidatedPage, BoltReadError> {
        if id < FIRST_PAGE || id.0 >= self.meta.pages {
            return Err(self.damaged_page_error(parent, PageDamage::Pointer(id)));
        }
        let page_bytes = self.meta.page_bytes as usize;
        let mut bytes = vec![0; page_bytes];
        self.read_exact_at(self.page_offset(id), &mut bytes)?;
        let header = bytes.first_chunk::<HEADER_BYTES>().map(PageHeader::decode);
        let header = header.expect("a bbolt page must be longer than its header");
        if header.id != id {
            return Err(self.damaged_page_error(id, PageDamage::Id(header.id)));
        }
        let run = id.0..id.0 + 1 + u64::from(header.overflow);
        let run_bytes = usize::try_from((run.end - run.start) * u64::from(self.meta.page_bytes));
        let Some(run_bytes) = run_bytes.ok().filter(|_| run.end <= self.meta.pages) else {
            return Err(self.damaged_page_error(id, PageDamage::Overflow(header.overflow)));
        };
        if overlaps_ancestor(&run) {
            return Err(self.damaged_page_error(parent, PageDamage::Cycle(id)));
        }
        if run_bytes > page_bytes {
            bytes.reserve_exact(run_bytes - page_bytes);
            bytes.resize(run_bytes, 0);
            let rest = self.page_offset(id) + page_bytes as u64;
            self.read_exact_at(rest, &mut bytes[page_bytes..])?;
        }
        ValidatedPage::parse(bytes).map_err(|damage| self.damaged_page_error(id, damage))
    }

    pub(super) fn damaged_page_error(&self, page: PageId, damage: PageDamage) -> BoltReadError {
        BoltReadError::Damaged {
            page,
            offset: self.page_offset(page),
            damage,
        }
    }

    pub(super) fn page_offset(&self, id: PageId) -> u64 {
        id.0 * u64::from(self.meta.page_bytes)
    }

    fn read_exact_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), BoltReadError> {
        let failed = disk_error(offset, buffer.len());
        if self.source.read_at(offset, buffer).map_err(&failed)? != buffer.len() {
            return Err(failed(io::ErrorKind::UnexpectedEof.into()));
        }
        Ok(())
    }

    fn parse_bucket(
        &self,
        page: PageId,
        leaf: &ValidatedPage,
        index: usize,
    ) -> Result<Bucket, BoltReadError> {
        if !leaf.is_bucket(index) {
            return Err(self.damaged_page_error(page, PageDamage::KeyOutsideBucket(index)));
        }
        let value = leaf.value(index);
        let unreadable = || self.damaged_page_error(page, PageDamage::Bucket(index));
        let (header, inline) = value
            .split_first_chunk::<BUCKET_HEADER_BYTES>()
            .ok_or_else(unreadable)?;
        // The root page ID is followed by a sequence number that etcd does not use.
        let [a, b, c, d, e, f, g, h, ..] = *header;
        // Page 0 is a meta page and cannot be a root, so that ID marks a bucket whose page follows
        // inline.
        let root = match u64::from_le_bytes([a, b, c, d, e, f, g, h]) {
            0 if inline.len() > self.meta.page_bytes as usize => return Err(unreadable()),
            0 => BucketRoot::Inline(inline.to_vec()),
            id => BucketRoot::Page(PageId(id)),
        };
        Ok(Bucket {
            name: leaf.key(index).to_vec(),
            page,
            root,
        })
    }
}

/// The buckets of a file in order. Not an `Iterator`, because each step may fail.
#[derive(Debug)]
pub struct BucketCursor<'r, S> {
    cursor: TreeCursor<'r, S>,
}

impl<S: ReadAt> BucketCursor<'_, S> {
    /// Returns the next bucket, or `None` at the end.
    ///
    /// # Errors
    ///
    /// [`BoltReadError::Damaged`] or [`BoltReadError::Disk`]. The cursor must not be used afterwards.
    #[expect(
        clippy::should_implement_trait,
        reason = "each step may fail, which for loops would hide"
    )]
    pub fn next(&mut self) -> Result<Option<Bucket>, BoltReadError> {
        let reader = self.cursor.reader();
        match self.cursor.advance()? {
            Some((page, leaf, index)) => reader.parse_bucket(page, leaf, index).map(Some),
            None => Ok(None),
        }
    }
}

fn disk_error(offset: u64, length: usize) -> impl Fn(io::Error) -> BoltReadError {
    move |source| BoltReadError::Disk {
        offset,
        length,
        source,
    }
}

/// Reads a bbolt meta page. The outer error is an I/O error, the inner one an invalid page.
fn read_meta(
    source: &impl ReadAt,
    offset: u64,
) -> Result<Result<MetaPage, MetaDamage>, BoltReadError> {
    let mut page = [0; META_PAGE_BYTES];
    let count = source
        .read_at(offset, &mut page)
        .map_err(disk_error(offset, META_PAGE_BYTES))?;
    Ok(if count == META_PAGE_BYTES {
        MetaPage::decode(&page)
    } else {
        Err(MetaDamage::Missing)
    })
}

/// The second meta page of a file with pages of this size.
fn read_second_meta(
    source: &impl ReadAt,
    page_bytes: u32,
) -> Result<Result<MetaPage, MetaDamage>, BoltReadError> {
    Ok(match read_meta(source, u64::from(page_bytes))? {
        Ok(meta) if meta.page_bytes != page_bytes => Err(MetaDamage::PageSize(meta.page_bytes)),
        meta => meta,
    })
}

/// Searches for the second meta page by trying all page sizes, for when the first is invalid.
fn probe_page_sizes_for_second_meta(
    source: &impl ReadAt,
    file_bytes: u64,
) -> Result<Result<MetaPage, MetaDamage>, BoltReadError> {
    let mut page_bytes = *PAGE_SIZES.start();
    while PAGE_SIZES.contains(&page_bytes) && u64::from(page_bytes) < file_bytes {
        let found = read_second_meta(source, page_bytes)?;
        if found.is_ok() {
            return Ok(found);
        }
        page_bytes *= 2;
    }
    Ok(Err(MetaDamage::NotLocated))
}
