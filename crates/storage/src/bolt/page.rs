//! Parses and validates bbolt pages.
//!
//! The layout is in `docs/formats/bolt.md`.

use std::fmt;

use bytes::Buf;

use super::KEY_BYTES_MAX;
use super::error::PageDamage;

/// Number of a page. Page n begins at n times the page size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PageId(pub u64);

impl fmt::Display for PageId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

pub(super) const HEADER_BYTES: usize = 16;
/// Size of an element header, excluding key and value.
pub(super) const ELEMENT_BYTES: usize = 16;
pub(super) const BUCKET_HEADER_BYTES: usize = 16;
/// The first page after the meta pages.
pub(super) const FIRST_PAGE: PageId = PageId(2);
/// Flag of a leaf's element whose value is a bucket.
pub(super) const BUCKET_FLAG: u32 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageKind {
    /// A bbolt branch page, which holds keys and child page IDs.
    Branch,
    /// A bbolt leaf page, which holds keys and values.
    Leaf,
}

impl PageKind {
    pub(super) fn flags(self) -> u16 {
        match self {
            PageKind::Branch => 1,
            PageKind::Leaf => 2,
        }
    }

    fn from_flags(flags: u16) -> Option<Self> {
        [PageKind::Branch, PageKind::Leaf]
            .into_iter()
            .find(|kind| kind.flags() == flags)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PageHeader {
    pub(super) id: PageId,
    pub(super) flags: u16,
    pub(super) count: u16,
    /// Number of overflow pages that follow.
    pub(super) overflow: u32,
}

impl PageHeader {
    pub(super) fn decode(bytes: &[u8; HEADER_BYTES]) -> Self {
        let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p] = *bytes;
        Self {
            id: PageId(u64::from_le_bytes([a, b, c, d, e, f, g, h])),
            flags: u16::from_le_bytes([i, j]),
            count: u16::from_le_bytes([k, l]),
            overflow: u32::from_le_bytes([m, n, o, p]),
        }
    }

    pub(super) fn encode(self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.id.0.to_le_bytes());
        bytes.extend_from_slice(&self.flags.to_le_bytes());
        bytes.extend_from_slice(&self.count.to_le_bytes());
        bytes.extend_from_slice(&self.overflow.to_le_bytes());
    }
}

/// A page whose elements are in bounds, do not overlap and have ascending keys.
#[derive(Debug)]
pub(super) struct ValidatedPage {
    kind: PageKind,
    count: usize,
    /// The page with its header and overflow pages.
    bytes: Vec<u8>,
}

struct ElementOffsets {
    /// The flags of a leaf element; 0 for branch elements.
    flags: u32,
    key: usize,
    value: usize,
    end: usize,
}

impl ValidatedPage {
    /// Parses and validates a bbolt page with its overflow pages, or an inline bucket's page.
    ///
    /// # Errors
    ///
    /// The first problem found.
    pub(super) fn parse(bytes: Vec<u8>) -> Result<Self, PageDamage> {
        let header = bytes.first_chunk().map(PageHeader::decode);
        let header = header.ok_or(PageDamage::Count(0))?;
        let kind = PageKind::from_flags(header.flags).ok_or(PageDamage::Kind(header.flags))?;
        let count = usize::from(header.count);
        if HEADER_BYTES + count * ELEMENT_BYTES > bytes.len() {
            return Err(PageDamage::Count(header.count));
        }
        let page = Self { kind, count, bytes };
        page.check_elements()?;
        Ok(page)
    }

    fn check_elements(&self) -> Result<(), PageDamage> {
        let mut previous_end = HEADER_BYTES + self.count * ELEMENT_BYTES;
        let mut previous_key: &[u8] = &[];
        for index in 0..self.count {
            let offsets = self
                .try_element_offsets(index)
                .ok_or(PageDamage::Element(index))?;
            if offsets.key < previous_end || offsets.end > self.bytes.len() {
                return Err(PageDamage::Element(index));
            }
            previous_end = offsets.end;
            let key = &self.bytes[offsets.key..offsets.value];
            if key.is_empty() || key.len() > KEY_BYTES_MAX {
                return Err(PageDamage::KeyLength(index, key.len()));
            }
            if key <= previous_key {
                return Err(PageDamage::KeyOrder(index));
            }
            previous_key = key;
        }
        Ok(())
    }

    pub(super) fn kind(&self) -> PageKind {
        self.kind
    }

    pub(super) fn element_count(&self) -> usize {
        self.count
    }

    /// The page's size in bytes, including overflow pages.
    pub(super) fn byte_len(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Returns the key of element `index`, which must be in bounds, as for the other accessors.
    pub(super) fn key(&self, index: usize) -> &[u8] {
        let offsets = self.element_offsets(index);
        &self.bytes[offsets.key..offsets.value]
    }

    /// Value of a leaf's element.
    pub(super) fn value(&self, index: usize) -> &[u8] {
        let offsets = self.element_offsets(index);
        &self.bytes[offsets.value..offsets.end]
    }

    /// Key and value of a leaf's element.
    pub(super) fn pair(&self, index: usize) -> (&[u8], &[u8]) {
        let offsets = self.element_offsets(index);
        self.bytes[offsets.key..offsets.end].split_at(offsets.value - offsets.key)
    }

    /// Where the value of a leaf's element begins in the page.
    pub(super) fn value_offset(&self, index: usize) -> usize {
        self.element_offsets(index).value
    }

    /// Whether a leaf's element is a bucket.
    pub(super) fn is_bucket(&self, index: usize) -> bool {
        self.element_offsets(index).flags & BUCKET_FLAG != 0
    }

    /// The child page of a branch element.
    pub(super) fn child(&self, index: usize) -> PageId {
        let at = HEADER_BYTES + index * ELEMENT_BYTES;
        PageId((&self.bytes[at + 8..]).get_u64_le())
    }

    fn element_offsets(&self, index: usize) -> ElementOffsets {
        assert!(index < self.count, "a bbolt page element must be in bounds");
        self.try_element_offsets(index)
            .expect("bbolt page elements must be valid, as parse checked them")
    }

    /// Locates an element's key and value in the page. Returns `None` if an offset overflows.
    fn try_element_offsets(&self, index: usize) -> Option<ElementOffsets> {
        let at = HEADER_BYTES + index * ELEMENT_BYTES;
        let (flags, position, key_length, value_length) = match self.kind {
            PageKind::Leaf => (
                self.read_u32(at),
                self.read_u32(at + 4),
                self.read_u32(at + 8),
                self.read_u32(at + 12),
            ),
            PageKind::Branch => (0, self.read_u32(at), self.read_u32(at + 4), 0),
        };
        let key = at.checked_add(usize::try_from(position).ok()?)?;
        let value = key.checked_add(usize::try_from(key_length).ok()?)?;
        let end = value.checked_add(usize::try_from(value_length).ok()?)?;
        Some(ElementOffsets {
            flags,
            key,
            value,
            end,
        })
    }

    /// Reads a `u32` at offset `at`, which must be within the page's element table, whose size `parse` has
    /// checked.
    fn read_u32(&self, at: usize) -> u32 {
        (&self.bytes[at..]).get_u32_le()
    }
}
