//! Meta pages, which hold the root page, the page count and the transaction ID.
//!
//! Source: bbolt v1.5.0, `internal/common/meta.go` and `db.go` (`getPageSize`, `meta`).

use bytes::Buf;

use super::error::MetaDamage;
use super::page::{HEADER_BYTES, PageHeader, PageId};

/// Size of the meta fields after the page header.
const META_BYTES: usize = 64;
/// Number of bytes that a bbolt meta page uses.
pub(super) const META_PAGE_BYTES: usize = HEADER_BYTES + META_BYTES;
/// Page ID that means "no freelist is stored".
pub(super) const NO_FREELIST: u64 = u64::MAX;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const META_FLAGS: u16 = 4;
/// The FNV-1a offset basis.
const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;
/// Page sizes to probe for the second meta page if the first is corrupt, as bbolt does.
pub(super) const PAGE_SIZES: std::ops::RangeInclusive<u32> = 1 << 10..=1 << 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MetaPage {
    /// Size of a page in bytes: a power of two in [`PAGE_SIZES`].
    pub(super) page_bytes: u32,
    /// Root page of the tree of buckets.
    pub(super) root: PageId,
    /// Page that lists the free pages; [`NO_FREELIST`] when none does.
    pub(super) freelist: u64,
    /// High-water mark: all page IDs, including free ones, are below it.
    pub(super) pages: u64,
    /// ID of the transaction that wrote this page.
    pub(super) transaction: u64,
}

impl MetaPage {
    pub(super) fn decode(page: &[u8; META_PAGE_BYTES]) -> Result<Self, MetaDamage> {
        let u32_at = |at: usize| (&page[HEADER_BYTES + at..]).get_u32_le();
        let u64_at = |at: usize| (&page[HEADER_BYTES + at..]).get_u64_le();
        if u32_at(0) != MAGIC {
            return Err(MetaDamage::Magic(u32_at(0)));
        }
        if u32_at(4) != VERSION {
            return Err(MetaDamage::Version(u32_at(4)));
        }
        if u64_at(56) != fnv1a_64(&page[HEADER_BYTES..META_PAGE_BYTES - 8]) {
            return Err(MetaDamage::Checksum);
        }
        let page_bytes = u32_at(8);
        if !PAGE_SIZES.contains(&page_bytes) || !page_bytes.is_power_of_two() {
            return Err(MetaDamage::PageSize(page_bytes));
        }
        Ok(Self {
            page_bytes,
            root: PageId(u64_at(16)),
            freelist: u64_at(32),
            pages: u64_at(40),
            transaction: u64_at(48),
        })
    }

    /// Encodes the meta page, padded to the full page size.
    pub(super) fn encode(&self, id: PageId) -> Vec<u8> {
        let mut page = Vec::with_capacity(self.page_bytes as usize);
        let header = PageHeader {
            id,
            flags: META_FLAGS,
            count: 0,
            overflow: 0,
        };
        header.encode(&mut page);
        let (flags, sequence) = (0_u32, 0_u64);
        for number in [MAGIC, VERSION, self.page_bytes, flags] {
            page.extend_from_slice(&number.to_le_bytes());
        }
        let numbers = [
            self.root.0,
            sequence,
            self.freelist,
            self.pages,
            self.transaction,
        ];
        for number in numbers {
            page.extend_from_slice(&number.to_le_bytes());
        }
        let checksum = fnv1a_64(&page[HEADER_BYTES..]);
        page.extend_from_slice(&checksum.to_le_bytes());
        page.resize(self.page_bytes as usize, 0);
        page
    }
}

fn fnv1a_64(bytes: &[u8]) -> u64 {
    bytes.iter().fold(FNV_OFFSET, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME)
    })
}
